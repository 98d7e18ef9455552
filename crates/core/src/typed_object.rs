//! Reads and updates a typed object ([`crate::types`]) by gets, puts and listings of its rows (rule 24, types).
//!
//! ```text
//! update of a counter:  put the head                      (read first only if the replica can't decide alone)
//! update of members:    get the head and those members -> put the head -> put those members
//! read of a set or map: get the head -> list its members
//! ```
//!
//! These are futures only so that the steps read in order. They wait for nothing but their [`Node`], which is a real
//! one in production and a simulated one in the simulator.

use bytes::Bytes;

use crate::object::{Cell, Container, ObjectKey, ObjectState};
use crate::protocol::collect::CollectRound;
use crate::protocol::request::{
    ClientReply, Done, GetReply, ListPosition, ListRequest, MembersOf, NewValue, Operation,
    Outcome, Precedence, PutReply, PutRequest, RequestError,
};
use crate::quorum::QuorumOptions;
use crate::time::{Stamp, WallTime};
use crate::token::PartitionCount;
use crate::types::{Change, Document, Edit, Head, Kind, Seen, TypeError, Update, member_value};

/// How many rows are read or written at a time.
const AT_ONCE: usize = 64;
/// How many rows a page of members has: the first one when only their existence matters, and all others.
const FIRST_PAGE: u32 = 4;
const PAGE: u32 = 1024;
/// How often a request begins again because a collection round has passed.
const TRIES: usize = 4;

/// Carries out operations for a [`TypedObject`].
pub trait Node {
    /// Carries them out at the same time, and returns their replies in the same order.
    fn ask(&self, operations: Vec<Operation>) -> impl Future<Output = Vec<ClientReply>> + Send;

    fn wall(&self) -> WallTime;
}

/// A typed object in a bucket that is not strong.
pub struct TypedObject<N> {
    pub node: N,
    pub key: ObjectKey,
    pub quorum: QuorumOptions,
    pub partitions: PartitionCount,
}

/// What an update has done. Of a set or a map, both values have only the members that the update names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Updated {
    /// None also if the object was not read.
    pub before: Option<Document>,
    /// As the minting replicas know it.
    pub after: Option<Document>,
    /// The last acknowledgement; none if there was nothing to write.
    pub written: Option<PutReply>,
}

/// Some members of a set or a map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Their positions, names and values, in the order of the positions.
    pub members: Vec<(ListPosition, Bytes, Document)>,
    pub next: Option<ListPosition>,
}

impl<N: Node + Sync> TypedObject<N> {
    /// Reads the head.
    pub async fn get(&self) -> Result<GetReply, RequestError> {
        self.get_row(self.key.clone()).await
    }

    /// The whole value of an object with this head; none if it has no typed value. Fails above `most` bytes of members.
    pub async fn value(&self, head: &Head, most: usize) -> Result<Option<Document>, RequestError> {
        let Some(container) = head.container(self.node.wall()) else {
            return Ok(head.live(self.node.wall()).cloned());
        };
        let (mut value, mut after, mut bytes) = (Document::empty(container), None, 0);
        loop {
            let page = self.page((container, head.floor), after, PAGE).await?;
            for (_, name, member) in page.members {
                bytes += name.len() + member.bytes();
                value.insert(name, member);
            }
            if bytes > most {
                let why = format!(
                    "the members have more than {most} bytes: read them by name, or with HSCAN or SSCAN"
                );
                return Err(TypeError::Invalid(why).into());
            }
            after = page.next;
            if after.is_none() {
                return Ok(Some(value).filter(|value| !value.is_empty()));
            }
        }
    }

    /// How many members an object with this head has. Counting stops once there are `enough`.
    pub async fn count(&self, head: &Head, enough: usize) -> Result<usize, RequestError> {
        let Some(container) = head.container(self.node.wall()) else { return Ok(0) };
        let (mut count, mut after) = (0, None);
        loop {
            let limit = if after.is_none() && enough == 1 { FIRST_PAGE } else { PAGE };
            let page = self.page((container, head.floor), after, limit).await?;
            (count, after) = (count + page.members.len(), page.next);
            if count >= enough || after.is_none() {
                return Ok(count);
            }
        }
    }

    /// The members among the next `limit` rows.
    pub async fn page(
        &self,
        (container, floor): (Container, Stamp),
        after: Option<ListPosition>,
        limit: u32,
    ) -> Result<Page, RequestError> {
        let (mut round, mut tries) = (CollectRound::default(), 1..TRIES);
        let page = loop {
            let request = ListRequest {
                bucket: self.key.bucket().clone(),
                partition: self.partitions.partition_of(self.key.token()),
                after: after.clone(),
                limit,
                quorum: self.quorum,
                members: Some(MembersOf { key: self.key.key().clone(), round }),
            };
            match self.ask(Operation::List(request)).await {
                Ok(Done::Listed(page)) => break page,
                Err(RequestError::LaterRound(later)) if tries.next().is_some() => round = later,
                other => return Err(unexpected(other)),
            }
        };
        let members = page.entries.into_iter().filter_map(|entry| {
            let (_, name) = entry.key.member().filter(|(of, _)| *of == container)?;
            Some((entry.position, name, member_value(&entry.outline, floor)?))
        });
        Ok(Page { members: members.collect(), next: page.next })
    }

    /// Reads the head together with some members. Returns the head's reply, and those members that exist.
    pub async fn members(
        &self,
        container: Container,
        names: &[Bytes],
    ) -> Result<(GetReply, Document), RequestError> {
        let (head, rows) = self.get_with(container, names).await?;
        let found = self.among(&Head::of(&head.state), container, names.iter().zip(&rows));
        Ok((head, found))
    }

    /// Refuses a request for another type than an object with this state has. An emptied set or map has no type.
    pub async fn check_kind(&self, state: &ObjectState, asked: Kind) -> Result<(), RequestError> {
        let (head, wall) = (Head::of(state), self.node.wall());
        let found = match head.live(wall).map(Document::kind) {
            Some(found) if found == asked || self.is_emptied(&head).await? => return Ok(()),
            Some(found) => Some(found),
            None if head.value.is_none() && state.count_shown(wall).values > 0 => None,
            None => return Ok(()),
        };
        Err(TypeError::WrongType { found, asked }.into())
    }

    /// Whether the object is a set or a map without members.
    pub async fn is_emptied(&self, head: &Head) -> Result<bool, RequestError> {
        Ok(head.container(self.node.wall()).is_some() && self.count(head, 1).await? == 0)
    }

    /// Carries out an update. `expires_at` applies if that creates the object.
    pub async fn update(
        &self,
        update: &Update,
        expires_at: Option<WallTime>,
    ) -> Result<Updated, RequestError> {
        update.check(self.node.wall())?;
        let mut change = Change { expires_at, ..Change::default() };
        match update {
            Update::Set(document) if document.is_empty() => change.edits.push(Edit::Clear(None)),
            _ if update.kind().container().is_some() => {
                return again(|| self.update_members(update, expires_at)).await;
            }
            _ => change.push(None, update),
        }
        if matches!(update, Update::Add { .. } | Update::Tally(_)) {
            match self.put_head(change.clone()).await {
                Err(RequestError::Type(TypeError::Unsure)) => {}
                written => return Ok(self.updated(None, written?)),
            }
        }
        again(|| async {
            let (found, mut change) = (self.get().await?, change.clone());
            let head = Head::of(&found.state);
            let mut before = head.live(self.node.wall()).cloned();
            if self.is_emptied(&head).await? {
                change.edits.insert(0, Edit::Clear(None));
                before = None;
            }
            change.seen = Some(found.seen());
            Ok(self.updated(before, self.put_head(change).await?))
        })
        .await
    }

    /// Sets when the typed object expires.
    pub async fn expire(&self, at: Option<WallTime>) -> Result<PutReply, RequestError> {
        again(|| async {
            let (seen, edit) =
                (Some(self.get().await?.seen()), Edit::Write(None, Cell::Expiry(at)));
            self.put_head(Change { seen, edits: vec![edit], ..Change::default() }).await
        })
        .await
    }

    fn updated(&self, before: Option<Document>, written: PutReply) -> Updated {
        let after = Head::of(&row_of(&written)).live(self.node.wall()).cloned();
        Updated { before, after, written: Some(written) }
    }

    async fn update_members(
        &self,
        update: &Update,
        expires_at: Option<WallTime>,
    ) -> Result<Updated, RequestError> {
        let replaces = matches!(update, Update::Set(_));
        let update = match update {
            Update::Set(document) => &Update::with_members_of(document.clone()),
            other => other,
        };
        let (container, names, mut changes) = row_changes(update);
        // What is replaced goes with the floor, so its rows need not be read.
        let (found, rows) = self.get_with(container, if replaces { &[] } else { &names }).await?;
        let head = Head::of(&found.state);
        if !replaces {
            self.check_kind(&found.state, update.kind()).await?;
        }
        let before =
            Some(self.among(&head, container, names.iter().zip(&rows))).filter(|it| !it.is_empty());
        let expected = update.apply(before.clone())?;
        let mut updated = Updated { before, after: expected, written: None };
        let mut within = (head.floor, Stamp::default());
        if changes.iter().any(|change| change.bytes() > 0) {
            let is_other = head.value.as_ref().is_some_and(|it| it.kind() != update.kind());
            let clear = (replaces || is_other).then_some(Edit::Clear(None));
            let edits =
                clear.into_iter().chain([Edit::Write(None, Cell::Head(container))]).collect();
            let change =
                Change { seen: Some(found.seen()), expires_at, edits, ..Change::default() };
            let written = self.put_head(change).await?;
            let state = row_of(&written);
            (within, updated.written) =
                ((Head::of(&state).floor, state.newest_stamp()), Some(written));
        } else if updated.before.is_none() {
            return Ok(updated);
        }
        let mut rows = rows.into_iter();
        for change in &mut changes {
            (change.seen, change.within) =
                (Some(rows.next().map(|row| row.seen()).unwrap_or_default()), Some(within));
        }
        let written = self.put_members(container, &names, changes, replaces).await?;
        let mut after = Document::empty(container);
        for (name, reply) in names.into_iter().zip(written) {
            if let Some(value) = member_value(&row_of(&reply), within.0) {
                after.insert(name, value);
            }
            updated.written.get_or_insert(reply);
        }
        if after.is_empty() && head.expires_at.is_some() && self.is_emptied(&head).await == Ok(true)
        {
            // The next members begin a new object. If this fails, they expire with the old one.
            let _ = self.expire(expires_at).await;
        }
        Ok(Updated { after: Some(after).filter(|it| !it.is_empty()), ..updated })
    }

    /// Writes the rows of members. A failure is a refusal only if nothing that readers see `has_changed`.
    async fn put_members(
        &self,
        container: Container,
        names: &[Bytes],
        changes: Vec<Change>,
        mut has_changed: bool,
    ) -> Result<Vec<PutReply>, RequestError> {
        let mut written = Vec::with_capacity(names.len());
        for (names, changes) in names.chunks(AT_ONCE).zip(changes.chunks(AT_ONCE)) {
            let rows = || names.iter().map(|name| self.key.of_member(container, name)).zip(changes);
            let puts = rows().map(|(key, change)| self.put(key, change.clone()));
            let mut failure = None;
            for ((key, change), mut reply) in rows().zip(self.node.ask(puts.collect()).await) {
                if let Err(RequestError::LaterRound(_) | RequestError::Overloaded) = reply {
                    reply = self.put_again(key, change).await;
                }
                match reply {
                    Ok(Done::Written(reply)) => written.push(reply),
                    other => {
                        let error = unexpected(other);
                        has_changed |= error.outcome() == Outcome::Indeterminate;
                        failure = Some(error);
                    }
                }
            }
            has_changed |= !written.is_empty();
            match failure {
                Some(error) if has_changed && error.outcome() == Outcome::Refused => {
                    return Err(RequestError::Partly(Box::new(error)));
                }
                Some(error) => return Err(error),
                None => {}
            }
        }
        Ok(written)
    }

    /// Reads a row once more, and writes it.
    async fn put_again(&self, key: ObjectKey, change: &Change) -> ClientReply {
        let seen = Some(self.get_row(key.clone()).await?.seen());
        self.ask(self.put(key, Change { seen, ..change.clone() })).await
    }

    /// Those of some rows that are members of an object with this head.
    fn among<'a>(
        &self,
        head: &Head,
        container: Container,
        rows: impl Iterator<Item = (&'a Bytes, &'a GetReply)>,
    ) -> Document {
        let mut found = Document::empty(container);
        for (name, row) in rows.filter(|_| head.container(self.node.wall()) == Some(container)) {
            if let Some(value) = member_value(&row.state, head.floor) {
                found.insert(name.clone(), value);
            }
        }
        found
    }

    async fn get_with(
        &self,
        container: Container,
        names: &[Bytes],
    ) -> Result<(GetReply, Vec<GetReply>), RequestError> {
        // The head is last, so that it is at least as new as the members of earlier batches.
        let members = names.iter().map(|name| self.key.of_member(container, name));
        let keys: Vec<ObjectKey> = members.chain([self.key.clone()]).collect();
        let mut rows = Vec::with_capacity(keys.len());
        for keys in keys.chunks(AT_ONCE) {
            let gets =
                keys.iter().map(|key| Operation::Get { key: key.clone(), quorum: self.quorum });
            for reply in self.node.ask(gets.collect()).await {
                match reply {
                    Ok(Done::Got(reply)) => rows.push(reply),
                    other => return Err(unexpected(other)),
                }
            }
        }
        Ok((rows.pop().ok_or(RequestError::Overloaded)?, rows))
    }

    async fn get_row(&self, key: ObjectKey) -> Result<GetReply, RequestError> {
        match self.ask(Operation::Get { key, quorum: self.quorum }).await {
            Ok(Done::Got(reply)) => Ok(reply),
            other => Err(unexpected(other)),
        }
    }

    async fn put_head(&self, change: Change) -> Result<PutReply, RequestError> {
        match self.ask(self.put(self.key.clone(), change)).await {
            Ok(Done::Written(reply)) => Ok(reply),
            other => Err(unexpected(other)),
        }
    }

    fn put(&self, key: ObjectKey, change: Change) -> Operation {
        let (value, precedence) = (NewValue::Typed(Box::new(change)), Precedence::Newest);
        Operation::Put(PutRequest { key, context: None, value, quorum: self.quorum, precedence })
    }

    async fn ask(&self, operation: Operation) -> ClientReply {
        self.node.ask(vec![operation]).await.pop().unwrap_or(Err(RequestError::Overloaded))
    }
}

/// Repeats a request that has written nothing because a collection round has passed since its read.
async fn again<T, F: Future<Output = Result<T, RequestError>>>(
    request: impl Fn() -> F,
) -> Result<T, RequestError> {
    let mut tries = 1..TRIES;
    loop {
        match request().await {
            Err(RequestError::LaterRound(_)) if tries.next().is_some() => {}
            outcome => return outcome,
        }
    }
}

/// The members that an update of a set or a map names, and the change of each one's row.
fn row_changes(update: &Update) -> (Container, Vec<Bytes>, Vec<Change>) {
    let with = |edit| Change { edits: vec![edit], ..Change::default() };
    let (container, (names, changes)) = match update {
        Update::Members(members) => {
            let edit = |is_inserted| {
                if is_inserted { Edit::Write(None, Cell::Member) } else { Edit::Clear(None) }
            };
            (
                Container::Set,
                members.iter().map(|(name, it)| (name.clone(), with(edit(*it)))).unzip(),
            )
        }
        Update::Fields(fields) | Update::Scores(fields) => {
            let container = update.kind().container().unwrap_or(Container::Map);
            let change = |update: Option<&Update>| {
                let Some(update) = update else { return with(Edit::Clear(None)) };
                let mut change = Change::default();
                change.push(None, update);
                change
            };
            (container, fields.iter().map(|(name, it)| (name.clone(), change(it.as_ref()))).unzip())
        }
        _ => (Container::Map, Default::default()),
    };
    (container, names, changes)
}

impl GetReply {
    /// What a change of this row has seen.
    pub fn seen(&self) -> Seen {
        Seen { round: self.round.0, state: self.state.clone() }
    }
}

fn row_of(written: &PutReply) -> ObjectState {
    written.row.as_ref().and_then(|row| ObjectState::decode(row).ok()).unwrap_or_default()
}

/// The error of a reply that is not the expected answer.
fn unexpected(reply: ClientReply) -> RequestError {
    reply.err().unwrap_or_else(|| {
        RequestError::Damaged("the node answered a different request".to_owned())
    })
}
