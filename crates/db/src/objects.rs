//! Objects with contexts and siblings, as in the paper (4.1). A typed object is read and replaced as one JSON value.

use stator_core::encoded::EncodedState;
use stator_core::object::context::SealedContext;
use stator_core::object::{Amount, Content, ObjectKey, Value, WriteId};
use stator_core::protocol::request::{
    GetResponse, NewValue, Operation, Precedence, PutResponse, StrongResponse,
};
use stator_core::strong::{Change, Condition, Write};
use stator_core::time::WallTime;
use stator_core::types::{Document, Kind, Tally, Update};

use crate::typed::{self, TypedObject};
use crate::{Db, Error, Expiry, MAX_DOCUMENT_BYTES, Updated, json};

/// A value to store. `expiry` replaces the one in its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    pub key: ObjectKey,
    /// From the writer's last read. A put without one replaces nothing.
    pub context: Option<SealedContext>,
    pub value: Value,
    pub expiry: Expiry,
    pub precedence: Precedence,
}

impl Put {
    pub const fn new(
        key: ObjectKey,
        context: Option<SealedContext>,
        value: Value,
        expiry: Expiry,
    ) -> Self {
        Self { key, context, value, expiry, precedence: Precedence::Newest }
    }
}

/// A change of one object, for [`Db::write`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mutation {
    Put(Value, Expiry),
    Delete,
    /// The expiry applies if this creates the counter.
    Add(Amount, Expiry),
    /// Sets when a typed object or a strong key expires.
    Renew(Option<WallTime>),
    Update(Update, Expiry),
}

/// Limits when a write applies. A condition and a fence require a strong key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Guard {
    pub context: Option<SealedContext>,
    pub condition: Condition,
    pub fence: Option<u64>,
    pub idempotency: Option<Idempotency>,
}

/// Lets a client repeat a write, which then applies once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Idempotency {
    /// Chosen by the client.
    pub key: u128,
    /// Combines the key with the request, so that a strong key notices a reused one.
    pub id: WriteId,
    /// When the write was first sent.
    pub sent: WallTime,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Written {
    Object(PutResponse),
    Typed(Updated),
    /// The owners' decision, which may be a refusal.
    Strong(StrongResponse),
}

impl Db<'_> {
    /// Reads an object: its value, or all siblings.
    pub async fn get(&self, key: &ObjectKey) -> Result<GetResponse, Error> {
        let reply = self.get_row(key.clone()).await?;
        if reply.state.entries().is_empty() {
            return Ok(reply);
        }
        Box::pin(self.complete(key, reply)).await
    }

    /// Replaces the head of a typed object in a reply by its whole value.
    pub async fn complete(
        &self,
        key: &ObjectKey,
        reply: GetResponse,
    ) -> Result<GetResponse, Error> {
        if reply.state.entries().is_empty() {
            return Ok(reply);
        }
        let object = TypedObject::new(self, key, reply);
        let content = match object.value(MAX_DOCUMENT_BYTES).await? {
            Some(document) => {
                let value = self.to_value(&document, object.head.expires_at).await?;
                // The digest is that of an encoded copy.
                self.budget.reserve(value.bytes.len()).await?;
                Content::Value(value)
            }
            None => Content::Tombstone,
        };
        let state = object.head.to_plain_state(&object.reply.state, content);
        Ok(GetResponse { digest: EncodedState::from_state(&state).digest(), state, ..object.reply })
    }

    /// Stores a value in place of the versions that the context covers.
    pub async fn put(&self, put: Put) -> Result<PutResponse, Error> {
        let Put { key, context, mut value, expiry, precedence } = put;
        self.check_size(value.bytes.len())?;
        value.metadata.expires_at = self.expires_at(key.bucket(), expiry);
        if json::is_typed(&value) {
            return Box::pin(self.put_typed(key, context, value)).await;
        }
        self.put_row(key, context, NewValue::Value(value), precedence).await
    }

    /// Deletes the versions that the context covers; without one, those that the coordinator reads first.
    pub async fn delete(
        &self,
        key: ObjectKey,
        context: Option<SealedContext>,
    ) -> Result<PutResponse, Error> {
        if context.is_some() {
            return self.put_row(key, context, NewValue::Tombstone, Precedence::Newest).await;
        }
        self.write_row(Operation::Delete { key, quorum: self.quorum }).await
    }

    /// Changes an object in any bucket.
    pub async fn write(
        &self,
        key: ObjectKey,
        mutation: Mutation,
        guard: Guard,
    ) -> Result<Written, Error> {
        if key.bucket().is_strong() && !matches!(mutation, Mutation::Update(..)) {
            return Box::pin(self.decide(&key, mutation, guard)).await.map(Written::Strong);
        }
        let Guard { context, condition: Condition::None, fence: None, idempotency } = guard else {
            return Err(Error::NotStrong);
        };
        let (update, expiry) = match mutation {
            Mutation::Put(value, expiry) => {
                return self.put(Put::new(key, context, value, expiry)).await.map(Written::Object);
            }
            Mutation::Delete => return self.delete(key, context).await.map(Written::Object),
            Mutation::Renew(at) => {
                return Box::pin(self.renew(&key, at)).await.map(Written::Object);
            }
            Mutation::Add(amount, expiry) => (Update::add(amount), expiry),
            Mutation::Update(update, expiry) => (update, expiry),
        };
        let update = counted_once(update, idempotency)?;
        let mut updated = Box::pin(self.update(&key, &update, expiry)).await?;
        // The counter of a repeated increment may have been deleted meanwhile.
        if update.kind() == Kind::Counter {
            updated.after.get_or_insert(Document::Counter(Amount::default()));
        }
        Ok(Written::Typed(updated))
    }

    /// Lets the owners of a strong key apply a mutation by themselves.
    async fn decide(
        &self,
        key: &ObjectKey,
        mutation: Mutation,
        guard: Guard,
    ) -> Result<StrongResponse, Error> {
        let change = match mutation {
            Mutation::Put(mut value, expiry) => {
                self.check_size(value.bytes.len())?;
                value.metadata.expires_at = self.expires_at(key.bucket(), expiry);
                Change::Put(if json::is_typed(&value) {
                    self.stored_form(&value).await?
                } else {
                    value
                })
            }
            Mutation::Delete => Change::Delete,
            Mutation::Add(amount, expiry) => Change::Add {
                delta: amount.whole().ok_or(Error::NotWhole)?,
                expires_at: self.expires_at(key.bucket(), expiry),
            },
            Mutation::Renew(at) => Change::Expire(at),
            Mutation::Update(..) => return Err(Error::Mismatched),
        };
        let mut write =
            Write { fence: guard.fence, ..Write::new(self.now(), guard.condition, change) };
        if let Some(Idempotency { id, sent, .. }) = guard.idempotency {
            // Nobody knows whether the client has sent this before.
            write = Write {
                id,
                requested_at: sent,
                has_client_id: true,
                may_be_applied: true,
                ..write
            };
        }
        self.write_strong(key, write, guard.context).await
    }

    /// Replaces an object by the typed value in a put.
    async fn put_typed(
        &self,
        key: ObjectKey,
        context: Option<SealedContext>,
        value: Value,
    ) -> Result<PutResponse, Error> {
        if key.bucket().is_strong() {
            let value = NewValue::Value(self.stored_form(&value).await?);
            return self.put_row(key, context, value, Precedence::Newest).await;
        }
        let (document, expiry) =
            (self.document_in(&value).await?, value.metadata.expires_at.into());
        if context.is_none() || document.kind().container().is_none() {
            let updated = self.update(&key, &Update::Set(document), expiry).await?;
            return updated.written.ok_or(Error::Mismatched);
        }
        // Members that the context has not seen stay.
        let update = Update::with_members_of(document);
        update.check(self.now())?;
        self.enable_types().await?;
        let deleted = self.delete(key.clone(), context).await?;
        let updated = self.update(&key, &update, expiry).await.map_err(Error::after_write)?;
        Ok(updated.written.unwrap_or(deleted))
    }

    /// A typed value that a client puts, as a strong key stores it.
    async fn stored_form(&self, value: &Value) -> Result<Value, Error> {
        let document = self.document_in(value).await?;
        if document.is_empty() {
            let why = "a set or map without members doesn't exist: delete the key instead";
            return Err(Error::invalid(why));
        }
        self.enable_types().await?;
        let stored = self.strong_value(&document, value.metadata.expires_at).await?;
        self.check_size(stored.bytes.len()).map(|()| stored)
    }

    async fn document_in(&self, value: &Value) -> Result<Document, Error> {
        if value.metadata.user.len() > usize::from(json::kind_of(value).is_some()) {
            return Err(Error::invalid("a typed object has no metadata: put it into a field"));
        }
        self.parse(&value.bytes, json::read).await
    }

    async fn renew(&self, key: &ObjectKey, at: Option<WallTime>) -> Result<PutResponse, Error> {
        let (object, now) = (TypedObject::read(self, key).await?, self.now());
        if object.is_emptied().await? {
            return Err(Error::NotFound);
        }
        if object.head.live(now).is_none() {
            return Err(if object.has_plain_value() {
                Error::NotRenewable
            } else {
                Error::NotFound
            });
        }
        typed::expire(self, key, at).await
    }
}

/// Turns each increment of a repeatable update into the only one of a writer.
fn counted_once(mut update: Update, idempotency: Option<Idempotency>) -> Result<Update, Error> {
    fn tally(update: &mut Update, writer: u64, since: WallTime) {
        match update {
            Update::Add { amount, .. } => {
                *update = Update::Tally(Tally { writer, sequence: 1, total: *amount, since });
            }
            Update::Fields(fields) => {
                fields.values_mut().flatten().for_each(|field| tally(field, writer, since));
            }
            _ => {}
        }
    }
    let Some(Idempotency { key, sent, .. }) = idempotency else { return Ok(update) };
    if matches!(update, Update::Scores(_)) {
        return Err(Error::invalid("an update of scores can't have an Idempotency-Key"));
    }
    // Another update with the same key is another request.
    let WriteId(writer) = WriteId::for_request(key, &[json::write_update(&update).as_bytes()]);
    tally(&mut update, writer as u64 ^ (writer >> 64) as u64, sent);
    Ok(update)
}
