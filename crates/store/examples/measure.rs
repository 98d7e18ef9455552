//! Benchmarks the disk engine: synced puts in several batch sizes, overwrites, gets, a scan, opening, dropping
//! a range, and memory use. Run a release build on the target disk:
//!
//! ```text
//! cargo run --release -p stator-store --example measure -- DIR [VALUE_BYTES [THOUSAND_OBJECTS]]
//! ```
//!
//! DIR must not exist. It is created, and kept afterwards so that you can inspect the files.

use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{env, fs};

use bytes::Bytes;
use stator_core::protocol::store::{Batch, KeyRange, Keyspace, Store};
use stator_store::LogStore;

type BenchResult<T> = Result<T, Box<dyn std::error::Error>>;

/// Objects per write.
const BATCH_SIZES: [u64; 3] = [1, 16, 64];
const GETS: u64 = 200_000;

fn main() -> BenchResult<()> {
    let mut arguments = env::args().skip(1);
    let dir = PathBuf::from(arguments.next().ok_or("name a directory that does not exist")?);
    let value_bytes = arguments.next().map_or(Ok(1024), |bytes| bytes.parse())?;
    let objects = 1000 * arguments.next().map_or(Ok(200), |thousands| thousands.parse::<u64>())?;
    let open = || -> BenchResult<Box<dyn Store>> { Ok(Box::new(LogStore::open(&dir)?)) };

    let before = Usage::now();
    let store = open()?;
    before.report("open, empty", 1);
    let mut next = 0;
    for batch_size in BATCH_SIZES {
        let count = if batch_size == 64 { objects - next } else { objects / 50 };
        let writes = (next..next + count).step_by(batch_size as usize);
        put(
            &*store,
            &format!("put, {batch_size} a sync"),
            value_bytes,
            writes.map(|first| (first..first + batch_size).collect()),
        )?;
        next += count;
    }
    let random = |number: u64| number.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 20;
    let overwrites = (0..3 * objects / 64)
        .map(|write| (0..64).map(|index| random(write * 64 + index) % objects).collect());
    put(&*store, "overwrite, 64", value_bytes, overwrites)?;
    get(&*store, objects, value_bytes)?;
    println!("{:?}", store.stats());
    let before = Usage::now();
    drop(store);
    before.report("close", 1);

    let before = Usage::now();
    let store = open()?;
    before.report("open, filled", 1);
    get(&*store, objects, value_bytes)?;
    let before = Usage::now();
    let mut range = KeyRange { from: Bytes::new(), to: Bytes::new() };
    loop {
        let entries = store.scan(Keyspace::Objects, &range, 256)?;
        let Some(last) = entries.last() else { break };
        range.from = [&last.key[..], &[0]].concat().into();
    }
    before.report("scan", objects);
    let before = Usage::now();
    store.drop_range(Keyspace::Objects, &KeyRange { from: Bytes::new(), to: Bytes::new() })?;
    store.sync()?;
    before.report("drop", objects);
    Ok(())
}

fn put(
    store: &dyn Store,
    label: &str,
    value_bytes: usize,
    writes: impl Iterator<Item = Vec<u64>>,
) -> BenchResult<()> {
    let (before, mut latencies, mut count) = (Usage::now(), Vec::new(), 0);
    for numbers in writes {
        count += numbers.len() as u64;
        let batch = |number| {
            let mut batch = Batch::new();
            batch.put(Keyspace::Objects, key(number), vec![number as u8; value_bytes].into());
            batch
        };
        let start = Instant::now();
        let batches: Vec<Batch> = numbers.into_iter().map(batch).collect();
        store.write(&batches)?;
        store.sync()?;
        latencies.push(start.elapsed());
    }
    before.report(label, count);
    latencies.sort_unstable();
    let quantile_ms = |quantile: f64| {
        latencies[((latencies.len() - 1) as f64 * quantile) as usize].as_secs_f64() * 1e3
    };
    println!(
        "{:16} p50 {:.2} ms, p99 {:.2} ms, p99.9 {:.2} ms, longest {:.1} ms",
        "",
        quantile_ms(0.5),
        quantile_ms(0.99),
        quantile_ms(0.999),
        latencies.last().map_or(0.0, Duration::as_secs_f64) * 1e3
    );
    Ok(())
}

fn get(store: &dyn Store, objects: u64, value_bytes: usize) -> BenchResult<()> {
    let before = Usage::now();
    for number in 0..GETS {
        let value = store.get(Keyspace::Objects, &key(number.wrapping_mul(7919) % objects))?;
        assert_eq!(value.map(|value| value.len()), Some(value_bytes));
    }
    before.report("get", GETS);
    Ok(())
}

/// Builds a key that starts with a hash, like the core's keys.
fn key(number: u64) -> Bytes {
    let hash = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(31);
    Bytes::from(format!("{hash:016x}/bucket/{number:08}"))
}

/// A snapshot of the process's resource usage.
struct Usage {
    at: Instant,
    cpu_us: u64,
    bytes_written: u64,
}

impl Usage {
    fn now() -> Self {
        Self {
            at: Instant::now(),
            cpu_us: cpu_us(),
            bytes_written: proc_field("/proc/self/io", "write_bytes:"),
        }
    }

    fn report(&self, label: &str, operations: u64) {
        let now = Self::now();
        println!(
            "{label:16} {:9.1} us/op  {:7.1} us cpu/op  {:7} bytes written/op  {:6} KiB resident",
            self.at.elapsed().as_secs_f64() * 1e6 / operations as f64,
            (now.cpu_us - self.cpu_us) as f64 / operations as f64,
            (now.bytes_written - self.bytes_written) / operations,
            proc_field("/proc/self/status", "VmRSS:"),
        );
    }
}

/// User and system time of all threads, or 0 if `/proc` is unavailable.
fn cpu_us() -> u64 {
    const TICK_US: u64 = 10_000;
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let after_name = stat.rsplit(") ").next().unwrap_or_default();
    let fields = after_name.split(' ').skip(11).take(2);
    fields.filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>() * TICK_US
}

fn proc_field(file: &str, name: &str) -> u64 {
    let text = fs::read_to_string(file).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|value| value.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}
