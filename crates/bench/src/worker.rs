//! The loop of one connection: waits until requests are due, picks operations and keys, executes them, and
//! records the results.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng, RngCore, SeedableRng};

use crate::clock::Clock;
use crate::keys::KeyGenerator;
use crate::mix::{Mix, OperationKind, ValueSize};
use crate::pace::Pacer;
use crate::protocol::{NOT_FOUND, Operation, Protocol, Task};
use crate::tally::{ErrorKind, Tally};

/// The number of offsets in the random buffer at which a value can start.
const VALUE_OFFSETS: usize = 4096;
/// How many times the fill phase tries to find or store a key.
const MAX_FILL_ATTEMPTS: usize = 5;

/// The workload, shared by all workers.
#[derive(Debug)]
pub(crate) struct Workload {
    pub(crate) mix: Mix,
    pub(crate) keys: KeyGenerator,
    pub(crate) values: ValueGenerator,
    /// The number of operations in a batch.
    pub(crate) pipeline: usize,
    pub(crate) slot: Duration,
    /// The number of keys that were checked, and stored if missing, before the load.
    pub(crate) filled_keys: AtomicU64,
}

/// Generates values by slicing a buffer of random bytes.
#[derive(Clone, Debug)]
pub(crate) struct ValueGenerator {
    bytes: Bytes,
    size: ValueSize,
}

impl ValueGenerator {
    pub(crate) fn new(size: ValueSize) -> Self {
        let mut bytes = vec![0; size.max + VALUE_OFFSETS];
        SmallRng::seed_from_u64(0x5eed).fill_bytes(&mut bytes);
        Self { bytes: bytes.into(), size }
    }

    fn next(&self, rng: &mut SmallRng) -> Bytes {
        let length = rng.random_range(self.size.min..=self.size.max);
        let start = rng.random_range(0..VALUE_OFFSETS);
        self.bytes.slice(start..start + length)
    }
}

/// Keys that could not be stored before the load.
#[derive(Debug, Default)]
pub(crate) struct MissingKeys {
    pub(crate) count: usize,
    /// The error for one of the keys.
    pub(crate) reason: Option<ErrorKind>,
}

impl MissingKeys {
    pub(crate) fn merge(self, other: Self) -> Self {
        Self { count: self.count + other.count, reason: self.reason.or(other.reason) }
    }
}

/// Generates operations and runs them on one connection.
pub(crate) struct Worker<D, C> {
    workload: Arc<Workload>,
    protocol: D,
    clock: C,
    rng: SmallRng,
    batch: Vec<Operation>,
}

impl<D: Protocol, C: Clock> Worker<D, C> {
    /// Creates a worker whose random choices derive from `seed`.
    pub(crate) fn new(workload: Arc<Workload>, protocol: D, clock: C, seed: u64) -> Self {
        let rng = SmallRng::seed_from_u64(seed);
        Self { batch: Vec::with_capacity(workload.pipeline), workload, protocol, clock, rng }
    }

    /// Stores any of `keys` that are missing, and records the contexts of the rest. Returns how many could
    /// not be stored, and why.
    pub(crate) async fn fill(&mut self, mut keys: impl Iterator<Item = u32>) -> MissingKeys {
        loop {
            let now = self.clock.now();
            let batch_keys = keys.by_ref().take(self.workload.pipeline);
            self.batch.clear();
            self.batch.extend(batch_keys.map(|key| Operation::new(key, Task::Probe, now)));
            let batch_len = self.batch.len() as u64;
            if batch_len == 0 {
                return MissingKeys::default();
            }
            for _ in 0..MAX_FILL_ATTEMPTS {
                if !self.batch.is_empty() {
                    self.store_absent().await;
                }
            }
            self.workload.filled_keys.fetch_add(batch_len, Ordering::Relaxed);
            if let Some(Operation { completion, .. }) = self.batch.first() {
                let reason = completion.as_ref().and_then(|(_, outcome)| outcome.clone().err());
                return MissingKeys { count: self.batch.len() + keys.count(), reason };
            }
        }
    }

    /// Checks the keys of the batch and stores the missing ones. Keys that still fail stay in the batch.
    async fn store_absent(&mut self) {
        for operation in &mut self.batch {
            (operation.task, operation.completion) = (Task::Probe, None);
        }
        self.protocol.execute(&mut self.batch).await;
        self.batch.retain(|operation| !succeeded(operation));
        // Only store keys that are known to be missing. The others may have a value, so a put could create a
        // sibling.
        let mut absent: Vec<Operation> =
            self.batch.extract_if(.., |operation| is_absent(operation)).collect();
        for operation in &mut absent {
            operation.task = Task::Put(self.workload.values.next(&mut self.rng));
            operation.completion = None;
        }
        self.protocol.execute(&mut absent).await;
        self.batch.extend(absent.into_iter().filter(|operation| !succeeded(operation)));
    }

    /// Sends batches until the pacer runs out of requests.
    pub(crate) async fn run(mut self, pacer: Arc<Pacer>) -> Tally {
        let mut tally = Tally::default();
        while let Some(due) = pacer.next(self.clock.now()) {
            self.send_batch(&pacer, due).await;
            self.record_batch(&pacer, &mut tally);
        }
        tally
    }

    /// Waits until `due`, and executes that request together with any others that are due by then.
    pub(crate) async fn send_batch(&mut self, pacer: &Pacer, due: Instant) {
        self.clock.sleep_until(due).await;
        self.batch.clear();
        let operation = self.next_operation(due);
        self.batch.push(operation);
        while self.batch.len() < self.workload.pipeline {
            let Some(due) = pacer.next_due(self.clock.now()) else { break };
            let operation = self.next_operation(due);
            self.batch.push(operation);
        }
        self.protocol.execute(&mut self.batch).await;
    }

    fn next_operation(&mut self, due: Instant) -> Operation {
        let rng = &mut self.rng;
        let key = self.workload.keys.next(rng);
        let task = match self.workload.mix.pick(rng.random_range(0..100)) {
            OperationKind::Put => Task::Put(self.workload.values.next(rng)),
            OperationKind::Get => Task::Get,
            OperationKind::Modify => Task::Modify(self.workload.values.next(rng)),
        };
        Operation::new(key, task, due)
    }

    pub(crate) fn record_batch(&mut self, pacer: &Pacer, tally: &mut Tally) {
        let window = pacer.window();
        for operation in self.batch.drain(..) {
            let kind = operation.task.kind();
            let Some((completed_at, outcome)) = operation.completion else { continue };
            let latency = completed_at.saturating_duration_since(operation.due);
            if window.contains(completed_at) {
                let offset = completed_at - window.start;
                let slot = (offset.as_nanos() / self.workload.slot.as_nanos().max(1)) as usize;
                tally.record_in_slot(slot, latency, outcome.is_ok());
            }
            if pacer.is_measured(operation.due, completed_at) {
                tally.record(kind, latency, outcome);
            }
        }
    }
}

fn succeeded(operation: &Operation) -> bool {
    matches!(&operation.completion, Some((_, Ok(()))))
}

fn is_absent(operation: &Operation) -> bool {
    matches!(&operation.completion, Some((_, Err(kind))) if kind == NOT_FOUND)
}

#[cfg(test)]
mod tests;
