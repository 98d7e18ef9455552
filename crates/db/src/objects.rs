//! Objects with contexts and siblings, as in the paper (4.1). A typed object is read and replaced as one JSON value.

use stator_core::encoded::EncodedState;
use stator_core::object::context::SealedContext;
use stator_core::object::{Amount, Content, ObjectKey, Value, WriteId};
use stator_core::protocol::request::{
    GetResponse, NewValue, Operation, Precedence, PutResponse, StrongResponse,
};
use stator_core::strong::{Change, Condition, Write};
use stator_core::time::WallTime;
use stator_core::types::{Document, Kind, Tally, TypeError, Update};

use crate::typed::{self, TypedObject};
use crate::{ConfirmedReads, Db, Error, Expiry, MAX_DOCUMENT_BYTES, UpdateOutcome, json};

/// A request to store a value. `expiry` overrides the expiry in the value's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    pub key: ObjectKey,
    /// The context from the writer's last read. Without one, the put replaces no version.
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

/// A change to one object, passed to [`Db::write`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mutation {
    Put(Value, Expiry),
    Delete,
    /// Increments a counter. The expiry applies only if the counter is new.
    Add(Amount, Expiry),
    /// Sets when the object expires.
    Renew(Option<WallTime>),
    Update(Update, Expiry),
}

/// Preconditions for a write. `condition` and `fence` require a strong key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preconditions {
    pub context: Option<SealedContext>,
    pub condition: Condition,
    pub fence: Option<u64>,
    pub idempotency: Option<Idempotency>,
    /// Whether a put keeps the current expiry. Only strong keys support this.
    pub keeps_expiry: bool,
}

/// Lets a client retry a write without applying it twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Idempotency {
    /// Chosen by the client.
    pub key: u128,
    /// Derived from the key and the request, so that a strong write can detect a reused idempotency key.
    pub id: WriteId,
    /// When the write was first sent.
    pub sent_at: WallTime,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MutationOutcome {
    Object(PutResponse),
    Typed(UpdateOutcome),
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
        Box::pin(self.get_typed(key, reply)).await
    }

    /// The read of the members counts even if it is behind that of the head, since only its context lists them. With
    /// another one, a checkout would go by the clock.
    async fn get_typed(&self, key: &ObjectKey, reply: GetResponse) -> Result<GetResponse, Error> {
        let object = TypedObject::new(self, key, reply);
        if object.head.container(self.now()).is_none() || !self.has_commands() {
            return self.render(object).await;
        }
        let whole = TypedObject::read_whole(self, key).await?;
        self.render(if whole.reply.members.is_some() { whole } else { object }).await
    }

    /// The first operation of [`Self::get`]. It is the only one unless the object has entries.
    pub const fn get_operation(&self, key: ObjectKey) -> Operation {
        Operation::Get { key, quorum: self.quorum, with_context: true, members: None }
    }

    /// Reads an object's own row. As after [`Self::get`], the context lists the members of a small collection.
    pub async fn get_head(&self, key: &ObjectKey) -> Result<GetResponse, Error> {
        if key.bucket().is_strong() {
            return self.get_row(key.clone()).await;
        }
        Ok(GetResponse { members: None, ..TypedObject::read_whole(self, key).await?.reply })
    }

    /// Like [`Self::get`], but waits until as many regions have the result as a write would need.
    pub async fn get_confirmed(&self, key: &ObjectKey) -> Result<GetResponse, Error> {
        let reads = ConfirmedReads::new(self);
        let reply = reads.db().get(key).await?;
        reads.confirm().await.map(|()| reply)
    }

    /// If `reply` holds the head of a typed object, replaces it with the full value.
    pub async fn load_full_value(
        &self,
        key: &ObjectKey,
        reply: GetResponse,
    ) -> Result<GetResponse, Error> {
        let mut object = TypedObject::new(self, key, reply);
        if object.head.container(self.now()).is_some()
            && let Some(whole) = object.reread_whole().await?
        {
            object = whole;
        }
        self.render(object).await
    }

    /// Turns a typed object into a plain value with its JSON.
    async fn render(&self, object: TypedObject<'_>) -> Result<GetResponse, Error> {
        if object.reply.state.entries().is_empty() {
            return Ok(GetResponse { members: None, ..object.reply });
        }
        let started_at = self.now();
        let content = match object.value(MAX_DOCUMENT_BYTES).await? {
            Some(document) => {
                let mut value = self.to_value(&document, None).await?;
                value.metadata.expires_at = object.current_expiry(started_at).await?;
                // Computing the digest requires an encoded copy.
                self.budget.reserve(value.bytes.len()).await?;
                Content::Value(value)
            }
            None => Content::Tombstone,
        };
        let state = object.head.to_plain_state(&object.reply.state, content);
        let digest = EncodedState::from_state(&state).digest();
        Ok(GetResponse { digest, state, members: None, ..object.reply })
    }

    /// Stores a value, replacing the versions that the context covers.
    pub async fn put(&self, put: Put) -> Result<PutResponse, Error> {
        let Put { key, context, mut value, expiry, precedence } = put;
        value.metadata.expires_at = self.expires_at(key.bucket(), expiry);
        if json::is_typed(&value) {
            return Box::pin(self.put_typed(key, context, value)).await;
        }
        self.check_size(value.bytes.len())?;
        self.put_row(key, context, NewValue::Value(value), precedence).await
    }

    /// Deletes the versions that `context` covers. Without a context, the coordinator reads the current
    /// versions and deletes those.
    pub async fn delete(
        &self,
        key: ObjectKey,
        context: Option<SealedContext>,
    ) -> Result<PutResponse, Error> {
        if context.is_some() {
            return self.put_row(key, context, NewValue::Tombstone, Precedence::Newest).await;
        }
        self.write_row(Operation::Delete {
            key,
            quorum: self.quorum,
            is_bulk: false,
            reports_stall: false,
        })
        .await
    }

    /// Changes an object in any bucket.
    pub async fn write(
        &self,
        key: ObjectKey,
        mutation: Mutation,
        preconditions: Preconditions,
    ) -> Result<MutationOutcome, Error> {
        if key.bucket().is_strong() && !matches!(mutation, Mutation::Update(..)) {
            return Box::pin(self.mutate_strong(&key, mutation, preconditions))
                .await
                .map(MutationOutcome::Strong);
        }
        let Preconditions { context, condition: Condition::None, fence: None, idempotency, .. } =
            preconditions
        else {
            return Err(Error::NotStrong);
        };
        let (update, expiry) = match mutation {
            Mutation::Put(value, expiry) => {
                return self
                    .put(Put::new(key, context, value, expiry))
                    .await
                    .map(MutationOutcome::Object);
            }
            Mutation::Delete => {
                return self.delete(key, context).await.map(MutationOutcome::Object);
            }
            Mutation::Renew(expires_at) => {
                return Box::pin(self.renew(&key, expires_at)).await.map(MutationOutcome::Object);
            }
            Mutation::Add(amount, expiry) => (Update::add(amount), expiry),
            Mutation::Update(update, expiry) => (update, expiry),
        };
        let update = make_idempotent(update, idempotency)?;
        let mut outcome = Box::pin(self.update_confirmed(&key, &update, expiry)).await?;
        // A retried increment may find that the counter has since been deleted. Report zero in that case.
        if update.kind() == Kind::Counter {
            outcome.after.get_or_insert(Document::Counter(Amount::default()));
        }
        Ok(MutationOutcome::Typed(outcome))
    }

    /// Updates a typed value. A removal may find its members gone, and must still wait for other regions.
    async fn update_confirmed(
        &self,
        key: &ObjectKey,
        update: &Update,
        expiry: Expiry,
    ) -> Result<UpdateOutcome, Error> {
        if !self.needs_confirmed_reads() {
            return self.update(key, update, expiry).await;
        }
        let reads = ConfirmedReads::new(self);
        let outcome = Box::pin(reads.db().update(key, update, expiry)).await?;
        Box::pin(reads.confirm()).await.map(|()| outcome)
    }

    /// Sends a mutation to a strong key's owners, which apply it without a prior read.
    async fn mutate_strong(
        &self,
        key: &ObjectKey,
        mutation: Mutation,
        preconditions: Preconditions,
    ) -> Result<StrongResponse, Error> {
        let change = match mutation {
            Mutation::Put(mut value, expiry) => {
                self.check_size(value.bytes.len())?;
                value.metadata.expires_at = self.expires_at(key.bucket(), expiry);
                Change::Put(if json::is_typed(&value) {
                    self.normalize_typed(&value).await?
                } else {
                    value
                })
            }
            Mutation::Delete => Change::Delete,
            Mutation::Add(amount, expiry) => Change::Add {
                delta: amount.whole().ok_or(Error::NotInteger)?,
                expires_at: self.expires_at(key.bucket(), expiry),
            },
            Mutation::Renew(expires_at) => Change::Expire(expires_at),
            Mutation::Update(..) => return Err(Error::UnexpectedResponse),
        };
        let mut write = Write {
            fence: preconditions.fence,
            keeps_expiry: preconditions.keeps_expiry && matches!(change, Change::Put(_)),
            ..Write::new(self.now(), preconditions.condition, change)
        };
        if let Some(Idempotency { id, sent_at, .. }) = preconditions.idempotency {
            // Other writes fail only if they would undo a later one, since a slow client's would fail after every drop.
            if matches!(write.change, Change::Add { .. })
                && Some(sent_at) < self.dropped_at(key.bucket())
            {
                return Err(TypeError::id_precedes_drop().into());
            }
            // This may be a retry of a write that was already applied.
            write = Write {
                id,
                requested_at: sent_at,
                has_client_id: true,
                may_be_applied: true,
                ..write
            };
        }
        self.write_strong(key, write, preconditions.context).await
    }

    /// Replaces an object with a typed value.
    async fn put_typed(
        &self,
        key: ObjectKey,
        context: Option<SealedContext>,
        value: Value,
    ) -> Result<PutResponse, Error> {
        if key.bucket().is_strong() {
            let value = NewValue::Value(self.normalize_typed(&value).await?);
            return self.put_row(key, context, value, Precedence::Newest).await;
        }
        let (document, expiry) =
            (self.parse_document(&value).await?, value.metadata.expires_at.into());
        let expires_at = self.expires_at(key.bucket(), expiry);
        if let Some(context) = &context {
            if document.kind().container().is_some()
                && let Some(ack) =
                    typed::replace_seen(self, &key, &document, expires_at, context).await?
            {
                return Ok(ack);
            }
            typed::check_put_kind(self, &key, context, document.kind()).await?;
        }
        let Some(container) = document.kind().container().filter(|_| context.is_some()) else {
            let outcome = self.update(&key, &Update::Set(document), expiry).await?;
            return outcome.ack.ok_or(Error::UnexpectedResponse);
        };
        // The context's floor keeps the members that were inserted after it.
        let update = Update::with_members_of(document);
        self.prepare_update(&key, &update).await?;
        let adds_data = typed::check_insertion(self, &key, container, &update).await?;
        let tombstone = if adds_data { NewValue::Replacement } else { NewValue::Tombstone };
        let delete_reply =
            self.put_row(key.clone(), context, tombstone, Precedence::Newest).await?;
        let inserted = typed::insert_as_sibling(self, &key, container, &update, expires_at).await;
        let outcome = inserted.map_err(Error::after_write)?;
        Ok(outcome.ack.unwrap_or(delete_reply))
    }

    /// Validates a client's typed value and encodes it for a strong key.
    async fn normalize_typed(&self, value: &Value) -> Result<Value, Error> {
        let document = self.parse_document(value).await?;
        if document.is_empty() {
            let reason = "a set or map without members doesn't exist: delete the key instead";
            return Err(Error::invalid(reason));
        }
        self.enable_types().await?;
        let stored = self.strong_value(&document, value.metadata.expires_at).await?;
        self.check_size(stored.bytes.len()).map(|()| stored)
    }

    async fn parse_document(&self, value: &Value) -> Result<Document, Error> {
        if value.metadata.user.len() > usize::from(json::kind_of(value).is_some()) {
            return Err(Error::invalid("a typed object has no metadata: put it into a field"));
        }
        self.parse(&value.bytes, json::read).await
    }
}

/// Makes increments idempotent by turning each into a tally from a single-use writer.
fn make_idempotent(mut update: Update, idempotency: Option<Idempotency>) -> Result<Update, Error> {
    fn convert_to_tally(update: &mut Update, writer: u64, since: WallTime) {
        match update {
            Update::Add { amount, .. } => {
                *update = Update::Tally(Tally { writer, sequence: 1, total: *amount, since });
            }
            Update::Fields(fields) => {
                fields
                    .values_mut()
                    .flatten()
                    .for_each(|field| convert_to_tally(field, writer, since));
            }
            _ => {}
        }
    }
    let Some(Idempotency { key, sent_at, .. }) = idempotency else { return Ok(update) };
    if matches!(update, Update::Scores(_)) {
        return Err(Error::invalid("an update of scores can't have an Idempotency-Key"));
    }
    // A different update with the same idempotency key counts as a separate request.
    let WriteId(writer) = WriteId::for_request(key, &[json::write_update(&update).as_bytes()]);
    convert_to_tally(&mut update, writer as u64 ^ (writer >> 64) as u64, sent_at);
    Ok(update)
}
