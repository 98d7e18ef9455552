//! A load that runs on one thread until it is stopped, while the caller kills nodes or changes the ring.
//!
//! The caller supplies the protocol, so that it can route requests and track acknowledged writes.

use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use stator_tool::failure::Failure;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::clock::SystemClock;
use crate::keys::{Distribution, KeyGenerator};
use crate::ledger::Ledger;
use crate::load::check_filled;
use crate::mix::{Mix, ValueSize};
use crate::pace::{Pacer, Window};
use crate::protocol::{CausalProtocol, WithLedger};
use crate::tally::Tally;
use crate::worker::{ValueGenerator, Worker, Workload};

/// The parameters of a [`BackgroundLoad`].
#[derive(Clone, Copy, Debug)]
pub struct BackgroundPlan {
    pub mix: Mix,
    pub conns: NonZeroUsize,
    /// Gets choose uniformly among this many keys.
    pub keys: NonZeroU32,
    /// Only keys below this number are overwritten. Must be at least `conns`.
    pub writable_keys: u32,
    pub value_size: ValueSize,
    /// Requests per second, or `None` for a closed loop.
    pub rate: Option<NonZeroU32>,
}

impl BackgroundPlan {
    /// Stores all keys that are missing.
    pub async fn fill(&self, protocol: &(impl CausalProtocol + Clone)) -> Result<(), Failure> {
        self.fill_below(self.keys.get(), protocol, None).await
    }

    /// Reads the contexts of the writable keys, and starts the load. Each connection clones `protocol`.
    pub async fn start(
        self,
        protocol: impl CausalProtocol + Clone + Send + 'static,
    ) -> Result<BackgroundLoad, Failure> {
        if (self.writable_keys as usize) < self.conns.get() {
            return Err(Failure::usage("a load needs at least one writable key per connection"));
        }
        let ledger = Arc::new(Ledger::new(self.writable_keys));
        self.fill_below(self.writable_keys, &protocol, Some(&ledger)).await?;
        let tally = Arc::new(Mutex::new(Tally::default()));
        let shared_tally = Arc::clone(&tally);
        let (owner, keep_running) = oneshot::channel();
        let run = async move || {
            let (clock, start) = (SystemClock::default(), Instant::now());
            let pacer = Pacer::new(start, Window::unbounded(start), self.rate);
            let drive = async |mut worker: Worker<_, _>| {
                while !owner.is_closed()
                    && let Some(due) = pacer.next(Instant::now())
                {
                    worker.send_batch(&pacer, due).await;
                    worker.record_batch(&pacer, &mut shared_tally.lock());
                }
            };
            let tasks = self.workers(&protocol, Some(&ledger), &clock).map(&drive);
            tokio::select! {
                biased;
                _ = join_all(tasks) => {}
                never = clock.run() => match never {},
            }
        };
        // Use the caller's runtime, so that pooled connections outlive the load.
        let thread = tokio::task::spawn_blocking(move || Handle::current().block_on(run()));
        Ok(BackgroundLoad { tally, keep_running, thread })
    }

    async fn fill_below(
        &self,
        end: u32,
        protocol: &(impl CausalProtocol + Clone),
        ledger: Option<&Arc<Ledger>>,
    ) -> Result<(), Failure> {
        let mut workers: Vec<_> = self.workers(protocol, ledger, &SystemClock::default()).collect();
        let keys = |first| (first..end).step_by(self.conns.get());
        let fills = workers.iter_mut().zip(0..).map(|(worker, first)| worker.fill(keys(first)));
        check_filled(join_all(fills).await)
    }

    fn workers<P: CausalProtocol + Clone>(
        &self,
        protocol: &P,
        ledger: Option<&Arc<Ledger>>,
        clock: &SystemClock,
    ) -> impl Iterator<Item = Worker<WithLedger<P>, SystemClock>> {
        let workload = Arc::new(Workload {
            mix: self.mix,
            keys: KeyGenerator::new(self.keys, Distribution::Uniform, 0.0),
            values: ValueGenerator::new(self.value_size),
            pipeline: 1,
            slot: Duration::MAX,
            filled_keys: AtomicU64::new(0),
        });
        (0..self.conns.get()).map(move |_| {
            let protocol = WithLedger { protocol: protocol.clone(), ledger: ledger.cloned() };
            // With fixed seeds, consecutive loads would read the same keys, and find them cached.
            Worker::new(Arc::clone(&workload), protocol, clock.clone(), rand::random())
        })
    }
}

/// A running load. Dropping it stops the load.
pub struct BackgroundLoad {
    tally: Arc<Mutex<Tally>>,
    keep_running: oneshot::Receiver<()>,
    thread: JoinHandle<()>,
}

impl BackgroundLoad {
    /// Returns the measurements collected since the previous call.
    pub fn take_tally(&self) -> Tally {
        std::mem::take(&mut self.tally.lock())
    }

    /// Stops the load, waits for in-flight requests, and returns the remaining measurements.
    pub async fn stop(self) -> Result<Tally, Failure> {
        drop(self.keep_running);
        self.thread.await.map_err(Failure::new)?;
        Ok(std::mem::take(&mut self.tally.lock()))
    }
}

#[cfg(test)]
mod tests;
