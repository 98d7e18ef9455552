//! Runs a load: fills, warms up, measures, and reads the servers' resource usage before and after.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use stator_client::human::{clamp_duration, counted};
use stator_tool::failure::Failure;

use crate::client::{ClientThread, RunningThread, Shared};
use crate::keys::KeyGenerator;
use crate::ledger::Ledger;
use crate::mix::Mix;
use crate::pace::{Pacer, Window};
use crate::plan::{LoadPlan, Targets};
use crate::progress::{LoadProgress, with_progress};
use crate::protocol::{Keyspace, NOT_RESP};
use crate::servers::{ResourceUsage, Servers};
use crate::tally::Tally;
use crate::worker::{MissingKeys, ValueGenerator, Workload};

/// The error for operations that were never sent.
const NOT_SENT: &str = "due, and not sent before the end: the rate is too high";

/// The results of a load.
pub struct Measurement {
    pub tally: Tally,
    /// The length of the measurement window.
    pub elapsed: Duration,
    /// The servers' resource usage during the measurement window.
    pub usage: ResourceUsage,
}

impl Measurement {
    /// Server CPU time per operation, in microseconds. `None` if no processes are monitored.
    pub fn cpu_per_operation(&self) -> Option<f64> {
        let usage = self.usage.processes.as_ref()?;
        Some(usage.cpu_micros() as f64 / self.tally.operations().max(1) as f64)
    }
}

/// Runs the load and measures its latencies and the servers' resource usage. Calls `on_progress` a few times
/// a second.
pub async fn measure(
    plan: LoadPlan,
    servers: &Servers,
    on_progress: impl Fn(LoadProgress),
) -> Result<Measurement, Failure> {
    servers.snapshot().await?;
    let plan = Arc::new(plan);
    let shared = shared_state(&plan);
    let workload = shared.workload.clone();
    let threads = (0..plan.threads.get()).map(|index| ClientThread::spawn(shared.clone(), index));
    let mut threads: Vec<ClientThread> = threads.collect::<Result<_, _>>()?;
    let fill_progress = || LoadProgress {
        done: workload.filled_keys.load(Ordering::Relaxed),
        total: plan.keys.get().into(),
        stage: "storing keys",
    };
    with_progress(&on_progress, fill_progress, fill(&mut threads)).await?;

    let pacer = Arc::new(pacer(&plan));
    let start = Instant::now();
    let current_progress = || load_progress(&plan, &pacer, start);
    with_progress(&on_progress, current_progress, run_load(&plan, servers, threads, &pacer)).await
}

fn load_progress(plan: &LoadPlan, pacer: &Pacer, start: Instant) -> LoadProgress {
    if let Pacer::Once { remaining, .. } = pacer {
        let keys = u64::from(plan.keys.get());
        let done = keys.saturating_sub(remaining.load(Ordering::Relaxed));
        return LoadProgress { done, total: keys, stage: "storing keys" };
    }
    let stage = if Instant::now() < pacer.window().start { "warming up" } else { "measuring" };
    let millis = |time: Duration| time.as_millis() as u64;
    LoadProgress {
        done: millis(start.elapsed()),
        total: millis(plan.warm_up + plan.duration),
        stage,
    }
}

async fn run_load(
    plan: &LoadPlan,
    servers: &Servers,
    threads: Vec<ClientThread>,
    pacer: &Arc<Pacer>,
) -> Result<Measurement, Failure> {
    let window = pacer.window();
    let running: Vec<RunningThread> =
        threads.into_iter().map(|thread| thread.start(pacer.clone())).collect();
    tokio::time::sleep_until(window.start.into()).await;
    let before = servers.snapshot().await?;
    let join = try_join_all(running.into_iter().map(RunningThread::join));
    let (tallies, after, elapsed) = if plan.mix == Mix::Load {
        let tallies = join.await?;
        let elapsed = window.start.elapsed();
        (tallies, servers.snapshot().await?, elapsed)
    } else {
        tokio::time::sleep_until(window.end.into()).await;
        let after = servers.snapshot().await?;
        (join.await?, after, plan.duration)
    };

    let mut tally = Tally::default();
    for thread_tally in &tallies {
        tally.merge(thread_tally);
    }
    let sent = tally.operations() + tally.failures();
    if let Some(unsent) = pacer.expected_requests().map(|expected| expected.saturating_sub(sent))
        && unsent > 0
    {
        tally.errors.insert(NOT_SENT.into(), unsent);
    }
    Ok(Measurement { tally, elapsed, usage: after.since(&before) })
}

fn shared_state(plan: &Arc<LoadPlan>) -> Shared {
    let has_contexts = matches!(plan.targets, Targets::Http(_) | Targets::Native(..));
    let needs_ledger = has_contexts && plan.mix != Mix::Load && plan.mix.has_writes();
    let keyspace =
        Keyspace { bucket: plan.bucket.as_str().into(), prefix: plan.prefix.as_str().into() };
    let ledger = needs_ledger.then(|| Arc::new(Ledger::new(plan.keys.get())));
    let workload = Workload {
        mix: plan.mix,
        keys: KeyGenerator::new(plan.keys, plan.distribution, plan.zipf_exponent),
        values: ValueGenerator::new(plan.value_size),
        pipeline: plan.pipeline.get(),
        slot: plan.slot,
        filled_keys: AtomicU64::new(0),
    };
    Shared { plan: plan.clone(), workload: Arc::new(workload), keyspace, ledger }
}

/// Waits until all threads have stored the missing keys.
async fn fill(threads: &mut [ClientThread]) -> Result<(), Failure> {
    let receivers = threads.iter_mut().map(|thread| &mut thread.missing);
    let missing = join_all(receivers).await.into_iter().map(Result::unwrap_or_default);
    check_filled(missing)
}

/// Fails if any worker could not store its keys.
pub(crate) fn check_filled(missing: impl IntoIterator<Item = MissingKeys>) -> Result<(), Failure> {
    let missing = missing.into_iter().fold(MissingKeys::default(), MissingKeys::merge);
    if missing.count == 0 {
        return Ok(());
    }
    let reason = missing.reason.unwrap_or_default();
    let keys = counted(missing.count as u64, "key");
    Err(Failure::new(format!("{keys} could not be stored before the measurement: {reason}"))
        .with_advice(advice(&reason)))
}

fn pacer(plan: &LoadPlan) -> Pacer {
    let start = Instant::now();
    if plan.mix == Mix::Load {
        let window = Window::unbounded(start);
        return Pacer::Once { window, remaining: AtomicU64::new(plan.keys.get().into()) };
    }
    let window_start = start + clamp_duration(plan.warm_up);
    let window = Window { start: window_start, end: window_start + clamp_duration(plan.duration) };
    Pacer::new(start, window, plan.rate)
}

/// The error for a load in which every operation failed.
pub fn all_failed_error(tally: &Tally) -> Failure {
    let mut kinds: Vec<&str> = tally.errors.keys().map(AsRef::as_ref).collect();
    if kinds.is_empty() {
        kinds.push("no request was answered in the measured time");
    }
    let reason = kinds.join(", ");
    Failure::new(format!("no operation succeeded: {reason}")).with_advice(advice(&reason))
}

/// Advice for the user, based on the text of an error.
fn advice(reason: &str) -> &'static str {
    if reason.contains(NOT_RESP) {
        "name the port for the Redis protocol with --resp"
    } else if reason.contains("too large") {
        "choose a smaller --value-size, or start every node with a larger --max-object-bytes"
    } else if reason.contains("WAITAOF") || reason.contains("not synced") {
        "--wait-aof needs Valkey, or Redis 7.2 or later, with `appendonly yes`"
    } else if reason.contains("replicas have it") {
        "connect more replicas, or lower --wait; with --wait-aof, they need `appendonly yes`"
    } else {
        "check that the servers are up: `stator cluster status` or `redis-cli ping`"
    }
}
