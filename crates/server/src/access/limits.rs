//! Limits for users and buckets. They apply to client requests: each is admitted or refused as a whole, no
//! matter how many operations it takes internally.

use std::collections::BTreeMap;
use std::ops::DerefMut;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use parking_lot::Mutex;
use stator_core::access::{Denied, Limits, UserName};
use stator_core::admission::{Class, Origin};
use stator_core::membership::admin::AdminRequest;
use stator_core::object::BucketName;
use stator_core::protocol::request::{
    ClientResult, Operation, RequestError, Response, StrongOutcome,
};
use stator_core::ring::view::View;
use stator_core::strong::{Change, Condition, Work};
use stator_core::time::{self, WallTime};
use stator_db::input::{Connection, Ending, InputAge, InputGuard, Running, Step, UnsentWrite};

use super::GuardedBackend;
use super::guarded::has_any_permission;
use super::rate_limit::{Demand, Priority};
use crate::backend::OperationFuture;
use crate::clock;
use crate::input::Arrival;
use crate::memory::Memory;

/// The number of requests to charge to each bucket for a batch.
pub(crate) type RequestCounts = BTreeMap<BucketName, u32>;

/// The admission state of one client request.
pub(crate) struct Admission {
    client: Arc<GuardedBackend>,
    arrival: Arrival,
    guard: InputGuard,
    /// The class of the request's first operation.
    class: Class,
    has_started: AtomicBool,
    /// Set if the first operation was shed. The others are then refused too, so that the request has no effect.
    is_shed: AtomicBool,
    /// Whether the request was already counted as part of its batch.
    is_counted: bool,
    /// The rate limit decision, made by [`Self::admit`] or else at the first operation.
    rate_decision: OnceLock<Result<(), Denied>>,
    /// The quota decision for each bucket with `max_bytes`, made at the first write to it.
    quota_decisions: Mutex<Vec<(BucketName, Result<(), Denied>)>>,
    /// The size of the strong value that the request last read.
    read_bytes: AtomicU64,
    /// The response to the request's first read, if that was made by [`Self::submit`].
    first_response: Option<Box<Mutex<Option<Response>>>>,
}

/// An operation that [`Admission::submit`] has sent.
pub(crate) struct Submitted<'a> {
    /// `None` once the operation has ended.
    running: Option<Running>,
    response: OperationFuture<'a>,
}

impl Admission {
    /// The client of the request may give up after `timeout` without a reply.
    #[inline]
    pub(crate) fn new(
        client: &Arc<GuardedBackend>,
        class: Class,
        arrival: Arrival,
        timeout: Duration,
    ) -> Self {
        Self {
            client: Arc::clone(client),
            arrival,
            guard: match class {
                Class::Pipelined => InputGuard::patient(timeout),
                _ => InputGuard::new(timeout),
            },
            class,
            has_started: AtomicBool::new(false),
            is_shed: AtomicBool::new(false),
            is_counted: false,
            rate_decision: OnceLock::new(),
            quota_decisions: Mutex::default(),
            read_bytes: AtomicU64::new(0),
            first_response: None,
        }
    }

    /// Marks a request that was already counted as part of its batch.
    pub(crate) fn in_batch(self) -> Self {
        Self { is_counted: true, ..self }
    }

    /// Lets a request start again after [`Self::submit`], without repeating its read.
    pub(crate) fn set_first_response(&mut self, response: Response) {
        self.first_response = Some(Box::new(Mutex::new(Some(response))));
    }

    /// Announces a flush or a deletion by prefix.
    pub(crate) fn start_bulk_delete(&self) {
        self.guard.start_bulk_delete(self);
    }

    pub(crate) fn client(&self) -> &Arc<GuardedBackend> {
        &self.client
    }

    pub(crate) const fn arrival(&self) -> &Arrival {
        &self.arrival
    }

    /// Charges `counts` to the rate limits, at most once per request.
    pub(crate) fn admit(&self, counts: impl FnOnce() -> RequestCounts) -> Result<(), Denied> {
        if self.is_counted {
            return Ok(());
        }
        self.rate_decision.get_or_init(|| self.client.charge_requests(counts)).clone()
    }

    /// Executes an operation, subject to the client's permissions and limits.
    pub(crate) async fn request(&self, operation: Operation, timeout: Duration) -> ClientResult {
        if let Some(response) = self.first_response.as_ref().and_then(|first| first.lock().take()) {
            assert!(!operation.is_write(), "a request starts again with the same read");
            return Ok(response);
        }
        if self.client.may_have_missed_users() {
            Box::pin(self.client.confirm_no_users(timeout)).await?;
        }
        if let Some(quota) = self.authorize(&operation)? {
            Box::pin(self.check_quota(operation.bucket(), quota)).await.map_err(Box::new)?;
        }
        self.guard.execute(self, operation, timeout).await
    }

    /// Like [`Self::request`], but sends the operation at once, and needs no future. Returns `None` and sends nothing
    /// if a check has to wait. `client` is [`Self::client`], borrowed for longer.
    #[inline]
    pub(crate) fn submit<'a>(
        &self,
        client: &'a GuardedBackend,
        mut operation: Operation,
        timeout: Duration,
    ) -> Result<Option<Submitted<'a>>, RequestError> {
        debug_assert!(std::ptr::eq(client, &raw const *self.client));
        if client.may_have_missed_users() || self.authorize(&operation)?.is_some() {
            return Ok(None);
        }
        let Some(running) = self.guard.start(self, &mut operation, timeout)? else {
            return Ok(None);
        };
        let timeout = self.timeout_for(&operation, timeout)?;
        let is_first = !self.has_started.swap(true, Ordering::Relaxed);
        assert!(is_first, "only a request's first operation is submitted");
        let response = client.execute(self.class, operation, timeout);
        Ok(Some(Submitted { running: Some(running), response }))
    }

    /// Polls an operation that this request has submitted.
    #[inline]
    pub(crate) fn poll(
        &self,
        submitted: &mut Submitted<'_>,
        context: &mut Context<'_>,
    ) -> Poll<Ending> {
        let result = ready!(submitted.response.poll_unpin(context));
        let running = submitted.running.take().expect("an operation ends once");
        Poll::Ready(self.guard.end(self, running, result))
    }

    /// Executes the write of an [`Ending::Unsent`].
    pub(crate) async fn repeat(&self, write: UnsentWrite, timeout: Duration) -> ClientResult {
        self.guard.repeat(self, write, timeout).await
    }

    #[inline]
    fn timeout_for(
        &self,
        operation: &Operation,
        timeout: Duration,
    ) -> Result<Duration, RequestError> {
        if operation.is_write() { self.arrival.write_timeout(timeout) } else { Ok(timeout) }
    }

    fn record(&self, response: &Response) {
        if let Response::Strong(response) = response
            && let StrongOutcome::State(state) = &response.outcome
        {
            let bytes = state.value().map_or(0, |value| value.bytes.len() as u64);
            self.read_bytes.store(bytes, Ordering::Relaxed);
        }
    }

    /// Whether a write shrinks the strong value that the request read, as `SREM` does. This is allowed even
    /// in a full bucket.
    fn shrinks(&self, operation: &Operation) -> bool {
        let Operation::Strong(request) = operation else { return false };
        matches!(&request.work, Work::Write(write)
            if matches!(write.condition, Condition::Unchanged(_))
                && matches!(&write.change, Change::Put(value)
                    if (value.bytes.len() as u64) < self.read_bytes.load(Ordering::Relaxed)))
    }

    /// Checks an operation against the client's permissions and limits. Returns the size limit of its bucket, if
    /// that remains to be checked.
    #[inline]
    fn authorize(&self, operation: &Operation) -> Result<Option<u64>, RequestError> {
        if !self.client.is_restricted() {
            return Ok(None);
        }
        self.check_restrictions(operation).map_err(|denied| Box::new(denied).into())
    }

    fn check_restrictions(&self, operation: &Operation) -> Result<Option<u64>, Denied> {
        self.client.authorize_operation(operation)?;
        let bucket = operation.bucket();
        let added_bytes = stored_bytes(operation).filter(|_| !self.shrinks(operation));
        self.client.check_value(bucket, added_bytes.unwrap_or(0))?;
        self.admit(|| [(bucket.clone(), 1)].into())?;
        let limits = self.client.node.view().access.bucket_limits(bucket);
        Ok(added_bytes.and(limits).and_then(|limits| limits.stored_bytes))
    }

    async fn check_quota(&self, bucket: &BucketName, max_bytes: u64) -> Result<(), Denied> {
        let size = self.client.control.0.sizes.get(&*self.client.node, bucket).await;
        let decide = || match size.filter(|bytes| *bytes >= max_bytes) {
            Some(bytes) => Err(self.client.audit_limit(Denied::Full {
                bucket: bucket.clone(),
                max: max_bytes,
                bytes,
            })),
            None => Ok(()),
        };
        let mut quota_decisions = self.quota_decisions.lock();
        if let Some((_, decision)) = quota_decisions.iter().find(|(name, _)| name == bucket) {
            return decision.clone();
        }
        let decision = decide();
        quota_decisions.push((bucket.clone(), decision.clone()));
        decision
    }
}

impl Connection for Admission {
    #[inline]
    fn age(&self) -> impl DerefMut<Target = InputAge> {
        self.arrival.input.age()
    }

    #[inline]
    fn instant(&self) -> time::Instant {
        self.arrival.input.now()
    }

    fn wall_time(&self) -> WallTime {
        clock::now()
    }

    fn view(&self) -> Arc<View> {
        self.client.node.view()
    }

    fn on_timeout(&self) {
        self.arrival.on_timeout();
    }

    async fn send(&self, step: Step, operation: Operation, timeout: Duration) -> ClientResult {
        let timeout = self.timeout_for(&operation, timeout)?;
        let is_first = !self.has_started.swap(true, Ordering::Relaxed);
        let class = match step {
            _ if !is_first && self.is_shed.load(Ordering::Relaxed) => {
                return Err(RequestError::Overloaded);
            }
            Step::Request | Step::Check if is_first || self.class == Class::Pipelined => self.class,
            _ => Class::Continuation,
        };
        let response = match step {
            Step::Request | Step::LateWrite => self.client.execute(class, operation, timeout),
            Step::Check | Step::Confirmation => {
                let origin = Origin { user: self.client.user_id(), class };
                self.client.node.request(origin, operation, timeout)
            }
        };
        let reply = response.await;
        match &reply {
            Ok(response) => self.record(response),
            Err(RequestError::Overloaded) if is_first && self.class != Class::Pipelined => {
                self.is_shed.store(true, Ordering::Relaxed);
            }
            Err(_) => {}
        }
        reply
    }
}

/// The size of the value that an operation stores, or `None` if it only reads or removes. An empty value
/// yields `Some(0)`, since its key still takes up space.
fn stored_bytes(operation: &Operation) -> Option<u64> {
    match operation {
        Operation::Put(put) => {
            put.value.needs_space().then(|| put.value.largest_value_bytes() as u64)
        }
        Operation::Strong(request) if let Work::Write(write) = &request.work => {
            Some(write.change.bytes()).filter(|bytes| {
                *bytes > 0 || matches!(write.change, Change::Put(_) | Change::Add { .. })
            })
        }
        _ => None,
    }
}

impl GuardedBackend {
    #[inline]
    fn may_have_missed_users(&self) -> bool {
        self.has_left() && !self.is_enforced()
    }

    /// Asks the members whether the cluster has got its first users, perhaps with restored data. A restore doesn't
    /// wait for a node that has left. Concurrent requests share one round trip.
    async fn confirm_no_users(&self, timeout: Duration) -> Result<(), RequestError> {
        let called_at = Instant::now();
        let confirm = async {
            let mut no_users_at = self.control.0.no_users_at.lock().await;
            if no_users_at.is_none_or(|at| at <= called_at) {
                let sent_at = Instant::now();
                self.node.admin(AdminRequest::ConfirmNoUsers, timeout).await.ok()?;
                *no_users_at = Some(sent_at);
            }
            Some(())
        };
        self.node.view().ring_as_coordinator().ok_or(RequestError::NotMember)?;
        tokio::time::timeout(timeout, confirm).await.ok().flatten().ok_or(RequestError::NotMember)
    }

    /// The memory that the client's user may use.
    pub(crate) fn memory_share(&self, memory: &Memory) -> Memory {
        if !self.is_enforced() {
            return memory.for_user(None);
        }
        memory.for_user(self.caller().user().map(UserName::as_str))
    }

    fn user_limits(&self) -> Option<(String, Limits)> {
        let (caller, view) = (self.caller(), self.node.view());
        let name = caller.user()?;
        let limits = view.access.user(name)?.limits.values;
        (limits != Limits::default()).then(|| (format!("the user {name}"), limits))
    }

    fn bucket_limits(&self, bucket: &BucketName) -> Option<(String, Limits)> {
        let limits = self.node.view().access.bucket_limits(bucket)?;
        Some((format!("the bucket {bucket}"), limits))
    }

    /// Atomically charges requests to the rate limits of the user and the buckets.
    pub(crate) fn charge_requests(
        &self,
        counts: impl FnOnce() -> RequestCounts,
    ) -> Result<(), Denied> {
        self.charge(Priority::Foreground, counts)
    }

    /// Charges one request of a bulk job, unless that would leave too little of a rate limit to other requests.
    pub(crate) fn charge_bulk_request(&self, bucket: &BucketName) -> Result<(), Denied> {
        self.charge(Priority::Bulk, || [(bucket.clone(), 1)].into())
    }

    fn charge(
        &self,
        priority: Priority,
        counts: impl FnOnce() -> RequestCounts,
    ) -> Result<(), Denied> {
        if !self.node.is_restricted() {
            return Ok(());
        }
        let (counts, access, caller) =
            (counts(), Arc::clone(&self.node.view().access), self.caller());
        let user_charge = self.user_limits().map(|limits| (limits, counts.values().sum()));
        // Skip buckets that the user can't access, so that the user can't exhaust their rate limits.
        let buckets = counts.iter().filter(|(bucket, _)| {
            !access.is_enforced() || has_any_permission(&caller, &access, bucket)
        });
        let bucket_charges =
            buckets.filter_map(|(bucket, count)| Some((self.bucket_limits(bucket)?, *count)));
        let demand = |((subject, limits), count): ((String, Limits), u32)| {
            Some(Demand { subject, limit: limits.requests.filter(|_| count > 0)?, count })
        };
        let demands: Vec<_> =
            user_charge.into_iter().chain(bucket_charges).filter_map(demand).collect();
        if demands.is_empty() {
            return Ok(());
        }
        self.control
            .0
            .rate_limiter
            .admit(demands, priority, Instant::now())
            .map_err(|denied| self.audit_limit(denied))
    }

    /// Rejects a value that exceeds the user's or the bucket's size limit.
    pub(crate) fn check_value(&self, bucket: &BucketName, bytes: u64) -> Result<(), Denied> {
        if bytes == 0 || !self.node.is_restricted() {
            return Ok(());
        }
        for (subject, limits) in self.user_limits().into_iter().chain(self.bucket_limits(bucket)) {
            if let Some(max_bytes) = limits.object_bytes.filter(|max_bytes| bytes > *max_bytes) {
                return Err(self.audit_limit(Denied::TooLarge { subject, max: max_bytes, bytes }));
            }
        }
        Ok(())
    }
}
