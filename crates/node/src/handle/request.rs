//! A client's request at the node: submits it to the shard of its key, waits for the reply, and counts it.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use stator_core::object::BucketName;
use stator_core::protocol::request::{ClientResult, Operation, RequestError, Response};
use stator_core::strong::Work;
use stator_core::time::{Deadline, Instant};

use super::{InFlightGuard, NodeHandle};
use crate::calls::{Call, Stages};
use crate::shard::of_partition;
use crate::slow::Finished;
use crate::stats::{BucketLoad, OperationKind, RequestOutcome};
use crate::store_writer::ShardIndex;
use crate::top;

/// The future of [`NodeHandle::request`]. Dropping it only ends the wait: a write that was sent goes on.
#[must_use]
pub struct PendingReply<'a> {
    handle: &'a NodeHandle,
    began: Instant,
    asked: OperationKind,
    /// Readers of the change feed ask all the time, also nodes that are down. That says nothing about requests.
    is_poll: bool,
    counted: Option<top::Request>,
    submitted: Result<Submitted<'a>, RequestError>,
}

struct Submitted<'a> {
    call: Call<'a>,
    shard: u8,
    _guard: InFlightGuard<'a>,
}

impl<'a> PendingReply<'a> {
    pub(super) fn submit(handle: &'a NodeHandle, operation: Operation, timeout: Duration) -> Self {
        let began = handle.shared.me.clock.instant();
        Self {
            handle,
            began,
            asked: OperationKind::of(&operation),
            is_poll: matches!(operation, Operation::Changes(_)),
            counted: top::Request::of(&operation),
            submitted: submit(handle, operation, Deadline::after(began, timeout)),
        }
    }

    /// The error of a request whose shard hangs or has ended.
    const fn unknown_outcome(&self) -> RequestError {
        match self.asked {
            OperationKind::Put | OperationKind::Delete => {
                RequestError::Indeterminate { needed: 1, acked: 0 }
            }
            OperationKind::Get | OperationKind::List => {
                RequestError::ReadTimeout { needed: 1, received: 0 }
            }
        }
    }

    /// Counts and logs the request.
    fn finish(&self, reply: &ClientResult, stages: Option<Stages>) {
        let (NodeHandle { shared, api }, asked) = (self.handle, self.asked);
        let (began, ended) = (self.began, shared.me.clock.instant());
        if let (Ok(Submitted { shard, .. }), Some(counted)) = (&self.submitted, &self.counted) {
            shared.top.count(*shard, counted, reply.as_ref().ok(), ended);
            self.count_by_bucket(*shard, counted, reply.as_ref().ok());
        }
        let outcome =
            RequestOutcome::of(asked, reply, stages.map(|stages| stages.wall).unwrap_or_default());
        let took = ended.since(began);
        shared.counters.apis.answered(*api, asked, outcome, took);
        let finished = Finished { api: *api, asked, outcome, began, ended, stages };
        let key = self.counted.as_ref().map(top::Request::key);
        shared.me.traces.finished(&shared.me, &finished, key);
        if shared.slow.is_slow(took) {
            shared.counters.apis.slow(*api);
            shared.slow.log(&finished, key);
        }
    }

    fn count_by_bucket(&self, shard: u8, request: &top::Request, done: Option<&Response>) {
        let shared = &self.handle.shared;
        let (bucket, is_write) = (request.key().bucket(), request.is_write());
        let load = BucketLoad { reads: u64::from(!is_write), writes: u64::from(is_write) };
        // The view may not have the bucket yet that this write has created.
        let exists =
            || is_write && done.is_some() || shared.me.view.load().buckets.contains_key(bucket);
        shared.counters.buckets.count(shard, bucket, load, exists);
    }
}

impl Future for PendingReply<'_> {
    type Output = ClientResult;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<ClientResult> {
        let (reply, stages) = match &mut self.submitted {
            Ok(submitted) => match ready!(submitted.call.poll(context)) {
                Some((reply, stages)) => (reply, Some(stages)),
                None => (Err(self.unknown_outcome()), None),
            },
            Err(error) => (Err(error.clone()), None),
        };
        if !self.is_poll {
            self.finish(&reply, stages);
        }
        Poll::Ready(reply)
    }
}

fn submit(
    handle: &NodeHandle,
    operation: Operation,
    deadline: Deadline,
) -> Result<Submitted<'_>, RequestError> {
    let shared = &handle.shared;
    let Some(guard) = shared.in_flight.enter().filter(|_| !shared.me.failure.happened()) else {
        return Err(RequestError::Overloaded);
    };
    let view = shared.me.view.load();
    let Some(ring) = &view.ring else { return Err(RequestError::NotMember) };
    let ShardIndex(shard) = of_partition(operation.partition(ring.partitions), shared.me.shards);
    if let Some(bucket) = written_bucket(&operation)
        && !view.buckets.contains_key(bucket)
    {
        handle.admit_bucket(bucket).map_err(Box::new)?;
    }
    let Some(mailbox) = shared.shards.mailboxes().get(usize::from(shard)) else {
        return Err(RequestError::NotMember);
    };
    Ok(Submitted { call: mailbox.calls.submit(operation, deadline)?, shard, _guard: guard })
}

/// The bucket to which an operation writes. A delete writes too: a tombstone.
pub fn written_bucket(operation: &Operation) -> Option<&BucketName> {
    match operation {
        Operation::Put(put) => Some(put.key.bucket()),
        Operation::Delete { key, .. } => Some(key.bucket()),
        Operation::Strong(request) => {
            matches!(request.work, Work::Write(_)).then(|| request.key.bucket())
        }
        Operation::Get { .. } | Operation::List(_) | Operation::Keys(_) | Operation::Changes(_) => {
            None
        }
    }
}
