//! Tracks one shard's client requests from submission until their callers receive the results.
//!
//! All requests share one table, which avoids a channel and a timer per request. The shard dequeues requests
//! in batches, as its [`AdmissionQueue`] allows, and delivers all results from one loop iteration together.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use slab::Slab;
use stator_core::admission::{
    AdmissionLimits, AdmissionQueue, Completion, Cost, Origin, Permit, Verdict,
};
use stator_core::protocol::effect::Input;
use stator_core::protocol::request::{
    ClientRequest, ClientRequestId, ClientResult, Operation, RequestError,
};
use stator_core::time::{Deadline, Instant, Now, WallTime};

use crate::span::Traced;
use crate::store_writer::ShardIndex;
use crate::wakeups::{WakeupBatch, Wakeups, current_thread};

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
    shard: ShardIndex,
    wakeups: Wakeups,
}

/// Wakes the shard. Its own waker stays in the table until then, so that a thread that hangs delays only its own calls.
impl Wake for Calls {
    fn wake(self: Arc<Self>) {
        let waker = self.table.lock().shard_waker.take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

#[derive(Debug)]
struct Table {
    /// Requests that the shard has not dequeued yet.
    admission: AdmissionQueue<ClientRequestId>,
    /// Whether all queued requests had to wait when the shard last polled, and nothing has changed since.
    is_blocked: bool,
    /// One slot per request that a caller waits for, or that the shard is executing.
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
    /// Present until the shard dequeues the request.
    operation: Option<Operation>,
    /// Present while the shard executes the request.
    permit: Option<Permit>,
    has_caller: bool,
    waker: Option<Waker>,
    /// The thread on which the caller waits, if it is a shard's.
    thread: Option<ShardIndex>,
    outcome: Poll<CallOutcome>,
}

const fn slot_index(id: ClientRequestId) -> usize {
    id.0 as u32 as usize
}

fn find_slot(slots: &mut Slab<Slot>, id: ClientRequestId) -> Option<&mut Slot> {
    slots.get_mut(slot_index(id)).filter(|slot| slot.id == id)
}

impl Table {
    const fn is_ready(&self) -> bool {
        self.admission.queued() > 0 && !self.is_blocked
    }

    /// Ends a caller's wait. The slot stays until the shard has returned its permit.
    #[inline]
    fn leave(&mut self, id: ClientRequestId) -> Poll<CallOutcome> {
        let slot = &mut self.slots[slot_index(id)];
        if slot.permit.is_none() {
            return self.slots.remove(slot_index(id)).outcome;
        }
        (slot.has_caller, slot.waker) = (false, None);
        Poll::Ready(None)
    }
}

/// Creates a call table, and returns its two sides.
pub(crate) fn calls(
    shard: ShardIndex,
    limits: AdmissionLimits,
    wakeups: &Wakeups,
) -> (Arc<Calls>, CallReceiver) {
    let table = Table {
        admission: AdmissionQueue::new(limits),
        is_blocked: false,
        slots: Slab::new(),
        sequence: 0,
        shard_waker: None,
        is_closed: false,
    };
    let calls = Arc::new(Calls { table: Mutex::new(table), shard, wakeups: wakeups.clone() });
    (Arc::clone(&calls), CallReceiver { calls, results: Vec::new(), wakers: wakeups.batch() })
}

impl Calls {
    #[inline]
    pub(crate) fn submit(
        self: &Arc<Self>,
        operation: Operation,
        origin: Origin,
        now: Instant,
        timeout: Duration,
    ) -> Result<Call<'_>, RequestError> {
        let (cost, deadline) = (Cost::of(&operation), Deadline::after(now, timeout));
        let mut table = self.table.lock();
        if table.is_closed {
            return Err(RequestError::NotMember);
        }
        table.sequence = table.sequence.wrapping_add(1);
        let id = ClientRequestId(u64::from(table.sequence) << 32 | table.slots.vacant_key() as u64);
        table.admission.push(now, origin, cost, deadline, id)?;
        table.is_blocked = false;
        table.slots.insert(Slot {
            id,
            deadline,
            dequeued_at: now,
            operation: Some(operation),
            permit: None,
            has_caller: true,
            waker: None,
            thread: None,
            outcome: Poll::Pending,
        });
        if table.shard_waker.is_some() {
            self.wake_shard(table);
        }
        Ok(Call { calls: self, id: Some(id) })
    }

    fn wake_shard(self: &Arc<Self>, mut table: MutexGuard<'_, Table>) {
        if let Some(thread) = current_thread().filter(|&thread| thread != self.shard) {
            drop(table);
            self.wakeups.defer(thread, Arc::clone(self).into());
        } else if let Some(waker) = table.shard_waker.take() {
            drop(table);
            waker.wake();
        }
    }

    pub(crate) fn queued(&self) -> usize {
        self.table.lock().admission.queued()
    }

    /// Abandons the requests whose deadline had passed by `cutoff`. While the shard runs, it decides about the
    /// queued ones itself.
    pub(crate) fn expire(&self, cutoff: Instant) {
        let is_hung = self.table.lock().admission.polled_at() < cutoff;
        self.abandon(|slot| {
            slot.deadline.is_expired(cutoff) && (is_hung || slot.operation.is_none())
        });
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
                (slot.outcome, slot.operation) = (Poll::Ready(None), None);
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
        let mut table = self.calls.table.lock();
        let slot = &mut table.slots[slot_index(id)];
        if slot.outcome.is_pending() {
            if !slot.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
                slot.waker = Some(context.waker().clone());
            }
            slot.thread = current_thread();
            return Poll::Pending;
        }
        self.id = None;
        table.leave(id)
    }
}

impl Drop for Call<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(id) = self.id {
            let _ = self.calls.table.lock().leave(id);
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
    wakers: WakeupBatch,
}

impl CallReceiver {
    /// The task that wakes this shard's thread for other shards.
    pub(crate) fn run_wakeups(&self) -> impl Future<Output = ()> + use<> {
        self.calls.wakeups.clone().run(self.calls.shard)
    }

    /// Whether a queued request may be able to start.
    pub(crate) fn is_ready(&self) -> bool {
        self.calls.table.lock().is_ready()
    }

    /// Ready once [`Self::is_ready`].
    pub(crate) fn poll_ready(&self, context: &Context<'_>) -> Poll<()> {
        let mut table = self.calls.table.lock();
        if table.is_ready() {
            return Poll::Ready(());
        }
        table.shard_waker = Some(context.waker().clone());
        Poll::Pending
    }

    /// When to call [`Self::take`] at the latest.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        self.calls.table.lock().admission.wake_at()
    }

    /// The number of requests to take in this iteration.
    pub(crate) fn batch_limit(&self, now: Instant) -> usize {
        self.calls.table.lock().admission.batch_limit(now)
    }

    /// Moves up to `max` admitted requests to `batch`, for a shard that has `shard_requests` in progress.
    /// Returns whether more may be ready.
    pub(crate) fn take(
        &mut self,
        max: usize,
        now: Instant,
        shard_requests: usize,
        batch: &mut VecDeque<Input>,
    ) -> bool {
        let table = &mut *self.calls.table.lock();
        while batch.len() < max && table.admission.queued() > 0 {
            match table.admission.poll(now, shard_requests + batch.len()) {
                Some(Verdict::Start(id, permit)) => {
                    let slot = find_slot(&mut table.slots, id);
                    let Some((operation, slot)) =
                        slot.and_then(|slot| Some((slot.operation.take()?, slot)))
                    else {
                        table.admission.finish(now, permit, Completion::Failed);
                        continue;
                    };
                    (slot.deadline, slot.dequeued_at) = (permit.deadline(), now);
                    slot.permit = Some(permit);
                    let request = ClientRequest { id, operation, deadline: slot.deadline };
                    batch.push_back(Input::Client(request));
                }
                Some(Verdict::Refuse(id, error)) => {
                    if let Some(slot) = find_slot(&mut table.slots, id) {
                        slot.dequeued_at = now;
                        self.results.push((id, Err(error), None));
                    }
                }
                None => {
                    table.is_blocked = true;
                    return false;
                }
            }
        }
        table.admission.queued() > 0
    }

    /// Records that starting a request has loaded `bytes` from the store.
    #[cold]
    pub(crate) fn record_read(&self, id: ClientRequestId, bytes: usize) {
        let table = &mut *self.calls.table.lock();
        if let Some(permit) = find_slot(&mut table.slots, id).and_then(|slot| slot.permit.as_mut())
        {
            table.admission.record_read(permit, bytes);
        }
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
        let mut guard = self.calls.table.lock();
        let table = &mut *guard;
        table.is_blocked = false;
        for (id, result, trace) in self.results.drain(..) {
            let Some(slot) = find_slot(&mut table.slots, id) else { continue };
            if let Some(permit) = slot.permit.take() {
                table.admission.finish(completed_at, permit, Completion::of(&result));
            }
            // The caller may have given up, although its request was executed.
            if !slot.has_caller {
                table.slots.remove(slot_index(id));
                continue;
            }
            let stages = StageTimes { dequeued_at: slot.dequeued_at, completed_at, wall, trace };
            slot.outcome = Poll::Ready(Some((result, stages)));
            if let Some(waker) = slot.waker.take() {
                self.wakers.push(waker, slot.thread);
            }
        }
        drop(guard);
        self.wakers.wake();
    }
}

impl Drop for CallReceiver {
    fn drop(&mut self) {
        self.calls.close();
    }
}

#[cfg(test)]
mod tests;
