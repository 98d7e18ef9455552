//! Runs a load: fills, warms up, measures, and reads the servers' resource usage before and after.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use stator_client::human::{clamp_duration, counted};
use stator_tool::failure::Failure;

use crate::client::{ClientThread, Running, Share};
use crate::keys::Keys;
use crate::ledger::Ledger;
use crate::mix::Mix;
use crate::pace::{Arrivals, Pace, Window};
use crate::plan::{LoadPlan, Targets};
use crate::progress::{Reached, during};
use crate::protocol::{NOT_RESP, Objects};
use crate::servers::{Servers, Used};
use crate::tally::Tally;
use crate::worker::{Missing, Values, Work};

/// Longer than any load that ends by itself.
const NO_END: Duration = Duration::from_hours(24 * 365);
/// The error for operations that were never sent.
const NOT_SENT: &str = "due, and not sent before the end: the rate is too high";

/// The results of a load.
pub struct Measured {
    pub tally: Tally,
    /// The length of the measured part.
    pub elapsed: Duration,
    /// The resources that the servers used during the measured part.
    pub used: Used,
}

impl Measured {
    /// Processor time of the servers per operation, in microseconds; none if no processes were given.
    pub fn cpu_per_operation(&self) -> Option<f64> {
        let used = self.used.processes.as_ref()?;
        Some(used.cpu_micros() as f64 / self.tally.operations().max(1) as f64)
    }
}

/// Sends the load, and measures it and the servers' resource usage. Calls `progress` a few times a second.
pub async fn measure(
    plan: LoadPlan,
    servers: &Servers,
    progress: impl Fn(Reached),
) -> Result<Measured, Failure> {
    servers.look().await?;
    let plan = Arc::new(plan);
    let share = share(&plan);
    let work = share.work.clone();
    let threads = (0..plan.threads.get()).map(|number| ClientThread::start(share.clone(), number));
    let mut threads: Vec<ClientThread> = threads.collect::<Result<_, _>>()?;
    let filled = || Reached {
        done: work.filled.load(Ordering::Relaxed),
        of: plan.keys.get().into(),
        stage: "storing keys",
    };
    during(&progress, filled, fill(&mut threads)).await?;

    let pace = Arc::new(pace(&plan));
    let started = Instant::now();
    let reached = || reached(&plan, &pace, started);
    during(&progress, reached, send(&plan, servers, threads, &pace)).await
}

fn reached(plan: &LoadPlan, pace: &Pace, started: Instant) -> Reached {
    if let Pace::Once { left, .. } = pace {
        let keys = u64::from(plan.keys.get());
        let done = keys.saturating_sub(left.load(Ordering::Relaxed));
        return Reached { done, of: keys, stage: "storing keys" };
    }
    let stage = if Instant::now() < pace.window().from { "warming up" } else { "measuring" };
    let millis = |time: Duration| time.as_millis() as u64;
    Reached { done: millis(started.elapsed()), of: millis(plan.warm_up + plan.duration), stage }
}

async fn send(
    plan: &LoadPlan,
    servers: &Servers,
    threads: Vec<ClientThread>,
    pace: &Arc<Pace>,
) -> Result<Measured, Failure> {
    let window = pace.window();
    let running: Vec<Running> =
        threads.into_iter().map(|thread| thread.begin(pace.clone())).collect();
    tokio::time::sleep_until(window.from.into()).await;
    let before = servers.look().await?;
    let ending = try_join_all(running.into_iter().map(Running::tally));
    let (tallies, after, elapsed) = if plan.mix == Mix::Load {
        let tallies = ending.await?;
        let elapsed = window.from.elapsed();
        (tallies, servers.look().await?, elapsed)
    } else {
        tokio::time::sleep_until(window.to.into()).await;
        let after = servers.look().await?;
        (ending.await?, after, plan.duration)
    };

    let mut tally = Tally::default();
    for measured in &tallies {
        tally.absorb(measured);
    }
    let sent = tally.operations() + tally.failures();
    if let Some(unsent) = pace.expected().map(|expected| expected.saturating_sub(sent))
        && unsent > 0
    {
        tally.errors.insert(NOT_SENT.into(), unsent);
    }
    Ok(Measured { tally, elapsed, used: after.since(&before) })
}

fn share(plan: &Arc<LoadPlan>) -> Share {
    let has_contexts = matches!(plan.targets, Targets::Http(_) | Targets::Native(..));
    let keeps = has_contexts && plan.mix != Mix::Load && plan.mix.writes();
    let objects = Objects {
        bucket: plan.bucket.as_str().into(),
        prefix: plan.prefix.as_str().into(),
        ledger: keeps.then(|| Arc::new(Ledger::new(plan.keys.get()))),
    };
    let work = Work {
        mix: plan.mix,
        keys: Keys::new(plan.keys, plan.distribution, plan.zipf_exponent),
        values: Values::new(plan.value_size),
        pipeline: plan.pipeline.get(),
        slot: plan.slot,
        filled: AtomicU64::new(0),
    };
    Share { plan: plan.clone(), work: Arc::new(work), objects }
}

/// Waits until all threads have stored the missing keys.
async fn fill(threads: &mut [ClientThread]) -> Result<(), Failure> {
    let waiting = threads.iter_mut().map(|thread| &mut thread.missing);
    let missing = join_all(waiting).await.into_iter().map(Result::unwrap_or_default);
    let missing = missing.fold(Missing::default(), Missing::and);
    if missing.keys == 0 {
        return Ok(());
    }
    let why = missing.why.unwrap_or_default();
    let keys = counted(missing.keys as u64, "key");
    Err(Failure::new(format!("{keys} could not be stored before the measurement: {why}"))
        .try_next(way_out(&why)))
}

fn pace(plan: &LoadPlan) -> Pace {
    let start = Instant::now();
    if plan.mix == Mix::Load {
        let window = Window { from: start, to: start + NO_END };
        return Pace::Once { window, left: AtomicU64::new(plan.keys.get().into()) };
    }
    let from = start + clamp_duration(plan.warm_up);
    let window = Window { from, to: from + clamp_duration(plan.duration) };
    match plan.rate {
        Some(rate) => Pace::Open(window, Arrivals::new(start, rate)),
        None => Pace::Closed(window),
    }
}

/// The failure of a load in which no operation has succeeded.
pub fn nothing_succeeded(tally: &Tally) -> Failure {
    let mut kinds: Vec<&str> = tally.errors.keys().map(AsRef::as_ref).collect();
    if kinds.is_empty() {
        kinds.push("no request was answered in the measured time");
    }
    let why = kinds.join(", ");
    Failure::new(format!("no operation succeeded: {why}")).try_next(way_out(&why))
}

/// What to try after this error of a load.
fn way_out(why: &str) -> &'static str {
    if why.contains(NOT_RESP) {
        "name the port for the Redis protocol with --resp"
    } else if why.contains("too large") {
        "choose a smaller --value-size, or start every node with a larger --max-object-bytes"
    } else if why.contains("WAITAOF") || why.contains("not synced") {
        "--wait-aof needs Valkey, or Redis 7.2 or later, with `appendonly yes`"
    } else if why.contains("replicas have it") {
        "connect more replicas, or lower --wait; with --wait-aof, they need `appendonly yes`"
    } else {
        "check that the servers are up: `stator cluster status` or `redis-cli ping`"
    }
}
