//! Updates the rows of a typed object.
//!
//! ```text
//! a routine addition:  one command, for which the minting replica reads
//! any other update:    get the head with the named members -> check them -> one command
//! ```
//!
//! The write carries the state that was read, so the minting replica learns of any type, expiry or delete that
//! it missed. Without a read quorum, an add-only update is written blind, as if it were concurrent with all
//! others.

mod row_by_row;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use stator_core::feature::{DataFormat, Feature};
use stator_core::object::context::SealedContext;
use stator_core::object::{Amount, Cell, Container, ObjectKey, ObjectState};
use stator_core::protocol::request::{
    GetResponse, NewValue, Precedence, PutResponse, RequestError,
};
use stator_core::protocol::snapshot::MemberQuery;
use stator_core::quorum::{Level, QuorumMode, QuorumSettings};
use stator_core::ring::view::Suspicion;
use stator_core::time::{Stamp, WallTime};
use stator_core::types::{
    Basis, Change, Command, Document, Edit, Head, Kind, Removal, Rescoring, Score, Seen, TypeError,
    UNFINISHED, Update, check_tallies, member_value, was_confirmed, was_emptied,
};

use super::command::{self, CommandWriter, fits_one_command};
use super::{MAX_ATTEMPTS, TypedObject, read_rows, replace};
use crate::{Db, Error, Expiry, MEMBER_BYTES};

/// How long [`find_renewal`] waits while a node may be silent. The first increment of each rate limit's window waits that long.
const DOUBTFUL_PROBE_TIMEOUT: Duration = Duration::from_millis(25);

/// The result of an update. For a set or map, `before` and `after` contain only the members that the update
/// touches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpdateOutcome {
    /// The previous value. `None` if the object was absent or was not read.
    pub before: Option<Document>,
    /// The new value, as seen by the minting replicas.
    pub after: Option<Document>,
    /// The last acknowledgement, or `None` if nothing had to be written or the key is strong.
    pub ack: Option<PutResponse>,
}

impl UpdateOutcome {
    /// The counter's total, or 0 if it has since been deleted.
    pub fn sum(&self) -> Amount {
        if let Some(Document::Counter(sum)) = self.after { sum } else { Amount::default() }
    }
}

/// Executes an update. `expires_at` applies only if the update creates the object.
pub(crate) async fn update(
    db: &Db<'_>,
    key: &ObjectKey,
    update: &Update,
    expires_at: Option<WallTime>,
) -> Result<UpdateOutcome, Error> {
    let updater = Updater {
        db,
        key,
        update,
        expires_at,
        allows_plain: false,
        score_edits: ScoreEdits::Plain,
    };
    let is_clear = match update {
        // A field that is an empty collection doesn't exist either.
        Update::Set(Document::Map(fields)) => fields.values().all(Document::is_empty),
        Update::Set(document) => document.is_empty(),
        _ => false,
    };
    if db.has_commands() {
        let outcome = match update {
            Update::Set(document) if document.kind().container().is_some() => {
                Box::pin(replace::replace(db, key, document, expires_at)).await?
            }
            _ => updater.add_unread().await?,
        };
        if let Some(outcome) = outcome {
            return Ok(outcome);
        }
    }
    match update.kind().container().filter(|_| !is_clear) {
        Some(container) => Box::pin(retry(|| updater.update_members(container))).await,
        None => Box::pin(retry(|| updater.update_head(is_clear))).await,
    }
}

/// Inserts members like [`update`], but becomes the sibling of a plain value instead of failing.
pub(crate) async fn insert_as_sibling(
    db: &Db<'_>,
    key: &ObjectKey,
    container: Container,
    update: &Update,
    expires_at: Option<WallTime>,
) -> Result<UpdateOutcome, Error> {
    let updater =
        Updater { db, key, update, expires_at, allows_plain: true, score_edits: ScoreEdits::Plain };
    retry(|| updater.update_members(container)).await
}

/// The scores at which a trim may remove each member.
pub(crate) type ScoreBounds = BTreeMap<Bytes, RangeInclusive<Score>>;

/// Removes the members of a sorted set whose scores are within their bounds.
pub(crate) async fn trim(
    db: &Db<'_>,
    key: &ObjectKey,
    bounds: &ScoreBounds,
) -> Result<UpdateOutcome, Error> {
    let update = &Update::Scores(bounds.keys().map(|name| (name.clone(), None)).collect());
    db.prepare_update(key, update).await?;
    let updater = Updater {
        db,
        key,
        update,
        expires_at: None,
        allows_plain: false,
        score_edits: ScoreEdits::Trim(bounds),
    };
    retry(|| updater.update_members(Container::Sorted)).await
}

/// How each member's new score depends on its current one.
pub type Rescorings = BTreeMap<Bytes, Rescoring>;

/// Updates a sorted set. The members in `rescorings` get their scores from those instead.
pub(crate) async fn rescore(
    db: &Db<'_>,
    key: &ObjectKey,
    update: &Update,
    rescorings: &Rescorings,
    expires_at: Option<WallTime>,
) -> Result<UpdateOutcome, Error> {
    db.prepare_update(key, update).await?;
    let score_edits = ScoreEdits::Rescore(rescorings);
    let updater = Updater { db, key, update, expires_at, allows_plain: false, score_edits };
    retry(|| updater.update_members(Container::Sorted)).await
}

/// Checks each member against the limits of a row. Returns the size of the values that the update writes.
pub(super) fn check_members(db: &Db<'_>, key: &ObjectKey, update: &Update) -> Result<usize, Error> {
    let check = |name| {
        let change = row_change(update, &name);
        change.check()?;
        db.check_value(key.bucket(), change.bytes()).map(|()| change.bytes())
    };
    member_names(update).into_iter().map(check).sum()
}

pub(super) fn row_bytes(container: Container, names: &[Bytes], value_bytes: usize) -> usize {
    if container == Container::Set { 0 } else { names.len() * (MEMBER_BYTES / 2) + value_bytes }
}

/// Fails if [`insert_as_sibling`] would hit a limit, so that a put is refused before it deletes the old value. Returns
/// whether the update adds data.
pub(crate) async fn check_insertion(
    db: &Db<'_>,
    key: &ObjectKey,
    container: Container,
    update: &Update,
) -> Result<bool, Error> {
    let (names, value_bytes) = (member_names(update), check_members(db, key, update)?);
    if value_bytes == 0 {
        return Ok(false);
    }
    // Takes the same memory as the insertion will.
    let scope = db.budget.scope();
    let db = db.with_budget(&scope);
    scope.reserve(row_bytes(container, &names, value_bytes)).await?;
    let (object, _) = read_or_assume_unwritten(&db, key, container, &names, true).await?;
    check_replicas(&object).await.map(|()| true)
}

/// Sends an object's head to a write quorum, unchanged. Full replicas refuse it, whereas they would accept the removal
/// with which a replacement begins.
async fn check_replicas(object: &TypedObject<'_>) -> Result<(), Error> {
    if !object.reply.state.has_values() || !object.db.has_format(DataFormat::SECOND) {
        return Ok(());
    }
    match put(object.db, object.key.clone(), Change::confirmation(object.reply.seen())).await {
        Err(Error::Request(RequestError::Indeterminate { needed, acked })) => {
            Err(RequestError::NotEnoughReplicas { needed, reachable: acked }.into())
        }
        Err(error @ Error::Request(RequestError::DiskReserve)) => Err(error),
        // The replacement's first write reports any other cause.
        _ => Ok(()),
    }
}

/// Refuses a put of another type than the data that was written since its context was read, because the two can't merge.
pub(crate) async fn check_put_kind(
    db: &Db<'_>,
    key: &ObjectKey,
    context: &SealedContext,
    kind: Kind,
) -> Result<(), Error> {
    // The delete reports a malformed context.
    let Some(context) = context.parse_unverified() else { return Ok(()) };
    let (mut object, _) = read_or_assume_unwritten(db, key, Container::Map, &[], true).await?;
    object.head = Head::after_delete(&object.reply.state, &context);
    let found = object.head.live(db.now()).map(Document::kind);
    let has_members = |kind: Kind| kind.container().is_some();
    let conflicts =
        found.is_some_and(|found| found != kind && (has_members(found) || has_members(kind)));
    if conflicts && !object.is_empty_collection().await? {
        return Err(TypeError::WrongType { found, asked: kind }.into());
    }
    Ok(())
}

struct Updater<'a> {
    db: &'a Db<'a>,
    key: &'a ObjectKey,
    update: &'a Update,
    expires_at: Option<WallTime>,
    allows_plain: bool,
    score_edits: ScoreEdits<'a>,
}

/// The edits of a sorted set that depend on the scores at the minting replica.
#[derive(Clone, Copy)]
enum ScoreEdits<'a> {
    Plain,
    Trim(&'a ScoreBounds),
    Rescore(&'a Rescorings),
}

/// An update of members whose rows were read and checked.
struct CheckedUpdate<'a> {
    object: TypedObject<'a>,
    container: Container,
    update: &'a Update,
    names: Vec<Bytes>,
    /// The row of each name. Empty if they were not read.
    rows: Vec<Seen>,
    before: Option<Document>,
    /// The head's change, if the update adds data.
    head: Option<Change>,
}

impl<'a> Updater<'a> {
    /// Writes a routine addition in one step. Returns `None` if the update needs this node's checks; nothing was written
    /// then.
    async fn add_unread(&self) -> Result<Option<UpdateOutcome>, Error> {
        if !is_routine(self.update) {
            return Ok(None);
        }
        let is_sloppy = self.db.is_sloppy(self.key.bucket());
        let basis = if is_sloppy { Basis::UnreadOrBlind } else { Basis::Unread };
        let result = match self.update.kind().container() {
            None => self.add_unread_to_head(basis).await.map(Some),
            Some(container) => self.add_unread_members(container, basis).await,
        };
        match result {
            // For example, a collection of another type may be empty.
            Err(Error::Request(RequestError::Type(_) | RequestError::LaterRound(_))) => Ok(None),
            result => result,
        }
    }

    async fn add_unread_to_head(&self, basis: Basis) -> Result<UpdateOutcome, Error> {
        let mut change = Change { expires_at: self.expires_at, ..Change::default() };
        change.push(None, self.update);
        let command = Command { head: Some(change), basis, ..Command::default() };
        let (ack, receipt) = command::send(self.db, self.key, None, command).await?;
        let head = receipt.head.as_ref().ok_or(Error::UnexpectedResponse)?;
        let before = Head::from_state(&head.before).live(self.db.now()).cloned();
        Ok(UpdateOutcome { before, after: written_value(&head.after), ack: Some(ack) })
    }

    async fn add_unread_members(
        &self,
        container: Container,
        basis: Basis,
    ) -> Result<Option<UpdateOutcome>, Error> {
        let names = member_names(self.update);
        let value_bytes = check_members(self.db, self.key, self.update)?;
        if !fits_one_command(&names, value_bytes) || self.may_need_expiry() {
            return Ok(None);
        }
        self.db.budget.reserve(row_bytes(container, &names, value_bytes)).await?;
        let edits = vec![Edit::Write(None, Cell::Head(container))];
        let head = Change { keeps_rank: true, edits, ..Change::default() };
        let mut writer = CommandWriter::new(self.db, self.key, container, Some(head));
        writer.basis = basis;
        let row =
            |name: &Bytes| (self.key.member_key(container, name), row_change(self.update, name));
        writer.write_whole(names.iter().map(row).collect()).await?;
        Ok(Some(writer.into_outcome()))
    }

    async fn update_head(&self, is_clear: bool) -> Result<UpdateOutcome, Error> {
        let (object, _) = self.read(Container::Map, &[]).await?;
        let mut change = self.head_change(&object);
        let mut before = object.head.live(self.db.now()).cloned();
        if object.is_empty_collection().await? {
            if object.has_plain_value() && !matches!(self.update, Update::Set(_)) {
                return Err(TypeError::WrongType { found: None, asked: self.update.kind() }.into());
            }
            change.edits.push(Edit::Clear(None));
            before = None;
        } else if let Some(found) = before.as_ref().filter(|_| object.head.is_deleted)
            && !matches!(self.update, Update::Set(_))
        {
            // The delete has missed some members. The minting replica would take the collection for empty.
            let found = Some(found.kind());
            return Err(TypeError::WrongType { found, asked: self.update.kind() }.into());
        }
        if is_clear {
            change.edits.push(Edit::Clear(None));
        } else {
            change.push(None, self.update);
        }
        if let Some(since) = self.update.tally_since() {
            self.check_tallies(&change, since)?;
        }
        let ack = put(self.db, self.key.clone(), change).await?;
        let after = written_value(&written_row(&ack));
        Ok(UpdateOutcome { before, after, ack: Some(ack) })
    }

    async fn update_members(&self, container: Container) -> Result<UpdateOutcome, Error> {
        let is_replace = matches!(self.update, Update::Set(_));
        let update = match self.update {
            Update::Set(document) => &Update::with_members_of(document.clone()),
            other => other,
        };
        let (names, value_bytes) =
            (member_names(update), check_members(self.db, self.key, update)?);
        let adds_data = value_bytes > 0;
        // Reserve memory for the written rows, because the returned values are slices that keep them alive.
        self.db.budget.reserve(row_bytes(container, &names, value_bytes)).await?;
        // A replace raises the floor, which removes all old members, so their rows need not be read.
        let (mut object, rows) =
            self.read(container, if is_replace { &[] } else { &names }).await?;
        if !is_replace && (!self.allows_plain || object.head.live(self.db.now()).is_some()) {
            object = object.require_kind(update.kind()).await?;
        }
        let before = object.collect_members(container, &names, &rows);
        update.apply(before.clone())?;
        if let Some(since) = update.tally_since() {
            for (index, name) in names.iter().enumerate() {
                let seen = Some(rows.get(index).cloned().unwrap_or_default());
                self.check_tallies(&Change { seen, ..row_change(update, name) }, since)?;
            }
        }
        if !adds_data && before.is_none() {
            return Ok(UpdateOutcome::default());
        }
        let mut head = adds_data.then(|| self.collection_head_change(&object, container));
        if let Some(head) = head.as_mut().filter(|head| head.keeps_rank && before.is_none())
            && self.refills_with_new_expiry(&object, container).await
        {
            head.edits.insert(0, Edit::Write(None, Cell::Expiry(self.expires_at)));
        }
        let checked = CheckedUpdate { object, container, update, names, rows, before, head };
        // Only the old path gets here with a replacement, if the format has risen meanwhile.
        let outcome = if self.db.has_commands() && !is_replace {
            self.write_command(&checked).await?
        } else {
            self.write_row_by_row(&checked).await?
        };
        let object = checked.object;
        if outcome.after.is_none()
            && object.head.expires_at.is_some()
            && object.is_empty_collection().await.map_err(Error::after_write)?
        {
            match self.end_expiry(&object).await {
                // It may have expired or been deleted meanwhile.
                Ok(())
                | Err(Error::NotFound | Error::Request(RequestError::Type(TypeError::Unsure))) => {}
                Err(error) => return Err(error.after_write()),
            }
        }
        Ok(outcome)
    }

    async fn write_command(&self, checked: &CheckedUpdate<'_>) -> Result<UpdateOutcome, Error> {
        let CheckedUpdate { object, container, names, head, .. } = checked;
        let mut writer = CommandWriter::new(self.db, self.key, *container, head.clone());
        writer.floor = object.head.floor;
        let row = |index: usize| {
            let change = self.member_change(checked, index, object.head.floor);
            (self.key.member_key(*container, &names[index]), change)
        };
        writer.write_in_parts((0..names.len()).map(row)).await?;
        Ok(writer.into_outcome())
    }

    /// The change to the member with this index, without its [`Change::head_stamps`].
    fn member_change(&self, checked: &CheckedUpdate<'_>, index: usize, floor: Stamp) -> Change {
        let name = &checked.names[index];
        let unread = || Seen { generation: checked.object.reply.generation, ..Seen::default() };
        let seen = checked.rows.get(index).cloned().unwrap_or_else(unread);
        let change = match self.score_edits {
            ScoreEdits::Trim(bounds) => self.trim_change(&bounds[name], &seen.state, floor),
            ScoreEdits::Rescore(rescorings) if let Some(rescoring) = rescorings.get(name) => {
                Change { edits: vec![Edit::Rescore(*rescoring)], ..Change::default() }
            }
            _ => row_change(checked.update, name),
        };
        Change { seen: Some(seen), ..change }
    }

    async fn read(
        &self,
        container: Container,
        names: &[Bytes],
    ) -> Result<(TypedObject<'a>, Vec<Seen>), Error> {
        let allows_blind =
            is_add_only(self.update) && matches!(self.score_edits, ScoreEdits::Plain);
        read_or_assume_unwritten(self.db, self.key, container, names, allows_blind).await
    }

    /// Older replicas can't check a score, so in a mixed cluster the row that was read decides.
    fn trim_change(
        &self,
        bounds: &RangeInclusive<Score>,
        row: &ObjectState,
        floor: Stamp,
    ) -> Change {
        let edit = if self.db.node.view().all_support(Feature::ConditionalRemovals) {
            Some(Edit::Trim(bounds.clone()))
        } else {
            let score = member_value(row, floor).map(|value| Score::from_value(&value));
            score.is_some_and(|score| bounds.contains(&score)).then_some(Edit::Clear(None))
        };
        Change { edits: edit.into_iter().collect(), ..Change::default() }
    }

    /// Ends the expiry of an emptied collection, since members that are added later belong to a new one. Where it can, it
    /// marks the collection as deleted, so that a concurrent insertion keeps the expiry.
    async fn end_expiry(&self, object: &TypedObject<'_>) -> Result<(), Error> {
        let mut is_exact = self.db.has_commands() && !object.has_plain_value();
        if is_exact && !object.was_read_from_primaries() {
            // A single primary may have missed members, which the mark would put at risk.
            let strict = QuorumSettings { mode: Some(QuorumMode::Strict), ..self.db.quorum };
            let db = self.db.before_write().with_quorum(strict);
            match TypedObject::new(&db, self.key, object.reply.clone()).is_empty_collection().await
            {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(_) => is_exact = false,
            }
        }
        let removal = Removal::new(object.reply.seen(), self.db.now()).filter(|_| is_exact);
        match removal {
            Some(_) if object.head.is_deleted => Ok(()),
            Some(removal) => {
                let command = Command { is_delete: false, ..removal.into_command() };
                replace::finish_with_removal(self.db, self.key, command).await
            }
            None => self.reset_expiry(object).await.map(drop),
        }
    }

    /// Removes the expiry of an emptied collection, unless it was written since `object` was read. A refill sets its own,
    /// except in older releases.
    async fn reset_expiry(&self, object: &TypedObject<'_>) -> Result<PutResponse, Error> {
        if !self.db.has_format(DataFormat::SECOND) {
            return self.db.renew_typed(self.key, self.bucket_expiry()).await;
        }
        let edits = vec![Edit::Write(None, Cell::Expiry(None))];
        let change = Change { edits, keeps_rank: true, ..self.head_change(object) };
        let reply = put(self.db, self.key.clone(), change.clone()).await;
        self.retry_if_refused(self.key, &change, reply).await
    }

    /// Whether an insertion may have to give an emptied collection a new expiry.
    fn may_need_expiry(&self) -> bool {
        self.expires_at.is_some() || self.bucket_expiry().is_some()
    }

    fn bucket_expiry(&self) -> Option<WallTime> {
        self.db.expires_at(self.key.bucket(), Expiry::Default)
    }

    /// Whether the insertion refills an emptied collection of its own type, and needs another expiry than that has. Without
    /// a time to live, the last removal has already reset it, which saves the check for members.
    async fn refills_with_new_expiry(
        &self,
        object: &TypedObject<'_>,
        container: Container,
    ) -> bool {
        let may_need_expiry = !matches!(self.update, Update::Set(_))
            && self.may_need_expiry()
            && self.expires_at != object.head.expires_at
            && object.head.container(self.db.now()) == Some(container)
            // The members of a new collection, such as a replacement, may still be in flight.
            && was_confirmed(&object.reply.state, container);
        if !may_need_expiry {
            return false;
        }
        let is_empty = async |quorum| {
            let db = self.db.before_write().with_quorum(quorum);
            let object = TypedObject::new(&db, self.key, object.reply.clone());
            object.is_empty_collection().await == Ok(true)
        };
        // A sloppy quorum may have left a member on a single owner, and it would then expire.
        let all = QuorumSettings {
            r: Some(Level::All),
            mode: Some(QuorumMode::Strict),
            ..self.db.quorum
        };
        // But in a bucket with a time to live, that member's writer wanted an expiry too.
        let expects_expiry =
            self.bucket_expiry().is_some() && was_emptied(&object.reply.state, container);
        // And the mark of a restore ends no member's life.
        let is_harmless = expects_expiry || self.expires_at == Some(UNFINISHED);
        is_empty(self.db.quorum).await && (is_harmless || is_empty(all).await)
    }

    fn check_tallies(&self, change: &Change, since: WallTime) -> Result<(), TypeError> {
        check_tallies(change, since, self.db.dropped_at(self.key.bucket()))
    }

    fn head_change(&self, object: &TypedObject<'_>) -> Change {
        Change { seen: Some(object.reply.seen()), expires_at: self.expires_at, ..Change::default() }
    }

    /// The change to the head that precedes an insertion.
    fn collection_head_change(&self, object: &TypedObject<'_>, container: Container) -> Change {
        let mut change = self.head_change(object);
        let is_replace = matches!(self.update, Update::Set(_));
        change.keeps_rank = self.db.has_format(DataFormat::SECOND);
        // Clear only a live value. The minting replica removes an expired one itself, and keeps its siblings.
        let old = object.head.live(self.db.now());
        let is_retyped = old.is_some_and(|old| old.kind() != self.update.kind());
        // The confirmation normally removes the old type. But members that once lost to it must not return.
        let must_clear = || !change.keeps_rank || was_confirmed(&object.reply.state, container);
        if is_replace || is_retyped && must_clear() {
            change.edits.push(Edit::Clear(None));
        }
        change.edits.push(Edit::Write(None, Cell::Head(container)));
        change
    }

    /// Rereads a row and repeats its write once, if `reply` is a refusal that may pass.
    async fn retry_if_refused(
        &self,
        key: &ObjectKey,
        change: &Change,
        reply: Result<PutResponse, Error>,
    ) -> Result<PutResponse, Error> {
        let Err(Error::Request(RequestError::LaterRound(_) | RequestError::Overloaded)) = reply
        else {
            return reply;
        };
        // Keep the original generation, since the change is based on the head that was read earlier.
        let generation = change.seen.as_ref().and_then(|seen| seen.generation);
        let seen = Some(Seen { generation, ..self.db.get_row(key.clone()).await?.seen() });
        put(self.db, key.clone(), Change { seen, ..change.clone() }).await
    }
}

/// Reads the head and the members in `names`. If `allows_blind` is set and sloppy quorums reach too few replicas, treats all of
/// them as never written.
async fn read_or_assume_unwritten<'a>(
    db: &'a Db<'a>,
    key: &'a ObjectKey,
    container: Container,
    names: &[Bytes],
    allows_blind: bool,
) -> Result<(TypedObject<'a>, Vec<Seen>), Error> {
    let may_be_blind = allows_blind && db.is_sloppy(key.bucket());
    let reader = if may_be_blind { db.before_write() } else { db.clone() };
    let (mut head, rows) = match read_rows(&reader, key, container, names).await {
        Err(error) if may_be_blind && error.is_unavailable() => {
            let expired = Box::pin(read_if_expired(db, key)).await;
            (expired.unwrap_or_else(GetResponse::unwritten), Vec::new())
        }
        result => result?,
    };
    if !allows_blind {
        head.require_primary()?;
    }
    if head.may_miss_renewal(db.now()) {
        head = Box::pin(find_renewal(db, key)).await?.unwrap_or(head);
    }
    if db.waits_for_regions(key.bucket()) && head.has_expired(db.now()) {
        // Otherwise an update that fails in a cut-off region would erase a value that the others have renewed.
        Box::pin(db.before_write().confirm_row(key.clone(), head.seen())).await?;
    }
    Ok((TypedObject::new(db, key, head), rows))
}

/// A blind update is refused if the value has expired. With `w=1`, for example, a write quorum can still confirm that.
async fn read_if_expired(db: &Db<'_>, key: &ObjectKey) -> Option<GetResponse> {
    let reader = db.reading_write_quorum(key.bucket())?.probe();
    let read = reader.get_row(key.clone()).await.ok()?;
    read.may_miss_renewal(db.now()).then_some(read)
}

/// An update deletes an expired value for good, so a quorum's word is not enough. Returns the head if it turns out to be
/// alive. If a primary doesn't respond, a write quorum must: with `r=1`, even a failed update would erase a renewed value.
async fn find_renewal(db: &Db<'_>, key: &ObjectKey) -> Result<Option<GetResponse>, Error> {
    let all = QuorumSettings { r: Some(Level::All), mode: Some(QuorumMode::Strict), ..db.quorum };
    let is_any_silent = db.node.view().suspected.values().any(|state| *state == Suspicion::Doubted);
    let mut probe = db.probe();
    if is_any_silent {
        let timeout = probe.remaining().min(DOUBTFUL_PROBE_TIMEOUT);
        probe = probe.with_total_timeout(timeout);
    }
    let read = match probe.with_quorum(all).get_rows(key.clone(), Some(MemberQuery::All)).await {
        Err(error) if error.is_unavailable() => {
            let Some(reader) = db.reading_write_quorum(key.bucket()) else { return Ok(None) };
            reader.before_write().get_row(key.clone()).await?
        }
        result => result?,
    };
    Ok((!read.has_expired(db.now())).then_some(GetResponse { members: None, ..read }))
}

/// Whether an update can be applied without a read. A removal can't, since it affects only observed members.
fn is_add_only(update: &Update) -> bool {
    match update {
        Update::Members(members) => members.values().all(|is_inserted| *is_inserted),
        Update::Fields(fields) | Update::Scores(fields) => {
            fields.values().all(|field| match field {
                // Setting a register needs no read, because the last write wins.
                Some(Update::Set(Document::Register(_))) => true,
                Some(update) => is_add_only(update),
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

/// Whether an update only adds, and needs no check that the minting replica doesn't make: it has no tally, and no
/// nested set or map.
fn is_routine(update: &Update) -> bool {
    let is_routine_field = |field: &Option<Update>| {
        matches!(field, Some(Update::Set(Document::Register(_)) | Update::Add { .. }))
    };
    match update {
        Update::Add { .. } | Update::Min(_) | Update::Max(_) | Update::Observe(_) => true,
        Update::Members(members) => !members.is_empty() && is_add_only(update),
        Update::Fields(fields) | Update::Scores(fields) => {
            !fields.is_empty() && fields.values().all(is_routine_field)
        }
        Update::Tally(_) | Update::Set(_) => false,
    }
}

pub(crate) fn put(
    db: &Db<'_>,
    key: ObjectKey,
    change: Change,
) -> impl Future<Output = Result<PutResponse, Error>> {
    db.put_row(key, None, NewValue::Typed(Box::new(change)), Precedence::Newest)
}

/// Retries a request that was refused because its read became stale, for example after a collection round.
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

/// The names of the members that an update touches.
pub(super) fn member_names(update: &Update) -> Vec<Bytes> {
    match update {
        Update::Members(members) => members.keys().cloned().collect(),
        Update::Fields(fields) | Update::Scores(fields) => fields.keys().cloned().collect(),
        _ => Vec::new(),
    }
}

/// Builds the change for one member's row. Called lazily, since all changes together would need far more
/// memory than the update.
pub(super) fn row_change(update: &Update, name: &Bytes) -> Change {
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

/// The value that an update has left, even if it has expired since. Otherwise the last increment of a rate limit's window
/// would report 0.
fn written_value(head: &ObjectState) -> Option<Document> {
    Head::from_state(head).value
}

fn written_row(ack: &PutResponse) -> ObjectState {
    ack.row.as_ref().and_then(|row| ObjectState::decode(row).ok()).unwrap_or_default()
}
