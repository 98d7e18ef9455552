//! The whole engine on a simulated disk: crashes, failed calls and full disks between any two steps.

mod damage;
mod faults;
mod format;
mod frugality;
mod full_disk;
mod space;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Buf;
use stator_core::protocol::effect::DiskLevel::{Enough, Low, Reserve};
use stator_core::protocol::store::{KeyRange, Keyspace, WriteOp};
use stator_core::random::Random;

use super::*;
use crate::disk::{Fault, RealDisk, SimulatedDisk};
use crate::index::MergeIter;
use crate::record;
use crate::salvage::next_key;

/// The number of crashes to simulate, unless `STATOR_STORE_CRASHES` is set.
const CRASHES: u32 = 200;
const SIZES: Sizes = Sizes {
    segment: 8 << 10,
    memtable: 4 << 10,
    log_per_memtable: 16 << 10,
    table: 2 << 10,
    first_level: 4 << 10,
};

type Model = BTreeMap<(Keyspace, Bytes), Bytes>;

fn open(disk: &SimulatedDisk) -> io::Result<(Engine, RecoveryReport)> {
    Engine::open(Arc::new(disk.clone()), SIZES, 7)
}

/// Like [`open`], but with segments large enough that even the first ones hold many frames.
fn open_large(disk: &SimulatedDisk) -> io::Result<(Engine, RecoveryReport)> {
    let sizes = Sizes { segment: 16 * SIZES.segment, ..SIZES };
    Engine::open(Arc::new(disk.clone()), sizes, 7)
}

/// Generates random changes to a small set of keys. Most values are large enough to stay in the log, and a
/// few exceed a segment.
fn random_batches(random: &mut Random) -> Vec<Batch> {
    let batches = (0..=random.below(2)).map(|_| {
        let mut batch = Batch::new();
        for _ in 0..=random.below(3) {
            let keyspace = Keyspace::ALL[random.below(3) as usize];
            let key = Bytes::copy_from_slice(&(random.below(60) as u16).to_be_bytes());
            if random.below(4) == 0 {
                batch.delete(keyspace, key);
            } else {
                let max_len = [100, 1500, 1500, 1500, 1500, 12_000][random.below(6) as usize];
                let mut value = vec![random.bits() as u8; random.below(max_len) as usize];
                // Some values shrink to a few bytes, and others don't compress.
                let noise = value.len() * random.below(3) as usize / 2;
                value[..noise].fill_with(|| random.bits() as u8);
                batch.put(keyspace, key, value.into());
            }
        }
        batch
    });
    batches.collect()
}

fn apply(model: &mut Model, op: &WriteOp) {
    match op.clone() {
        WriteOp::Put { keyspace, key, value } => model.insert((keyspace, key), value),
        WriteOp::Delete { keyspace, key } => model.remove(&(keyspace, key)),
    };
}

/// Returns the store's contents, and checks that scans in both directions and point reads agree.
fn contents(engine: &Engine) -> Model {
    let mut model = Model::new();
    let full_range = KeyRange { from: Bytes::new(), to: Bytes::new() };
    for keyspace in Keyspace::ALL {
        for item in engine.scan(keyspace, &full_range, usize::MAX).expect("scanned") {
            let value = item.value.expect("intact");
            assert_eq!(engine.get(keyspace, &item.key).expect("read"), Some(value.clone()));
            model.insert((keyspace, item.key), value);
        }
        let mut range = Bytes::new()..Bytes::from(vec![0xff; 64]);
        let mut expected = model.iter().rev().filter(|((space, _), _)| *space == keyspace);
        while let page @ [.., last] =
            &engine.scan_backward(keyspace, &range, 7).expect("scanned")[..]
        {
            for item in page {
                let value = item.value.as_ref().expect("intact");
                assert_eq!(Some((&(keyspace, item.key.clone()), value)), expected.next());
            }
            range.end = last.key.clone();
        }
        assert_eq!(expected.next(), None);
    }
    model
}

/// Runs a merge towards a single level, whether or not that is worth it.
fn merge_early(engine: &Engine) -> Result<bool, StoreError> {
    let mut maintenance = engine.start_step()?;
    let Some(job) = engine.view().tables.early_merge() else { return Ok(false) };
    engine.run_merge(&mut maintenance, &job).map(|()| true)
}

/// Checks that no segment has more live bytes than it counts, since it is freed when the count is zero.
fn assert_live_bytes_are_counted(engine: &Engine) {
    let maintenance = engine.lock_maintenance();
    let mut live = BTreeMap::<u64, u64>::new();
    for item in MergeIter::new(engine.view().tables.entries(&[]), drop).expect("readable") {
        if let Some(location) = item.expect("readable").1.location() {
            *live.entry(location.segment).or_default() += u64::from(location.length);
        }
    }
    // The cleaner's copies of the values in a freed segment may not be in a table yet.
    for (number, usage) in &maintenance.state.segments {
        assert!(
            live.get(number).is_none_or(|bytes| *bytes <= usage.garbage().live),
            "segment {number}"
        );
    }
}

/// Runs a random maintenance step. Any error other than a full disk poisons the store.
fn random_maintenance(engine: &Engine, random: &mut Random) -> Result<(), StoreError> {
    let disk = [Enough, Enough, Low, Reserve][random.below(4) as usize];
    match random.below(6) {
        0 => drop(engine.seal()),
        1 => drop(engine.flush()?),
        2 | 3 if disk == Reserve => drop(merge_early(engine)?),
        2 | 3 => drop(engine.merge(disk)?),
        4 => drop(engine.clean(disk)?),
        _ => engine.prepare_segments()?,
    }
    Ok(())
}

#[test]
fn crash_at_any_step_keeps_acknowledged_writes() {
    let mut random = Random::from_seed([3; 32]);
    let disk = SimulatedDisk::new();
    let mut acknowledged = Model::new();
    let (mut unacked_survivors, mut freed_segments) = (0, 0);
    let crashes = std::env::var("STATOR_STORE_CRASHES")
        .map_or(CRASHES, |crashes| crashes.parse().expect("a number of crashes"));
    for crash in 0..crashes {
        let fault = [Fault::PowerFailure, Fault::PowerFailure, Fault::Error, Fault::Full];
        let fault = fault[random.below(4) as usize];
        disk.fail_at(disk.calls() + u64::from(random.below(400)), fault);
        let mut in_flight = acknowledged.clone();
        if let Ok((engine, recovery)) = open(&disk) {
            assert_eq!(recovery.damaged, []);
            // The first runs write format 2, and the later ones convert it.
            if crash >= crashes / 4 {
                engine.upgrade_format();
            }
            for _ in 0..random.below(300) {
                if random.below(2) == 0 {
                    // On a full disk, this fails and changes nothing.
                    let _ = random_maintenance(&engine, &mut random);
                    continue;
                }
                let batches = random_batches(&mut random);
                in_flight.clone_from(&acknowledged);
                batches.iter().flat_map(Batch::ops).for_each(|op| apply(&mut in_flight, op));
                if !engine.commit(&batches).is_ok_and(|is_written| is_written) {
                    break;
                }
                acknowledged.clone_from(&in_flight);
            }
            freed_segments += engine.log.segment_numbers().first().copied().unwrap_or(0);
        }
        // After an I/O error, sometimes restart only the process, which keeps the page cache.
        if fault == Fault::PowerFailure || random.below(2) == 0 {
            disk.restart(&mut random);
        } else {
            disk.fail_at(u64::MAX, Fault::Error);
        }
        let (engine, recovery) = open(&disk).expect("the disk works again");
        assert_eq!((recovery.damaged, engine.gap()), (Vec::new(), None));
        assert_live_bytes_are_counted(&engine);
        let actual = contents(&engine);
        if actual != acknowledged {
            assert!(actual == in_flight, "after {crash} crashes, {fault:?}");
            unacked_survivors += 1;
            acknowledged = actual;
        }
    }
    assert!(
        unacked_survivors > crashes / 200,
        "only {unacked_survivors} unacknowledged commits survived"
    );
    assert!(freed_segments > 100, "the log is hardly ever cleaned");
}

#[test]
fn tables_are_synced_incrementally() {
    let max_bytes = 8 << 20;
    let sizes = Sizes {
        segment: 1 << 20,
        memtable: max_bytes,
        log_per_memtable: max_bytes,
        table: max_bytes,
        first_level: max_bytes,
    };
    let disk = SimulatedDisk::new();
    let (engine, _) = Engine::open(Arc::new(disk.clone()), sizes, 7).expect("opens");
    for first in (0..10_000_u32).step_by(100) {
        let mut batch = Batch::new();
        for key in first..first + 100 {
            let key = Bytes::copy_from_slice(&key.to_be_bytes());
            batch.put(Keyspace::Objects, key, vec![1; 300].into());
        }
        assert!(engine.commit(&[batch]).expect("written"));
    }
    engine.seal();
    while engine.maintain(Reserve).expect("done") {}
    let largest_table =
        engine.view().tables.tables().map(|largest_table| largest_table.bytes).max();
    assert!(largest_table > Some(2 << 20), "{largest_table:?}");
    assert!(disk.largest_sync() < 1 << 20, "{} bytes at once", disk.largest_sync());
}

#[test]
fn store_works_beyond_open_file_limit() {
    const MAX_OPEN: usize = 2;
    let dir = tempfile::tempdir().expect("a directory");
    let disk = RealDisk::open(dir.path().join("data"), MAX_OPEN).expect("a folder");
    let open = || Engine::open(Arc::new(disk.clone()), SIZES, 7).expect("opens").0;
    let (engine, mut random, mut model) = (open(), Random::from_seed([5; 32]), Model::new());
    for _ in 0..300 {
        let batches = random_batches(&mut random);
        batches.iter().flat_map(Batch::ops).for_each(|op| apply(&mut model, op));
        assert!(engine.commit(&batches).expect("written"));
        random_maintenance(&engine, &mut random).expect("done");
    }
    assert!(disk.list().expect("listed").len() > 5 * MAX_OPEN);
    assert!(contents(&engine) == model);
    drop(engine);
    assert!(contents(&open()) == model);
    assert!(disk.open_reader_count() <= MAX_OPEN);
}

/// Sets a flag on drop, so that threads exit even if the test panics.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The cleaner searches for live values concurrently with writes.
#[test]
fn maintenance_never_resurrects_old_values() {
    const KEYS: u16 = 50;
    const LAST_KEY: u8 = 200;
    // Larger segments widen the window between the cleaner's liveness check and its write.
    let sizes = Sizes { segment: 128 << 10, ..SIZES };
    let (engine, _) = Engine::open(Arc::new(SimulatedDisk::new()), sizes, 7).expect("opens");
    engine.upgrade_format();
    let is_done = AtomicBool::new(false);
    let mut batch = Batch::new();
    batch.put(Keyspace::Objects, vec![LAST_KEY].into(), Bytes::new());
    assert!(engine.commit(&[batch]).expect("written"));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                engine.maintain(Reserve).expect("done");
            }
        });
        // Callers treat a short page as the end of a scan, so only the last page may be short.
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let mut range = KeyRange { from: Bytes::new(), to: Bytes::new() };
                let mut last = Bytes::new();
                loop {
                    let page = engine.scan(Keyspace::Objects, &range, 7).expect("scanned");
                    last = page.last().map_or(last, |item| item.key.clone());
                    range.from = next_key(&last);
                    if page.len() < 7 {
                        assert_eq!(last[..], [LAST_KEY], "the scan has ended early");
                        break;
                    }
                }
            }
        });
        let _guard = SetOnDrop(&is_done);
        let mut random = Random::from_seed([4; 32]);
        let mut expected = [0; KEYS as usize];
        for number in 1..=30_000_u32 {
            let key = random.below(KEYS.into()) as usize;
            let mut batch = Batch::new();
            let name = vec![key as u8].into();
            expected[key] = if number % 4 == 0 { 0 } else { number };
            match expected[key] {
                0 => batch.delete(Keyspace::Objects, name),
                _ => batch.put(Keyspace::Objects, name, number.to_be_bytes().repeat(200).into()),
            }
            assert!(engine.commit(&[batch]).expect("written"));
            let key = random.below(KEYS.into()) as usize;
            let actual = engine.get(Keyspace::Objects, &[key as u8]).expect("read");
            let actual = actual.map_or(0, |mut value| value.get_u32());
            assert_eq!(actual, expected[key], "key {key}");
        }
    });
}

#[test]
fn damaged_value_fails_only_its_key() {
    let disk = SimulatedDisk::new();
    let (engine, _) = open_large(&disk).expect("opens");
    let put = |key: u8, byte| {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, vec![key].into(), vec![byte; 1000].into());
        assert!(engine.commit(&[batch]).expect("written"));
    };
    (0..40).for_each(|key| put(key, 1));
    disk.flip_bit("2.log", 2_500);
    // Leave only a few live values in the first segments, including the damaged one.
    (0..40).filter(|key| key % 8 != 2).for_each(|key| put(key, 2));
    engine.seal();
    while engine.flush().expect("flushed") || merge_early(&engine).expect("merged") {}
    while engine.clean(Reserve).expect("cleaned") {}
    for key in 0..40 {
        let result = engine.get(Keyspace::Objects, &[key]);
        match key {
            2 => assert_eq!(result, Err(record::corrupt(Keyspace::Objects, &[2]))),
            _ => assert_eq!(result.expect("intact").map(|value| value.len()), Some(1000)),
        }
    }
    let full_range = KeyRange { from: Bytes::new(), to: Bytes::new() };
    let items = engine.scan(Keyspace::Objects, &full_range, 100).expect("scanned");
    assert_eq!(items.iter().filter(|item| item.value.is_err()).count(), 1);
    put(2, 3);
    assert!(engine.get(Keyspace::Objects, &[2]).is_ok(), "an overwrite repairs the key");
}

/// The cleaner skips a segment with an unreadable sector, but an unreadable sector in a table fails the
/// merge.
#[test]
fn unreadable_sector_is_reported_as_damage() {
    let disk = SimulatedDisk::new();
    let (engine, _) = open_large(&disk).expect("opens");
    let put = |key: u8, byte| {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, vec![key].into(), vec![byte; 1000].into());
        assert!(engine.commit(&[batch]).expect("written"));
    };
    (0..40).for_each(|key| put(key, 1));
    disk.make_unreadable("2.log", 2_500);
    (0..40).filter(|key| key % 8 != 2).for_each(|key| put(key, 2));
    engine.seal();
    while engine.maintain(Reserve).expect("the other values are intact") {}
    assert_eq!(engine.get(Keyspace::Objects, &[2]), Err(record::corrupt(Keyspace::Objects, &[2])));
    assert!(engine.get(Keyspace::Objects, &[10]).is_ok());

    let names = disk.list().expect("listed");
    let table =
        names.iter().find(|name| crate::index::table_number(name).is_some()).expect("there is one");
    disk.make_unreadable(table, 0);
    put(0, 3);
    engine.seal();
    assert!(engine.flush().expect("flushed"));
    let error =
        (0..10).try_for_each(|_| merge_early(&engine).map(drop)).expect_err("it can't be merged");
    assert!(matches!(error, StoreError::Damaged(_)), "{error}");
    assert!(engine.health().is_err());
}

/// On a nearly full disk, merging the whole index at once would run out of space.
#[test]
fn early_merges_are_incremental() {
    let (engine, _) = open(&SimulatedDisk::new()).expect("opens");
    let write = |step: u16| {
        for first in (0..6_000_u16).step_by(100) {
            let mut batch = Batch::new();
            for key in (first..first + 100).step_by(step.into()) {
                batch.put(Keyspace::Objects, key.to_be_bytes().to_vec().into(), vec![1; 50].into());
            }
            assert!(engine.commit(&[batch]).expect("written"));
        }
        engine.seal();
        while engine.flush().expect("flushed") {}
    };
    write(1);
    while engine.merge(Enough).expect("merged") || merge_early(&engine).expect("merged") {}
    let tables = engine.view().tables.tables().count();
    assert!(tables > 50, "{tables} tables");
    write(100);
    let mut merges = 0;
    while let Some(job) = engine.view().tables.early_merge() {
        // Only the first merge is large: it spreads level 0 over many tables.
        let inputs = job.inputs().count();
        assert!(merges == 0 || inputs < 15, "merge {merges} has {inputs} of {tables} tables");
        assert!(merge_early(&engine).expect("merged"));
        merges += 1;
    }
    assert!(merges > 10, "{merges} merges");
}

/// Small values are normally inlined in tables. A damaged one can't be, but it must still shadow the key's
/// older value.
#[test]
fn damage_found_in_replay_survives_maintenance() {
    let disk = SimulatedDisk::new();
    let (engine, _) = open_large(&disk).expect("opens");
    let put = |engine: &Engine, key: u8, byte| {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, vec![key].into(), vec![byte; 100].into());
        assert!(engine.commit(&[batch]).expect("written"));
    };
    (1..4).for_each(|key| put(&engine, key, 1));
    engine.seal();
    assert!(engine.flush().expect("flushed"));
    (1..4).for_each(|key| put(&engine, key, 2));
    drop(engine);
    // Damage the fifth frame. Each frame is 141 bytes long.
    disk.flip_bit("2.log", 4 * 141 + 100);
    for _ in 0..2 {
        let (engine, _) = open_large(&disk).expect("opens");
        let check = || {
            let actual = [1, 2, 3].map(|key| engine.get(Keyspace::Objects, &[key]));
            let intact = Ok(Some(Bytes::from(vec![2; 100])));
            let damaged = Err(record::corrupt(Keyspace::Objects, &[2]));
            assert_eq!(actual, [intact.clone(), damaged, intact]);
        };
        check();
        engine.seal();
        while engine.flush().expect("flushed") || merge_early(&engine).expect("merged") {}
        while engine.clean(Reserve).expect("cleaned") {}
        check();
    }
}

/// Without the end mark, only the tables reveal that the log was longer.
#[test]
fn truncated_log_does_not_shadow_newer_table_entry() {
    let disk = SimulatedDisk::new();
    let (engine, _) = open_large(&disk).expect("opens");
    for byte in [1, 2] {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, vec![1].into(), vec![byte; 100].into());
        assert!(engine.commit(&[batch]).expect("written"));
    }
    engine.seal();
    assert!(engine.flush().expect("flushed"));
    disk.remove(crate::log::END_MARK).expect("removed");
    // Damage the second frame's header. Each frame is 141 bytes long.
    disk.flip_bit("2.log", 141);
    let (engine, _) = open_large(&disk).expect("opens");
    assert!(engine.gap().is_some() && engine.health().is_err());
    assert_eq!(engine.get(Keyspace::Objects, &[1]), Ok(Some(vec![2; 100].into())));
}
