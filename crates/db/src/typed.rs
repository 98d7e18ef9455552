//! Reads a typed object in a bucket that is not strong, by gets and listings of its rows ([`stator_core::types`]).
//!
//! ```text
//! a counter:       get the head
//! some members:    get the head and those members
//! a set or a map:  get the head -> list its members, or ask their index
//! ```

mod index;
mod update;

use bytes::Bytes;
use futures_util::future::join_all;
use stator_core::object::{Container, Content, ObjectKey, ObjectState};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::members::IndexQuery;
use stator_core::protocol::request::{
    GetResponse, ListEntry, ListPage, ListPosition, ListRequest, MemberListing, RequestError,
};
use stator_core::quorum::{Level, QuorumOptions};
use stator_core::types::{Document, Head, Kind, TypeError, member_value};

pub use self::update::Updated;
pub(crate) use self::update::{expire, put, retry, update};
use crate::budget::NESTED_BYTES;
use crate::{Db, Error, MEMBER_BYTES, json};

/// How many rows are read or written at a time.
const BATCH: usize = 64;
/// The work of reading or writing a row.
const ROW_STEPS: usize = 2048;
/// How many rows a page of members has: the first one when only their existence matters, and all others.
const FIRST_PAGE: u32 = 4;
const PAGE: u32 = 1024;
/// How often a request is made if collection rounds keep passing it.
const MAX_ATTEMPTS: usize = 4;

/// A typed object whose head was read.
pub(crate) struct TypedObject<'a> {
    db: &'a Db<'a>,
    key: &'a ObjectKey,
    pub(crate) reply: GetResponse,
    pub(crate) head: Head,
}

/// Members in the order of their positions.
pub(crate) struct Page {
    pub(crate) members: Vec<Member>,
    pub(crate) next: Option<ListPosition>,
}

pub(crate) struct Member {
    pub(crate) position: ListPosition,
    pub(crate) name: Bytes,
    pub(crate) value: Document,
}

impl<'a> TypedObject<'a> {
    pub(crate) fn new(db: &'a Db<'a>, key: &'a ObjectKey, reply: GetResponse) -> Self {
        Self { db, key, head: Head::from_state(&reply.state), reply }
    }

    pub(crate) async fn read(db: &'a Db<'a>, key: &'a ObjectKey) -> Result<Self, Error> {
        Ok(Self::new(db, key, db.get_row(key.clone()).await?))
    }

    /// Reads the head together with some members, and returns those that exist.
    pub(crate) async fn read_with(
        db: &'a Db<'a>,
        key: &'a ObjectKey,
        container: Container,
        names: &[Bytes],
    ) -> Result<(Self, Option<Document>), Error> {
        let (head, rows) = read_rows(db, key, container, names).await?;
        let object = Self::new(db, key, head);
        let members = object.members_among(container, names, &rows);
        if let Some(Document::Map(fields)) = &members {
            db.budget.reserve(fields.values().map(shown_bytes).sum()).await?;
        }
        Ok((object, members))
    }

    /// Refuses a request for another type. An emptied set or map has none.
    pub(crate) async fn of_kind(self, asked: Kind) -> Result<Self, Error> {
        let found = match self.head.live(self.db.now()).map(Document::kind) {
            Some(found) if found == asked => return Ok(self),
            Some(found) if !self.is_emptied().await? => Some(found),
            _ if self.has_plain_value() => None,
            _ => return Ok(self),
        };
        Err(TypeError::WrongType { found, asked }.into())
    }

    pub(crate) fn has_plain_value(&self) -> bool {
        self.head.has_plain_value(&self.reply.state, self.db.now())
    }

    /// The whole value; none if the object has no typed value. Fails above `max_bytes` of members.
    pub(crate) async fn value(&self, max_bytes: usize) -> Result<Option<Document>, Error> {
        let now = self.db.now();
        let Some(container) = self.head.container(now) else {
            return Ok(self.head.live(now).cloned());
        };
        let (mut value, mut after, mut bytes) = (Document::empty(container), None, 0);
        loop {
            let page = self.page(container, after, PAGE).await?;
            for member in page.members {
                bytes += member.name.len() + member.value.bytes();
                value.insert(member.name, member.value);
            }
            if bytes > max_bytes {
                return Err(Error::invalid(format!(
                    "the members have more than {max_bytes} bytes: read them by name, in pages with ?limit=1000, or with HSCAN or SSCAN"
                )));
            }
            after = page.next;
            if after.is_none() {
                return Ok(Some(value).filter(|value| !value.is_empty()));
            }
        }
    }

    /// Counts the members, until there are `enough`.
    pub(crate) async fn count(&self, enough: usize) -> Result<usize, Error> {
        let Some(container) = self.head.container(self.db.now()) else { return Ok(0) };
        let (mut count, mut after, mut may_use_index) = (0, None, true);
        loop {
            // The first few rows usually show that there is a member.
            if (enough > 1 || after.is_some())
                && std::mem::take(&mut may_use_index)
                && let Some(indexed) = Box::pin(self.indexed(container, None)).await?
            {
                return Ok(indexed.count);
            }
            let limit = if after.is_none() && enough == 1 { FIRST_PAGE } else { PAGE };
            let scope = self.db.budget.scope();
            let page = self.rows(&self.db.with_budget(&scope), after, limit).await?;
            let members = page.entries.iter().filter_map(|row| self.member_in(row, container));
            (count, after) = (count + members.count(), page.next);
            if count >= enough || after.is_none() {
                return Ok(count);
            }
        }
    }

    /// Whether the object is a set or a map without members.
    pub(crate) async fn is_emptied(&self) -> Result<bool, Error> {
        Ok(self.head.container(self.db.now()).is_some() && self.count(1).await? == 0)
    }

    /// The members among the next `limit` rows.
    pub(crate) async fn page(
        &self,
        container: Container,
        after: Option<ListPosition>,
        limit: u32,
    ) -> Result<Page, Error> {
        let scope = self.db.budget.scope();
        let page = self.rows(&self.db.with_budget(&scope), after, limit).await?;
        let mut members = Vec::with_capacity(page.entries.len());
        for row in page.entries {
            let Some((name, value)) = self.member_in(&row, container) else { continue };
            let value_bytes = match &value {
                Document::Register(bytes) => bytes.len(),
                _ if container == Container::Set => 0,
                other => row.bytes as usize + shown_bytes(other),
            };
            self.db.budget.reserve(MEMBER_BYTES + name.len() + value_bytes).await?;
            // A slice would keep its whole row in memory.
            let value = match value {
                Document::Register(bytes) => Document::Register(Bytes::copy_from_slice(&bytes)),
                other => other,
            };
            members.push(Member {
                position: row.position,
                name: Bytes::copy_from_slice(&name),
                value,
            });
        }
        Ok(Page { members, next: page.next })
    }

    fn member_in(&self, row: &ListEntry, container: Container) -> Option<(Bytes, Document)> {
        let (_, name) = row.key.member().filter(|(of, _)| *of == container)?;
        Some((name, member_value(&row.outline, self.head.floor)?))
    }

    async fn rows(
        &self,
        db: &Db<'_>,
        after: Option<ListPosition>,
        limit: u32,
    ) -> Result<ListPage, Error> {
        self.ask(db, (after, limit), None).await
    }

    /// Lists rows, or asks their index.
    async fn ask(
        &self,
        db: &Db<'_>,
        (after, limit): (Option<ListPosition>, u32),
        query: Option<&IndexQuery>,
    ) -> Result<ListPage, Error> {
        let (mut round, mut retries) = (CollectRound::default(), 1..MAX_ATTEMPTS);
        loop {
            let request = ListRequest {
                bucket: self.key.bucket().clone(),
                partition: self.db.partitions()?.partition_of(self.key.token()),
                after: after.clone(),
                limit,
                quorum: self.db.quorum,
                members: Some(MemberListing {
                    key: self.key.key().clone(),
                    round,
                    query: query.cloned(),
                }),
            };
            match self.list(db, request).await {
                Err(Error::Request(RequestError::LaterRound(later)))
                    if retries.next().is_some() =>
                {
                    round = later;
                }
                page => return page,
            }
        }
    }

    /// Fallbacks can't list. So where a sloppy get is answered by one primary and a fallback, that primary alone lists.
    async fn list(&self, db: &Db<'_>, request: ListRequest) -> Result<ListPage, Error> {
        if !db.is_sloppy(self.key.bucket()) {
            return db.list(request).await;
        }
        let answered = self.reply.replicas;
        if answered.fallbacks == 0 || answered.primaries > 1 {
            match db.first_attempt().list(request.clone()).await {
                Err(error) if error.is_unavailable() => {}
                page => return page,
            }
        }
        let quorum = QuorumOptions { r: Some(Level::One), ..request.quorum };
        db.list(ListRequest { quorum, ..request }).await
    }

    /// Those of some rows that are members; none if there are none.
    fn members_among(
        &self,
        container: Container,
        names: &[Bytes],
        rows: &[GetResponse],
    ) -> Option<Document> {
        if self.head.container(self.db.now()) != Some(container) {
            return None;
        }
        let mut found = Document::empty(container);
        for (name, row) in names.iter().zip(rows) {
            if let Some(value) = member_value(&row.state, self.head.floor) {
                found.insert(name.clone(), value);
            }
        }
        Some(found).filter(|found| !found.is_empty())
    }
}

/// Reads the head and the rows of some members.
async fn read_rows(
    db: &Db<'_>,
    key: &ObjectKey,
    container: Container,
    names: &[Bytes],
) -> Result<(GetResponse, Vec<GetResponse>), Error> {
    // The head is last, so that it is at least as new as the members of earlier batches.
    let key_at = |at: usize| {
        names.get(at).map_or_else(|| key.clone(), |name| key.member_key(container, name))
    };
    let mut rows = Vec::new();
    while rows.len() <= names.len() {
        let batch = rows.len()..(rows.len() + BATCH).min(names.len() + 1);
        db.budget.spend(batch.len() * (ROW_STEPS + key.key().as_bytes().len())).await;
        for reply in join_all(batch.map(|at| db.get_row(key_at(at)))).await {
            rows.push(reply?);
        }
    }
    Ok((rows.pop().ok_or(Error::Mismatched)?, rows))
}

/// The memory of a field's value as a document and as a string, beside the bytes of its row.
fn shown_bytes(value: &Document) -> usize {
    match value {
        Document::Register(_) => 0,
        _ if value.kind().container().is_none() => json::max_written_bytes(value),
        _ => NESTED_BYTES + value.len() * MEMBER_BYTES + json::max_written_bytes(value),
    }
}

/// A state without the members of a set or a map, as clients of plain objects see it.
pub fn outline(state: ObjectState, is_emptied: bool) -> ObjectState {
    if state.entries().is_empty() {
        return state;
    }
    let head = Head::from_state(&state);
    let content =
        head.value.as_ref().filter(|_| !is_emptied).map_or(Content::Tombstone, |document| {
            let mut value = json::to_value(document, head.expires_at);
            if document.is_empty() {
                value.bytes.clear();
            }
            Content::Value(value)
        });
    head.to_plain_state(&state, content)
}
