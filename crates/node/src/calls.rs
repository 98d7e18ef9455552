//! Tracks one shard's client requests from submission until their callers receive the results.
//!
//! All requests share one table, which avoids a channel and a timer per request. The shard dequeues requests
//! in batches, and delivers all results from one loop iteration together.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use slab::Slab;
use stator_core::protocol::request::{
    ClientRequest, ClientRequestId, ClientResult, Operation, RequestError,
};
use stator_core::time::{Deadline, Instant, Now, WallTime};

use crate::span::Traced;

/// When a request reached each stage inside the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StageTimes {
    /// The start of the iteration in which the shard dequeued the request.
    pub(crate) dequeued_at: Instant,
    /// The end of the iteration in which the shard completed the request.
    pub(crate) completed_at: Instant,
    pub(crate) wall: WallTime,
    /// The root of the request's trace, if it is traced.
    pub(crate) trace: Option<Traced>,
}

/// A shard's result, or `None` if the shard is hung or has stopped.
pub(crate) type CallOutcome = Option<(ClientResult, StageTimes)>;

/// The callers' side of the table.
#[derive(Debug)]
pub(crate) struct Calls {
    table: Mutex<Table>,
    max_queued: usize,
}

#[derive(Debug, Default)]
struct Table {
    /// Requests that the shard has not dequeued yet.
    queued: VecDeque<ClientRequest>,
    /// One slot per waiting caller.
    slots: Slab<Slot>,
    sequence: u32,
    shard_waker: Option<Waker>,
    is_closed: bool,
}

#[derive(Debug)]
struct Slot {
    /// The slot's index and a sequence number, so that a late result never reaches the slot's next user.
    id: ClientRequestId,
    deadline: Deadline,
    dequeued_at: Instant,
    waker: Option<Waker>,
    outcome: Poll<CallOutcome>,
}

const fn slot_index(id: ClientRequestId) -> usize {
    id.0 as u32 as usize
}

impl Table {
    /// Returns `None` if the caller has dropped the request.
    fn slot(&mut self, id: ClientRequestId) -> Option<&mut Slot> {
        self.slots.get_mut(slot_index(id)).filter(|slot| slot.id == id)
    }
}

/// Creates a call table that queues at most `max_queued` requests, and returns its two sides.
pub(crate) fn calls(max_queued: usize) -> (Arc<Calls>, CallReceiver) {
    let calls = Arc::new(Calls { table: Mutex::default(), max_queued });
    (Arc::clone(&calls), CallReceiver { calls, results: Vec::new(), wakers: Vec::new() })
}

impl Calls {
    pub(crate) fn submit(
        &self,
        operation: Operation,
        deadline: Deadline,
    ) -> Result<Call<'_>, RequestError> {
        let mut table = self.table.lock();
        if table.is_closed {
            return Err(RequestError::NotMember);
        }
        if table.queued.len() >= self.max_queued {
            return Err(RequestError::Overloaded);
        }
        table.sequence = table.sequence.wrapping_add(1);
        let id = ClientRequestId(u64::from(table.sequence) << 32 | table.slots.vacant_key() as u64);
        let dequeued_at = Instant::default();
        table.slots.insert(Slot { id, deadline, dequeued_at, waker: None, outcome: Poll::Pending });
        table.queued.push_back(ClientRequest { id, operation, deadline });
        let waker = table.shard_waker.take();
        drop(table);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(Call { calls: self, id: Some(id) })
    }

    pub(crate) fn queued(&self) -> usize {
        self.table.lock().queued.len()
    }

    /// Abandons the requests whose deadline had passed by `cutoff`.
    pub(crate) fn expire(&self, cutoff: Instant) {
        self.abandon(|slot| slot.deadline.is_expired(cutoff));
    }

    /// Abandons all pending requests, and refuses new ones.
    pub(crate) fn close(&self) {
        self.table.lock().is_closed = true;
        self.abandon(|_| true);
    }

    fn abandon(&self, predicate: impl Fn(&Slot) -> bool) {
        let mut wakers = Vec::new();
        for (_, slot) in &mut self.table.lock().slots {
            if slot.outcome.is_pending() && predicate(slot) {
                slot.outcome = Poll::Ready(None);
                wakers.extend(slot.waker.take());
            }
        }
        wakers.into_iter().for_each(Waker::wake);
    }
}

/// A submitted request. Dropping the call cancels the request, unless the shard has already dequeued it.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    calls: &'a Calls,
    /// `None` once the outcome has been returned.
    id: Option<ClientRequestId>,
}

impl Call<'_> {
    #[inline]
    pub(crate) fn poll(&mut self, context: &Context<'_>) -> Poll<CallOutcome> {
        let Some(id) = self.id else { return Poll::Ready(None) };
        let slots = &mut self.calls.table.lock().slots;
        let slot = &mut slots[slot_index(id)];
        if slot.outcome.is_pending() {
            slot.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        self.id = None;
        slots.remove(slot_index(id)).outcome
    }
}

impl Drop for Call<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.calls.table.lock().slots.remove(slot_index(id));
        }
    }
}

/// The shard's side of the table. Dropping it closes the table.
#[derive(Debug)]
pub(crate) struct CallReceiver {
    calls: Arc<Calls>,
    /// The results of the current iteration.
    results: Vec<(ClientRequestId, ClientResult, Option<Traced>)>,
    /// Woken outside the lock, since waking another thread takes a system call.
    wakers: Vec<Waker>,
}

impl CallReceiver {
    pub(crate) fn is_empty(&self) -> bool {
        self.calls.queued() == 0
    }

    /// Ready once a request is queued.
    pub(crate) fn poll_queued(&self, context: &Context<'_>) -> Poll<()> {
        let mut table = self.calls.table.lock();
        if !table.queued.is_empty() {
            return Poll::Ready(());
        }
        table.shard_waker = Some(context.waker().clone());
        Poll::Pending
    }

    /// Moves up to `max` requests to `batch`. Returns whether more are queued.
    pub(crate) fn take(&self, max: usize, now: Instant, batch: &mut Vec<ClientRequest>) -> bool {
        let mut table = self.calls.table.lock();
        while batch.len() < max
            && let Some(request) = table.queued.pop_front()
        {
            if let Some(slot) = table.slot(request.id) {
                slot.dequeued_at = now;
                batch.push(request);
            }
        }
        !table.queued.is_empty()
    }

    /// Buffers a result until the next [`Self::flush`].
    pub(crate) fn reply(
        &mut self,
        id: ClientRequestId,
        reply: ClientResult,
        trace: Option<Traced>,
    ) {
        self.results.push((id, reply, trace));
    }

    pub(crate) fn flush(&mut self, now: impl FnOnce() -> Now) {
        if self.results.is_empty() {
            return;
        }
        let Now { instant: completed_at, wall } = now();
        let mut table = self.calls.table.lock();
        for (id, result, trace) in self.results.drain(..) {
            // The caller may have given up, although its request was executed.
            let Some(slot) = table.slot(id) else { continue };
            let stages = StageTimes { dequeued_at: slot.dequeued_at, completed_at, wall, trace };
            slot.outcome = Poll::Ready(Some((result, stages)));
            if let Some(waker) = slot.waker.take() {
                self.wakers.push(waker);
            }
        }
        drop(table);
        self.wakers.drain(..).for_each(Waker::wake);
    }
}

impl Drop for CallReceiver {
    fn drop(&mut self) {
        self.calls.close();
    }
}

#[cfg(test)]
mod tests;
