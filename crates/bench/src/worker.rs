//! One connection's loop: takes what is due, chooses operations and keys, carries them out, and counts
//! the results.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng, RngCore, SeedableRng};

use crate::clock::Clock;
use crate::keys::Keys;
use crate::mix::{Mix, Part, ValueSize};
use crate::pace::Pace;
use crate::protocol::{NOT_FOUND, Operation, Protocol, Task};
use crate::tally::{ErrorKind, Tally};

/// The number of places in the random bytes at which a value may begin.
const VARIETY: usize = 4096;
/// How often the fill tries to find or store a key before it gives up.
const TRIES: usize = 5;

/// What all workers share.
#[derive(Debug)]
pub(crate) struct Work {
    pub(crate) mix: Mix,
    pub(crate) keys: Keys,
    pub(crate) values: Values,
    /// The number of operations in a batch.
    pub(crate) pipeline: usize,
    pub(crate) slot: Duration,
    /// The number of keys that were checked, and stored if missing, before the load.
    pub(crate) filled: AtomicU64,
}

/// Random bytes, of which values are slices.
#[derive(Clone, Debug)]
pub(crate) struct Values {
    bytes: Bytes,
    size: ValueSize,
}

impl Values {
    pub(crate) fn new(size: ValueSize) -> Self {
        let mut bytes = vec![0; size.max + VARIETY];
        SmallRng::seed_from_u64(0x5eed).fill_bytes(&mut bytes);
        Self { bytes: bytes.into(), size }
    }

    fn next(&self, random: &mut SmallRng) -> Bytes {
        let length = random.random_range(self.size.min..=self.size.max);
        let from = random.random_range(0..VARIETY);
        self.bytes.slice(from..from + length)
    }
}

/// Keys that could not be stored before the load.
#[derive(Debug, Default)]
pub(crate) struct Missing {
    pub(crate) keys: usize,
    /// Why one of them could not.
    pub(crate) why: Option<ErrorKind>,
}

impl Missing {
    pub(crate) fn and(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, why: self.why.or(other.why) }
    }
}

/// A connection, and what is needed to choose its operations.
pub(crate) struct Worker<D, C> {
    work: Arc<Work>,
    protocol: D,
    clock: C,
    random: SmallRng,
    batch: Vec<Operation>,
}

impl<D: Protocol, C: Clock> Worker<D, C> {
    /// A worker. Its number is the seed of its choices.
    pub(crate) fn new(work: Arc<Work>, protocol: D, clock: C, number: u64) -> Self {
        let random = SmallRng::seed_from_u64(number);
        Self { batch: Vec::with_capacity(work.pipeline), work, protocol, clock, random }
    }

    /// Stores the missing ones of these keys and learns the contexts of the others. Returns those that
    /// could not be stored.
    pub(crate) async fn fill(&mut self, mut keys: impl Iterator<Item = u32>) -> Missing {
        loop {
            let now = self.clock.now();
            let looks = keys.by_ref().take(self.work.pipeline);
            self.batch.clear();
            self.batch.extend(looks.map(|key| Operation::new(key, Task::Look, now)));
            let looked = self.batch.len() as u64;
            if looked == 0 {
                return Missing::default();
            }
            for _ in 0..TRIES {
                if !self.batch.is_empty() {
                    self.store_absent().await;
                }
            }
            self.work.filled.fetch_add(looked, Ordering::Relaxed);
            if let Some(Operation { answer, .. }) = self.batch.first() {
                let why = answer.as_ref().and_then(|(_, outcome)| outcome.clone().err());
                return Missing { keys: self.batch.len() + keys.count(), why };
            }
        }
    }

    /// Checks the keys of the batch and stores the missing ones. Keys that still fail stay in the batch.
    async fn store_absent(&mut self) {
        for operation in &mut self.batch {
            (operation.task, operation.answer) = (Task::Look, None);
        }
        self.protocol.execute(&mut self.batch).await;
        self.batch.retain(|operation| !succeeded(operation));
        // Store only keys that are known to be missing: others may have a value, and another one would
        // be a sibling.
        let mut absent: Vec<Operation> =
            self.batch.extract_if(.., |operation| is_absent(operation)).collect();
        for operation in &mut absent {
            operation.task = Task::Put(self.work.values.next(&mut self.random));
            operation.answer = None;
        }
        self.protocol.execute(&mut absent).await;
        self.batch.extend(absent.into_iter().filter(|operation| !succeeded(operation)));
    }

    /// Sends one batch after the other as long as requests are due.
    pub(crate) async fn run(mut self, pace: Arc<Pace>) -> Tally {
        let mut tally = Tally::default();
        while let Some(due) = pace.next(self.clock.now()) {
            self.clock.until(due).await;
            self.batch.clear();
            let operation = self.choose(due);
            self.batch.push(operation);
            while self.batch.len() < self.work.pipeline {
                let Some(due) = pace.next_due(self.clock.now()) else { break };
                let operation = self.choose(due);
                self.batch.push(operation);
            }
            self.protocol.execute(&mut self.batch).await;
            self.count(&pace, &mut tally);
        }
        tally
    }

    fn choose(&mut self, due: std::time::Instant) -> Operation {
        let random = &mut self.random;
        let key = self.work.keys.next(random);
        let task = match self.work.mix.part(random.random_range(0..100)) {
            Part::Put => Task::Put(self.work.values.next(random)),
            Part::Get => Task::Get,
            Part::Modify => Task::Modify(self.work.values.next(random)),
        };
        Operation::new(key, task, due)
    }

    fn count(&mut self, pace: &Pace, tally: &mut Tally) {
        let window = pace.window();
        for operation in self.batch.drain(..) {
            let part = operation.task.part();
            let Some((answered, outcome)) = operation.answer else { continue };
            let latency = answered.saturating_duration_since(operation.due);
            if window.has(answered) {
                let since = answered - window.from;
                let slot = (since.as_nanos() / self.work.slot.as_nanos().max(1)) as usize;
                tally.count_in_slot(slot, latency, outcome.is_ok());
            }
            if pace.counts(operation.due, answered) {
                tally.count(part, latency, outcome);
            }
        }
    }
}

fn succeeded(operation: &Operation) -> bool {
    matches!(&operation.answer, Some((_, Ok(()))))
}

fn is_absent(operation: &Operation) -> bool {
    matches!(&operation.answer, Some((_, Err(kind))) if kind == NOT_FOUND)
}

#[cfg(test)]
mod tests;
