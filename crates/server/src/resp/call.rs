//! One command under way: its arguments, and its requests to the node.

use std::sync::Arc;
use std::time::Duration;

use super::commands::members::as_string;
use super::failure::Failure;
use super::front::Shared;
use super::reads::Reading;
use super::reply::Reply;
use super::window::{Expected, Window};
use crate::access::Guarded;
use crate::backend::Backend;
use crate::clock;
use crate::largest::Largest;
use crate::memory::Part;
use crate::scan::Scan;
use crate::typed::Requests;
use bytes::Bytes;
use futures_util::{FutureExt, TryFutureExt};
use stator_client::types::json;
use stator_core::object::context::SealedContext;
use stator_core::object::{
    BucketName, Content, Key, Metadata, NameError, ObjectKey, ObjectState, Sibling, StrongState,
    Value,
};
use stator_core::protocol::request::{
    Done, GetReply, ListPage, Operation, Precedence, PutReply, PutRequest, StrongDone, StrongReply,
    StrongRequest,
};
use stator_core::quorum::QuorumOptions;
use stator_core::strong::Work;
use stator_core::time::WallTime;
use stator_core::typed_object::{TypedObject, Updated};
use stator_core::types::{Head, Kind, Update};

/// How many keys of one command are handled at a time, if the connection has room for them.
pub(super) const AT_ONCE: usize = 32;
/// Values up to this size are sent without a reservation of memory, so that small requests go on
/// while large ones hold all of it.
const FREE_BYTES: usize = 4096;
/// How long a client waits for the reply that there is no memory, so that it does not retry at once.
const REFUSED_AFTER: Duration = Duration::from_secs(1);

/// What a command needs: its arguments, the API's state, and its connection's window.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) front: Shared,
    /// The command's name and its arguments. The table has checked that there are enough.
    pub(super) arguments: Arc<[Bytes]>,
    pub(super) database: u8,
    /// The node, as this client may use it.
    pub(super) node: Arc<Guarded>,
    pub(super) window: Arc<Window>,
}

/// What a key of a database holds.
#[derive(Clone, Debug)]
pub(super) struct Found {
    /// The value; none if the key was never written, was deleted or has expired.
    pub(super) value: Option<Value>,
    pub(super) context: Option<SealedContext>,
    /// Whether the value is made of entries.
    pub(super) is_typed: bool,
}

pub(super) type Typed<'a> = TypedObject<Requests<'a>>;

/// Whether a value is a set or a map.
pub(super) fn has_members(value: &Value) -> bool {
    json::kind_of(value).is_some_and(|kind| kind.container().is_some())
}

/// The name that Redis has for the type of a value.
pub(super) fn type_name(value: Option<&Value>) -> &'static str {
    match value.map(json::kind_of) {
        None => "none",
        Some(Some(Kind::Set)) => "set",
        Some(Some(Kind::Sorted)) => "zset",
        Some(Some(Kind::Map)) => "hash",
        Some(_) => "string",
    }
}

/// The first of the databases whose keys are strong.
pub(super) const FIRST_STRONG: u8 = 16;

impl Call {
    /// Whether a majority agrees on each change of the connection's database.
    pub(super) fn is_strong(&self) -> bool {
        self.database >= FIRST_STRONG
    }

    /// An argument, or an empty one if it is missing. The table ensures that required arguments
    /// exist.
    pub(super) fn argument(&self, at: usize) -> Bytes {
        self.arguments.get(at).cloned().unwrap_or_default()
    }

    /// The name of an object in the connection's database.
    pub(super) fn key(&self, name: Bytes) -> Result<ObjectKey, Failure> {
        self.object(database(self.database)?, name)
    }

    /// The name of an object that a command looks for; none if it is empty. Redis has a key of that
    /// name. Here it is always missing, since no object can have it.
    pub(super) fn key_to_find(&self, name: Bytes) -> Result<Option<ObjectKey>, Failure> {
        if name.is_empty() { Ok(None) } else { self.key(name).map(Some) }
    }

    pub(super) fn object(&self, bucket: BucketName, name: Bytes) -> Result<ObjectKey, Failure> {
        let max = self.front.config.max_key_bytes.min(Key::MAX_LEN);
        if name.len() > max {
            return Err(NameError::TooLong { what: "key", len: name.len(), max }.into());
        }
        Ok(ObjectKey::new(bucket, Key::new(name)?))
    }

    pub(super) fn value(&self, bytes: Bytes) -> Result<Bytes, Failure> {
        fitting(bytes, self.most())
    }

    /// The most bytes that a value may have.
    pub(super) fn most(&self) -> usize {
        Largest::value(&*self.front.backend, self.front.config.max_object_bytes).bytes
    }

    /// Asks a shard once the connection and the API have room. If the connection's last answer was
    /// large, the next one may be too: then the value is read only if there is memory for it.
    ///
    /// This function, and those below that use it, return a future that stores the request once. An
    /// `async fn` would store its arguments twice, and all of that is allocated for each command.
    pub(super) fn ask(
        &self,
        operation: Operation,
        timeout: Duration,
    ) -> impl Future<Output = Result<Done, Failure>> + Send + '_ {
        let reads = matches!(operation, Operation::Get { .. });
        async move {
            let here = self.window.enter().await;
            let _reading = if reads { Some(self.room_to_read().await?) } else { None };
            // `acquire` fails only if the semaphore is closed, and this one never is.
            let _there = self.front.under_way.acquire().await.ok();
            let done = self.node.request(operation, timeout).await?;
            self.window.answered(here, size(&done));
            Ok(done)
        }
    }

    /// Waits until the connection may read as much as it is likely to read: first for memory, since
    /// meanwhile others may need the place among the reads.
    async fn room_to_read(&self) -> Result<(Option<Part>, Reading<'_>), Failure> {
        let expected = self.window.expects();
        let mut part = None;
        if let Expected::Large(bytes) = expected {
            part = self.front.memory.make_room_for_answer(bytes).await;
            if part.is_none() {
                return Err(self.no_memory().await);
            }
        }
        Ok((part, self.front.reads.enter(expected).await))
    }

    /// Requests the next page of a scan once there is room.
    pub(super) async fn page(&self, scan: &mut Scan, limit: u32) -> Result<ListPage, Failure> {
        let _here = self.window.enter().await;
        let _there = self.front.under_way.acquire().await.ok();
        Ok(scan.page(&*self.node, limit).await?)
    }

    pub(super) fn get(
        &self,
        key: ObjectKey,
        quorum: QuorumOptions,
        timeout: Duration,
    ) -> impl Future<Output = Result<GetReply, Failure>> {
        self.ask(Operation::Get { key, quorum }, timeout).map(|done| match done? {
            Done::Got(reply) => Ok(reply),
            _ => Err(Failure::mismatched()),
        })
    }

    pub(super) fn put(
        &self,
        operation: Operation,
        timeout: Duration,
    ) -> impl Future<Output = Result<PutReply, Failure>> {
        self.ask(operation, timeout).map(|done| match done? {
            Done::Written(reply) => Ok(reply),
            _ => Err(Failure::mismatched()),
        })
    }

    /// Reads what a key of a database holds.
    pub(super) async fn find(&self, key: &ObjectKey) -> Result<Found, Failure> {
        let reply = self
            .get(key.clone(), QuorumOptions::default(), self.front.config.request_timeout)
            .await?;
        let head = Head::of(&reply.state);
        let is_typed = head.value.is_some();
        let value = if is_typed {
            Box::pin(self.typed_value(key, head)).await?
        } else {
            live(&reply.state, clock::now())
        };
        Ok(Found { value, context: reply.context, is_typed })
    }

    /// The value of a typed object as a string; that of a set or a map only says its type.
    async fn typed_value(&self, key: &ObjectKey, head: Head) -> Result<Option<Value>, Failure> {
        let Some(document) = head.live(clock::now()) else { return Ok(None) };
        // An object whose members can't be read now is not absent.
        if document.is_empty() && self.typed(key.clone())?.count(&head, 1).await == Ok(0) {
            return Ok(None);
        }
        Ok(Some(Value { bytes: as_string(document), ..json::to_value(document, head.expires_at) }))
    }

    /// The same for a command on strings.
    pub(super) async fn find_string(&self, key: &ObjectKey) -> Result<Found, Failure> {
        let found = self.find(key).await?;
        if found.value.as_ref().is_some_and(has_members) {
            Err(Failure::wrong_type())
        } else {
            Ok(found)
        }
    }

    /// The node, for the requests of typed objects.
    pub(super) fn requests(&self) -> Requests<'_> {
        Requests {
            backend: &*self.node,
            timeout: self.front.config.request_timeout,
            under_way: Some(&self.front.under_way),
        }
    }

    pub(super) fn typed(&self, key: ObjectKey) -> Result<Typed<'_>, Failure> {
        Ok(self.requests().object(key, QuorumOptions::default())?)
    }

    pub(super) async fn update(&self, key: ObjectKey, update: &Update) -> Result<Updated, Failure> {
        let expires_at = self.usual_expiry(key.bucket());
        Ok(self.requests().update((key, QuorumOptions::default()), update, expires_at).await?)
    }

    /// Reads the state of a strong key.
    pub(super) async fn read_strong(&self, key: &ObjectKey) -> Result<StrongState, Failure> {
        let request = StrongRequest { key: key.clone(), work: Work::Read, context: None };
        let timeout = self.front.config.request_timeout;
        match self.ask(Operation::Strong(request), timeout).await? {
            Done::Strong(StrongDone { reply: StrongReply::State(state), .. }) => Ok(state),
            _ => Err(Failure::mismatched()),
        }
    }

    /// The value of a key from [`Self::key_to_find`]; none if it is missing.
    pub(super) async fn find_value(
        &self,
        key: Option<&ObjectKey>,
    ) -> Result<Option<Value>, Failure> {
        match key {
            Some(key) => Ok(self.find(key).await?.value),
            None => Ok(None),
        }
    }

    /// The same for a command on strings.
    pub(super) async fn find_string_value(
        &self,
        key: Option<&ObjectKey>,
    ) -> Result<Option<Value>, Failure> {
        let value = self.find_value(key).await?;
        if value.as_ref().is_some_and(has_members) { Err(Failure::wrong_type()) } else { Ok(value) }
    }

    pub(super) fn store(
        &self,
        key: ObjectKey,
        context: Option<SealedContext>,
        value: Content,
    ) -> impl Future<Output = Result<(), Failure>> {
        self.write(key, context, value, Precedence::Newest)
    }

    /// Sets when a value that was read expires. If another client has set a value meanwhile, that value stays.
    pub(super) async fn set_expiry(
        &self,
        key: ObjectKey,
        found: Found,
        at: Option<WallTime>,
    ) -> Result<(), Failure> {
        let Some(mut value) = found.value else { return Ok(()) };
        if found.is_typed {
            return Ok(Box::pin(self.typed(key)?.expire(at)).await.map(drop)?);
        }
        value.metadata.expires_at = at;
        self.write(key, found.context, Content::Value(value), Precedence::AboveSeen).await
    }

    fn write(
        &self,
        key: ObjectKey,
        context: Option<SealedContext>,
        value: Content,
        precedence: Precedence,
    ) -> impl Future<Output = Result<(), Failure>> {
        let request = PutRequest {
            key,
            context,
            value: value.into(),
            quorum: QuorumOptions::default(),
            precedence,
        };
        self.put(Operation::Put(request), self.front.config.request_timeout).map_ok(drop)
    }

    /// Deletes what was read.
    pub(super) async fn delete(&self, key: ObjectKey, found: Found) -> Result<(), Failure> {
        if !found.is_typed {
            return self.store(key, found.context, Content::Tombstone).await;
        }
        // Unlike a context, such a delete knows how far it has seen each run of increments.
        let delete = Operation::Delete { key, quorum: QuorumOptions::default() };
        self.put(delete, self.front.config.request_timeout).await.map(drop)
    }

    /// When a value that is stored now expires by its bucket's default.
    pub(super) fn usual_expiry(&self, bucket: &BucketName) -> Option<WallTime> {
        let ttl = self.front.backend.view().bucket(bucket).mutable.ttl;
        ttl.map(|ttl| clock::now().after(ttl))
    }

    /// A stored value as a reply, if there is memory for it until it is sent.
    pub(super) async fn reply(&self, bytes: Bytes) -> Result<Reply, Failure> {
        if bytes.len() <= FREE_BYTES {
            return Ok(Reply::Bulk(bytes));
        }
        if let Some(part) = self.front.memory.make_room_for_answer(bytes.len()).await {
            return Ok(Reply::value(bytes, part));
        }
        drop(bytes);
        Err(self.no_memory().await)
    }

    /// A reply with stored values, if there is memory for them until it is sent.
    pub(super) async fn held(&self, reply: Reply) -> Result<Reply, Failure> {
        match reply {
            Reply::Bulk(bytes) => self.reply(bytes).await,
            Reply::Array(replies) => self.all_held(replies).await.map(Reply::Array),
            Reply::Set(replies) => self.all_held(replies).await.map(Reply::Set),
            Reply::Map(pairs) => {
                let (names, values): (Vec<_>, _) = pairs.into_iter().unzip();
                Ok(Reply::Map(names.into_iter().zip(self.all_held(values).await?).collect()))
            }
            other => Ok(other),
        }
    }

    async fn all_held(&self, replies: Vec<Reply>) -> Result<Vec<Reply>, Failure> {
        let mut held = Vec::with_capacity(replies.len());
        for reply in replies {
            held.push(Box::pin(self.held(reply)).await?);
        }
        Ok(held)
    }

    async fn no_memory(&self) -> Failure {
        tokio::time::sleep(REFUSED_AFTER).await;
        Failure::no_memory()
    }
}

fn size(done: &Done) -> usize {
    let Done::Got(reply) = done else { return 0 };
    let bytes = |sibling: &Sibling| match &sibling.content {
        Content::Value(value) => value.bytes.len(),
        Content::Tombstone => 0,
    };
    reply.state.siblings().iter().map(bytes).sum()
}

pub(super) fn database(number: u8) -> Result<BucketName, Failure> {
    let name = match number.checked_sub(FIRST_STRONG) {
        Some(strong) => format!("strong.redis.{strong}"),
        None => format!("redis.{number}"),
    };
    Ok(BucketName::new(name.into())?)
}

/// The value of a state at a given time. Objects of a database have at most one version. If a state
/// was written before its bucket's rule was known, the newest version counts, as it will in the next
/// merge.
fn live(state: &ObjectState, at: WallTime) -> Option<Value> {
    let newest = state.siblings().iter().max_by_key(|sibling| (sibling.stamp, sibling.dot))?;
    newest.live(at).cloned()
}

/// A value, if it has at most this many bytes.
pub(super) fn fitting(bytes: Bytes, most: usize) -> Result<Bytes, Failure> {
    if bytes.len() > most {
        let text = format!("the value has {} bytes: at most {most} are allowed", bytes.len());
        return Err(Failure::err(text));
    }
    Ok(bytes)
}

/// A value without metadata except its expiry.
pub(super) fn plain(bytes: Bytes, expires_at: Option<WallTime>) -> Content {
    Content::Value(Value { bytes, metadata: Metadata { expires_at, ..Metadata::default() } })
}
