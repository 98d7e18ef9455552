//! Reads typed objects in non-strong buckets by getting and listing their rows ([`stator_core::types`]).
//!
//! ```text
//! a counter:       get the head
//! some members:    get the head with those members
//! a set or a map:  get the head with all members, or if they are too many, list them
//! a count or rank: get the head -> query the members' index
//! ```

mod command;
mod index;
mod replace;
mod update;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use stator_core::object::{Cell, Container, Content, Entry, ObjectKey, ObjectState};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::members::IndexQuery;
use stator_core::protocol::request::{
    GetResponse, ListEntry, ListPage, ListPosition, ListRequest, MemberListing, RequestError,
};
use stator_core::protocol::snapshot::{MAX_SNAPSHOT_BYTES, MAX_SNAPSHOT_ROWS, MemberQuery};
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::time::{Stamp, WallTime};
use stator_core::types::{
    Document, Head, Kind, Positions, Rank, Removal, Score, ScoreRange, Seen, TypeError,
    member_value,
};

pub(crate) use self::replace::{finish_with_removal, replace_seen};
pub use self::update::{Rescorings, UpdateOutcome};
pub(crate) use self::update::{
    check_insertion, check_put_kind, insert_as_sibling, put, rescore, retry, trim, update,
};
use crate::budget::NESTED_BYTES;
use crate::{Db, Error, MEMBER_BYTES, json};

/// The maximum size of a set or map that can be read in full.
pub const MAX_DOCUMENT_BYTES: usize = 64 << 20;
/// The number of rows read or written concurrently.
const BATCH_SIZE: usize = 64;
/// The budget cost of reading or writing a row.
const ROW_STEPS: usize = 2048;
/// The number of rows in the first page of an emptiness check.
const PROBE_PAGE_SIZE: u32 = 4;
/// The number of rows in a regular page of members.
const PAGE_SIZE: u32 = 1024;
/// The maximum number of attempts for a request that keeps racing with collection rounds.
const MAX_ATTEMPTS: usize = 4;

/// A typed object whose head was read, perhaps together with all its members.
pub(crate) struct TypedObject<'a> {
    db: &'a Db<'a>,
    key: &'a ObjectKey,
    pub(crate) reply: GetResponse,
    pub(crate) head: Head,
}

/// Some members of a sorted set, and counts from the same moment.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// The size of the whole collection.
    pub(crate) count: usize,
    /// The number of members in the score range. The indexes of older releases don't report it.
    pub(crate) range_count: Option<usize>,
    pub(crate) members: Vec<Rank>,
}

/// A page of members, ordered by position.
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

    /// Reads the head and, at the same instant, all members, unless they are too many.
    pub(crate) async fn read_whole(db: &'a Db<'a>, key: &'a ObjectKey) -> Result<Self, Error> {
        let members = db.has_commands().then_some(MemberQuery::All);
        Ok(Self::new(db, key, db.get_rows(key.clone(), members).await?))
    }

    /// Reads the head again, with all members. Returns `None` if they are too many, or if that read is behind this one.
    pub(crate) async fn reread_whole(&self) -> Result<Option<Self>, Error> {
        if !self.db.has_commands() || self.reply.members.is_some() {
            return Ok(None);
        }
        let whole = Self::read_whole(self.db, self.key).await?;
        let is_current = whole.reply.state.vector().includes(self.reply.state.vector());
        Ok((is_current && whole.reply.members.is_some()).then_some(whole))
    }

    /// Reads the head and the members in `names`. Missing members are omitted from the result.
    pub(crate) async fn read_with_members(
        db: &'a Db<'a>,
        key: &'a ObjectKey,
        container: Container,
        names: &[Bytes],
    ) -> Result<(Self, Option<Document>), Error> {
        let (head, rows) = read_rows(db, key, container, names).await?;
        let object = Self::new(db, key, head);
        let members = object.collect_members(container, names, &rows);
        if members.is_none() || rows.iter().any(|row| row.state.is_unwritten()) {
            object.reply.require_primary()?;
        }
        if let Some(Document::Map(fields)) = &members {
            db.budget.reserve(fields.values().map(rendered_bytes).sum()).await?;
        }
        Ok((object, members))
    }

    /// Fails unless the object is absent or has the requested type. An empty set or map counts as absent.
    pub(crate) async fn require_kind(self, requested: Kind) -> Result<Self, Error> {
        let actual = match self.head.live(self.db.now()).map(Document::kind) {
            Some(actual) if actual == requested => return Ok(self),
            Some(actual) if !self.is_empty_collection().await? => Some(actual),
            _ if self.has_plain_value() => None,
            _ => return Ok(self),
        };
        Err(TypeError::WrongType { found: actual, asked: requested }.into())
    }

    pub(crate) fn has_plain_value(&self) -> bool {
        self.head.has_plain_value(&self.reply.state, self.db.now())
    }

    /// Reads the full value, or `None` if the object has no typed value. Fails if the members exceed
    /// `max_bytes`.
    pub(crate) async fn value(&self, max_bytes: usize) -> Result<Option<Document>, Error> {
        self.value_for_removal(max_bytes, None).await
    }

    /// Like [`Self::value`], and adds the rows that were read to `removal`.
    pub(crate) async fn value_for_removal(
        &self,
        max_bytes: usize,
        mut removal: Option<&mut Removal>,
    ) -> Result<Option<Document>, Error> {
        let now = self.db.now();
        let Some(container) = self.head.container(now) else {
            return Ok(self.head.live(now).cloned());
        };
        let (mut value, mut after, mut bytes) = (Document::empty(container), None, 0);
        loop {
            let is_later_page = after.is_some();
            let page =
                self.page_for_removal(container, after, PAGE_SIZE, removal.as_deref_mut()).await?;
            for member in page.members {
                bytes += member.name.len() + member.value.bytes();
                value.insert(member.name, member.value);
            }
            if bytes > max_bytes {
                return Err(too_many_members(max_bytes));
            }
            after = page.next;
            if after.is_none() {
                let is_deleted = is_later_page && Box::pin(self.is_deleted_since()).await?;
                return Ok(Some(value).filter(|value| !is_deleted && !value.is_empty()));
            }
        }
    }

    /// The expiry, after a read of the members that began at `started_at`. If that took half of their remaining life, the
    /// head is read again. Otherwise a large collection that is renewed every second could look expired.
    pub(crate) async fn current_expiry(
        &self,
        started_at: WallTime,
    ) -> Result<Option<WallTime>, Error> {
        let now = self.db.now();
        let elapsed = Duration::from_millis(now.as_millis().saturating_sub(started_at.as_millis()));
        let is_near = self.head.expires_at.is_some_and(|at| at <= now.after(elapsed));
        if !is_near || self.head.stored_container().is_none() {
            return Ok(self.head.expires_at);
        }
        let current = Box::pin(TypedObject::read(self.db, self.key)).await?.head;
        let is_same = current.floor == self.head.floor && !current.is_deleted;
        Ok(if is_same { current.expires_at } else { self.head.expires_at })
    }

    /// Whether the collection was deleted after its head was read, so that later pages may have lacked members. Fails if
    /// the key has a new value.
    async fn is_deleted_since(&self) -> Result<bool, Error> {
        let current = TypedObject::read(self.db, self.key).await?;
        let is_new_delete = |entry: &Entry| {
            matches!(entry.cell, Cell::Deleted(_)) && !self.reply.state.vector().covers(entry.dot)
        };
        if current.reply.state.entries().iter().any(is_new_delete) {
            return if current.head.is_deleted { Ok(true) } else { Err(Error::Contended) };
        }
        let generations = self.reply.generation.zip(current.reply.generation);
        if current.head.floor <= self.head.floor && generations.is_none_or(|(old, new)| new <= old)
        {
            return Ok(false);
        }
        if current.head.live(self.db.now()).is_some() || current.has_plain_value() {
            return Err(Error::Contended);
        }
        Ok(true)
    }

    /// Finds members of a sorted set's range without an index. It reads all members, but keeps
    /// only candidates, so the set may exceed the read limit.
    pub(crate) async fn scan_by_score(
        &self,
        range: &ScoreRange,
        positions: Positions,
    ) -> Result<Selection, Error> {
        if positions.first >= 0 && positions.last < -1 {
            // Count first, so that a trim such as `0 -1001` needn't keep the members that stay.
            let counts = Box::pin(self.scan_by_score(range, Positions::NONE)).await?;
            let indexes = positions.resolve(counts.range_count.unwrap_or_default());
            let mut selection =
                Box::pin(self.scan_by_score(range, Positions::page(indexes.start, indexes.len())))
                    .await?;
            // The set may have shrunk meanwhile.
            selection
                .members
                .truncate(positions.resolve(selection.range_count.unwrap_or_default()).len());
            return Ok(selection);
        }
        let limit = positions.max_len().unwrap_or(usize::MAX);
        let (mut count, mut range_count) = (0, 0);
        let size = |(_, name): &Rank| MEMBER_BYTES + name.len();
        let (mut ranks, mut after) = (Vec::new(), None);
        let (mut bytes, mut reserved_bytes) = (0, 0);
        loop {
            let scope = self.db.budget.scope();
            let db = self.db.with_budget(&scope);
            let object = TypedObject::new(&db, self.key, self.reply.clone());
            let is_later_page = after.is_some();
            let page = object.page(Container::Sorted, after, PAGE_SIZE).await?;
            count += page.members.len();
            let page_ranks = page
                .members
                .into_iter()
                .map(|member| (Score::from_value(&member.value), member.name));
            for rank in page_ranks.filter(|rank| range.contains(rank)) {
                (bytes, range_count) = (bytes + size(&rank), range_count + 1);
                ranks.push(rank);
            }
            drop(scope);
            if ranks.len() / 2 > limit || ranks.len() > limit && bytes > MAX_DOCUMENT_BYTES {
                ranks = range.select(ranks, limit);
                bytes = ranks.iter().map(size).sum();
            }
            if bytes - ranks.len() * MEMBER_BYTES > MAX_DOCUMENT_BYTES {
                return Err(too_many_members(MAX_DOCUMENT_BYTES));
            }
            self.db.budget.reserve(bytes.saturating_sub(reserved_bytes)).await?;
            (reserved_bytes, after) = (reserved_bytes.max(bytes), page.next);
            if after.is_none() {
                if is_later_page && Box::pin(self.is_deleted_since()).await? {
                    (count, range_count, ranks) = (0, 0, Vec::new());
                }
                let members = positions.take(range.select(ranks, limit));
                return Ok(Selection { count, range_count: Some(range_count), members });
            }
        }
    }

    /// Counts the members, stopping early once there are at least `threshold`.
    pub(crate) async fn count(&self, threshold: usize) -> Result<usize, Error> {
        // One read shows that a deleted collection is empty, where the steps below need five.
        if self.head.is_deleted
            && let Some(whole) = Box::pin(self.reread_whole()).await?
            && whole.head.container(self.db.now()) == self.head.container(self.db.now())
        {
            return Ok(whole.count_once(threshold).await?.unwrap_or(0));
        }
        let Some(count) = self.count_once(threshold).await? else { return Ok(0) };
        if count > 0 || self.reply.members.is_some() || self.head.container(self.db.now()).is_none()
        {
            return Ok(count);
        }
        // A count reads the members at different times, so it can miss all of a set whose members keep being replaced.
        // Each insertion first writes the head. One that had done so before the first count shows in the second.
        let count = Box::pin(self.count_once(threshold)).await?.unwrap_or(0);
        Ok(if count == 0 { Box::pin(self.has_new_insertion()).await?.into() } else { count })
    }

    /// Whether an insertion into this collection has begun since its head was read.
    async fn has_new_insertion(&self) -> Result<bool, Error> {
        let (current, now) = (TypedObject::read(self.db, self.key).await?, self.db.now());
        let Some(container) = current.head.container(now) else { return Ok(false) };
        let is_new = |entry: &Entry| {
            entry.cell == Cell::Head(container) && !self.reply.state.vector().covers(entry.dot)
        };
        Ok(self.head.container(now) == Some(container)
            && current.reply.state.entries().iter().any(is_new))
    }

    /// Returns `None` if there is no collection, or if it was deleted during the count.
    async fn count_once(&self, threshold: usize) -> Result<Option<usize>, Error> {
        let Some(container) = self.head.container(self.db.now()) else { return Ok(None) };
        let (mut count, mut after, mut may_use_index) = (0, None, true);
        loop {
            // An emptiness check tries the first few rows before the index, since they usually contain a
            // member.
            if (threshold > 1 || after.is_some())
                && std::mem::take(&mut may_use_index)
                && let Some(result) = Box::pin(self.query_index(container, None)).await?
            {
                return Ok(Some(result.count));
            }
            let limit = if after.is_none() && threshold == 1 { PROBE_PAGE_SIZE } else { PAGE_SIZE };
            let may_be_partial = after.is_some() && threshold > 1;
            let scope = self.db.budget.scope();
            let page = self.list_rows(&self.db.with_budget(&scope), after, limit).await?;
            let members = page.entries.iter().filter_map(|row| self.decode_member(row, container));
            (count, after) = (count + members.count(), page.next);
            if count >= threshold || after.is_none() {
                let is_deleted = may_be_partial && Box::pin(self.is_deleted_since()).await?;
                return Ok((!is_deleted).then_some(count));
            }
        }
    }

    /// Whether a delete that raised the floor to this stamp would remove any member.
    pub(crate) async fn has_member_up_to(&self, floor: Stamp) -> Result<bool, Error> {
        let Some(container) = self.head.container(self.db.now()) else { return Ok(false) };
        let head = Head { floor, ..self.head.clone() };
        let (after_delete, mut after) = (Self { head, reply: self.reply.clone(), ..*self }, None);
        loop {
            let scope = self.db.budget.scope();
            let page = self.list_rows(&self.db.with_budget(&scope), after, PAGE_SIZE).await?;
            let is_removed = page.entries.iter().any(|row| {
                self.decode_member(row, container).is_some()
                    && after_delete.decode_member(row, container).is_none()
            });
            after = page.next;
            if is_removed || after.is_none() {
                return Ok(is_removed);
            }
        }
    }

    /// Whether the object is a set or a map without members.
    pub(crate) async fn is_empty_collection(&self) -> Result<bool, Error> {
        Ok(self.head.container(self.db.now()).is_some() && self.count(1).await? == 0)
    }

    /// Returns the live members in the next `limit` rows.
    pub(crate) async fn page(
        &self,
        container: Container,
        after: Option<ListPosition>,
        limit: u32,
    ) -> Result<Page, Error> {
        self.page_for_removal(container, after, limit, None).await
    }

    async fn page_for_removal(
        &self,
        container: Container,
        after: Option<ListPosition>,
        limit: u32,
        mut removal: Option<&mut Removal>,
    ) -> Result<Page, Error> {
        let scope = self.db.budget.scope();
        let page = self.list_rows(&self.db.with_budget(&scope), after, limit).await?;
        let mut members = Vec::with_capacity(page.entries.len());
        for row in page.entries {
            let member = self.decode_member(&row, container);
            // A large collection may have any number of removed rows.
            if let Some(removal) = removal.as_mut().filter(|removal| removal.fits_one_command())
                && (member.is_some() || self.reply.members.is_some())
            {
                self.db.budget.reserve(MEMBER_BYTES + row.position.0.len()).await?;
                removal.add_row(&row.key.detached(), &row.outline);
            }
            let Some((name, value)) = member else { continue };
            let value_bytes = match &value {
                Document::Register(bytes) => bytes.len(),
                _ if container == Container::Set => 0,
                other => row.bytes as usize + rendered_bytes(other),
            };
            self.db.budget.reserve(MEMBER_BYTES + name.len() + value_bytes).await?;
            // Copy the bytes, because a slice would keep the whole row in memory.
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

    fn decode_member(&self, row: &ListEntry, container: Container) -> Option<(Bytes, Document)> {
        let (_, name) =
            row.key.member().filter(|(row_container, _)| *row_container == container)?;
        Some((name, member_value(&row.outline, self.head.floor)?))
    }

    async fn list_rows(
        &self,
        db: &Db<'_>,
        after: Option<ListPosition>,
        limit: u32,
    ) -> Result<ListPage, Error> {
        if let (None, Some(rows)) = (&after, &self.reply.members) {
            return Ok(ListPage { entries: rows.clone(), ..ListPage::default() });
        }
        self.list_or_query(db, after, limit, None).await
    }

    /// Lists rows, or queries their index if `query` is set.
    async fn list_or_query(
        &self,
        db: &Db<'_>,
        after: Option<ListPosition>,
        limit: u32,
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
                    region: None,
                }),
            };
            match self.list(db, request).await {
                Err(Error::Request(RequestError::LaterRound(later_round)))
                    if retries.next().is_some() =>
                {
                    round = later_round;
                }
                page => return page,
            }
        }
    }

    /// Whether the head's read needed no fallback beside a single primary.
    const fn was_read_from_primaries(&self) -> bool {
        let responders = self.reply.replicas;
        responders.fallbacks == 0 || responders.primaries > 1
    }

    /// Executes a listing. Fallbacks can't serve listings, so in sloppy mode a single primary is enough if no
    /// others are reachable.
    async fn list(&self, db: &Db<'_>, request: ListRequest) -> Result<ListPage, Error> {
        if !db.is_sloppy(self.key.bucket()) {
            return db.list(request).await;
        }
        if self.was_read_from_primaries() {
            match db.first_attempt().list(request.clone()).await {
                Err(error) if error.is_unavailable() => {}
                page => return page,
            }
        }
        // That primary may have missed the delete, which a fallback has shown in the head.
        if self.head.is_deleted {
            return Ok(ListPage::default());
        }
        let quorum = QuorumSettings { r: Some(Level::One), ..request.quorum };
        db.list(ListRequest { quorum, ..request }).await
    }

    /// Collects the live members from `rows`, or returns `None` if there are none.
    fn collect_members(
        &self,
        container: Container,
        names: &[Bytes],
        rows: &[Seen],
    ) -> Option<Document> {
        if self.head.container(self.db.now()) != Some(container) {
            return None;
        }
        let mut members = Document::empty(container);
        for (name, row) in names.iter().zip(rows) {
            if let Some(value) = member_value(&row.state, self.head.floor) {
                members.insert(name.clone(), value);
            }
        }
        Some(members).filter(|members| !members.is_empty())
    }
}

fn too_many_members(max_bytes: usize) -> Error {
    Error::invalid(format!(
        "the members have more than {max_bytes} bytes: read them by name, in pages with ?limit=1000, or with HSCAN or SSCAN"
    ))
}

/// Reads the head and the rows of the members in `names`, at one instant if they fit into a snapshot.
async fn read_rows(
    db: &Db<'_>,
    key: &ObjectKey,
    container: Container,
    names: &[Bytes],
) -> Result<(GetResponse, Vec<Seen>), Error> {
    let key_bytes = key.key().as_bytes().len();
    let name_bytes: usize = names.iter().map(|name| key_bytes + name.len()).sum();
    if (1..=MAX_SNAPSHOT_ROWS).contains(&names.len())
        && name_bytes <= MAX_SNAPSHOT_BYTES
        && db.has_commands()
    {
        db.budget.spend(names.len() * ROW_STEPS + name_bytes).await;
        let keys = names.iter().map(|name| key.member_key(container, name)).collect();
        let mut head = db.get_rows(key.clone(), Some(MemberQuery::Named(keys))).await?;
        if let Some(rows) = head.take_seen_members() {
            return Ok((head, rows));
        }
    }
    // Read the head last, so that it is at least as new as the members in earlier batches.
    let key_at = |index: usize| {
        names.get(index).map_or_else(|| key.clone(), |name| key.member_key(container, name))
    };
    let mut rows = Vec::new();
    while rows.len() <= names.len() {
        let batch = rows.len()..(rows.len() + BATCH_SIZE).min(names.len() + 1);
        db.budget.spend(batch.len() * (ROW_STEPS + key.key().as_bytes().len())).await;
        for reply in join_all(batch.map(|index| db.get_row(key_at(index)))).await {
            rows.push(reply?);
        }
    }
    let head = rows.pop().ok_or(Error::UnexpectedResponse)?;
    Ok((head, rows.into_iter().map(GetResponse::into_seen).collect()))
}

/// The memory needed to hold a field's value as a document and as a string, excluding its row.
fn rendered_bytes(value: &Document) -> usize {
    match value {
        Document::Register(_) => 0,
        _ if value.kind().container().is_none() => json::max_written_bytes(value),
        _ => NESTED_BYTES + value.len() * MEMBER_BYTES + json::max_written_bytes(value),
    }
}

/// Converts a typed state to the form that clients of plain objects see, omitting the members of a set or
/// map.
pub fn outline(state: ObjectState, is_empty_collection: bool) -> ObjectState {
    if state.entries().is_empty() {
        return state;
    }
    let head = Head::from_state(&state);
    let content = head.value.as_ref().filter(|_| !is_empty_collection).map_or(
        Content::Tombstone,
        |document| {
            let mut value = json::to_value(document, head.expires_at);
            if document.is_empty() {
                value.bytes.clear();
            }
            Content::Value(value)
        },
    );
    head.to_plain_state(&state, content)
}
