//! The handle: its timeouts and limits, and the single operations that all calls are made of.

use std::sync::OnceLock;
use std::time::Duration;

use futures_util::FutureExt;
use stator_core::membership::admin::AdminError;
use stator_core::object::context::SealedContext;
use stator_core::object::{BucketName, Entry, ObjectKey, ObjectState, Sibling};
use stator_core::protocol::members::IndexResponse;
use stator_core::protocol::request::{
    GetResponse, ListEntry, ListPage, ListRequest, NewValue, Operation, Precedence, PutRequest,
    PutResponse, RequestError, Response, StrongOutcome, StrongRequest, StrongResponse,
};
use stator_core::quorum::{QuorumMode, QuorumOptions};
use stator_core::time::{Instant, WallTime};
use stator_core::token::PartitionCount;
use stator_core::types::TypeError;

use crate::budget::UNCOUNTED;
use crate::{Budget, Error, Node, SizeLimit};

/// The pause before the cluster is asked again to allow types.
const TYPES_RETRY: Duration = Duration::from_millis(50);

/// The memory of a row beside its versions: its context, its vector and its place in a response.
const ROW_BYTES: usize = 640;

/// The database, for the requests of one client.
#[derive(Clone)]
pub struct Db<'a> {
    pub(crate) node: &'a dyn Node,
    pub(crate) timeout: Duration,
    /// Set by the first operation, if all share one.
    deadline: Option<OnceLock<Instant>>,
    pub(crate) max_value_bytes: usize,
    pub(crate) quorum: QuorumOptions,
    pub(crate) budget: &'a Budget,
}

/// When a new value expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expiry {
    /// By its bucket's `ttl`.
    #[default]
    Default,
    Never,
    At(WallTime),
}

impl From<Option<WallTime>> for Expiry {
    fn from(at: Option<WallTime>) -> Self {
        at.map_or(Self::Never, Self::At)
    }
}

impl<'a> Db<'a> {
    /// Each operation of a call gets `timeout`, so that a large set can be read or written in many steps.
    #[inline]
    pub fn new(node: &'a dyn Node, timeout: Duration, max_value_bytes: usize) -> Self {
        let quorum = QuorumOptions::default();
        Self { node, timeout, deadline: None, max_value_bytes, quorum, budget: &UNCOUNTED }
    }

    /// The same for a request whose memory and work are counted.
    #[must_use]
    #[inline]
    pub fn with_budget(&self, budget: &'a Budget) -> Self {
        Self { budget, ..self.clone() }
    }

    pub const fn budget(&self) -> &'a Budget {
        self.budget
    }

    /// The same with one timeout for all operations together.
    #[must_use]
    pub fn within(self, timeout: Duration) -> Self {
        Self { timeout, deadline: Some(OnceLock::new()), ..self }
    }

    #[must_use]
    pub fn with_quorum(self, quorum: QuorumOptions) -> Self {
        Self { quorum, ..self }
    }

    pub fn node(&self) -> &'a dyn Node {
        self.node
    }

    /// The cluster's time.
    #[inline]
    pub fn now(&self) -> WallTime {
        self.node.wall()
    }

    /// The limit for one value. A single node exchanges nothing, so only its setting applies.
    pub fn size_limit(&self) -> SizeLimit {
        let members = || self.node.view().ring.as_ref().map_or(0, |ring| ring.members.len());
        if self.max_value_bytes > SizeLimit::EXCHANGED.bytes && members() > 1 {
            return SizeLimit::EXCHANGED;
        }
        SizeLimit::of(self.max_value_bytes)
    }

    /// Refuses a value of this size if it is too large. Writes check that too; this lets a caller fail before the first one.
    pub fn check_size(&self, bytes: usize) -> Result<(), Error> {
        let limit = self.size_limit();
        if bytes > limit.bytes { Err(Error::TooLarge { bytes, limit }) } else { Ok(()) }
    }

    /// The same for the limits of the client and the bucket.
    pub fn check_value(&self, bucket: &BucketName, bytes: usize) -> Result<(), Error> {
        let checked = self.node.check_value(bucket, bytes);
        checked.map_err(|denied| RequestError::from(Box::new(denied)).into())
    }

    pub(crate) fn expires_at(&self, bucket: &BucketName, expiry: Expiry) -> Option<WallTime> {
        match expiry {
            Expiry::Default => {
                self.node.view().bucket(bucket).mutable.ttl.map(|ttl| self.now().after(ttl))
            }
            Expiry::Never => None,
            Expiry::At(at) => Some(at),
        }
    }

    /// The time for the next operation.
    #[inline]
    pub(crate) fn remaining(&self) -> Duration {
        self.deadline.as_ref().map_or(self.timeout, |deadline| {
            let now = self.node.instant();
            deadline.get_or_init(|| now.after(self.timeout)).since(now)
        })
    }

    /// The same for an attempt that must leave time for another one.
    pub(crate) fn first_attempt(&self) -> Self {
        if self.deadline.is_some() {
            self.clone().within(self.remaining() / 2)
        } else {
            self.clone()
        }
    }

    /// Whether the client prefers an answer from fewer replicas to none.
    pub(crate) fn is_sloppy(&self, bucket: &BucketName) -> bool {
        let mode = self.quorum.mode.or_else(|| self.node.view().bucket(bucket).mutable.quorum.mode);
        mode.unwrap_or_default() == QuorumMode::Sloppy
            && self.quorum.r.is_none()
            && self.quorum.pr.is_none()
    }

    pub(crate) fn partitions(&self) -> Result<PartitionCount, Error> {
        Ok(self.node.view().ring.as_ref().ok_or(RequestError::NotMember)?.partitions)
    }

    /// Makes sure that all members support typed objects. Members that have just started get a moment to say so.
    pub(crate) async fn enable_types(&self) -> Result<(), Error> {
        if self.node.view().uses_types {
            return Ok(());
        }
        let until = self.node.instant().after(self.remaining());
        loop {
            match self.node.enable_types(self.remaining()).await {
                Ok(_) => return Ok(()),
                Err(AdminError::VersionUnknown { .. }) if self.node.instant() < until => {
                    self.node.sleep(TYPES_RETRY).await;
                }
                Err(AdminError::NotMember) => return Err(RequestError::NotMember.into()),
                Err(AdminError::Denied(denied)) => return Err(RequestError::from(denied).into()),
                Err(error) => return Err(TypeError::Unsupported(error.to_string()).into()),
            }
        }
    }

    /// Reads an object as it is stored. Of a set or a map, that is only the head.
    pub async fn get_row(&self, key: ObjectKey) -> Result<GetResponse, Error> {
        match self
            .read(|| Operation::Get { key: key.clone(), quorum: self.quorum, with_context: true })
            .await?
        {
            Response::Get(reply) => Ok(*reply),
            _ => Err(Error::Mismatched),
        }
    }

    pub(crate) async fn list(&self, request: ListRequest) -> Result<ListPage, Error> {
        let done = self.read(|| Operation::List(Box::new(request.clone()))).await?;
        self.budget.spend(response_bytes(&done)).await;
        if let Response::List(page) = done { Ok(page) } else { Err(Error::Mismatched) }
    }

    /// Executes a read, and reserves memory for its response. The size is unknown until then. So if there is no memory, the
    /// response is dropped and read again later: waiting with it would use memory without a reservation.
    pub(crate) async fn read(&self, operation: impl Fn() -> Operation) -> Result<Response, Error> {
        let mut held = 0;
        loop {
            let missing = {
                let done = self.node.request(operation(), self.remaining()).await?;
                let missing = response_bytes(&done).saturating_sub(held);
                if missing == 0 || self.budget.try_hold(missing) {
                    return Ok(done);
                }
                missing
            };
            Box::pin(self.budget.hold(missing)).await?;
            held += missing;
        }
    }

    // These return a future that holds no copy of the request, which keeps the futures of all callers small.

    /// Writes a tombstone or a row as it is, without limits or a default expiry.
    pub fn put_row(
        &self,
        key: ObjectKey,
        context: Option<SealedContext>,
        value: NewValue,
        precedence: Precedence,
    ) -> impl Future<Output = Result<PutResponse, Error>> + 'a {
        let quorum = self.quorum;
        self.write_row(Operation::Put(Box::new(PutRequest {
            key,
            context,
            value,
            quorum,
            precedence,
        })))
    }

    pub(crate) fn write_row(
        &self,
        operation: Operation,
    ) -> impl Future<Output = Result<PutResponse, Error>> + 'a {
        self.request(operation, |done| match done {
            Response::Put(reply) => Some(reply),
            _ => None,
        })
    }

    pub(crate) fn strong(
        &self,
        request: StrongRequest,
    ) -> impl Future<Output = Result<StrongResponse, Error>> + 'a {
        self.request(Operation::Strong(Box::new(request)), |done| match done {
            Response::Strong(done) => Some(*done),
            _ => None,
        })
    }

    fn request<T: 'a>(
        &self,
        operation: Operation,
        expected: impl FnOnce(Response) -> Option<T> + 'a,
    ) -> impl Future<Output = Result<T, Error>> + 'a {
        let reply = self.node.request(operation, self.remaining());
        reply.map(|reply| expected(reply?).ok_or(Error::Mismatched))
    }
}

/// About how much memory the response to a read takes.
#[inline]
pub fn response_bytes(done: &Response) -> usize {
    match done {
        Response::Get(reply) => state_bytes(&reply.state),
        Response::List(page) => page_bytes(page),
        Response::Keys(page) => rows_bytes(&page.entries),
        Response::Strong(done) if let StrongOutcome::State(state) = &done.outcome => state.bytes(),
        _ => 0,
    }
}

#[inline(never)]
fn page_bytes(page: &ListPage) -> usize {
    let ranked = page.index_responses.iter().flat_map(|answer| match answer {
        IndexResponse::Ready(page) => &page.members[..],
        IndexResponse::Building | IndexResponse::Unavailable => &[],
    });
    rows_bytes(&page.entries) + ranked.map(|rank| size_of_val(rank) + rank.1.len()).sum::<usize>()
}

#[inline(never)]
fn rows_bytes(rows: &[ListEntry]) -> usize {
    let name = |row: &ListEntry| row.position.0.len().max(row.key.key().as_bytes().len());
    rows.iter().map(|row| 2 * name(row) + state_bytes(&row.outline)).sum()
}

#[inline]
fn state_bytes(state: &ObjectState) -> usize {
    let sibling = |sibling: &Sibling| size_of::<Sibling>() + sibling.content.bytes();
    let siblings: usize = state.siblings().iter().map(sibling).sum();
    ROW_BYTES + siblings + if state.entries().is_empty() { 0 } else { entry_bytes(state.entries()) }
}

#[inline(never)]
fn entry_bytes(entries: &[Entry]) -> usize {
    let entry = |entry: &Entry| {
        size_of::<Entry>() + entry.cell.bytes() + entry.slot.as_ref().map_or(0, bytes::Bytes::len)
    };
    entries.iter().map(entry).sum()
}
