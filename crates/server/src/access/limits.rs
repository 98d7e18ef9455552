//! The limits of users and buckets. They count what clients see: a request is admitted or refused as a whole, however many
//! operations it takes at the node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use stator_core::access::{Denied, Limits, UserName};
use stator_core::object::BucketName;
use stator_core::protocol::request::{ClientResult, NewValue, Operation, Response, StrongOutcome};
use stator_core::strong::{Change, Condition, Work};
use stator_node::written_bucket;

use super::Guarded;
use super::guarded::{bucket, sees};
use super::pace::Demand;
use crate::freeze::Arrival;
use crate::memory::Memory;

/// How many requests a batch counts as in each bucket.
pub(crate) type Counts = BTreeMap<BucketName, u32>;

/// One request of a client, and what its limits have decided.
pub(crate) struct Admission {
    client: Arc<Guarded>,
    arrival: Arrival,
    /// Within the user's share.
    pub(crate) memory: Memory,
    /// Whether it was counted with its batch.
    is_counted: bool,
    /// Decided at the first operation, unless [`Self::admit`] came before.
    rate: OnceLock<Result<(), Denied>>,
    /// For each bucket with `max_bytes`, decided at the first write.
    room: Mutex<Vec<(BucketName, Result<(), Denied>)>>,
    /// The size of the strong key that the request has read last.
    read_bytes: AtomicU64,
}

impl Admission {
    pub(crate) fn new(client: &Arc<Guarded>, memory: &Memory, arrival: Arrival) -> Self {
        let (client, memory) = (Arc::clone(client), client.share_of(memory));
        Self {
            client,
            arrival,
            memory,
            is_counted: false,
            rate: OnceLock::new(),
            room: Mutex::default(),
            read_bytes: AtomicU64::new(0),
        }
    }

    /// The same for a request that was counted with its batch.
    pub(crate) fn counted(client: &Arc<Guarded>, memory: &Memory, arrival: Arrival) -> Self {
        Self { is_counted: true, ..Self::new(client, memory, arrival) }
    }

    pub(crate) fn client(&self) -> &Arc<Guarded> {
        &self.client
    }

    /// Counts the request as a batch.
    pub(crate) fn admit(&self, counts: impl FnOnce() -> Counts) -> Result<(), Denied> {
        if self.is_counted {
            return Ok(());
        }
        self.rate.get_or_init(|| self.client.count(counts)).clone()
    }

    /// Executes an operation within the client's rights and limits.
    pub(crate) async fn request(&self, operation: Operation, timeout: Duration) -> ClientResult {
        if self.client.node.is_restricted() {
            Box::pin(self.check(&operation)).await.map_err(Box::new)?;
        }
        let throttle = self.memory.throttle();
        let _permit = match throttle.cost(&operation) {
            0 => None,
            cost => Box::pin(throttle.enter(cost)).await?,
        };
        if written_bucket(&operation).is_some() {
            self.arrival.check(timeout)?;
        }
        let reply = self.client.execute(operation, timeout).await;
        if let Ok(done) = &reply {
            self.record(done);
        }
        reply
    }

    fn record(&self, done: &Response) {
        self.memory.throttle().record(done);
        if let Response::Strong(done) = done
            && let StrongOutcome::State(state) = &done.outcome
        {
            let bytes = state.value().map_or(0, |value| value.bytes.len() as u64);
            self.read_bytes.store(bytes, Ordering::Relaxed);
        }
    }

    /// Whether a write makes the strong key smaller that the request has read, as `SREM` does. A full bucket allows that.
    fn shrinks(&self, operation: &Operation) -> bool {
        let Operation::Strong(request) = operation else { return false };
        matches!(&request.work, Work::Write(write)
            if matches!(write.condition, Condition::Unchanged(_))
                && matches!(&write.change, Change::Put(value)
                    if (value.bytes.len() as u64) < self.read_bytes.load(Ordering::Relaxed)))
    }

    async fn check(&self, operation: &Operation) -> Result<(), Denied> {
        self.client.may_execute(operation)?;
        let (bucket, stored) = (bucket(operation), stored_bytes(operation));
        self.client.check_value(bucket, stored.unwrap_or(0))?;
        self.admit(|| [(bucket.clone(), 1)].into())?;
        let limits = self.client.node.view().access.limits.get(bucket).map(|(limits, _)| *limits);
        let added = stored.filter(|_| !self.shrinks(operation));
        let Some(most) = added.and(limits).and_then(|limits| limits.stored_bytes) else {
            return Ok(());
        };
        let size = self.client.control.0.sizes.of(&*self.client.node, bucket).await;
        let decide = || match size.filter(|bytes| *bytes >= most) {
            Some(bytes) => {
                Err(self.client.limited(Denied::Full { bucket: bucket.clone(), max: most, bytes }))
            }
            None => Ok(()),
        };
        let mut room = self.room.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, decided)) = room.iter().find(|(name, _)| name == bucket) {
            return decided.clone();
        }
        let decided = decide();
        room.push((bucket.clone(), decided.clone()));
        decided
    }
}

/// The size of the value that an operation stores; none if it only reads or removes. An empty value still stores its key.
fn stored_bytes(operation: &Operation) -> Option<u64> {
    match operation {
        Operation::Put(put) => Some(put.value.bytes() as u64)
            .filter(|bytes| *bytes > 0 || matches!(put.value, NewValue::Value(_))),
        Operation::Strong(request) if let Work::Write(write) = &request.work => {
            Some(write.change.bytes()).filter(|bytes| {
                *bytes > 0 || matches!(write.change, Change::Put(_) | Change::Add { .. })
            })
        }
        _ => None,
    }
}

impl Guarded {
    /// The memory that the client's user may use.
    pub(crate) fn share_of(&self, memory: &Memory) -> Memory {
        if !self.is_enforced() {
            return memory.of_user(None);
        }
        memory.of_user(self.caller().user().map(UserName::as_str))
    }

    fn user_limits(&self) -> Option<(String, Limits)> {
        let (caller, view) = (self.caller(), self.node.view());
        let name = caller.user()?;
        let limits = view.access.user(name)?.limits.0;
        (limits != Limits::default()).then(|| (format!("the user {name}"), limits))
    }

    fn bucket_limits(&self, bucket: &BucketName) -> Option<(String, Limits)> {
        let (limits, _) = *self.node.view().access.limits.get(bucket)?;
        Some((format!("the bucket {bucket}"), limits))
    }

    /// Counts requests against the limits of the user and of their buckets: all of them, or none.
    pub(crate) fn count(&self, counts: impl FnOnce() -> Counts) -> Result<(), Denied> {
        if !self.node.is_restricted() {
            return Ok(());
        }
        let (counts, access, caller) =
            (counts(), Arc::clone(&self.node.view().access), self.caller());
        let of_user = self.user_limits().map(|limits| (limits, counts.values().sum()));
        // A stranger must not use up a bucket's limit.
        let buckets = counts
            .iter()
            .filter(|(bucket, _)| !access.is_enforced() || sees(&caller, &access, bucket));
        let of_buckets =
            buckets.filter_map(|(bucket, count)| Some((self.bucket_limits(bucket)?, *count)));
        let demand = |((whose, limits), count): ((String, Limits), u32)| {
            Some(Demand { whose, limit: limits.requests.filter(|_| count > 0)?, count })
        };
        let demands: Vec<_> = of_user.into_iter().chain(of_buckets).filter_map(demand).collect();
        if demands.is_empty() {
            return Ok(());
        }
        self.control.0.pace.admit(demands, Instant::now()).map_err(|denied| self.limited(denied))
    }

    /// Refuses a value above the limit of the user or the bucket.
    pub(crate) fn check_value(&self, bucket: &BucketName, bytes: u64) -> Result<(), Denied> {
        if bytes == 0 || !self.node.is_restricted() {
            return Ok(());
        }
        for (whose, limits) in self.user_limits().into_iter().chain(self.bucket_limits(bucket)) {
            if let Some(most) = limits.object_bytes.filter(|most| bytes > *most) {
                return Err(self.limited(Denied::TooLarge { subject: whose, max: most, bytes }));
            }
        }
        Ok(())
    }
}
