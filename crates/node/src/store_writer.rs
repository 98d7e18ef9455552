//! The only thread of a node that writes to its store.
//!
//! It takes all batches that the shards have gathered, writes them, syncs once, and tells each shard how
//! far its writes are on disk. Whatever arrives meanwhile is the next round (group commit; the paper, 5).
//! Until then, reads find it in memory (`crates/core/src/replica/buffer.rs`). Invariant: **a write is reported as on disk only after a sync
//! that began after the write has returned**; after an error nothing more is reported.

use std::io;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Instant;

use stator_core::protocol::effect::Ticket;
use stator_core::protocol::mark::Mark;
use stator_core::protocol::store::{Batch, Store, StoreError};

use crate::failure::Failure;
use crate::lock::lock;
use crate::stats::WriterCounters;
use crate::watchdog::Pulse;

/// Called when a job, and all earlier jobs of the same shard, are on disk.
pub(crate) type OnSynced = Box<dyn Fn(ShardIndex, Ticket, Mark) + Send>;

/// The index of a shard within its node, from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ShardIndex(pub(crate) u8);

/// What one shard wants written after a turn.
#[derive(Debug)]
pub(crate) struct Job {
    /// The shard to notify and the job's last ticket; none for the node's own records.
    pub(crate) waits: Option<(ShardIndex, Ticket)>,
    /// In the order of their tickets.
    pub(crate) batches: Vec<Batch>,
}

/// The shards' queue to the writer. Pushing a job never waits. The shards keep the queue bounded: each
/// stops reading from peers while it has too much on its way to the disk, and accepts a bounded number
/// of client requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteQueue {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    ready: Condvar,
}

#[derive(Debug, Default)]
struct State {
    jobs: Vec<Job>,
    closed: bool,
}

impl WriteQueue {
    /// Queues a job. After [`Self::close`] the job is dropped and never reported as synced.
    pub(crate) fn push(&self, job: Job) {
        let mut state = lock(&self.shared.state);
        if state.closed {
            return;
        }
        state.jobs.push(job);
        if state.jobs.len() == 1 {
            self.shared.ready.notify_one();
        }
    }

    pub(crate) fn len(&self) -> usize {
        lock(&self.shared.state).jobs.len()
    }

    /// Lets the writer end once it has written everything queued.
    pub(crate) fn close(&self) {
        lock(&self.shared.state).closed = true;
        self.shared.ready.notify_one();
    }

    fn is_closed(&self) -> bool {
        lock(&self.shared.state).closed
    }

    /// Waits for jobs; none once the queue is closed and empty.
    fn take(&self) -> Option<Vec<Job>> {
        let mut state = lock(&self.shared.state);
        while state.jobs.is_empty() {
            if state.closed {
                return None;
            }
            state = self.shared.ready.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        Some(std::mem::take(&mut state.jobs))
    }
}

/// What the writer's thread works with.
pub(crate) struct Writer {
    pub(crate) queue: WriteQueue,
    pub(crate) store: Arc<dyn Store>,
    /// How far the store has synced. It is written with each group (rule 19, lost data).
    pub(crate) mark: Mark,
    pub(crate) counters: Arc<WriterCounters>,
    pub(crate) pulse: Arc<Pulse>,
    pub(crate) on_synced: OnSynced,
}

impl Writer {
    /// Starts the thread. It ends when the queue is closed, or at the first error, which fails the node.
    pub(crate) fn spawn(mut self, failure: Failure) -> io::Result<JoinHandle<()>> {
        std::thread::Builder::new().name("stator-store".to_owned()).spawn(move || {
            let _guard = failure.guard();
            while let Some(jobs) = self.queue.take() {
                match self.write(jobs) {
                    Ok(()) => {}
                    // The queue was closed: what is left was never acknowledged.
                    Err(StoreError::Full(_)) => return,
                    Err(error) => {
                        failure.store_failed(&error);
                        self.queue.close();
                        return;
                    }
                }
            }
        })
    }

    fn write(&mut self, jobs: Vec<Job>) -> Result<(), StoreError> {
        let mut batches = Vec::with_capacity(jobs.iter().map(|job| job.batches.len()).sum());
        let mut waiting: Vec<(ShardIndex, Ticket)> = Vec::new();
        for job in jobs {
            batches.extend(job.batches);
            let Some((shard, ticket)) = job.waits else { continue };
            match waiting.iter_mut().find(|(waits, _)| *waits == shard) {
                Some((_, last)) => *last = ticket.max(*last),
                None => waiting.push((shard, ticket)),
            }
        }
        self.mark.advance(&mut batches);
        let (count, began) = (batches.len(), Instant::now());
        self.write_when_there_is_room(&batches)?;
        let (written, synced_for) = (Instant::now(), self.store.last_sync_duration());
        self.pulse.during(|| self.store.sync())?;
        let wrote_for = (written - began).saturating_sub(synced_for);
        self.counters.synced(count, wrote_for, written.elapsed() + synced_for);
        for (shard, ticket) in waiting {
            (self.on_synced)(shard, ticket, self.mark);
        }
        Ok(())
    }

    /// Writes batches. Without room on the disk, tries again until there is some, or until the queue is closed.
    fn write_when_there_is_room(&self, batches: &[Batch]) -> Result<(), StoreError> {
        let mut is_told = false;
        loop {
            match self.pulse.during(|| self.store.write(batches)) {
                Err(StoreError::Full(why)) if !self.queue.is_closed() => {
                    if !is_told {
                        tracing::error!(%why, "writes wait, since the disk is full: free some space on it");
                    }
                    is_told = true;
                }
                outcome => {
                    if is_told && outcome.is_ok() {
                        tracing::warn!("the disk has room again: writes go on");
                    }
                    return outcome;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
