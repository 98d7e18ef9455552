use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use parking_lot::Mutex;

use super::*;
use crate::keys::Distribution;
use crate::pace::{Arrivals, Window};

const SECOND: Duration = Duration::from_secs(1);

/// The runtime's paused clock, which advances only with sleeps.
struct PausedClock;

impl Clock for PausedClock {
    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    async fn sleep_until(&mut self, deadline: Instant) {
        if deadline > self.now() {
            tokio::time::sleep_until(deadline.into()).await;
        }
    }
}

/// A server that responds immediately, except during a one-second stall.
#[derive(Clone)]
struct StallingServer {
    stall: Window,
    requests: Arc<Mutex<Vec<Operation>>>,
    stored_keys: Arc<Mutex<BTreeSet<u32>>>,
}

impl Protocol for StallingServer {
    async fn execute(&mut self, batch: &mut [Operation]) {
        let mut clock = PausedClock;
        if self.stall.contains(clock.now()) {
            clock.sleep_until(self.stall.end).await;
        }
        self.requests.lock().extend(batch.iter().cloned());
        let mut stored_keys = self.stored_keys.lock();
        for operation in batch {
            let outcome = match operation.task {
                Task::Probe if !stored_keys.contains(&operation.key) => {
                    Err("get: not found".into())
                }
                Task::Put(_) if operation.key == 13 => Err("put 503".into()),
                Task::Put(_) => {
                    stored_keys.insert(operation.key);
                    Ok(())
                }
                _ => Ok(()),
            };
            operation.completion = Some((clock.now(), outcome));
        }
    }
}

fn stalling_server(stall: Window) -> StallingServer {
    StallingServer { stall, requests: Arc::default(), stored_keys: Arc::default() }
}

fn workload(mix: &str, pipeline: usize) -> Arc<Workload> {
    let keys = NonZeroU32::new(12).expect("not zero");
    Arc::new(Workload {
        mix: mix.parse().expect("a mix"),
        keys: KeyGenerator::new(keys, Distribution::Sequential, 0.0),
        values: ValueGenerator::new(ValueSize { min: 3, max: 5 }),
        pipeline,
        slot: SECOND,
        filled_keys: AtomicU64::new(0),
    })
}

/// Returns the start time, a measurement window from 1 s to 6 s, and a stall from 3 s to 4 s.
fn timeline() -> (Instant, Window, Window) {
    let start = PausedClock.now();
    let window = Window { start: start + SECOND, end: start + 6 * SECOND };
    (start, window, Window { start: start + 3 * SECOND, end: start + 4 * SECOND })
}

async fn run(pacer: Pacer, protocol: &StallingServer, workers: u64, pipeline: usize) -> Tally {
    let (pacer, workload) = (Arc::new(pacer), workload("50/50", pipeline));
    let worker = |seed| Worker::new(workload.clone(), protocol.clone(), PausedClock, seed);
    let tasks = (0..workers).map(|seed| worker(seed).run(pacer.clone()));
    let mut total = Tally::default();
    for tally in futures_util::future::join_all(tasks).await {
        total.merge(&tally);
    }
    total
}

fn count_slower_than(tally: &Tally, millis: u64) -> u64 {
    let slow = |histogram: &hdrhistogram::Histogram<u64>| {
        histogram.len() - histogram.count_between(0, millis * 1000)
    };
    tally.by_kind().iter().map(|(_, histogram)| slow(histogram)).sum()
}

#[tokio::test(start_paused = true)]
async fn open_loop_stall_delays_every_due_request() {
    for (workers, pipeline) in [(1, 1), (4, 1), (4, 16), (2000, 1)] {
        let (start, window, stall) = timeline();
        let rate = NonZeroU32::new(1000).expect("not zero");
        let pacer = Pacer::Open(window, Arrivals::new(start, rate));
        let tally = run(pacer, &stalling_server(stall), workers, pipeline).await;
        assert_eq!(tally.operations(), 5000, "{workers} workers");
        // These requests were due between 1000 ms and 1 ms before the end of the stall.
        assert_eq!(count_slower_than(&tally, 2), 998, "{workers} workers");
        assert_eq!(count_slower_than(&tally, 501), 499, "{workers} workers");
        let max_latency = tally.puts.max().max(tally.gets.max());
        assert!((999_000..=1_001_000).contains(&max_latency), "{workers} workers: {max_latency}");
        let per_slot: Vec<u64> = tally.slots.iter().map(|slot| slot.latencies.len()).collect();
        assert_eq!(per_slot, [1000, 1000, 0, 2000, 1000], "{workers} workers");
    }
}

#[tokio::test(start_paused = true)]
async fn closed_loop_stall_delays_one_request_per_connection() {
    let (_, window, stall) = timeline();
    // Without any latency, the loop would never advance the paused clock.
    let slow = SlowProtocol { protocol: stalling_server(stall), latency: Duration::from_millis(1) };
    let pacer = Arc::new(Pacer::Closed(window));
    let tally = Worker::new(workload("put", 1), slow, PausedClock, 7).run(pacer).await;
    assert_eq!(count_slower_than(&tally, 2), 1);
    assert!(tally.operations() > 3900, "{}", tally.operations());
}

struct SlowProtocol {
    protocol: StallingServer,
    latency: Duration,
}

impl Protocol for SlowProtocol {
    async fn execute(&mut self, batch: &mut [Operation]) {
        tokio::time::sleep(self.latency).await;
        self.protocol.execute(batch).await;
    }
}

#[tokio::test(start_paused = true)]
async fn load_mix_puts_each_key_once() {
    let (_, window, stall) = timeline();
    let protocol = stalling_server(stall);
    let pacer = Arc::new(Pacer::Once { window, remaining: AtomicU64::new(12) });
    let workload = workload("load", 5);
    for seed in 0..3 {
        let worker = Worker::new(workload.clone(), protocol.clone(), PausedClock, seed);
        worker.run(pacer.clone()).await;
    }
    let requests = protocol.requests.lock();
    let keys: Vec<u32> = requests.iter().map(|operation| operation.key).collect();
    assert_eq!(keys, (0..12).collect::<Vec<_>>());
    assert!(requests.iter().all(|operation| matches!(operation.task, Task::Put(_))));
}

#[tokio::test(start_paused = true)]
async fn fill_stores_only_missing_keys() {
    let (_, _, stall) = timeline();
    let protocol = stalling_server(stall);
    protocol.stored_keys.lock().extend([1, 3]);
    let mut worker = Worker::new(workload("get", 2), protocol.clone(), PausedClock, 7);
    let missing = worker.fill([1, 2, 3, 4, 13].into_iter()).await;
    assert_eq!((missing.count, missing.reason.as_deref()), (1, Some("put 503")));
    let requests = protocol.requests.lock();
    let is_put = |operation: &&Operation| matches!(operation.task, Task::Put(_));
    let put_keys: Vec<u32> =
        requests.iter().filter(is_put).map(|operation| operation.key).collect();
    let tries = [13; MAX_FILL_ATTEMPTS];
    assert_eq!(put_keys, [&[2, 4], &tries[..]].concat());
}

/// A server that executes the first probe and the first put, but reports a timeout for each.
struct FlakyServer {
    protocol: StallingServer,
    fail_once: Vec<fn(&Task) -> bool>,
}

impl Protocol for FlakyServer {
    async fn execute(&mut self, batch: &mut [Operation]) {
        self.protocol.execute(batch).await;
        let matches_batch = |predicate: &mut fn(&Task) -> bool| {
            batch.iter().any(|operation| predicate(&operation.task))
        };
        if self.fail_once.extract_if(.., matches_batch).count() > 0 {
            let fail = |operation: &mut Operation| {
                operation.completion = Some((PausedClock.now(), Err("get 504".into())));
            };
            batch.iter_mut().for_each(fail);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn fill_probes_again_after_timeout() {
    let (.., stall) = timeline();
    let protocol = stalling_server(stall);
    protocol.stored_keys.lock().insert(1);
    let fail_once: Vec<fn(&Task) -> bool> =
        vec![|task| matches!(task, Task::Probe), |task| matches!(task, Task::Put(_))];
    let flaky = FlakyServer { protocol: protocol.clone(), fail_once };
    let mut worker = Worker::new(workload("get", 2), flaky, PausedClock, 7);
    assert_eq!(worker.fill([1, 2].into_iter()).await.count, 0);
    let requests = protocol.requests.lock();
    let puts = requests.iter().filter(|operation| matches!(operation.task, Task::Put(_)));
    assert_eq!(puts.map(|operation| operation.key).collect::<Vec<_>>(), [2]);
}

#[test]
fn values_vary_within_size_range() {
    let values = ValueGenerator::new(ValueSize { min: 3, max: 5 });
    let mut rng = SmallRng::seed_from_u64(7);
    let samples: Vec<Bytes> = (0..100).map(|_| values.next(&mut rng)).collect();
    let sizes: BTreeSet<usize> = samples.iter().map(Bytes::len).collect();
    assert_eq!(sizes, [3, 4, 5].into());
    assert!(samples.iter().collect::<BTreeSet<_>>().len() > 90);
}
