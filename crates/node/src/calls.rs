//! The client requests of one shard, from their submission until their callers take the replies.
//!
//! They share one table, so a request has no channel or timer of its own. The shard takes requests in batches, and returns
//! all replies of a turn together.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use slab::Slab;
use stator_core::protocol::request::{
    ClientRequest, ClientRequestId, ClientResult, Operation, RequestError,
};
use stator_core::time::{Deadline, Instant, Now, WallTime};

use crate::lock::lock;
use crate::span::Traced;

/// When a request reached each stage inside the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stages {
    /// When the turn began in which the shard took the request.
    pub(crate) taken: Instant,
    /// When the turn ended in which it replied.
    pub(crate) answered: Instant,
    pub(crate) wall: WallTime,
    /// The root of the request's trace, if it is traced.
    pub(crate) trace: Option<Traced>,
}

/// A shard's reply; none if the shard hangs or has ended.
pub(crate) type Outcome = Option<(ClientResult, Stages)>;

/// The callers' side of the table.
#[derive(Debug)]
pub(crate) struct Calls {
    table: Mutex<Table>,
    max_queued: usize,
}

#[derive(Debug, Default)]
struct Table {
    /// Requests that the shard has not taken yet.
    queued: VecDeque<ClientRequest>,
    /// One for each caller that still waits.
    slots: Slab<Slot>,
    submitted: u32,
    shard: Option<Waker>,
    is_closed: bool,
}

#[derive(Debug)]
struct Slot {
    /// The slot's index and a sequence number, so that a late reply never reaches the slot's next user.
    id: ClientRequestId,
    deadline: Deadline,
    taken: Instant,
    caller: Option<Waker>,
    outcome: Poll<Outcome>,
}

const fn index(id: ClientRequestId) -> usize {
    id.0 as u32 as usize
}

impl Table {
    /// None if the caller has gone.
    fn slot(&mut self, id: ClientRequestId) -> Option<&mut Slot> {
        self.slots.get_mut(index(id)).filter(|slot| slot.id == id)
    }
}

/// A table in which at most `max_queued` requests wait for the shard.
pub(crate) fn calls(max_queued: usize) -> (Arc<Calls>, CallReceiver) {
    let calls = Arc::new(Calls { table: Mutex::default(), max_queued });
    (Arc::clone(&calls), CallReceiver { calls, replies: Vec::new(), callers: Vec::new() })
}

impl Calls {
    pub(crate) fn submit(
        &self,
        operation: Operation,
        deadline: Deadline,
    ) -> Result<Call<'_>, RequestError> {
        let mut table = lock(&self.table);
        if table.is_closed {
            return Err(RequestError::NotMember);
        }
        if table.queued.len() >= self.max_queued {
            return Err(RequestError::Overloaded);
        }
        table.submitted = table.submitted.wrapping_add(1);
        let id =
            ClientRequestId(u64::from(table.submitted) << 32 | table.slots.vacant_key() as u64);
        let taken = Instant::default();
        table.slots.insert(Slot { id, deadline, taken, caller: None, outcome: Poll::Pending });
        table.queued.push_back(ClientRequest { id, operation, deadline });
        let shard = table.shard.take();
        drop(table);
        if let Some(shard) = shard {
            shard.wake();
        }
        Ok(Call { calls: self, id: Some(id) })
    }

    pub(crate) fn queued(&self) -> usize {
        lock(&self.table).queued.len()
    }

    /// Ends the wait for requests whose deadline had passed by `cutoff`.
    pub(crate) fn expire(&self, cutoff: Instant) {
        self.abandon(|slot| slot.deadline.is_expired(cutoff));
    }

    /// Ends the wait for all requests, and refuses new ones.
    pub(crate) fn close(&self) {
        lock(&self.table).is_closed = true;
        self.abandon(|_| true);
    }

    fn abandon(&self, is_lost: impl Fn(&Slot) -> bool) {
        let mut callers = Vec::new();
        for (_, slot) in &mut lock(&self.table).slots {
            if slot.outcome.is_pending() && is_lost(slot) {
                slot.outcome = Poll::Ready(None);
                callers.extend(slot.caller.take());
            }
        }
        callers.into_iter().for_each(Waker::wake);
    }
}

/// A submitted request. If it is dropped before the shard has taken it, it is not executed.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    calls: &'a Calls,
    /// None once the outcome was returned.
    id: Option<ClientRequestId>,
}

impl Call<'_> {
    #[inline]
    pub(crate) fn poll(&mut self, context: &Context<'_>) -> Poll<Outcome> {
        let Some(id) = self.id else { return Poll::Ready(None) };
        let slots = &mut lock(&self.calls.table).slots;
        let slot = &mut slots[index(id)];
        if slot.outcome.is_pending() {
            slot.caller = Some(context.waker().clone());
            return Poll::Pending;
        }
        self.id = None;
        slots.remove(index(id)).outcome
    }
}

impl Drop for Call<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(id) = self.id {
            lock(&self.calls.table).slots.remove(index(id));
        }
    }
}

/// The shard's side of the table. Dropping it closes the table.
#[derive(Debug)]
pub(crate) struct CallReceiver {
    calls: Arc<Calls>,
    /// The replies of the current turn.
    replies: Vec<(ClientRequestId, ClientResult, Option<Traced>)>,
    /// Woken outside the lock, since waking another thread takes a system call.
    callers: Vec<Waker>,
}

impl CallReceiver {
    pub(crate) fn is_empty(&self) -> bool {
        self.calls.queued() == 0
    }

    /// Ready once a request is queued.
    pub(crate) fn poll_queued(&self, context: &Context<'_>) -> Poll<()> {
        let mut table = lock(&self.calls.table);
        if !table.queued.is_empty() {
            return Poll::Ready(());
        }
        table.shard = Some(context.waker().clone());
        Poll::Pending
    }

    /// Moves up to `max` requests to `batch`. Returns whether more are queued.
    pub(crate) fn take(&self, max: usize, now: Instant, batch: &mut Vec<ClientRequest>) -> bool {
        let mut table = lock(&self.calls.table);
        while batch.len() < max
            && let Some(request) = table.queued.pop_front()
        {
            if let Some(slot) = table.slot(request.id) {
                slot.taken = now;
                batch.push(request);
            }
        }
        !table.queued.is_empty()
    }

    /// Adds a reply, which its caller gets with the next [`Self::flush`].
    pub(crate) fn reply(
        &mut self,
        id: ClientRequestId,
        reply: ClientResult,
        trace: Option<Traced>,
    ) {
        self.replies.push((id, reply, trace));
    }

    pub(crate) fn flush(&mut self, now: impl FnOnce() -> Now) {
        if self.replies.is_empty() {
            return;
        }
        let Now { instant: answered, wall } = now();
        let mut table = lock(&self.calls.table);
        for (id, reply, trace) in self.replies.drain(..) {
            // The caller may have gone; its request was executed all the same.
            let Some(slot) = table.slot(id) else { continue };
            let stages = Stages { taken: slot.taken, answered, wall, trace };
            slot.outcome = Poll::Ready(Some((reply, stages)));
            if let Some(caller) = slot.caller.take() {
                self.callers.push(caller);
            }
        }
        drop(table);
        self.callers.drain(..).for_each(Waker::wake);
    }
}

impl Drop for CallReceiver {
    fn drop(&mut self) {
        self.calls.close();
    }
}

#[cfg(test)]
mod tests;
