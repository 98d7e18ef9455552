//! Computes a row's value from its entries.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use smallvec::SmallVec;

use super::counter_base::counter_base;
use super::expiry::{self, Predecessor, Setting};
use super::{Document, head_rank};
use crate::object::context::Context;
use crate::object::{
    Amount, Cell, ConflictRule, Container, Content, CounterStep, Entry, ObjectState, Sibling,
    Sketch, Writer,
};
use crate::time::{Stamp, WallTime};

/// Few rows have more entries, so computing a value rarely allocates.
const INLINE_ENTRIES: usize = 8;

type Entries<'a> = SmallVec<[&'a Entry; INLINE_ENTRIES]>;

/// A row's entries, with the delete state that determines which of them are live.
pub(super) struct Row<'a> {
    entries: &'a [Entry],
    /// For a member's row: entries whose `since` is at most this stamp were deleted with the whole object.
    floor: Option<Stamp>,
    /// With last-write-wins, the plain value.
    put: Option<&'a Sibling>,
    siblings: &'a [Sibling],
    /// With last-write-wins, the stamp of the plain value or tombstone.
    overwritten_up_to: Stamp,
    /// The last step of each run that a delete has seen.
    cleared: BTreeMap<u64, CounterStep>,
    predecessor: Option<Predecessor>,
}

impl<'a> Row<'a> {
    pub(super) fn new(state: &'a ObjectState, floor: Option<Stamp>) -> Self {
        let mut cleared = BTreeMap::new();
        let mut has_creation = false;
        for entry in state.entries() {
            match &entry.cell {
                Cell::Created(_) => has_creation = true,
                Cell::Cleared { steps, .. } => {
                    for (step, _) in steps {
                        keep_last(&mut cleared, *step);
                    }
                }
                // The client may have continued this run at a replica that was missing the entry.
                Cell::Count(step)
                    if step.writer == Writer::Client && Some(entry.since) <= floor =>
                {
                    keep_last(&mut cleared, *step);
                }
                _ => {}
            }
        }
        let put = state.siblings().first().filter(|_| state.rule() == ConflictRule::LastWriteWins);
        let overwritten_up_to = state.overwritten_up_to().unwrap_or_default();
        let siblings = state.siblings();
        let predecessor = has_creation.then(|| Predecessor::find(state)).flatten();
        let entries = state.entries();
        if let Some(old) = &predecessor {
            // A client may have continued its run in the new value.
            for entry in entries.iter().filter(|entry| old.has_entry(entry)) {
                if let Cell::Count(step) = entry.cell {
                    keep_last(&mut cleared, step);
                }
            }
        }
        Self { entries, floor, put, siblings, overwritten_up_to, cleared, predecessor }
    }

    pub(super) const fn predecessor(&self) -> Option<&Predecessor> {
        self.predecessor.as_ref()
    }

    /// The newest stamp that a delete of this slot has seen.
    pub(super) fn cleared_upto(&self, slot: Option<&Bytes>) -> Stamp {
        let markers =
            self.entries.iter().filter(|entry| entry.slot.is_none() || entry.slot.as_ref() == slot);
        let stamps = markers.filter_map(|entry| match entry.cell {
            Cell::Cleared { up_to, .. } => Some(up_to),
            _ => None,
        });
        stamps.max().unwrap_or_default()
    }

    /// Whether an entry contributes to the row's value.
    pub(super) fn is_live(&self, entry: &Entry) -> bool {
        let is_cleared = |step: &CounterStep| {
            self.cleared.get(&step.run).is_some_and(|cleared| cleared.sequence >= step.sequence)
                // A delete may have seen the original runs but not their folded sum.
                || step.writer == Writer::Folded && entry.stamp <= self.cleared_upto(entry.slot.as_ref())
        };
        entry.cell.is_value()
            && self.floor.is_none_or(|floor| entry.since > floor)
            && !self.predecessor().is_some_and(|old| old.has_entry(entry))
            && match &entry.cell {
                Cell::Count(step) => !is_cleared(step),
                Cell::Head(_) => !self.put.is_some_and(|put| head_rank::loses_to(entry, put)),
                _ => true,
            }
    }

    pub(super) fn live_entries(&self) -> impl Iterator<Item = &'a Entry> {
        self.entries.iter().filter(|entry| self.is_live(entry))
    }

    /// The amount that these entries add to a counter: each run's last total, minus the part that a delete
    /// has seen.
    pub(super) fn sum(&self, entries: impl Iterator<Item = &'a Entry>) -> Option<Amount> {
        let mut steps: SmallVec<[&CounterStep; INLINE_ENTRIES]> = entries
            .filter_map(|entry| if let Cell::Count(step) = &entry.cell { Some(step) } else { None })
            .collect();
        steps.sort_unstable_by_key(|step| (step.run, Reverse((step.sequence, step.total))));
        steps.dedup_by_key(|step| step.run);
        let cleared = |run| self.cleared.get(&run).map_or(Amount::default(), |step| step.total);
        (!steps.is_empty()).then(|| steps.iter().map(|step| step.total - cleared(step.run)).sum())
    }

    /// The value of the whole row. `base` is a counter's starting amount, taken from a plain value.
    pub(super) fn value(&self, base: Option<Amount>) -> Option<Document> {
        let mut own_entries = Entries::new();
        let mut slots: BTreeMap<&Bytes, Entries<'_>> = BTreeMap::new();
        for entry in self.live_entries() {
            match &entry.slot {
                None => own_entries.push(entry),
                Some(name) => slots.entry(name).or_default().push(entry),
            }
        }
        let top_level = self.merge_slot(self.without_unconfirmed(own_entries), base);
        if slots.is_empty() {
            return top_level.or_else(|| self.deleted_type().map(Document::empty));
        }
        let mut members = BTreeSet::new();
        let mut fields = BTreeMap::new();
        for (name, entries) in slots {
            if entries.iter().all(|entry| entry.cell == Cell::Member) {
                members.insert(name.clone());
            } else {
                fields.extend(self.merge_slot(entries, None).map(|value| (name.clone(), value)));
            }
        }
        let nested = [Document::Set(members), Document::Map(fields)];
        top_level
            .into_iter()
            .chain(nested.into_iter().filter(|value| !value.is_empty()))
            .max_by_key(Document::kind)
    }

    /// The type that an exact delete has left, unless the row has a typed or plain value.
    fn deleted_type(&self) -> Option<Container> {
        let deleted = self.entries.iter().filter_map(|entry| match entry.cell {
            Cell::Deleted(container) => Some((entry.stamp, container)),
            _ => None,
        });
        let (_, container) = deleted.max()?;
        let has_value = self.live_entries().next().is_some()
            || self.siblings.iter().any(|sibling| sibling.content != Content::Tombstone);
        (!has_value).then_some(container)
    }

    /// Omits unconfirmed heads, unless there is nothing else.
    fn without_unconfirmed(&self, mut entries: Entries<'a>) -> Entries<'a> {
        let floor = self.head_floor();
        if !entries.iter().all(|entry| head_rank::is_unconfirmed(entry, floor)) {
            entries.retain(|entry| !head_rank::is_unconfirmed(entry, floor));
        }
        entries
    }

    /// See [`Head::floor`].
    fn head_floor(&self) -> Stamp {
        let expired_up_to = self.predecessor().map(|old| old.floor).unwrap_or_default();
        self.overwritten_up_to.max(self.cleared_upto(None)).max(expired_up_to)
    }

    /// The value of one slot.
    pub(super) fn value_at(&self, slot: Option<&Bytes>, base: Option<Amount>) -> Option<Document> {
        if slot.is_none() {
            return self.value(base);
        }
        let entries = self.live_entries().filter(|entry| entry.slot.as_ref() == slot);
        self.merge_slot(entries.collect(), None)
    }

    /// Merges the entries of one slot into a value.
    fn merge_slot(&self, mut entries: Entries<'a>, base: Option<Amount>) -> Option<Document> {
        let sum = self.sum(entries.iter().copied());
        entries.retain(|entry| !matches!(entry.cell, Cell::Count(_)));
        entries.sort_unstable_by_key(|entry| (entry.stamp, entry.tie, entry.dot));
        let values = entries.iter().filter_map(|entry| match &entry.cell {
            Cell::Register(bytes) => Some(Document::Register(bytes.clone())),
            Cell::Flag(is_on) => Some(Document::Flag(*is_on)),
            Cell::Member => Some(Document::Flag(true)),
            Cell::Min(number) => Some(Document::Min(*number)),
            Cell::Max(number) => Some(Document::Max(*number)),
            Cell::Distinct(sketch) => Some(Document::Distinct(sketch.clone())),
            Cell::Head(container) => Some(Document::empty(*container)),
            Cell::Count(_)
            | Cell::Expiry(_)
            | Cell::Created(_)
            | Cell::Cleared { .. }
            | Cell::Deleted(_) => None,
        });
        let value = values.reduce(|older, newer| match (older, newer) {
            (Document::Flag(a), Document::Flag(b)) => Document::Flag(a || b),
            (Document::Min(a), Document::Min(b)) => Document::Min(a.min(b)),
            (Document::Max(a), Document::Max(b)) => Document::Max(a.max(b)),
            (Document::Distinct(a), Document::Distinct(b)) => {
                Document::Distinct(Sketch::union(&a, &b))
            }
            (older, newer) if older.kind() > newer.kind() => older,
            (_, newer) => newer,
        });
        let Some(sum) = sum else { return value };
        let base = match &value {
            None => Some(base.unwrap_or_default()),
            Some(Document::Register(text)) => Amount::parse(text),
            Some(_) => None,
        };
        base.map(|base| Document::Counter(base + sum)).or(value)
    }
}

fn keep_last(runs: &mut BTreeMap<u64, CounterStep>, step: CounterStep) {
    let last = runs.entry(step.run).or_insert(step);
    if (step.sequence, step.total) > (last.sequence, last.total) {
        *last = step;
    }
}

/// The value of a member's row, given its head's floor. A set member's value is a flag.
pub fn member_value(state: &ObjectState, floor: Stamp) -> Option<Document> {
    Row::new(state, Some(floor)).value(None)
}

/// The interpreted contents of the row under an object's own key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// The typed value, even if it has expired. Sets and maps don't include their members.
    pub value: Option<Document>,
    pub expires_at: Option<WallTime>,
    /// Members whose `since` is at most this stamp are deleted.
    pub floor: Stamp,
    /// Whether the value is only the type that an exact delete has left. It has no members, unless that delete missed some.
    pub is_deleted: bool,
}

impl Head {
    pub fn from_state(state: &ObjectState) -> Self {
        Self::with_expiry(state).0
    }

    /// The head, and the setting from which it has its expiry.
    pub(super) fn with_expiry(state: &ObjectState) -> (Self, Option<Setting<'_>>) {
        if state.entries().is_empty() {
            let floor = state.overwritten_up_to().unwrap_or_default();
            return (Self { floor, ..Self::default() }, None);
        }
        let (row, base) = (Row::new(state, None), counter_base(state));
        let value = row.value(base.map(|base| base.amount));
        let container = value.as_ref().and_then(|value| value.kind().container());
        let base = base.filter(|_| matches!(value, Some(Document::Counter(_))));
        let setting = value.as_ref().and_then(|_| expiry::of_value(state, &row, container, base));
        let expires_at = setting.and_then(|setting| setting.expires_at);
        let is_deleted = container.is_some() && row.deleted_type().is_some();
        (Self { value, expires_at, floor: row.head_floor(), is_deleted }, setting)
    }

    /// The [`Self::floor`] alone, which is cheaper than the value.
    pub fn floor_of(state: &ObjectState) -> Stamp {
        Row::new(state, None).head_floor()
    }

    /// The head that a delete with this context would leave.
    pub fn after_delete(state: &ObjectState, context: &Context) -> Self {
        if state.rule() == ConflictRule::LastWriteWins {
            return Self::default();
        }
        let mut state = state.clone();
        state.take_entries(|entry| context.covers(entry.dot) && !entry.cell.is_marker());
        let head = Self::from_state(&state);
        Self { floor: head.floor.max(context.stamp), ..head }
    }

    /// Whether the row has a typed or plain value, even an expired one. Increments cancelled by a delete
    /// marker don't count.
    pub fn has_any_value(&self, state: &ObjectState) -> bool {
        self.value.is_some()
            || state.siblings().iter().any(|sibling| sibling.content != Content::Tombstone)
    }

    /// When the typed value expires or, if there is no typed value, when the last plain value expires.
    pub fn row_expiry(&self, state: &ObjectState) -> Option<WallTime> {
        if self.value.is_some() { self.expires_at } else { state.last_expiry() }
    }

    /// Whether the row has a value, and its [`Self::row_expiry`] has passed.
    pub fn has_row_expired(&self, state: &ObjectState, at: WallTime) -> bool {
        self.has_any_value(state) && self.row_expiry(state).is_some_and(|expiry| expiry <= at)
    }

    /// The siblings that are independent of the typed value, excluding a counter's base and any siblings that
    /// lose under last-write-wins.
    pub fn independent_siblings<'a>(
        &self,
        state: &'a ObjectState,
    ) -> impl Iterator<Item = &'a Sibling> {
        let base_value =
            counter_base(state).filter(|_| matches!(self.value, Some(Document::Counter(_))));
        let is_outranked = self.value.is_some() && state.rule() == ConflictRule::LastWriteWins;
        let predecessor = Predecessor::find(state);
        let is_base = move |sibling: &Sibling| {
            base_value.is_some_and(|base| base.includes(sibling))
                || predecessor.as_ref().is_some_and(|old| old.has_sibling(sibling))
        };
        state.siblings().iter().filter(move |sibling| !is_outranked && !is_base(sibling))
    }

    /// Whether the value is a counter that counts from this sibling.
    pub(super) fn is_base(&self, state: &ObjectState, sibling: &Sibling) -> bool {
        matches!(self.value, Some(Document::Counter(_)))
            && counter_base(state).is_some_and(|base| base.includes(sibling))
    }

    /// Whether readers see a plain value at time `at`, independent of the typed value.
    pub fn has_plain_value(&self, state: &ObjectState, at: WallTime) -> bool {
        self.independent_siblings(state).any(|sibling| sibling.live(at).is_some())
    }

    pub fn has_expired(&self, at: WallTime) -> bool {
        self.expires_at.is_some_and(|expiry| expiry <= at)
    }

    pub fn live(&self, at: WallTime) -> Option<&Document> {
        self.value.as_ref().filter(|_| !self.has_expired(at))
    }

    /// The object's container type, if it is a live set or map at time `at`.
    pub fn container(&self, at: WallTime) -> Option<Container> {
        self.live(at)?.kind().container()
    }

    /// Like [`Self::container`], but also if the collection has expired.
    pub fn stored_container(&self) -> Option<Container> {
        self.value.as_ref()?.kind().container()
    }

    /// Converts the state for clients of plain objects, replacing all entries with a single sibling that
    /// holds `content`.
    pub fn to_plain_state(&self, state: &ObjectState, content: Content) -> ObjectState {
        let Some(newest) = state.entries().iter().max_by_key(|entry| (entry.stamp, entry.dot))
        else {
            return state.clone();
        };
        let mut siblings: Vec<Sibling> = self.independent_siblings(state).cloned().collect();
        if content != Content::Tombstone || siblings.is_empty() {
            siblings.push(Sibling::new(newest.dot, newest.stamp, content));
        }
        state.with_siblings(siblings)
    }
}
