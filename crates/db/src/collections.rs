//! Sets, maps and other typed values in any bucket (safety rule 24). Strong buckets store the whole value as
//! JSON; other buckets store mergeable rows ([`crate::typed`]).

use bytes::Bytes;
use stator_core::object::{Amount, Metadata, ObjectKey, Value};
use stator_core::protocol::request::{GetResponse, ListPosition, ReplicaCounts};
use stator_core::strong::{Change, Condition};
use stator_core::time::WallTime;
use stator_core::types::{Document, Kind, TypeError, Update, parse_score};

use crate::budget::NESTED_BYTES;
use crate::typed::{self, MAX_DOCUMENT_BYTES, Rescorings, TypedObject};
use crate::{Db, Draft, Error, Expiry, MEMBER_BYTES, UpdateOutcome, json, outline};

/// A cursor omits this many low bits of a member's token, so that it fits in a double.
const CURSOR_SHIFT: u32 = 11;

/// One page of the members of a set or map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberPage {
    pub members: Option<Document>,
    /// The cursor of the next page; 0 after the last one.
    pub next_cursor: u64,
}

/// Whether a value is a set or a map.
pub fn has_members(value: &Value) -> bool {
    json::kind_of(value).is_some_and(|kind| kind.container().is_some())
}

/// Returns a register's bytes, or the JSON of any other typed value (digits for a number).
pub fn as_string(value: &Document) -> Bytes {
    if let Document::Register(bytes) = value { bytes.clone() } else { json::write(value).into() }
}

impl Db<'_> {
    /// Updates a typed value. `expiry` applies only if the update creates it.
    pub async fn update(
        &self,
        key: &ObjectKey,
        update: &Update,
        expiry: Expiry,
    ) -> Result<UpdateOutcome, Error> {
        self.prepare_update(key, update).await?;
        let expires_at = self.expires_at(key.bucket(), expiry);
        if !key.bucket().is_strong() {
            return typed::update(self, key, update, expires_at).await;
        }
        if update.has_tally() {
            return Err(Error::invalid(
                "in a strong bucket only POST …?add=N with a whole number can have an id: leave out the Idempotency-Key or tally, or give the counter a key of its own",
            ));
        }
        if let Update::Set(document) = update
            && !document.is_empty()
        {
            let value = self.strong_value(document, expires_at).await?;
            self.check_size(value.bytes.len())?;
            self.write_if(key, Condition::None, Change::Put(value)).await?;
            return Ok(UpdateOutcome { after: Some(document.clone()), ..UpdateOutcome::default() });
        }
        let edit =
            |draft: Draft| async move { draft.db().update_value(key, update, expires_at).await };
        self.modify(key, edit).await
    }

    /// Replaces a set or sorted set with a result that was computed from it. Only the differences are written, since a
    /// replacement would also remove the members that others have added after `read`. A strong key has watches for that.
    pub async fn rewrite(
        &self,
        key: &ObjectKey,
        read: &Document,
        result: Document,
        mut rescorings: Rescorings,
    ) -> Result<(), Error> {
        let current = self.find(key).await?;
        // The source of a sorted set may be a plain set.
        let has_kind =
            current.value.as_ref().is_none_or(|value| json::kind_of(value) == Some(result.kind()));
        let mut update = differences(read, &result, &mut rescorings).filter(|_| has_kind);
        if current.value.is_none() && !read.is_empty() {
            update = None;
        }
        // A new value doesn't keep the old one's expiry. That goes first, or it might pass during the update.
        let expires_at = self.expires_at(key.bucket(), Expiry::Default);
        let is_renewed =
            update.is_some() && current.value.is_some() && current.expires_at() != expires_at;
        if is_renewed && !self.expire(key.clone(), current, expires_at).await? {
            update = None;
        }
        if update.is_some() && *read == result {
            return Ok(());
        }
        let outcome = match update {
            Some(update @ Update::Scores(_)) if self.has_commands() => {
                typed::rescore(self, key, &update, &rescorings, expires_at).await
            }
            update => {
                self.update(key, &update.unwrap_or(Update::Set(result)), Expiry::Default).await
            }
        };
        outcome.map(drop).map_err(|error| if is_renewed { error.after_write() } else { error })
    }

    /// Reads the full value of a key. Fails if the key exists with a type other than `kind`.
    pub async fn document(&self, key: &ObjectKey, kind: Kind) -> Result<Option<Document>, Error> {
        if key.bucket().is_strong() {
            let state = self.read_strong(key).await?;
            return self.strong_document(state.value(), kind).await;
        }
        TypedObject::read_whole(self, key)
            .await?
            .require_kind(kind)
            .await?
            .value(MAX_DOCUMENT_BYTES)
            .await
    }

    /// Reads the members in `names` from a set or map. The result may include other members too.
    pub async fn members(
        &self,
        key: &ObjectKey,
        kind: Kind,
        names: &[Bytes],
    ) -> Result<Option<Document>, Error> {
        let Some(container) = kind.container().filter(|_| !key.bucket().is_strong()) else {
            return self.document(key, kind).await;
        };
        let (object, members) = TypedObject::read_with_members(self, key, container, names).await?;
        object.require_kind(kind).await.map(|_| members)
    }

    /// Reads one member of any kind of set or map, and reports which replicas responded. A set member is
    /// returned as a flag.
    pub async fn member(
        &self,
        key: &ObjectKey,
        name: &Bytes,
    ) -> Result<(Option<Document>, ReplicaCounts), Error> {
        let (object, now) = (TypedObject::read(self, key).await?, self.now());
        let visible_state = outline(object.reply.state, false);
        let value = visible_state.siblings().iter().find_map(|sibling| sibling.live(now));
        let document = match (object.head.container(now), value) {
            (Some(container), _) => {
                TypedObject::read_with_members(self, key, container, std::slice::from_ref(name))
                    .await?
                    .1
            }
            (None, None) => None,
            (None, Some(value)) if has_members(value) => {
                Some(self.parse(&value.bytes, json::read).await?)
            }
            (None, Some(_)) => return Err(Error::NoMembers),
        };
        let member = match document {
            Some(Document::Set(members)) => members.contains(name).then_some(Document::Flag(true)),
            Some(Document::Sorted(mut members)) => members.remove(name).map(Document::Register),
            Some(Document::Map(mut fields)) => fields.remove(name),
            _ => None,
        };
        Ok((member, object.reply.replicas))
    }

    /// Counts a key's members. Fails if the key exists with a type other than `kind`.
    pub async fn count(&self, key: &ObjectKey, kind: Kind) -> Result<usize, Error> {
        if key.bucket().is_strong() {
            return Ok(self.document(key, kind).await?.map_or(0, |document| document.len()));
        }
        TypedObject::read(self, key).await?.require_kind(kind).await?.count(usize::MAX).await
    }

    /// Returns about `limit` members starting at `cursor`, which is 0 for the first page. A strong key
    /// returns all members at once.
    pub async fn scan_members(
        &self,
        key: &ObjectKey,
        kind: Kind,
        cursor: u64,
        limit: u32,
    ) -> Result<MemberPage, Error> {
        if key.bucket().is_strong() {
            return Ok(MemberPage { members: self.document(key, kind).await?, next_cursor: 0 });
        }
        let object = TypedObject::read(self, key).await?.require_kind(kind).await?;
        let Some(container) = object
            .head
            .container(self.now())
            .filter(|container| Some(*container) == kind.container())
        else {
            return Ok(MemberPage::default());
        };
        let from = key.token().member_range().0.get() | u128::from(cursor << CURSOR_SHIFT);
        let from = ListPosition(Bytes::copy_from_slice(&from.to_be_bytes()));
        let page = object.page(container, Some(from), limit).await?;
        // Always advance the cursor, even if the page holds only one large member.
        let next_cursor =
            page.next.as_ref().map(|last| cursor_at(last).max(cursor.saturating_add(1)));
        let mut members = Document::empty(container);
        // Members with the same cursor are never split between two pages.
        for member in page.members {
            if next_cursor.is_none_or(|next_cursor| cursor_at(&member.position) < next_cursor) {
                members.insert(member.name, member.value);
            }
        }
        Ok(MemberPage { members: Some(members), next_cursor: next_cursor.unwrap_or(0) })
    }

    /// Whether a key is a set or map whose last member was removed. The head alone doesn't reveal this.
    pub async fn is_empty_collection(
        &self,
        key: &ObjectKey,
        head: GetResponse,
    ) -> Result<bool, Error> {
        TypedObject::new(self, key, head).is_empty_collection().await
    }

    /// Validates an update and reserves its memory, before anything is written.
    pub(crate) async fn prepare_update(
        &self,
        key: &ObjectKey,
        update: &Update,
    ) -> Result<(), Error> {
        self.enable_types().await?;
        self.budget.reserve(update_bytes(update) + key_copy_bytes(key, update)).await?;
        update.check(self.now())?;
        self.check_size(max_element_bytes(update))
    }

    /// Reserves memory for the result, then parses JSON with [`json::read`] or [`json::read_update`].
    pub async fn parse<T>(
        &self,
        text: &[u8],
        read: fn(&[u8]) -> Result<T, TypeError>,
    ) -> Result<T, Error> {
        self.budget.spend(text.len()).await;
        self.budget.reserve(json::max_parsed_bytes(text)).await?;
        Ok(read(text)?)
    }

    /// Like [`json::to_value`], but first reserves memory for the result.
    pub async fn to_value(
        &self,
        document: &Document,
        expires_at: Option<WallTime>,
    ) -> Result<Value, Error> {
        self.budget.spend(document.bytes()).await;
        self.budget.reserve(json::max_written_bytes(document)).await?;
        Ok(json::to_value(document, expires_at))
    }

    /// Encodes a typed value for a strong key. A counter is stored as plain digits, so that the owners can
    /// increment it.
    pub(crate) async fn strong_value(
        &self,
        document: &Document,
        expires_at: Option<WallTime>,
    ) -> Result<Value, Error> {
        let mut value = self.to_value(document, expires_at).await?;
        if document.kind() == Kind::Counter {
            value.metadata = Metadata { expires_at, ..Metadata::default() };
        }
        Ok(value)
    }

    /// Decodes a strong key's value, and checks that it has the requested type.
    async fn strong_document(
        &self,
        value: Option<&Value>,
        requested: Kind,
    ) -> Result<Option<Document>, Error> {
        let Some(value) = value else { return Ok(None) };
        match json::kind_of(value) {
            Some(actual) if actual == requested => {
                self.parse(&value.bytes, json::read).await.map(Some)
            }
            None if requested == Kind::Counter => Ok(Some(Document::Register(value.bytes.clone()))),
            found => Err(TypeError::WrongType { found, asked: requested }.into()),
        }
    }

    /// Applies `update` to a strong key's value within a `Draft`.
    async fn update_value(
        &self,
        key: &ObjectKey,
        update: &Update,
        expires_at: Option<WallTime>,
    ) -> Result<UpdateOutcome, Error> {
        let state = self.read_strong(key).await?;
        let is_replace = matches!(update, Update::Set(_));
        let old = state.value().filter(|_| !is_replace);
        let document = self.strong_document(old, update.kind()).await?;
        let before = document.as_ref().and_then(|document| update.copy_named(document));
        let document = update.apply(document)?;
        let after = document.as_ref().and_then(|document| update.copy_named(document));
        // As in Redis, setting a field to its current value still counts as a change for `WATCH`.
        let sets_field =
            matches!(update, Update::Fields(fields) if fields.values().any(Option::is_some));
        let change = match &document {
            None => Some(Change::Delete),
            Some(_) if after == before && !sets_field => None,
            Some(document) => {
                let expires_at = old.map_or(expires_at, |old| old.metadata.expires_at);
                let value = self.strong_value(document, expires_at).await?;
                // Check the size only if the value grows, so that an oversized value can still shrink.
                if value.bytes.len() > state.bytes() {
                    self.check_size(value.bytes.len())?;
                }
                Some(Change::Put(value))
            }
        };
        if let Some(change) = change {
            self.write_if(key, Condition::None, change).await?;
        }
        Ok(UpdateOutcome { before, after, ack: None })
    }
}

/// The update that turns one set or sorted set into another. A plain sum becomes an increment and is removed from
/// `rescorings`, since increments add up even if two replicas mint them at once.
fn differences(old: &Document, new: &Document, rescorings: &mut Rescorings) -> Option<Update> {
    match (old, new) {
        (Document::Set(old), Document::Set(new)) => {
            let changed = old.symmetric_difference(new);
            Some(Update::Members(changed.map(|name| (name.clone(), new.contains(name))).collect()))
        }
        (Document::Sorted(old), Document::Sorted(new)) => {
            let names = old.keys().chain(new.keys().filter(|name| !old.contains_key(*name)));
            let changed = names.filter(|name| old.get(*name) != new.get(*name));
            let mut update = |name| {
                let score = new.get(name)?;
                let is_increment = rescorings.get(name).is_some_and(|rule| rule.is_increment());
                let Some(amount) = increment_between(old.get(name), score).filter(|_| is_increment)
                else {
                    return Some(Update::Set(Document::Register(score.clone())));
                };
                rescorings.remove(name);
                Some(Update::add(amount))
            };
            Some(Update::Scores(changed.map(|name| (name.clone(), update(name))).collect()))
        }
        _ => None,
    }
}

/// The increment from one score to another, unless an amount has too few digits for a new score such as 1e-20.
fn increment_between(old: Option<&Bytes>, new: &Bytes) -> Option<Amount> {
    const MAX_RELATIVE_ERROR: f64 = 1e-12;
    let score = parse_score(new)?;
    let amount = Amount::parse(new)?;
    let error = parse_score(amount.to_string().as_bytes())? - score;
    let increment = amount - old.map_or(Some(Amount::default()), |old| Amount::parse(old))?;
    (error.abs() <= score.abs() * MAX_RELATIVE_ERROR && increment.is_in_range())
        .then_some(increment)
}

fn cursor_at(position: &ListPosition) -> u64 {
    let lower_half = position.0.get(8..).and_then(<[u8]>::first_chunk);
    lower_half.map_or(0, |bytes| u64::from_be_bytes(*bytes) >> CURSOR_SHIFT)
}

/// The size of the largest name or text in an update.
fn max_element_bytes(update: &Update) -> usize {
    let largest = match update {
        Update::Set(document) => Some(max_document_element_bytes(document)),
        Update::Members(members) => members.keys().map(Bytes::len).max(),
        Update::Fields(fields) | Update::Scores(fields) => fields
            .iter()
            .map(|(name, update)| name.len().max(update.as_ref().map_or(0, max_element_bytes)))
            .max(),
        _ => None,
    };
    largest.unwrap_or(0)
}

fn max_document_element_bytes(document: &Document) -> usize {
    let largest = match document {
        Document::Register(bytes) => Some(bytes.len()),
        Document::Set(members) => members.iter().map(Bytes::len).max(),
        Document::Sorted(scores) => scores.keys().map(Bytes::len).max(),
        Document::Map(fields) => fields
            .iter()
            .map(|(name, value)| name.len().max(max_document_element_bytes(value)))
            .max(),
        _ => None,
    };
    largest.unwrap_or(0)
}

/// The memory for a long key, which each member's row repeats. [`MEMBER_BYTES`] covers a short one.
fn key_copy_bytes(key: &ObjectKey, update: &Update) -> usize {
    /// A row is in the store's batch, in the cache, and in the messages to two replicas.
    const COPIES: usize = 4;
    let rows = match update {
        Update::Members(members) => members.len(),
        Update::Fields(fields) | Update::Scores(fields) => fields.len(),
        Update::Set(document) => document.len(),
        _ => 0,
    };
    let name_bytes = key.bucket().as_bytes().len() + key.key().as_bytes().len();
    // A strong key has all members in one row.
    if key.bucket().is_strong() {
        0
    } else {
        COPIES * rows * name_bytes.saturating_sub(MEMBER_BYTES)
    }
}

/// The extra memory needed to apply an update: copies of its members, and the values before and after.
fn update_bytes(update: &Update) -> usize {
    let nested_bytes = |update: &Update| match update {
        Update::Set(document) if document.kind().container().is_none() => 0,
        Update::Members(_) | Update::Fields(_) | Update::Set(_) => {
            NESTED_BYTES + 2 * update_bytes(update)
        }
        _ => 0,
    };
    match update {
        Update::Members(members) => members.len() * MEMBER_BYTES,
        Update::Fields(fields) | Update::Scores(fields) => fields
            .values()
            .map(|field| 2 * MEMBER_BYTES + field.as_ref().map_or(0, nested_bytes))
            .sum(),
        Update::Set(Document::Map(fields)) => {
            let field_bytes = |value: &Document| match value.len() {
                0 => 2 * MEMBER_BYTES,
                members => NESTED_BYTES + 4 * members * MEMBER_BYTES,
            };
            fields.values().map(field_bytes).sum()
        }
        Update::Set(Document::Sorted(members)) => members.len() * 2 * MEMBER_BYTES,
        Update::Set(document) => document.len() * MEMBER_BYTES,
        _ => 0,
    }
}
