//! The database handle: its timeouts and limits, and the primitive operations behind all calls.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Either;
use stator_core::feature::DataFormat;
use stator_core::membership::admin::AdminError;
use stator_core::object::context::SealedContext;
use stator_core::object::{BucketName, ObjectKey};
use stator_core::protocol::request::{
    GetResponse, ListPage, ListRequest, NewValue, Operation, Precedence, PutRequest, PutResponse,
    RequestError, Response, StrongRequest, StrongResponse,
};
use stator_core::protocol::snapshot::MemberQuery;
use stator_core::quorum::{Level, QuorumMode, QuorumSettings};
use stator_core::time::{Instant, WallTime};
use stator_core::token::PartitionCount;
use stator_core::types::TypeError;

use crate::budget::UNMETERED;
use crate::{Error, Node, RequestBudget, SizeLimit};

/// A [`Db::probe`] gets this fraction of the time.
pub(crate) const PROBE_SHARE: u32 = 4;

/// The delay before retrying a request to enable types.
const ENABLE_TYPES_RETRY_DELAY: Duration = Duration::from_millis(50);

/// A handle to the database, for one client's requests.
#[derive(Clone)]
pub struct Db<'a> {
    pub(crate) node: &'a dyn Node,
    pub(crate) timeout: Duration,
    /// Present if all operations share one deadline. The first operation sets it.
    deadline: Option<OnceLock<Instant>>,
    pub(crate) max_value_bytes: usize,
    pub(crate) quorum: QuorumSettings,
    pub(crate) budget: &'a RequestBudget,
}

/// When a new value expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expiry {
    /// Use the bucket's `ttl`.
    #[default]
    Default,
    Never,
    At(WallTime),
    After(Duration),
}

impl From<Option<WallTime>> for Expiry {
    fn from(at: Option<WallTime>) -> Self {
        at.map_or(Self::Never, Self::At)
    }
}

impl<'a> Db<'a> {
    /// Creates a handle. `timeout` applies to each operation rather than to a whole call, so that a large set
    /// can be read or written in many steps.
    #[inline]
    pub fn new(node: &'a dyn Node, timeout: Duration, max_value_bytes: usize) -> Self {
        let quorum = QuorumSettings::default();
        Self { node, timeout, deadline: None, max_value_bytes, quorum, budget: &UNMETERED }
    }

    /// Returns a handle that charges memory and work to `budget`.
    #[must_use]
    #[inline]
    pub fn with_budget(&self, budget: &'a RequestBudget) -> Self {
        Self { budget, ..self.clone() }
    }

    pub(crate) fn with_node(&self, node: &'a dyn Node) -> Self {
        Self { node, ..self.clone() }
    }

    pub const fn budget(&self) -> &'a RequestBudget {
        self.budget
    }

    /// Returns a handle whose operations all share one `timeout`.
    #[must_use]
    pub fn with_total_timeout(self, timeout: Duration) -> Self {
        Self { timeout, deadline: Some(OnceLock::new()), ..self }
    }

    #[must_use]
    pub fn with_quorum(self, quorum: QuorumSettings) -> Self {
        Self { quorum, ..self }
    }

    pub fn node(&self) -> &'a dyn Node {
        self.node
    }

    /// The current cluster time.
    #[inline]
    pub fn now(&self) -> WallTime {
        self.node.wall_time()
    }

    /// The size limit for one value. The peer frame limit applies only if the cluster has more than one node.
    pub fn size_limit(&self) -> SizeLimit {
        let member_count = || self.node.view().ring.as_ref().map_or(0, |ring| ring.members.len());
        if self.max_value_bytes > SizeLimit::PEER_FRAME.bytes && member_count() > 1 {
            return SizeLimit::PEER_FRAME;
        }
        SizeLimit::new(self.max_value_bytes)
    }

    /// Checks a value's size against the limit. Writes do this too, but calling it up front avoids a partial
    /// write.
    pub fn check_size(&self, bytes: usize) -> Result<(), Error> {
        let limit = self.size_limit();
        if bytes > limit.bytes { Err(Error::TooLarge { bytes, limit }) } else { Ok(()) }
    }

    /// Like [`Self::check_size`], but for the client's and the bucket's limits.
    pub fn check_value(&self, bucket: &BucketName, bytes: usize) -> Result<(), Error> {
        let result = self.node.check_value(bucket, bytes);
        result.map_err(|denied| RequestError::from(Box::new(denied)).into())
    }

    /// The time from which a new time to live counts. While this node's clock is unconfirmed, that is the
    /// fastest peer's time, so that the value doesn't expire early if the peer turns out to be right (rule 25).
    pub fn ttl_start(&self) -> WallTime {
        self.now().after(self.node.view().clock_lag)
    }

    pub(crate) fn expires_at(&self, bucket: &BucketName, expiry: Expiry) -> Option<WallTime> {
        match expiry {
            Expiry::Default => {
                self.node.view().bucket(bucket).mutable.ttl.map(|ttl| self.ttl_start().after(ttl))
            }
            Expiry::Never => None,
            Expiry::At(at) => Some(at),
            Expiry::After(ttl) => Some(self.ttl_start().after(ttl)),
        }
    }

    /// The timeout for the next operation.
    #[inline]
    pub(crate) fn remaining(&self) -> Duration {
        self.deadline.as_ref().map_or(self.timeout, |deadline| {
            let now = self.node.instant();
            deadline.get_or_init(|| now.after(self.timeout)).since(now)
        })
    }

    /// Returns a handle for a first attempt. If there is a shared deadline, half of the remaining time is
    /// saved for a retry.
    pub(crate) fn first_attempt(&self) -> Self {
        if self.deadline.is_some() {
            self.clone().with_total_timeout(self.remaining() / 2)
        } else {
            self.clone()
        }
    }

    /// Returns a handle for a read that a write can do without. After a read that used the whole timeout, the write would
    /// be late (rule 2).
    pub(crate) fn before_write(&self) -> Self {
        Self { timeout: self.remaining() / 2, ..self.first_attempt() }
    }

    /// Returns a handle for a strict read of all members that the request can do without.
    pub(crate) fn probe(&self) -> Self {
        self.clone().with_total_timeout(self.remaining() / PROBE_SHARE)
    }

    /// Returns a handle that reads as many replicas and primaries as a write needs, or `None` if this one already does.
    pub(crate) fn reading_write_quorum(&self, bucket: &BucketName) -> Option<Self> {
        let properties = self.node.view().bucket(bucket);
        // The request itself reports an impossible quorum.
        let read = properties.read_quorum(properties.fixed.n, &self.quorum).ok()?;
        let write = properties.write_quorum(properties.fixed.n, &self.quorum).ok()?;
        let r = Some(Level::Count(write.w()));
        let pr = Some(Level::Count(write.pw()));
        let differs = read.r() != write.w() || read.pr() < write.pw();
        differs.then(|| self.clone().with_quorum(QuorumSettings { r, pr, ..self.quorum }))
    }

    /// Whether the client prefers a response from fewer replicas to an error.
    pub(crate) fn is_sloppy(&self, bucket: &BucketName) -> bool {
        self.uses_fallbacks(bucket) && self.quorum.r.is_none() && self.quorum.pr.is_none()
    }

    pub(crate) fn uses_fallbacks(&self, bucket: &BucketName) -> bool {
        let mode = self.quorum.mode.or_else(|| self.node.view().bucket(bucket).mutable.quorum.mode);
        mode.unwrap_or_default() == QuorumMode::Sloppy
    }

    /// Whether all members read and write several rows of a typed object at once (rule 24).
    pub(crate) fn has_commands(&self) -> bool {
        self.has_format(DataFormat::THIRD)
    }

    /// Whether data may be written that needs this format (rule 29).
    pub(crate) fn has_format(&self, format: DataFormat) -> bool {
        self.node.view().common_format >= format
    }

    /// When the bucket was last dropped, if that is known.
    pub(crate) fn dropped_at(&self, bucket: &BucketName) -> Option<WallTime> {
        self.node.view().lifecycles.dropped_at(bucket, self.now())
    }

    pub(crate) fn partitions(&self) -> Result<PartitionCount, Error> {
        Ok(self.node.view().ring.as_ref().ok_or(RequestError::NotMember)?.partitions)
    }

    /// Enables typed objects, which requires that all members support them. Retries briefly, since members
    /// that just started may not have reported their versions yet.
    pub(crate) async fn enable_types(&self) -> Result<(), Error> {
        if self.node.view().uses_types {
            return Ok(());
        }
        let deadline = self.node.instant().after(self.remaining());
        loop {
            match self.node.enable_types(self.remaining()).await {
                Ok(_) => return Ok(()),
                Err(AdminError::VersionUnknown { .. }) if self.node.instant() < deadline => {
                    self.node.sleep(ENABLE_TYPES_RETRY_DELAY).await;
                }
                Err(AdminError::NotMember) => return Err(RequestError::NotMember.into()),
                Err(AdminError::Denied(denied)) => return Err(RequestError::from(denied).into()),
                Err(error) => return Err(TypeError::Unsupported(error.to_string()).into()),
            }
        }
    }

    /// Reads an object as stored. For a set or map, this returns only the head.
    pub async fn get_row(&self, key: ObjectKey) -> Result<GetResponse, Error> {
        self.get_rows(key, None).await
    }

    /// Reads an object as stored, with these members if it is a set or map.
    pub(crate) async fn get_rows(
        &self,
        key: ObjectKey,
        members: Option<MemberQuery>,
    ) -> Result<GetResponse, Error> {
        let with_context = !matches!(members, Some(MemberQuery::Named(_)));
        let members = members.map(Arc::new);
        let quorum = self.quorum;
        let get =
            || Operation::Get { key: key.clone(), quorum, with_context, members: members.clone() };
        match self.read(get).await? {
            Response::Get(reply) => Ok(*reply),
            _ => Err(Error::UnexpectedResponse),
        }
    }

    pub(crate) async fn list(&self, request: ListRequest) -> Result<ListPage, Error> {
        let response = self.read(|| Operation::List(Box::new(request.clone()))).await?;
        self.budget.spend(response.bytes()).await;
        if let Response::List(page) = response { Ok(page) } else { Err(Error::UnexpectedResponse) }
    }

    /// Executes a read and reserves memory for its response, whose size isn't known in advance. If no memory
    /// is free, the response is dropped and the read is repeated later, since keeping it while waiting would
    /// use unreserved memory.
    pub(crate) async fn read(&self, operation: impl Fn() -> Operation) -> Result<Response, Error> {
        let mut reserved_bytes = 0;
        loop {
            let shortfall = {
                let response = self.node.request(operation(), self.remaining()).await?;
                let shortfall = response.bytes().saturating_sub(reserved_bytes);
                if shortfall == 0 || self.budget.try_hold(shortfall) {
                    return Ok(response);
                }
                shortfall
            };
            Box::pin(self.budget.hold(shortfall)).await?;
            reserved_bytes += shortfall;
        }
    }

    // The following methods are not `async`, so that their futures hold no copy of the request. This keeps
    // their callers' futures small.

    /// Writes a row or tombstone directly, without applying limits or a default expiry.
    pub fn put_row(
        &self,
        key: ObjectKey,
        context: Option<SealedContext>,
        value: NewValue,
        precedence: Precedence,
    ) -> impl Future<Output = Result<PutResponse, Error>> + 'a {
        let request = Box::new(PutRequest { key, context, value, quorum: self.quorum, precedence });
        if request.context.is_none() {
            return Either::Left(self.write_row(Operation::Put(request)));
        }
        Either::Right(Box::pin(self.clone().put_with_context(request)))
    }

    /// A replica refuses to overwrite a counter that it hasn't fully received (rule 24). Reading the row then
    /// repairs it.
    async fn put_with_context(self, request: Box<PutRequest>) -> Result<PutResponse, Error> {
        for level in [Level::All, Level::Quorum] {
            match self.write_row(Operation::Put(request.clone())).await {
                Err(Error::Request(RequestError::Type(TypeError::Unsure))) => {}
                result => return result,
            }
            // The client may not be allowed to read.
            let unrestricted = self.node.unrestricted();
            let node = unrestricted.as_deref().map_or(self.node, |node| node as &dyn Node);
            let quorum = QuorumSettings { r: Some(level), ..QuorumSettings::default() };
            let read = Operation::Get {
                key: request.key.clone(),
                quorum,
                with_context: false,
                members: None,
            };
            // If this fails, the next attempt is refused too.
            let _ = node.request(read, self.remaining() / 4).await;
        }
        self.write_row(Operation::Put(request)).await
    }

    pub(crate) fn write_row(
        &self,
        operation: Operation,
    ) -> impl Future<Output = Result<PutResponse, Error>> + 'a {
        self.request(operation, |response| match response {
            Response::Put(reply) => Some(reply),
            _ => None,
        })
    }

    pub(crate) fn request_strong(
        &self,
        request: StrongRequest,
    ) -> impl Future<Output = Result<StrongResponse, Error>> + 'a {
        self.request(Operation::Strong(Box::new(request)), |response| match response {
            Response::Strong(response) => Some(*response),
            _ => None,
        })
    }

    fn request<T: 'a>(
        &self,
        operation: Operation,
        extract: impl FnOnce(Response) -> Option<T> + 'a,
    ) -> impl Future<Output = Result<T, Error>> + 'a {
        let reply = self.node.request(operation, self.remaining());
        reply.map(|reply| extract(reply?).ok_or(Error::UnexpectedResponse))
    }
}
