//! Submits a client request to its key's shard, awaits the result, and records metrics.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use stator_core::admission::Origin;
use stator_core::protocol::request::{ClientResult, Operation, RequestError, Response};
use stator_core::time::Instant;

use super::{InFlightGuard, NodeHandle};
use crate::calls::{Call, StageTimes};
use crate::shard::shard_for_partition;
use crate::slow::FinishedRequest;
use crate::stats::{BucketLoad, OperationKind, RequestOutcome};
use crate::store_writer::ShardIndex;
use crate::top;

/// The future of [`NodeHandle::request`]. Dropping it doesn't cancel a write that was already sent.
#[must_use]
pub struct ResponseFuture<'a> {
    handle: &'a NodeHandle,
    started_at: Instant,
    kind: OperationKind,
    /// Whether this is a change feed poll. Polls run constantly, even against nodes that are down, so they
    /// are excluded to avoid skewing the metrics.
    is_poll: bool,
    access: Option<top::KeyAccess>,
    submission: Result<Submission<'a>, RequestError>,
}

struct Submission<'a> {
    call: Call<'a>,
    shard: u8,
    _guard: InFlightGuard<'a>,
}

impl<'a> ResponseFuture<'a> {
    pub(super) fn submit(
        handle: &'a NodeHandle,
        operation: Operation,
        timeout: Duration,
        origin: Origin,
    ) -> Self {
        let started_at = handle.shared.me.clock.instant();
        Self {
            handle,
            started_at,
            kind: OperationKind::from_operation(&operation),
            is_poll: matches!(operation, Operation::Changes(_)),
            access: top::KeyAccess::from_operation(&operation),
            submission: submit(handle, operation, origin, started_at, timeout),
        }
    }

    /// The error for a request whose shard is hung or has stopped.
    const fn unknown_outcome(&self) -> RequestError {
        match self.kind {
            OperationKind::Put | OperationKind::Delete => {
                RequestError::Indeterminate { needed: 1, acked: 0 }
            }
            OperationKind::Get | OperationKind::List => {
                RequestError::ReadTimeout { needed: 1, received: 0 }
            }
        }
    }

    /// Counts and logs the request.
    fn finish(&self, result: &ClientResult, stages: Option<StageTimes>) {
        let (NodeHandle { shared, api }, kind) = (self.handle, self.kind);
        let (started_at, finished_at) = (self.started_at, shared.me.clock.instant());
        if let (Ok(Submission { shard, .. }), Some(access)) = (&self.submission, &self.access) {
            shared.top.count(*shard, access, result.as_ref().ok(), finished_at);
            self.count_by_bucket(*shard, access, result.as_ref().ok());
        }
        let outcome = RequestOutcome::from_result(
            kind,
            result,
            stages.map(|stages| stages.wall).unwrap_or_default(),
        );
        let elapsed = finished_at.since(started_at);
        shared.counters.apis.record(*api, kind, outcome, elapsed);
        let record = FinishedRequest { api: *api, kind, outcome, started_at, finished_at, stages };
        let key = self.access.as_ref().map(top::KeyAccess::key);
        shared.me.traces.record_request(&shared.me, &record, key);
        if shared.slow_log.is_slow(elapsed) {
            shared.counters.apis.record_slow(*api);
            shared.slow_log.log(&record, key);
        }
    }

    fn count_by_bucket(&self, shard: u8, request: &top::KeyAccess, response: Option<&Response>) {
        let shared = &self.handle.shared;
        let (bucket, is_write) = (request.key().bucket(), request.is_write());
        let load = BucketLoad { reads: u64::from(!is_write), writes: u64::from(is_write) };
        // If this write created the bucket, the view may not have it yet.
        let exists =
            || is_write && response.is_some() || shared.me.view.load().buckets.contains_key(bucket);
        shared.counters.buckets.count(shard, bucket, load, exists);
    }
}

impl Future for ResponseFuture<'_> {
    type Output = ClientResult;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<ClientResult> {
        let (result, stages) = match &mut self.submission {
            Ok(submission) => match ready!(submission.call.poll(context)) {
                Some((result, stages)) => (result, Some(stages)),
                None => (Err(self.unknown_outcome()), None),
            },
            Err(error) => (Err(error.clone()), None),
        };
        if !self.is_poll {
            self.finish(&result, stages);
        }
        Poll::Ready(result)
    }
}

fn submit(
    handle: &NodeHandle,
    operation: Operation,
    origin: Origin,
    now: Instant,
    timeout: Duration,
) -> Result<Submission<'_>, RequestError> {
    let shared = &handle.shared;
    let Some(guard) = shared.in_flight.enter().filter(|_| !shared.me.failure.has_failed()) else {
        return Err(RequestError::Overloaded);
    };
    let view = shared.me.view.load();
    let Some(ring) = &view.ring else { return Err(RequestError::NotMember) };
    let ShardIndex(shard) =
        shard_for_partition(operation.partition(ring.partitions), shared.me.shards);
    if operation.is_write()
        && let bucket = operation.bucket()
        && !view.buckets.contains_key(bucket)
    {
        handle.admit_bucket(bucket).map_err(Box::new)?;
    }
    let Some(mailbox) = shared.shards.mailboxes().get(usize::from(shard)) else {
        return Err(RequestError::NotMember);
    };
    Ok(Submission {
        call: mailbox.calls.submit(operation, origin, now, timeout)?,
        shard,
        _guard: guard,
    })
}
