//! Updates the rows of a typed object.
//!
//! ```text
//! a counter:     get the head -> put the head
//! some members:  get the head and those members -> put the head -> put those members
//! ```
//!
//! The read tells the minting replica of a type, an expiry or a delete that it has missed. If no read quorum answers, an update
//! that only adds is written blind, as if it were concurrent with all others.

use bytes::Bytes;
use futures_util::future::join_all;
use stator_core::object::{Amount, Cell, Container, ObjectKey, ObjectState};
use stator_core::protocol::request::{
    GetResponse, NewValue, Outcome, Precedence, PutResponse, RequestError,
};
use stator_core::time::{Stamp, WallTime};
use stator_core::types::{Change, Document, Edit, Head, Seen, TypeError, Update, member_value};

use super::{BATCH, MAX_ATTEMPTS, ROW_STEPS, TypedObject, read_rows};
use crate::{Db, Error, MEMBER_BYTES};

/// The result of an update. Of a set or a map, both values have only the members that the update names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Updated {
    /// None also if the object was not read.
    pub before: Option<Document>,
    /// As the minting replicas know it.
    pub after: Option<Document>,
    /// The last acknowledgement; none if there was nothing to write, or the key is strong.
    pub written: Option<PutResponse>,
}

impl Updated {
    /// The total of a counter; 0 if it was deleted or has expired since.
    pub fn sum(&self) -> Amount {
        if let Some(Document::Counter(sum)) = self.after { sum } else { Amount::default() }
    }
}

/// Executes an update. `expires_at` applies if that creates the object.
pub(crate) async fn update(
    db: &Db<'_>,
    key: &ObjectKey,
    update: &Update,
    expires_at: Option<WallTime>,
) -> Result<Updated, Error> {
    let updater = Updater { db, key, update, expires_at };
    let empties = matches!(update, Update::Set(document) if document.is_empty());
    match update.kind().container().filter(|_| !empties) {
        Some(container) => retry(|| updater.update_members(container)).await,
        None => retry(|| updater.update_head(empties)).await,
    }
}

/// Sets when a typed object expires. Fails with [`Error::NotFound`] if it is gone by the time the change is minted.
pub(crate) async fn expire(
    db: &Db<'_>,
    key: &ObjectKey,
    at: Option<WallTime>,
) -> Result<PutResponse, Error> {
    retry(|| async {
        let seen = Some(db.get_row(key.clone()).await?.seen());
        let edits = vec![Edit::Write(None, Cell::Expiry(at))];
        match put(db, key.clone(), Change { seen, edits, ..Change::default() }).await {
            Err(Error::Request(RequestError::Type(TypeError::Unsure))) => Err(Error::NotFound),
            result => result,
        }
    })
    .await
}

struct Updater<'a> {
    db: &'a Db<'a>,
    key: &'a ObjectKey,
    update: &'a Update,
    expires_at: Option<WallTime>,
}

impl<'a> Updater<'a> {
    async fn update_head(&self, empties: bool) -> Result<Updated, Error> {
        let (object, _) = self.read(Container::Map, &[]).await?;
        let mut change = self.head_change(&object);
        let mut before = object.head.live(self.db.now()).cloned();
        if object.is_emptied().await? {
            if object.has_plain_value() && !matches!(self.update, Update::Set(_)) {
                return Err(TypeError::WrongType { found: None, asked: self.update.kind() }.into());
            }
            change.edits.push(Edit::Clear(None));
            before = None;
        }
        if empties {
            change.edits.push(Edit::Clear(None));
        } else {
            change.push(None, self.update);
        }
        let written = put(self.db, self.key.clone(), change).await?;
        let after = Head::from_state(&row_of(&written)).live(self.db.now()).cloned();
        Ok(Updated { before, after, written: Some(written) })
    }

    async fn update_members(&self, container: Container) -> Result<Updated, Error> {
        let replaces = matches!(self.update, Update::Set(_));
        let update = match self.update {
            Update::Set(document) => &Update::with_members_of(document.clone()),
            other => other,
        };
        let (names, mut stores, mut row_bytes) = (names_in(update), false, 0);
        for name in &names {
            let change = row_change(update, name);
            change.check()?;
            self.db.check_value(self.key.bucket(), change.bytes())?;
            stores |= change.bytes() > 0;
            if container != Container::Set {
                row_bytes += MEMBER_BYTES / 2 + change.bytes();
            }
        }
        // The new values are slices of the written rows.
        self.db.budget.reserve(row_bytes).await?;
        // Replaced members go with the floor, so their rows need not be read.
        let (mut object, rows) = self.read(container, if replaces { &[] } else { &names }).await?;
        if !replaces {
            object = object.of_kind(update.kind()).await?;
        }
        let before = object.members_among(container, &names, &rows);
        update.apply(before.clone())?;
        let mut updated = Updated { before, after: None, written: None };
        let mut within = (object.head.floor, Stamp::default());
        if stores {
            let mut change = self.head_change(&object);
            // The minting replica removes an expired value itself, and spares its siblings.
            let old = object.head.live(self.db.now());
            if replaces || old.is_some_and(|old| old.kind() != update.kind()) {
                change.edits.push(Edit::Clear(None));
            }
            change.edits.push(Edit::Write(None, Cell::Head(container)));
            let written = put(self.db, self.key.clone(), change).await?;
            let state = row_of(&written);
            within = (Head::from_state(&state).floor, state.newest_stamp());
            updated.written = Some(written);
        } else if updated.before.is_none() {
            return Ok(updated);
        }
        let change_at = |at: usize| {
            let unread = || Seen { generation: object.reply.generation, ..Seen::default() };
            let seen = Some(rows.get(at).map_or_else(unread, GetResponse::seen));
            (
                names[at].clone(),
                Change { seen, head_stamps: Some(within), ..row_change(update, &names[at]) },
            )
        };
        let mut after = Document::empty(container);
        let written = |name: &Bytes, reply: PutResponse| {
            if let Some(value) = member_value(&row_of(&reply), within.0) {
                after.insert(name.clone(), value);
            }
            updated.written.get_or_insert(reply);
        };
        self.put_members(container, (0..names.len()).map(change_at), replaces, written).await?;
        if after.is_empty()
            && object.head.expires_at.is_some()
            && object.is_emptied().await == Ok(true)
        {
            // The next members begin a new object. If this fails, they expire with the old one.
            let _ = expire(self.db, self.key, self.expires_at).await;
        }
        Ok(Updated { after: Some(after).filter(|after| !after.is_empty()), ..updated })
    }

    /// Reads the head and some members. For a blind update, all of them count as never written.
    async fn read(
        &self,
        container: Container,
        names: &[Bytes],
    ) -> Result<(TypedObject<'a>, Vec<GetResponse>), Error> {
        let may_be_blind = only_adds(self.update) && self.db.is_sloppy(self.key.bucket());
        let db = if may_be_blind { self.db.first_attempt() } else { self.db.clone() };
        let (head, rows) = match read_rows(&db, self.key, container, names).await {
            Err(error) if may_be_blind && error.is_unavailable() => {
                (GetResponse::unwritten(), Vec::new())
            }
            read => read?,
        };
        Ok((TypedObject::new(self.db, self.key, head), rows))
    }

    fn head_change(&self, object: &TypedObject<'_>) -> Change {
        Change { seen: Some(object.reply.seen()), expires_at: self.expires_at, ..Change::default() }
    }

    /// Writes the rows of members, and passes each acknowledgement to `written`. A failure is a refusal only if nothing that
    /// readers see `has_changed`.
    async fn put_members(
        &self,
        container: Container,
        mut rows: impl Iterator<Item = (Bytes, Change)>,
        mut has_changed: bool,
        mut written: impl FnMut(&Bytes, PutResponse),
    ) -> Result<(), Error> {
        loop {
            let with_key = |(name, change): (Bytes, _)| {
                (name.clone(), self.key.member_key(container, &name), change)
            };
            let batch: Vec<_> = rows.by_ref().take(BATCH).map(with_key).collect();
            if batch.is_empty() {
                return Ok(());
            }
            self.db.budget.spend(batch.len() * (ROW_STEPS + self.key.key().as_bytes().len())).await;
            let puts =
                batch.iter().map(|(_, key, change)| put(self.db, key.clone(), change.clone()));
            let mut failure = None;
            for ((name, key, change), mut reply) in batch.iter().zip(join_all(puts).await) {
                if let Err(Error::Request(RequestError::LaterRound(_) | RequestError::Overloaded)) =
                    reply
                {
                    reply = self.put_again(key, change).await;
                }
                match reply {
                    Ok(reply) => {
                        has_changed = true;
                        written(name, reply);
                    }
                    Err(error) => {
                        has_changed |= error.outcome() == Outcome::Indeterminate;
                        failure = Some(error);
                    }
                }
            }
            if let Some(error) = failure {
                return Err(if has_changed { error.after_write() } else { error });
            }
        }
    }

    /// Reads a row once more, and writes it.
    async fn put_again(&self, key: &ObjectKey, change: &Change) -> Result<PutResponse, Error> {
        // The change still rests on the head that was read before.
        let generation = change.seen.as_ref().and_then(|seen| seen.generation);
        let seen = Some(Seen { generation, ..self.db.get_row(key.clone()).await?.seen() });
        put(self.db, key.clone(), Change { seen, ..change.clone() }).await
    }
}

/// Whether an update means the same without a read. A removal affects only members that it has seen.
fn only_adds(update: &Update) -> bool {
    match update {
        Update::Members(members) => members.values().all(|is_inserted| *is_inserted),
        Update::Fields(fields) | Update::Scores(fields) => {
            fields.values().all(|field| match field {
                // The later of two registers wins.
                Some(Update::Set(Document::Register(_))) => true,
                Some(update) => only_adds(update),
                None => false,
            })
        }
        Update::Set(_) => false,
        Update::Add { .. }
        | Update::Tally(_)
        | Update::Min(_)
        | Update::Max(_)
        | Update::Observe(_) => true,
    }
}

pub(crate) fn put(
    db: &Db<'_>,
    key: ObjectKey,
    change: Change,
) -> impl Future<Output = Result<PutResponse, Error>> {
    db.put_row(key, None, NewValue::Typed(Box::new(change)), Precedence::Newest)
}

/// Repeats a request that has written nothing because its read is outdated, for example by a collection round.
pub(crate) async fn retry<T, F: Future<Output = Result<T, Error>>>(
    request: impl Fn() -> F,
) -> Result<T, Error> {
    let mut retries = 1..MAX_ATTEMPTS;
    loop {
        match request().await {
            Err(Error::Request(
                RequestError::LaterRound(_) | RequestError::Type(TypeError::Unsure),
            )) if retries.next().is_some() => {}
            outcome => return outcome,
        }
    }
}

/// The members that an update of a set or a map names.
fn names_in(update: &Update) -> Vec<Bytes> {
    match update {
        Update::Members(members) => members.keys().cloned().collect(),
        Update::Fields(fields) | Update::Scores(fields) => fields.keys().cloned().collect(),
        _ => Vec::new(),
    }
}

/// The change of one member's row. It is built when needed, since all of them would take much more memory than the update.
fn row_change(update: &Update, name: &Bytes) -> Change {
    let mut change = Change::default();
    match update {
        Update::Members(members) if members.get(name) == Some(&true) => {
            change.edits.push(Edit::Write(None, Cell::Member));
        }
        Update::Fields(fields) | Update::Scores(fields)
            if let Some(Some(field)) = fields.get(name) =>
        {
            change.push(None, field);
        }
        _ => change.edits.push(Edit::Clear(None)),
    }
    change
}

fn row_of(written: &PutResponse) -> ObjectState {
    written.row.as_ref().and_then(|row| ObjectState::decode(row).ok()).unwrap_or_default()
}
