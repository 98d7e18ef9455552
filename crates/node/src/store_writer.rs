//! The only thread of a node that writes to its store.
//!
//! The writer takes all queued batches, writes them, syncs once, and sends each shard its last durable
//! ticket. Batches that arrive meanwhile form the next group (group commit; the paper, 5). Until then, reads
//! find them in memory (`crates/core/src/replica/buffer.rs`). Invariant: **a write is reported as durable
//! only after a sync that started after the write has returned**. After an error, nothing more is reported.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use parking_lot::{Condvar, Mutex};
use stator_core::protocol::effect::Ticket;
use stator_core::protocol::mark::Mark;
use stator_core::protocol::store::{Batch, Store, StoreError};
use stator_core::replica::round_to_record;

use crate::failure::Failure;
use crate::identity::{HighestRound, SavedMark};
use crate::stats::WriterCounters;
use crate::watchdog::Pulse;

/// Called when a job, and all earlier jobs of the same shard, are on disk.
pub(crate) type OnSynced = Box<dyn Fn(ShardIndex, Ticket, Mark) + Send>;

/// The index of a shard within its node, from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ShardIndex(pub(crate) u8);

/// The batches from one iteration of a shard's loop.
#[derive(Debug)]
pub(crate) struct Job {
    /// The shard to notify and the job's last ticket, or `None` for the node's own records.
    pub(crate) waiter: Option<(ShardIndex, Ticket)>,
    /// The batches, in ticket order.
    pub(crate) batches: Vec<Batch>,
}

/// The queue from the shards to the writer. Pushing never blocks. The shards keep it bounded: each stops
/// reading from peers while it has too many unsynced bytes, and limits its client requests.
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
        let mut state = self.shared.state.lock();
        if state.closed {
            return;
        }
        state.jobs.push(job);
        if state.jobs.len() == 1 {
            self.shared.ready.notify_one();
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.shared.state.lock().jobs.len()
    }

    /// Makes the writer exit once it has written all queued jobs.
    pub(crate) fn close(&self) {
        self.shared.state.lock().closed = true;
        self.shared.ready.notify_one();
    }

    fn is_closed(&self) -> bool {
        self.shared.state.lock().closed
    }

    /// Waits for jobs and takes them all. Returns `None` once the queue is closed and empty.
    fn take(&self) -> Option<Vec<Job>> {
        let mut state = self.shared.state.lock();
        while state.jobs.is_empty() {
            if state.closed {
                return None;
            }
            self.shared.ready.wait(&mut state);
        }
        Some(std::mem::take(&mut state.jobs))
    }
}

/// The state of the writer thread.
pub(crate) struct Writer {
    pub(crate) queue: WriteQueue,
    pub(crate) store: Arc<dyn Store>,
    /// The store's sync mark, written with each group to detect lost data (safety rule 19).
    pub(crate) mark: Mark,
    pub(crate) saved_mark: SavedMark,
    pub(crate) highest_round: HighestRound,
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
                    // The queue was closed while the disk was full. The remaining writes were never
                    // acknowledged, so they can be dropped.
                    Err(StoreError::Full(_)) => return,
                    Err(error) => {
                        failure.fail_store(&error);
                        self.queue.close();
                        return;
                    }
                }
            }
            self.saved_mark.save(self.mark);
        })
    }

    fn write(&mut self, jobs: Vec<Job>) -> Result<(), StoreError> {
        let mut batches = Vec::with_capacity(jobs.iter().map(|job| job.batches.len()).sum());
        let mut waiters: Vec<(ShardIndex, Ticket)> = Vec::new();
        for job in jobs {
            batches.extend(job.batches);
            let Some((shard, ticket)) = job.waiter else { continue };
            match waiters.iter_mut().find(|(waiting_shard, _)| *waiting_shard == shard) {
                Some((_, last_ticket)) => *last_ticket = ticket.max(*last_ticket),
                None => waiters.push((shard, ticket)),
            }
        }
        let round = round_to_record(&batches, self.highest_round.get());
        self.pulse.track(|| self.highest_round.raise(round));
        self.mark.advance(&mut batches);
        let (count, started_at) = (batches.len(), Instant::now());
        self.write_with_retry(&batches)?;
        let (written_at, inline_sync_time) = (Instant::now(), self.store.last_sync_duration());
        self.pulse.track(|| self.store.sync())?;
        let write_time = (written_at - started_at).saturating_sub(inline_sync_time);
        self.counters.record_sync(count, write_time, written_at.elapsed() + inline_sync_time);
        for (shard, ticket) in waiters {
            (self.on_synced)(shard, ticket, self.mark);
        }
        if self.saved_mark.is_due() {
            self.pulse.track(|| self.saved_mark.save(self.mark));
        }
        Ok(())
    }

    /// Writes batches. While the disk is full, retries until it succeeds or the queue is closed.
    fn write_with_retry(&self, batches: &[Batch]) -> Result<(), StoreError> {
        let mut has_logged = false;
        loop {
            match self.pulse.track(|| self.store.write(batches)) {
                Err(StoreError::Full(reason)) if !self.queue.is_closed() => {
                    if !has_logged {
                        tracing::error!(why = %reason, "writes wait, since the disk is full: free some space on it");
                    }
                    has_logged = true;
                }
                result => {
                    if has_logged && result.is_ok() {
                        tracing::warn!("the disk has room again: writes go on");
                    }
                    return result;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
