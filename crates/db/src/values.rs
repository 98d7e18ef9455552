//! Single-valued keys, as Redis clients see them, in strong or last-write-wins buckets (safety rule 7).

use bytes::Bytes;
use stator_core::feature::Feature;
use stator_core::object::{Content, Metadata, ObjectKey, ObjectState, Value};
use stator_core::protocol::request::{
    GetResponse, NewValue, Operation, Precedence, PutRequest, RequestError, Response, StrongOutcome,
};
use stator_core::strong::{Change, Condition, Refusal, Revision, Write};
use stator_core::time::WallTime;
use stator_core::types::{self, Head, Kind, Removal, TypeError, Update, has_rival_heads};

use crate::typed::{self, TypedObject};
use crate::{
    Db, Error, Expiry, MAX_DOCUMENT_BYTES, RequestBudget, as_string, has_members, json, strong,
};

/// The result of [`Db::find`]. A write based on it does not overwrite a later value.
#[derive(Debug)]
pub struct Lookup {
    /// `None` if the key was never written, was deleted or has expired. The members of a set or map may be
    /// omitted.
    pub value: Option<Value>,
    seen: Seen,
    /// The members that [`Db::copy`] has copied.
    copied: Option<Box<Removal>>,
    _reservation: Option<RequestBudget>,
}

#[derive(Clone, Debug)]
enum Seen {
    Missing,
    Plain(Box<GetResponse>),
    Typed(Box<GetResponse>),
    Strong(Revision),
}

impl Lookup {
    /// The result for an invalid key, which can't exist.
    pub const MISSING: Self =
        Self { value: None, seen: Seen::Missing, copied: None, _reservation: None };

    pub fn expires_at(&self) -> Option<WallTime> {
        self.value.as_ref()?.metadata.expires_at
    }

    /// Fails if this may be only the fallbacks' part of a typed value.
    pub fn require_whole(&self) -> Result<(), Error> {
        let Seen::Typed(head) = &self.seen else { return Ok(()) };
        Ok(head.require_primary()?)
    }

    /// Whether this is a typed object that merges concurrent updates.
    pub const fn is_mergeable(&self) -> bool {
        matches!(self.seen, Seen::Typed(_))
    }
}

impl Db<'_> {
    /// Reads a key's value.
    pub async fn find(&self, key: &ObjectKey) -> Result<Lookup, Error> {
        self.check_quorum(key)?;
        let scope = self.budget.scope();
        let db = self.with_budget(&scope);
        let (value, seen) = match db.read(|| self.read_operation(key.clone(), true)).await? {
            Response::Get(reply) if is_typed(&reply.state) => {
                Box::pin(db.find_typed(key, *reply)).await?
            }
            Response::Get(reply) => {
                (take_newest(&mut reply.state.clone(), || self.now()), Seen::Plain(reply))
            }
            Response::Strong(response) => {
                let StrongOutcome::State(state) = response.outcome else {
                    return Err(Error::UnexpectedResponse);
                };
                let seen = Seen::Strong(Revision::from_state(&state));
                (state.content.into_value(), seen)
            }
            _ => return Err(Error::UnexpectedResponse),
        };
        Ok(Lookup { value, seen, copied: None, _reservation: Some(scope) })
    }

    /// Reads a key's value without the context needed to write it back. Its memory stays reserved until the
    /// budget is dropped.
    pub async fn value(&self, key: &ObjectKey) -> Result<Option<Value>, Error> {
        self.check_quorum(key)?;
        let response = self.read(|| self.value_operation(key.clone())).await?;
        match self.plain_value(response) {
            Ok(value) => Ok(value),
            Err(Response::Get(reply)) => Ok(Box::pin(self.find_typed(key, *reply)).await?.0),
            Err(_) => Err(Error::UnexpectedResponse),
        }
    }

    /// The first operation of [`Self::value`].
    #[inline]
    pub fn value_operation(&self, key: ObjectKey) -> Operation {
        self.read_operation(key, false)
    }

    /// The value that [`Self::value_operation`] has read. Returns the response if it isn't enough, as for a set.
    #[inline]
    pub fn plain_value(&self, response: Response) -> Result<Option<Value>, Response> {
        match response {
            Response::Get(mut reply) if !is_typed(&reply.state) => {
                Ok(take_newest(&mut reply.state, || self.now()))
            }
            Response::Strong(strong) => match strong.outcome {
                StrongOutcome::State(state) => Ok(state.content.into_value()),
                _ => Err(Response::Strong(strong)),
            },
            response => Err(response),
        }
    }

    /// Whether a listed key has a mergeable typed value. Like listing, this needs no read permission.
    pub(crate) async fn has_typed_value(&self, key: &ObjectKey) -> Result<bool, Error> {
        let (unrestricted, scope) = (self.node.unrestricted(), self.budget.scope());
        let mut db = self.with_budget(&scope);
        if let Some(node) = &unrestricted {
            db.node = &**node;
        }
        Ok(is_typed(&db.get_row(key.clone()).await?.state))
    }

    #[inline]
    fn read_operation(&self, key: ObjectKey, with_context: bool) -> Operation {
        if key.bucket().is_strong() {
            return strong::read_operation(&key);
        }
        Operation::Get { key, quorum: self.quorum, with_context, members: None }
    }

    /// Stores a value without reading the key first.
    pub async fn set(&self, key: ObjectKey, bytes: Bytes, expiry: Expiry) -> Result<(), Error> {
        if key.bucket().is_strong() {
            return Box::pin(self.set_if(&key, Condition::None, bytes, expiry)).await.map(drop);
        }
        self.write_row(self.set_operation(key, bytes, expiry)?).await.map(drop)
    }

    /// The only operation of [`Self::set`] for a key that is not strong.
    pub fn set_operation(
        &self,
        key: ObjectKey,
        bytes: Bytes,
        expiry: Expiry,
    ) -> Result<Operation, Error> {
        let value = self.content(&key, bytes, expiry)?.into();
        let quorum = self.quorum;
        let put = PutRequest { key, context: None, value, quorum, precedence: Precedence::Newest };
        Ok(Operation::Put(Box::new(put)))
    }

    /// Sets a strong key if `condition` holds. Returns whether the value was written.
    pub async fn set_if(
        &self,
        key: &ObjectKey,
        condition: Condition,
        bytes: Bytes,
        expiry: Expiry,
    ) -> Result<bool, Error> {
        self.write_if(key, condition, self.content(key, bytes, expiry)?.into()).await
    }

    /// Replaces the value that was read as `current`.
    pub async fn replace(
        &self,
        key: ObjectKey,
        current: Lookup,
        bytes: Bytes,
        expiry: Expiry,
    ) -> Result<(), Error> {
        let content = self.content(&key, bytes, expiry)?;
        let context = match current.seen {
            Seen::Strong(revision) => {
                // If the key has changed since, the other write wins.
                let condition = Condition::Unchanged(revision);
                return self.write_if(&key, condition, content.into()).await.map(drop);
            }
            Seen::Missing => None,
            Seen::Plain(row) | Seen::Typed(row) => row.context,
        };
        self.put_row(key, context, content.into(), Precedence::Newest).await.map(drop)
    }

    /// Deletes a key, and returns whether it had a value. A missing key gets no tombstone.
    pub async fn remove(&self, key: ObjectKey) -> Result<bool, Error> {
        if key.bucket().is_strong() {
            return self.write_if(&key, Condition::Exists, Change::Delete).await;
        }
        let current = match self.find(&key).await {
            // The value has expired by this node's clock alone.
            Err(Error::Request(RequestError::ClocksDisagree)) => {
                return self.delete(key, None).await.map(|_| false);
            }
            result => result?,
        };
        let exists = current.value.is_some();
        let needs_write = |row: &GetResponse| exists || may_return(&row.state, self.now());
        let context = match current.seen {
            // This also deletes a newer value that the read has missed.
            Seen::Plain(row) if needs_write(&row) => row.context,
            // A context can't record how many increments were seen, so the coordinator reads first.
            Seen::Typed(row) if needs_write(&row) => None,
            _ => return Ok(false),
        };
        self.delete(key, context).await.map(|_| exists)
    }

    /// Deletes the value that was read or copied as `current`. A later write survives. A strong key then keeps its whole
    /// value, and this fails with [`Error::Contended`].
    pub async fn remove_observed(&self, key: ObjectKey, current: Lookup) -> Result<(), Error> {
        current.require_whole()?;
        if let Some(removal) = current.copied {
            return Box::pin(typed::finish_with_removal(self, &key, removal.into_command())).await;
        }
        match current.seen {
            Seen::Missing => Ok(()),
            _ if current.value.is_none() => Ok(()),
            Seen::Strong(revision) => {
                let condition = Condition::Unchanged(revision);
                let is_deleted = self.write_if(&key, condition, Change::Delete).await?;
                if is_deleted { Ok(()) } else { Err(Error::Contended) }
            }
            Seen::Plain(row) => self
                .put_row(key, row.context, NewValue::Tombstone, Precedence::AboveSeen)
                .await
                .map(drop),
            Seen::Typed(head) if self.node.view().all_support(Feature::ConditionalRemovals) => {
                typed::put(self, key, types::Change::delete_seen(head.seen())).await.map(drop)
            }
            Seen::Typed(_) => self.delete(key, None).await.map(drop),
        }
    }

    /// Sets the expiry of the value that was read as `current`. A time in the past deletes it. Returns
    /// `false` if there is no value, for example because it expired after the read.
    pub async fn expire(
        &self,
        key: ObjectKey,
        current: Lookup,
        expires_at: Option<WallTime>,
    ) -> Result<bool, Error> {
        if current.value.is_some()
            && let Some(expires_at) = expires_at
            && self.has_passed(&key, expires_at)?
        {
            if current.is_mergeable() {
                return self.delete(key, None).await.map(|_| true);
            }
            return self.remove_observed(key, current).await.map(|()| true);
        }
        let Some(mut value) = current.value else { return Ok(false) };
        let result = match current.seen {
            Seen::Missing => return Ok(false),
            Seen::Strong(revision) => {
                let condition = Condition::Unchanged(revision);
                return self.write_if(&key, condition, Change::Expire(expires_at)).await;
            }
            Seen::Typed(_) => Box::pin(self.renew_typed(&key, expires_at)).await,
            Seen::Plain(row) if self.can_renew_plain() => {
                Box::pin(self.renew_plain(&key, row.seen(), expires_at)).await
            }
            // Releases before 0.4.0 need a new version.
            Seen::Plain(row) => {
                value.metadata.expires_at = expires_at;
                self.put_row(key, row.context, NewValue::Value(value), Precedence::AboveSeen).await
            }
        };
        match result {
            Err(Error::NotFound) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Increments an integer and returns the new value. For a non-strong key, the result is only the total
    /// known to one replica.
    pub async fn increment(&self, key: &ObjectKey, delta: i64) -> Result<i64, Error> {
        if !key.bucket().is_strong() {
            let update = Update::Add { amount: delta.into(), is_whole: true };
            let sum = Box::pin(self.update(key, &update, Expiry::Default)).await?.sum();
            return sum.whole().ok_or(Error::UnexpectedResponse);
        }
        let expires_at = self.expires_at(key.bucket(), Expiry::Default);
        let write = Write::new(self.now(), Condition::None, Change::Add { delta, expires_at });
        let sum = match self.write_strong(key, write, None).await?.outcome {
            StrongOutcome::State(state) => {
                state.value().and_then(|value| std::str::from_utf8(&value.bytes).ok()?.parse().ok())
            }
            StrongOutcome::Duplicate { sum, .. } => sum,
            StrongOutcome::Refused(Refusal::TooLarge, _) => return Err(TypeError::Overflow.into()),
            StrongOutcome::Refused(_, state) => {
                let actual =
                    state.value().filter(|value| has_members(value)).and_then(json::kind_of);
                let wrong_type =
                    actual.map(|_| TypeError::WrongType { found: actual, asked: Kind::Counter });
                return Err(wrong_type.unwrap_or(TypeError::NotANumber).into());
            }
        };
        sum.ok_or(Error::UnexpectedResponse)
    }

    /// Copies a value and its expiry to another key in the same bucket. `source` is the result of looking up
    /// `from`. Returns whether there was a value to copy.
    pub async fn copy(
        &self,
        from: &ObjectKey,
        source: &mut Lookup,
        to: ObjectKey,
    ) -> Result<bool, Error> {
        let Some(value) = source.value.clone() else { return Ok(false) };
        source.require_whole()?;
        match &source.seen {
            Seen::Strong(_) => drop(self.write_if(&to, Condition::None, Change::Put(value)).await?),
            Seen::Missing | Seen::Plain(_) => {
                self.put_row(to, None, NewValue::Value(value), Precedence::Newest).await?;
            }
            Seen::Typed(head) => {
                let mut object = TypedObject::new(self, from, (**head).clone());
                // Members are listed under the newest head. A counter must be copied as it was seen, since a rename
                // leaves later increments behind.
                let mut removal = None;
                if has_members(&value) {
                    object = TypedObject::read_whole(self, from).await?;
                    removal = Removal::new(object.reply.seen(), self.now())
                        .filter(|_| self.has_commands());
                }
                let document =
                    object.value_for_removal(MAX_DOCUMENT_BYTES, removal.as_mut()).await?;
                let Some(document) = document else { return Ok(false) };
                self.update(&to, &Update::Set(document), object.head.expires_at.into()).await?;
                source.copied = removal.filter(Removal::fits_one_command).map(Box::new);
            }
        }
        Ok(true)
    }

    async fn find_typed(
        &self,
        key: &ObjectKey,
        reply: GetResponse,
    ) -> Result<(Option<Value>, Seen), Error> {
        let object = TypedObject::new(self, key, reply);
        let value = match object.head.live(self.now()) {
            Some(document) if !object.is_empty_collection().await? => {
                let value = self.to_value(document, object.head.expires_at).await?;
                Some(Value { bytes: as_string(document), ..value })
            }
            _ => None,
        };
        Ok((value, Seen::Typed(Box::new(object.reply))))
    }

    /// Whether `expiry` has passed, which turns a write into a delete. Fails if other nodes' clocks disagree,
    /// so that one fast clock can't delete data.
    fn has_passed(&self, key: &ObjectKey, expiry: WallTime) -> Result<bool, Error> {
        let now = self.now();
        if expiry <= now && self.node.view().is_disputed_in(key.bucket(), expiry, now) {
            return Err(RequestError::ClocksDisagree.into());
        }
        Ok(expiry <= now)
    }

    /// Builds a new value, or a tombstone if it has already expired.
    fn content(&self, key: &ObjectKey, bytes: Bytes, expiry: Expiry) -> Result<Content, Error> {
        self.check_size(bytes.len())?;
        Ok(match self.expires_at(key.bucket(), expiry) {
            Some(at) if self.has_passed(key, at)? => Content::Tombstone,
            expires_at => Content::Value(Value {
                bytes,
                metadata: Metadata { expires_at, ..Metadata::default() },
            }),
        })
    }
}

fn is_typed(state: &ObjectState) -> bool {
    !state.entries().is_empty() && Head::from_state(state).value.is_some()
}

/// Whether a key without a value may get an earlier one back. For example, a renewal that the read has missed revives
/// an expired value, the next insertion reveals the members of an interrupted change of type, and an earlier delete may
/// have reached only one replica.
fn may_return(state: &ObjectState, now: WallTime) -> bool {
    let head = Head::from_state(state);
    head.has_row_expired(state, now) || has_rival_heads(state) || head.is_deleted
}

/// Takes the newest value, unless it is deleted or expired. A state has several versions only if it was
/// written before its bucket's conflict rule was known, and the next merge would keep the newest anyway.
fn take_newest(state: &mut ObjectState, now: impl FnOnce() -> WallTime) -> Option<Value> {
    let value = state.take_newest()?.content.into_value()?;
    value.metadata.expires_at.is_none_or(|expiry| now() < expiry).then_some(value)
}
