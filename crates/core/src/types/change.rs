//! What the minting replica does to one row: it replaces entries that it has by new ones, each with a dot of its own.

use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::row::{Row, base};
use super::{Document, Head, Kind, MOST_ENTRIES, REMEMBERED, TypeError, Update, runs};
use crate::object::context::Context;
use crate::object::entry::{put_slot, take_slot};
use crate::object::fields::{Reader, put_bytes, put_number};
use crate::object::{
    Amount, Cell, ConflictRule, Container, Content, DecodeError, Entry, Generation, ObjectState,
    Sibling, Slot, Step, Writer,
};
use crate::time::{Stamp, WallTime};
use crate::version::Dot;

/// The most bytes of values in a row. Nodes send each other rows of at most 64 MiB, and a merge can double one.
const MOST_BYTES: usize = 32 << 20;
/// The most edits of one row. Each takes a pass over the row's entries.
const MAX_EDITS: usize = 8 * MOST_ENTRIES;
/// An upper bound for the encoded entry of a client that counts with an id.
const ID_BYTES: usize = 128;

/// A write to one row of a typed object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// What a quorum had of the row. The minting replica merges it first, so that the edits see all of it.
    pub seen: Option<Seen>,
    /// For the row of a member: the floor of its head, and the stamp that the head got from this update.
    pub within: Option<(Stamp, Stamp)>,
    /// When the object expires, if this change creates it.
    pub expires_at: Option<WallTime>,
    /// Whether counters must be whole numbers.
    pub is_whole: bool,
    pub edits: Vec<Edit>,
}

/// A state, and the collection round at which it was read (rule 13).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    pub round: u64,
    /// That of the bucket. The first shard checks it, so it is not sent on (rule 27).
    pub generation: Option<Generation>,
    pub state: ObjectState,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Removes what is in a slot; without one, everything in the row.
    Clear(Slot),
    /// Writes a cell. The total of a node's count is the amount to add.
    Write(Slot, Cell),
}

impl Edit {
    const fn slot(&self) -> &Slot {
        let (Self::Clear(slot) | Self::Write(slot, _)) = self;
        slot
    }
}

/// What the minting replica lends to a change.
pub struct Minter<'a> {
    /// Draws the next dot. All are of the same actor.
    pub dot: &'a mut dyn FnMut() -> Dot,
    /// At least two above all stamps in the row, which leaves room for a tombstone in between.
    pub stamp: Stamp,
    pub wall: WallTime,
}

impl Change {
    /// Deletes the object as a quorum has seen it.
    pub fn delete(seen: Seen) -> Self {
        Self { seen: Some(seen), edits: vec![Edit::Clear(None)], ..Self::default() }
    }

    /// Whether it continues a client's run of which the read has found no trace.
    pub fn continues_unseen_run(&self) -> bool {
        let Some(Seen { state, .. }) = &self.seen else { return false };
        let is_seen = |run| {
            state.entries().iter().any(|entry| match &entry.cell {
                Cell::Count(step) => step.run == run,
                Cell::Cleared { steps, .. } => steps.iter().any(|(step, _)| step.run == run),
                _ => false,
            })
        };
        self.edits.iter().any(|edit| matches!(edit, Edit::Write(_, Cell::Count(step)) if step.writer == Writer::Client && step.sequence > 1 && !is_seen(step.run)))
    }

    fn only_renews(&self) -> bool {
        matches!(self.edits[..], [Edit::Write(_, Cell::Expiry(_))])
    }

    /// Whether it gives a collection another type, and would remove a value that its read has not seen. For example, two
    /// clients find a set empty and increment its key: the second must read again, or it would undo the first.
    fn retypes_unseen_value(&self, state: &ObjectState, wall: WallTime) -> bool {
        let (Some(seen), [Edit::Clear(None), .., Edit::Write(None, cell)]) =
            (&self.seen, &self.edits[..])
        else {
            return false;
        };
        let values = state.entries().iter().filter(|it| it.cell.is_value()).map(|it| it.dot);
        let plain = state.siblings().iter().filter(|it| it.live(wall).is_some()).map(|it| it.dot);
        Head::of(&seen.state).container(wall).is_some_and(|old| *cell != Cell::Head(old))
            && values.chain(plain).any(|dot| !seen.state.vector().covers(dot))
    }

    /// Whether it would remove a value that has expired by `wall`, but not by the `undisputed` time (rule 25).
    pub fn removes_disputed(
        &self,
        state: &ObjectState,
        (wall, undisputed): (WallTime, WallTime),
    ) -> bool {
        if wall == undisputed || self.within.is_some() {
            return false;
        }
        let head = Head::of(state);
        let is_disputed = |it: &Sibling| it.live(wall).is_none() && it.live(undisputed).is_some();
        has_expired(&head, state, wall)
            && (!has_expired(&head, state, undisputed) || state.siblings().iter().any(is_disputed))
    }

    /// Adds the edits for an update of a slot, or of the whole row.
    pub fn push(&mut self, slot: Slot, update: &Update) {
        let cell = match update {
            Update::Add { amount, is_whole } => {
                self.is_whole |= is_whole;
                Cell::Count(Step { writer: Writer::Node, run: 0, sequence: 0, total: *amount })
            }
            Update::Tally(tally) => {
                // One client may count in several slots of a row.
                let run =
                    slot.as_ref().map_or(tally.writer, |it| xxh3_64_with_seed(it, tally.writer));
                Cell::Count(Step {
                    writer: Writer::Client,
                    run,
                    sequence: tally.sequence,
                    total: tally.total,
                })
            }
            Update::Min(number) => Cell::Min(*number),
            Update::Max(number) => Cell::Max(*number),
            Update::Observe(sketch) => Cell::Distinct(sketch.clone()),
            Update::Members(members) => {
                return self.edits.extend(members.iter().map(|(name, is_inserted)| {
                    let slot = Some(name.clone());
                    if *is_inserted { Edit::Write(slot, Cell::Member) } else { Edit::Clear(slot) }
                }));
            }
            Update::Fields(fields) | Update::Scores(fields) => {
                for (name, update) in fields {
                    match update {
                        Some(update) => self.push(Some(name.clone()), update),
                        None => self.edits.push(Edit::Clear(Some(name.clone()))),
                    }
                }
                return;
            }
            Update::Set(document) => {
                self.edits.push(Edit::Clear(slot.clone()));
                match document {
                    Document::Counter(amount) => {
                        // The start is a register, so that two of them don't add up.
                        self.edits.push(Edit::Write(
                            slot.clone(),
                            Cell::Register(amount.to_string().into()),
                        ));
                        return self.push(slot, &Update::add(Amount::default()));
                    }
                    Document::Set(_) | Document::Sorted(_) | Document::Map(_) => {
                        return self.push(slot, &Update::with_members_of(document.clone()));
                    }
                    Document::Register(bytes) => Cell::Register(bytes.clone()),
                    Document::Flag(is_on) => Cell::Flag(*is_on),
                    Document::Min(number) => Cell::Min(*number),
                    Document::Max(number) => Cell::Max(*number),
                    Document::Distinct(sketch) => Cell::Distinct(sketch.clone()),
                }
            }
        };
        self.edits.push(Edit::Write(slot, cell));
    }

    /// The size of the values that it stores; 0 if it only removes.
    pub fn bytes(&self) -> usize {
        let bytes = |edit: &Edit| if let Edit::Write(_, cell) = edit { cell.bytes() } else { 0 };
        self.edits.iter().map(bytes).sum()
    }

    /// Refuses a change that is too large for any row, before its edits take their time.
    pub fn check(&self) -> Result<(), TypeError> {
        // The edits of one slot are adjacent.
        let writes = |edits: &&[Edit]| edits.iter().any(|edit| matches!(edit, Edit::Write(..)));
        let slots = self.edits.chunk_by(|a, b| a.slot() == b.slot()).filter(writes);
        if self.edits.len() > MAX_EDITS || slots.count() > MOST_ENTRIES {
            return Err(TypeError::Full);
        }
        Ok(())
    }

    /// Applies the change to a row into which [`Self::seen`] was merged. After an error the state must be dropped.
    pub fn apply(&self, state: &mut ObjectState, minter: Minter<'_>) -> Result<(), TypeError> {
        self.check()?;
        let wall = minter.wall;
        let before = size(state, wall);
        let upto = state.newest_stamp();
        // A late update that meets entries from after a delete is after that delete, too.
        let sinces = state.entries().iter().map(|entry| entry.since);
        let since =
            self.within.map_or(Stamp::default(), |(_, since)| sinces.fold(since, Stamp::max));
        let mut row = Editor { change: self, state, minter, upto, since };
        match self.within {
            Some((floor, _)) => row.prepare_member(floor),
            None => row.prepare_head()?,
        }
        for edit in &self.edits {
            let done = match edit {
                Edit::Clear(slot) => {
                    row.clear(slot.as_ref());
                    Ok(())
                }
                Edit::Write(slot, cell) => row.write(slot, cell.clone()),
            };
            // This replica alone may be behind.
            done.map_err(|error| if self.seen.is_none() { TypeError::Unsure } else { error })?;
        }
        let (entries, bytes) = size(state, wall);
        let is_full = entries > MOST_ENTRIES.max(before.0) || bytes > MOST_BYTES.max(before.1);
        if is_full { Err(TypeError::Full) } else { Ok(()) }
    }

    /// Leaves a marker where a plain write has replaced entries. `before` are those that the row had.
    pub fn mark_overwritten(
        state: &mut ObjectState,
        (before, context): (Vec<Entry>, &Context),
        minter: Minter<'_>,
    ) {
        let is_gone = |old: &Entry| !state.entries().iter().any(|kept| kept.dot == old.dot);
        let gone: Vec<Entry> = before.into_iter().filter(is_gone).collect();
        // Where the last write wins, its own stamp deletes the members.
        let has_members = context.is_typed && state.rule() == ConflictRule::Siblings;
        if has_members
            || gone.iter().any(|it| it.cell.is_marker() || matches!(it.cell, Cell::Count(_)))
        {
            Editor {
                change: &Self::default(),
                state,
                minter,
                upto: context.stamp,
                since: Stamp::default(),
            }
            .mark(None, gone, context.stamp);
        }
    }

    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(u8::from(self.seen.is_some()));
        if let Some(Seen { round, state, .. }) = &self.seen {
            put_number(&mut out, *round);
            put_bytes(&mut out, &state.encode());
        }
        out.put_u8(u8::from(self.within.is_some()));
        if let Some((floor, since)) = self.within {
            out.put_u64(floor.to_bits());
            out.put_u64(since.to_bits());
        }
        put_number(&mut out, self.expires_at.map_or(0, |at| at.as_millis().saturating_add(1)));
        out.put_u8(u8::from(self.is_whole));
        put_number(&mut out, self.edits.len() as u64);
        for edit in &self.edits {
            put_slot(&mut out, edit.slot().as_ref());
            out.put_u8(u8::from(matches!(edit, Edit::Write(..))));
            if let Edit::Write(_, cell) = edit {
                cell.put(&mut out);
            }
        }
        out.freeze()
    }

    pub fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(encoded);
        let mut change = Self::default();
        if reader.flag()? {
            let round = reader.number()?;
            change.seen = Some(Seen {
                round,
                generation: None,
                state: ObjectState::decode(&reader.bytes()?)?,
            });
        }
        if reader.flag()? {
            change.within =
                Some((Stamp::from_bits(reader.fixed()?), Stamp::from_bits(reader.fixed()?)));
        }
        change.expires_at = reader.number()?.checked_sub(1).map(WallTime::from_millis);
        change.is_whole = reader.flag()?;
        for _ in 0..reader.count(2)? {
            let slot = take_slot(&mut reader)?;
            let cell = reader.flag()?.then(|| Cell::take(&mut reader)).transpose()?;
            change.edits.push(match cell {
                Some(cell) => Edit::Write(slot, cell),
                None => Edit::Clear(slot),
            });
        }
        reader.end()?;
        Ok(change)
    }
}

/// Whether a head has a typed value that has expired or, without one, only plain values that have.
fn has_expired(head: &Head, state: &ObjectState, at: WallTime) -> bool {
    head.has_any_value(state) && head.expiry_of_row(state).is_some_and(|expiry| expiry <= at)
}

/// The head after a collection round has deleted its expired value. Its floor deletes the members.
pub fn without_expired(
    mut state: ObjectState,
    wall: WallTime,
    mut mint: impl FnMut() -> Dot,
) -> ObjectState {
    let (head, upto) = (Head::of(&state), state.newest_stamp());
    assert!(has_expired(&head, &state, wall), "a round deletes only expired values");
    let minter = Minter { dot: &mut mint, stamp: Stamp::mint(wall, [upto]).next(), wall };
    let (change, since) = (&Change::default(), Stamp::default());
    Editor { change, state: &mut state, minter, upto, since }.remove_expired(&head);
    state
}

/// How many entries clients have put into a row, and the size of their values. An id that can't be repeated any more counts
/// only by its size, since no collection round folds it while a node is down. So does one that a marker remembers.
fn size(state: &ObjectState, wall: WallTime) -> (usize, usize) {
    let is_of_nodes =
        |cell: &Cell| matches!(cell, Cell::Count(step) if step.writer != Writer::Client);
    let values = state.entries().iter().filter(|it| it.cell.is_value() && !is_of_nodes(&it.cell));
    let is_id = |entry: &Entry| matches!(entry.cell, Cell::Count(_));
    let is_old_id = |entry: &&Entry| is_id(entry) && entry.stamp.wall().after(REMEMBERED) <= wall;
    let bytes = |entry: &Entry| {
        let value = if is_id(entry) { ID_BYTES } else { entry.cell.bytes() };
        value + entry.slot.as_ref().map_or(0, Bytes::len)
    };
    let deleted_ids =
        runs::deleted(state).filter(|(step, _)| step.writer == Writer::Client).count();
    let entries = values.clone().filter(|entry| !is_old_id(entry)).count();
    (entries, values.map(bytes).sum::<usize>() + deleted_ids * ID_BYTES)
}

/// A row while a change is applied.
struct Editor<'a, 'm> {
    change: &'a Change,
    state: &'a mut ObjectState,
    minter: Minter<'m>,
    /// The newest stamp that the change has seen.
    upto: Stamp,
    /// For new entries.
    since: Stamp,
}

impl Editor<'_, '_> {
    fn row(&self) -> Row<'_> {
        Row::of(self.state, self.change.within.map(|(floor, _)| floor))
    }

    /// Removes the entries that were deleted with the whole object. A client may continue its run, which needs a marker.
    fn prepare_member(&mut self, floor: Stamp) {
        let mut gone = self.state.take_entries(|it| it.cell.is_value() && it.since <= floor);
        gone.retain(|it| matches!(it.cell, Cell::Count(step) if step.writer == Writer::Client));
        if !gone.is_empty() {
            gone.extend(self.state.take_entries(|it| it.cell.is_marker() && it.slot.is_none()));
            // Entries above the floor stay.
            self.mark(None, gone, Stamp::default());
        }
    }

    /// Removes what has expired or is left of an earlier value.
    fn prepare_head(&mut self) -> Result<(), TypeError> {
        let (head, wall) = (Head::of(self.state), self.minter.wall);
        let has_expired = has_expired(&head, self.state, wall);
        if has_expired && self.change.seen.is_none() {
            // This replica may have missed a later expiry.
            return Err(TypeError::Unsure);
        }
        if self.change.only_renews()
            && head.live(wall).is_none()
            && (has_expired || !self.state.has_values())
        {
            // The writer's read has found a value, and a timely renewal may still be on its way.
            return Err(TypeError::Unsure);
        }
        if self.change.retypes_unseen_value(self.state, wall) {
            return Err(TypeError::Unsure);
        }
        if has_expired {
            self.remove_expired(&head);
        } else if head.value.is_none() {
            self.state.take_entries(|entry| matches!(entry.cell, Cell::Expiry(_)));
        }
        self.state.drop_tombstones();
        Ok(())
    }

    /// Ends the head's value. Plain values beside it stay until they expire themselves.
    fn remove_expired(&mut self, head: &Head) {
        if self.state.rule() == ConflictRule::LastWriteWins {
            return self.clear(None);
        }
        let separate = head.separate_siblings(self.state);
        let living: Vec<Dot> =
            separate.filter(|it| it.live(self.minter.wall).is_some()).map(|it| it.dot).collect();
        self.state.keep_siblings(&living);
        self.clear_entries(None);
    }

    fn clear_entries(&mut self, slot: Option<&Bytes>) {
        let gone = self.state.take_entries(|entry| slot.is_none() || entry.slot.as_ref() == slot);
        let is_head = self.change.within.is_none();
        let needs_marker =
            |it: &Entry| is_head || matches!(it.cell, Cell::Count(_) | Cell::Cleared { .. });
        if gone.iter().any(needs_marker) {
            self.mark(slot.cloned(), gone, self.upto);
        }
    }

    fn clear(&mut self, slot: Option<&Bytes>) {
        self.clear_entries(slot);
        if slot.is_none() && self.state.siblings().iter().any(|it| it.content != Content::Tombstone)
        {
            // Just above the plain value, so that it undoes nothing that others write meanwhile.
            let stamp = self.state.overwritten_upto().unwrap_or_default().next();
            let tombstone =
                Sibling { dot: (self.minter.dot)(), stamp, content: Content::Tombstone };
            let seen = Context { vector: self.state.vector().clone(), ..Context::default() };
            self.state.write_beside_entries(&seen, tombstone);
            self.state.drop_tombstones();
        }
    }

    /// Adds the marker of a delete that has removed these entries. It takes over from the markers among them.
    fn mark(&mut self, slot: Slot, gone: Vec<Entry>, mut upto: Stamp) {
        let mut steps = Vec::new();
        for entry in gone {
            match entry.cell {
                Cell::Count(step) => steps.push((step, self.minter.stamp)),
                Cell::Cleared { upto: theirs, steps: older } => {
                    upto = upto.max(theirs);
                    steps.extend(older);
                }
                _ => {}
            }
        }
        let (dot, steps) = ((self.minter.dot)(), runs::continuable(steps, self.state));
        self.add(dot, Stamp::default(), slot, Cell::Cleared { upto, steps });
    }

    fn write(&mut self, slot: &Slot, cell: Cell) -> Result<(), TypeError> {
        let (dot, is_head) = ((self.minter.dot)(), self.change.within.is_none());
        let mut since = self.since;
        let number = base(self.state).map(|(_, number)| number);
        let found = self.row().value_at(slot.as_ref(), number);
        let has_plain = self.state.siblings().iter().any(|it| it.live(self.minter.wall).is_some());
        let is_in_slot = |entry: &Entry| entry.slot == *slot;
        let Some(asked) = kind_of(&cell) else {
            if found.is_some() {
                self.state.take_entries(|entry| matches!(entry.cell, Cell::Expiry(_)));
                self.add(dot, since, None, cell);
            }
            return Ok(());
        };
        if found.is_none() && has_plain && (asked != Kind::Counter || number.is_none()) {
            let wrong = TypeError::WrongType { found: None, asked };
            return Err(if asked == Kind::Counter { TypeError::NotANumber } else { wrong });
        }
        if is_head && found.is_none() && !has_plain && self.change.expires_at.is_some() {
            let dot = (self.minter.dot)();
            self.add(dot, since, None, Cell::Expiry(self.change.expires_at));
        }
        let cell = match (cell, found) {
            (Cell::Count(new), found) => {
                let found = found.or(number.map(Document::Counter));
                let amount = if new.writer == Writer::Node { new.total } else { Amount::default() };
                Update::Add { amount, is_whole: self.change.is_whole }.apply(found)?;
                let is_continued = |entry: &Entry| match entry.cell {
                    Cell::Count(old) if new.writer == Writer::Node => {
                        old.writer == Writer::Node
                            && entry.dot.actor == dot.actor
                            && is_in_slot(entry)
                    }
                    Cell::Count(old) => old.run == new.run,
                    _ => false,
                };
                let earlier = self.state.take_entries(is_continued);
                // A run that a delete of the whole map has seen stays deleted, whoever goes on with it meanwhile.
                since = earlier.iter().map(|entry| entry.since).min().unwrap_or(since);
                Cell::Count(runs::next_step(new, runs::id(dot, slot.as_ref()), &earlier))
            }
            (_, Some(found)) if found.kind() != asked => {
                return Err(TypeError::WrongType { found: Some(found.kind()), asked });
            }
            (cell, found) => {
                self.state
                    .take_entries(|entry| is_in_slot(entry) && kind_of(&entry.cell) == Some(asked));
                match (cell, found) {
                    (Cell::Min(new), Some(Document::Min(old))) => Cell::Min(new.min(old)),
                    (Cell::Max(new), Some(Document::Max(old))) => Cell::Max(new.max(old)),
                    (Cell::Distinct(new), Some(Document::Distinct(old))) => {
                        Cell::Distinct(old.union(&new))
                    }
                    (cell, _) => cell,
                }
            }
        };
        self.add(dot, since, slot.clone(), cell);
        Ok(())
    }

    fn add(&mut self, dot: Dot, since: Stamp, slot: Slot, cell: Cell) {
        self.state.add_entry(Entry { dot, stamp: self.minter.stamp, since, slot, cell });
    }
}

/// The type that a cell gives its slot; none for a note.
const fn kind_of(cell: &Cell) -> Option<Kind> {
    Some(match cell {
        Cell::Count(_) => Kind::Counter,
        Cell::Register(_) => Kind::Register,
        Cell::Flag(_) | Cell::Member => Kind::Flag,
        Cell::Min(_) => Kind::Min,
        Cell::Max(_) => Kind::Max,
        Cell::Distinct(_) => Kind::Distinct,
        Cell::Head(Container::Set) => Kind::Set,
        Cell::Head(Container::Sorted) => Kind::Sorted,
        Cell::Head(Container::Map) => Kind::Map,
        Cell::Expiry(_) | Cell::Cleared { .. } => return None,
    })
}
