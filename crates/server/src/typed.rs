//! Typed objects for all APIs ([`stator_core::typed_object`]). Clients of plain objects see one as a JSON value, and
//! replace it by storing such a value. A strong key has that JSON as its value, and changes by compare-and-set.

use std::time::Duration;

use futures_util::future::join_all;
use stator_client::types::json;
use stator_core::membership::admin::{AdminError, AdminRequest};
use stator_core::object::{Content, ObjectKey, ObjectState, Value, WriteId};
use stator_core::protocol::message::EncodedState;
use stator_core::protocol::request::{
    ClientReply, Done, GetReply, NewValue, Operation, PutRequest, RequestError, StrongReply,
    StrongRequest,
};
use stator_core::quorum::{Level, QuorumMode, QuorumOptions};
use stator_core::strong::{Change, Condition, Work, Write};
use stator_core::time::WallTime;
use stator_core::typed_object::{Node, TypedObject, Updated};
use stator_core::types::{Document, Head, Kind, TypeError, Update};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::backend::Backend;
use crate::clock;

/// The most bytes of a set or a map that is read as a whole.
pub(crate) const MOST_BYTES: usize = 64 << 20;
/// Why a change that builds on a value is refused for a legacy object with several.
pub(crate) const HAS_SIBLINGS: &str =
    "the key has siblings: read them, and replace them with a put or a delete";
/// The pause before a request is repeated.
const PAUSE: Duration = Duration::from_millis(2);

/// The node, for the requests of one client.
#[derive(Clone, Copy)]
pub(crate) struct Requests<'a> {
    pub(crate) backend: &'a dyn Backend,
    /// How long each operation may take.
    pub(crate) timeout: Duration,
    /// Limits how many operations are under way, if the API does.
    pub(crate) under_way: Option<&'a Semaphore>,
}

impl Node for Requests<'_> {
    async fn ask(&self, operations: Vec<Operation>) -> Vec<ClientReply> {
        join_all(operations.into_iter().map(|operation| self.ask_one(operation))).await
    }

    fn wall(&self) -> WallTime {
        clock::now()
    }
}

impl<'a> Requests<'a> {
    pub(crate) const fn new(backend: &'a dyn Backend, timeout: Duration) -> Self {
        Self { backend, timeout, under_way: None }
    }

    pub(crate) fn object(
        self,
        key: ObjectKey,
        quorum: QuorumOptions,
    ) -> Result<TypedObject<Self>, RequestError> {
        let partitions =
            self.backend.view().ring.as_ref().ok_or(RequestError::NotMember)?.partitions;
        Ok(TypedObject { node: self, key, quorum, partitions })
    }

    async fn ask_one(&self, operation: Operation) -> ClientReply {
        let _room = match self.under_way {
            Some(under_way) => under_way.acquire().await.ok(),
            None => None,
        };
        let Operation::List(mut request) = operation else {
            return self.backend.request(operation, self.timeout).await;
        };
        let reply = self.backend.request(Operation::List(request.clone()), self.timeout).await;
        let mode =
            request.quorum.mode.or(self.backend.view().bucket(&request.bucket).mutable.quorum.mode);
        let is_sloppy =
            mode.unwrap_or_default() == QuorumMode::Sloppy && request.quorum.r.is_none();
        if !is_sloppy || !matches!(reply, Err(RequestError::NotEnoughReplicas { .. })) {
            return reply;
        }
        // A sloppy get would answer by one primary and a fallback. Fallbacks can't list.
        request.quorum.r = Some(Level::One);
        self.backend.request(Operation::List(request), self.timeout).await
    }

    /// Makes sure that all members know typed objects. Members that have just started are given a moment to say so.
    pub(crate) async fn allow_types(self) -> Result<(), RequestError> {
        let until = Instant::now() + self.timeout;
        while !self.backend.view().uses_types {
            match self.backend.admin(AdminRequest::UseTypes, self.timeout).await {
                Ok(_) => break,
                Err(AdminError::Unheard { .. }) if Instant::now() < until => {
                    sleep(25 * PAUSE).await;
                }
                Err(AdminError::NotMember) => return Err(RequestError::NotMember),
                Err(AdminError::Denied(denied)) => return Err(denied.into()),
                Err(error) => return Err(TypeError::Unsupported(error.to_string()).into()),
            }
        }
        Ok(())
    }

    /// Carries out an operation. Plain values pass unchanged; a typed object is read or replaced as one JSON value.
    pub(crate) async fn carry_out(self, operation: Operation) -> ClientReply {
        let read = match &operation {
            Operation::Get { key, quorum } => Some((key.clone(), *quorum)),
            Operation::Put(put @ PutRequest { value: NewValue::Value(value), .. })
                if json::is_typed(value) =>
            {
                return Box::pin(self.replace(put.clone(), value)).await;
            }
            _ => None,
        };
        match (self.backend.request(operation, self.timeout).await?, read) {
            (Done::Got(reply), Some((key, quorum))) if !reply.state.entries().is_empty() => {
                Box::pin(self.shown(key, quorum, reply)).await.map(Done::Got)
            }
            (done, _) => Ok(done),
        }
    }

    /// The reply to a get, with the whole typed value in place of its head.
    pub(crate) async fn shown(
        self,
        key: ObjectKey,
        quorum: QuorumOptions,
        reply: GetReply,
    ) -> Result<GetReply, RequestError> {
        if reply.state.entries().is_empty() {
            return Ok(reply);
        }
        let head = Head::of(&reply.state);
        let value = self.object(key, quorum)?.value(&head, MOST_BYTES).await?;
        let content = value
            .map_or(Content::Tombstone, |it| Content::Value(json::to_value(&it, head.expires_at)));
        let state = head.shown_as(&reply.state, content);
        Ok(GetReply { digest: EncodedState::of(&state).digest(), state, ..reply })
    }

    /// Replaces an object by the typed value in a put.
    async fn replace(self, mut request: PutRequest, value: &Value) -> ClientReply {
        let expires_at = value.metadata.expires_at;
        if request.key.bucket().is_strong() {
            request.value = NewValue::Value(self.checked(value).await?);
            return self.backend.request(Operation::Put(request), self.timeout).await;
        }
        let (document, place) = (document_in(value)?, (request.key.clone(), request.quorum));
        if request.context.is_none() || document.kind().container().is_none() {
            let updated = self.update(place, &Update::Set(document), expires_at).await?;
            return updated.written.map(Done::Written).ok_or(RequestError::Overloaded);
        }
        // Members that the context has not seen stay.
        let update = Update::with_members_of(document);
        update.check(clock::now())?;
        self.allow_types().await?;
        let delete = Operation::Put(PutRequest { value: NewValue::Tombstone, ..request });
        let deleted = self.backend.request(delete, self.timeout).await?;
        let updated = self.update(place, &update, expires_at).await;
        let updated = updated.map_err(|error| RequestError::Partly(Box::new(error)))?;
        Ok(updated.written.map_or(deleted, Done::Written))
    }

    /// A typed value for a strong key, in the form in which it is stored.
    pub(crate) async fn checked(self, value: &Value) -> Result<Value, RequestError> {
        let document = document_in(value)?;
        if document.is_empty() {
            let why = "a set or map without members doesn't exist: delete the key instead";
            return Err(TypeError::Invalid(why.to_owned()).into());
        }
        self.allow_types().await?;
        Ok(strong_value(&document, value.metadata.expires_at))
    }

    /// Updates a typed object in any bucket. `expires_at` applies if that creates it.
    pub(crate) async fn update(
        self,
        (key, quorum): (ObjectKey, QuorumOptions),
        update: &Update,
        expires_at: Option<WallTime>,
    ) -> Result<Updated, RequestError> {
        self.allow_types().await?;
        if !key.bucket().is_strong() {
            return self.object(key, quorum)?.update(update, expires_at).await;
        }
        if quorum != QuorumOptions::default() {
            return Err(RequestError::MajorityOnly);
        }
        update.check(clock::now())?;
        if update.has_tally() {
            let why = "in a strong bucket only POST …?add=N with a whole number can have an id: leave out the Idempotency-Key or tally, or give the counter a key of its own";
            return Err(TypeError::Invalid(why.to_owned()).into());
        }
        Box::pin(self.update_strong(key, update, expires_at)).await
    }

    async fn update_strong(
        self,
        key: ObjectKey,
        update: &Update,
        usual: Option<WallTime>,
    ) -> Result<Updated, RequestError> {
        let until = Instant::now() + self.timeout;
        while Instant::now() < until {
            let StrongReply::State(found) = self.strong(&key, Work::Read).await? else { break };
            let replaces = matches!(update, Update::Set(_));
            if !replaces && found.has_siblings(clock::now()) {
                return Err(TypeError::Invalid(HAS_SIBLINGS.to_owned()).into());
            }
            let old = found.value().filter(|_| !replaces);
            let before = old.map(|value| strong_document(value, update.kind())).transpose()?;
            let after = update.apply(before.clone())?;
            let expires_at = old.map_or(usual, |value| value.metadata.expires_at);
            let write = Write {
                id: WriteId::default(),
                is_named: false,
                asked: clock::now(),
                may_be_done: false,
                condition: Condition::version(found.shown_version()),
                fence: None,
                change: after
                    .as_ref()
                    .map_or(Change::Delete, |it| Change::Put(strong_value(it, expires_at))),
            };
            if !matches!(self.strong(&key, Work::Write(write)).await?, StrongReply::Refused(..)) {
                let named = |it: Option<Document>| it.and_then(|it| update.named_in(it));
                return Ok(Updated { before: named(before), after: named(after), written: None });
            }
            sleep(PAUSE).await;
        }
        Err(RequestError::Overloaded)
    }

    async fn strong(self, key: &ObjectKey, work: Work) -> Result<StrongReply, RequestError> {
        match self
            .ask_one(Operation::Strong(StrongRequest { key: key.clone(), work, context: None }))
            .await?
        {
            Done::Strong(done) => Ok(done.reply),
            // No shard answers so.
            _ => Err(RequestError::Indeterminate { needed: 1, acked: 0 }),
        }
    }
}

/// The typed value that a client puts.
fn document_in(value: &Value) -> Result<Document, TypeError> {
    if value.metadata.user.len() > usize::from(json::kind_of(value).is_some()) {
        return Err(TypeError::Invalid(
            "a typed object has no metadata: put it into a field".to_owned(),
        ));
    }
    json::read(&value.bytes)
}

/// A typed value as a strong key stores it. A counter is plain digits there, to which the owners can add.
pub(crate) fn strong_value(document: &Document, expires_at: Option<WallTime>) -> Value {
    let mut value = json::to_value(document, expires_at);
    if document.kind() == Kind::Counter {
        value.metadata = stator_core::object::Metadata { expires_at, ..Default::default() };
    }
    value
}

/// The typed value of a strong key, for a request of this type.
pub(crate) fn strong_document(value: &Value, asked: Kind) -> Result<Document, TypeError> {
    match json::kind_of(value) {
        Some(found) if found == asked => json::read(&value.bytes),
        None if asked == Kind::Counter => Ok(Document::Register(value.bytes.clone())),
        found => Err(TypeError::WrongType { found, asked }),
    }
}

/// A state without the members of a set or a map, as clients of plain objects see it.
pub(crate) fn outline(state: ObjectState, is_emptied: bool) -> ObjectState {
    if state.entries().is_empty() {
        return state;
    }
    let head = Head::of(&state);
    let content =
        head.value.as_ref().filter(|_| !is_emptied).map_or(Content::Tombstone, |document| {
            let mut value = json::to_value(document, head.expires_at);
            if document.is_empty() {
                value.bytes.clear();
            }
            Content::Value(value)
        });
    head.shown_as(&state, content)
}
