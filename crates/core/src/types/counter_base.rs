//! The plain number to which a counter adds its increments (safety rule 24).
//!
//! The `since` of a counter's runs records its *origin*: the stamp of the number that its first increment saw, or else that
//! increment's own stamp. Older releases record none.

use super::Document;
use super::expiry::{Predecessor, newest_of_counter};
use super::row::Head;
use crate::object::{Amount, Cell, ConflictRule, Content, Entry, ObjectState, Sibling};
use crate::time::{MAX_CLOCK_SKEW, Stamp, WallTime};
use crate::version::Dot;

#[derive(Clone, Copy, Debug)]
pub(crate) struct CounterBase<'a> {
    sibling: &'a Sibling,
    /// Equal siblings up to this stamp are the same number, as they are for readers.
    pub(super) origin: Stamp,
    pub(super) amount: Amount,
    pub(super) expires_at: Option<WallTime>,
}

impl CounterBase<'_> {
    pub(super) fn includes(&self, sibling: &Sibling) -> bool {
        sibling.dot == self.sibling.dot
            || sibling.stamp <= self.origin && sibling.has_value_of(self.sibling)
    }
}

/// A counter's expiry, which its delete must leave for a concurrent increment. That replies 2, for example, so its client
/// sets no expiry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CounterExpiry {
    at: WallTime,
    /// As low as possible, so that any concurrent renewal wins.
    stamp: Stamp,
}

impl CounterExpiry {
    pub(crate) fn of(state: &ObjectState) -> Option<Self> {
        let head = Head::from_state(state);
        let at = head.expires_at.filter(|_| matches!(head.value, Some(Document::Counter(_))))?;
        // The tombstone of a base is stamped just above it, and removes the entries up to there.
        let above_base = || state.overwritten_up_to().unwrap_or_default().next().next();
        let stamp = newest_of_counter(state).map_or_else(above_base, |(stamp, _)| stamp);
        Some(Self { at, stamp })
    }

    /// Adds the expiry after a delete, if that has removed it with the counter's base, or by a context.
    pub(crate) fn restore(self, state: &mut ObjectState, next_dot: &mut dyn FnMut() -> Dot) {
        let Self { at, stamp } = self;
        if newest_of_counter(state).is_none() && Some(stamp) > state.overwritten_up_to() {
            let cell = Cell::Expiry(Some(at));
            let since = Stamp::default();
            state.add_entry(Entry { dot: next_dot(), stamp, since, tie: 0, slot: None, cell });
        }
    }
}

/// The earliest origin of the row's runs, or `None` if it has none.
pub(super) fn origin(state: &ObjectState) -> Option<Stamp> {
    origin_after(state, None)
}

fn origin_after(state: &ObjectState, predecessor: Option<&Predecessor>) -> Option<Stamp> {
    let runs =
        current_entries(state, predecessor).filter(|entry| matches!(entry.cell, Cell::Count(_)));
    runs.map(|entry| entry.since).min()
}

fn current_entries<'a>(
    state: &'a ObjectState,
    predecessor: Option<&Predecessor>,
) -> impl Iterator<Item = &'a Entry> {
    state.entries().iter().filter(move |entry| !predecessor.is_some_and(|old| old.has_entry(entry)))
}

/// The number that a counter starts from, or would start from. If its origin is no longer there, that is the oldest
/// sibling, so that the total doesn't drop when a new one appears.
pub(crate) fn counter_base(state: &ObjectState) -> Option<CounterBase<'_>> {
    if state.siblings().is_empty() {
        return None;
    }
    let predecessor = Predecessor::find(state);
    let predecessor = predecessor.as_ref();
    if current_entries(state, predecessor).any(|entry| matches!(entry.cell, Cell::Register(_))) {
        return None;
    }
    let is_current = |sibling: &&Sibling| {
        sibling.content != Content::Tombstone
            && !predecessor.is_some_and(|old| old.has_sibling(sibling))
    };
    let values = || state.siblings().iter().filter(is_current);
    let (sibling, origin) = if let Some(origin) = origin_after(state, predecessor) {
        let candidates = values().filter(|sibling| {
            !has_expired_before(sibling, origin) && !is_after_expiry(state, sibling)
        });
        let order = |sibling: &&Sibling| (sibling.stamp != origin, sibling.stamp, sibling.dot);
        (candidates.min_by_key(order)?, origin)
    } else {
        let (sibling, _) = state.visible(WallTime::default()).single_value()?;
        (sibling, values().map(|sibling| sibling.stamp).max()?)
    };
    let amount = Amount::parse(&sibling.live(WallTime::default())?.bytes)?;
    let base = CounterBase { sibling, origin, amount, expires_at: None };
    let expiries = values().filter(|sibling| base.includes(sibling)).map(expiry);
    Some(CounterBase { expires_at: expiries.max_by_key(|at| (at.is_none(), *at))?, ..base })
}

fn expiry(sibling: &Sibling) -> Option<WallTime> {
    sibling.live(WallTime::default())?.metadata.expires_at
}

/// Whether the sibling had expired when the counter began. Their writers were cut off from each other.
fn has_expired_before(sibling: &Sibling, origin: Stamp) -> bool {
    sibling.stamp != origin
        && expiry(sibling).is_some_and(|at| at.after(2 * MAX_CLOCK_SKEW) < origin.wall())
}

/// Whether the sibling was written after the counter had expired. With last-write-wins, it then replaces the counter anyway.
fn is_after_expiry(state: &ObjectState, sibling: &Sibling) -> bool {
    let Some((stamp, Some(expires_at))) = newest_of_counter(state) else { return false };
    state.rule() == ConflictRule::Siblings
        && sibling.stamp > stamp
        && sibling.stamp.wall() >= expires_at
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::ActorId;
    use crate::object::context::Context;
    use crate::object::{Metadata, Value};
    use crate::types::{Change, Edit, Minter, Seen, Update};

    fn apply(state: &mut ObjectState, rule: ConflictRule, millis: u64, change: &Change) {
        let (wall, mut counter) = (WallTime::from_millis(millis), millis);
        let mut next_dot = || {
            counter += 1;
            Dot { actor: ActorId::new(1), counter }
        };
        state.begin_typed_write(rule, next_dot());
        let minter =
            Minter { next_dot: &mut next_dot, stamp: Stamp::at(wall), wall, is_fallback: false };
        change.apply(state, minter).expect("the change fits the type");
    }

    /// A counter of 2 from this time, merged with a concurrent put of 5 that expires at 10 s.
    fn increment(state: &mut ObjectState, rule: ConflictRule, millis: u64, expiry: Option<u64>) {
        let expires_at = expiry.map(WallTime::from_millis);
        let mut change = Change { seen: Some(Seen::default()), expires_at, ..Change::default() };
        change.push(None, &Update::add(2.into()));
        apply(state, rule, millis, &change);
    }

    /// A put at `millis`, by an actor with that id.
    fn number(
        rule: ConflictRule,
        text: &'static str,
        millis: u64,
        expiry: Option<u64>,
    ) -> ObjectState {
        let metadata =
            Metadata { expires_at: expiry.map(WallTime::from_millis), ..Metadata::default() };
        let content = Content::Value(Value { bytes: text.into(), metadata });
        let dot = Dot { actor: ActorId::new(millis), counter: 1 };
        let (stamp, mut state) = (Stamp::at(WallTime::from_millis(millis)), ObjectState::default());
        state.write(rule, &Context::default(), Sibling::new(dot, stamp, content));
        state
    }

    /// The total, its expiry, and the number of plain values beside it.
    fn read(state: &ObjectState) -> (String, Option<u64>, usize) {
        let head = Head::from_state(state);
        let Some(Document::Counter(total)) = head.value else { panic!("{head:?}") };
        let siblings = head.independent_siblings(state).count();
        (total.to_string(), head.expires_at.map(WallTime::as_millis), siblings)
    }

    #[test]
    fn number_is_no_base_of_counter_that_began_after_its_expiry() {
        for rule in [ConflictRule::Siblings, ConflictRule::LastWriteWins] {
            let merged = |counted_at, expiry| {
                let mut counter = ObjectState::default();
                increment(&mut counter, rule, counted_at, expiry);
                counter.merge(number(rule, "5", 1_000, Some(10_000)))
            };
            assert_eq!(read(&merged(9_000, None)), ("7".into(), Some(10_000), 0));
            let beside = usize::from(rule == ConflictRule::Siblings);
            for expiry in [None, Some(50_000)] {
                assert_eq!(read(&merged(13_000, expiry)), ("2".into(), expiry, beside));
            }
        }
    }

    #[test]
    fn renewed_counter_keeps_its_base() {
        for rule in [ConflictRule::Siblings, ConflictRule::LastWriteWins] {
            let mut state = number(rule, "5", 1_000, Some(10_000));
            increment(&mut state, rule, 2_000, None);
            let edits = vec![Edit::Write(None, Cell::Expiry(None))];
            let renewal = Change { seen: Some(Seen::default()), edits, ..Change::default() };
            apply(&mut state, rule, 3_000, &renewal);
            increment(&mut state, rule, 60_000, None);
            assert_eq!(read(&state), ("9".into(), None, 0));
        }
    }

    #[test]
    fn base_is_the_number_that_the_first_increment_saw() {
        let rule = ConflictRule::Siblings;
        let mut state = number(rule, "5", 2_000, None);
        increment(&mut state, rule, 3_000, None);
        for (older, beside) in [("100", 1), ("5", 0)] {
            let merged = state.clone().merge(number(rule, older, 1_000, Some(10_000)));
            assert_eq!(read(&merged), ("7".into(), None, beside));
        }
        assert_eq!(read(&state.merge(number(rule, "5", 4_000, None))), ("7".into(), None, 1));
    }

    #[test]
    fn base_stays_until_all_its_equal_siblings_are_deleted() {
        let rule = ConflictRule::Siblings;
        let puts = [1_000, 2_000].map(|millis| number(rule, "100", millis, None));
        let mut state = puts[0].clone().merge(puts[1].clone());
        increment(&mut state, rule, 3_000, None);
        assert_eq!(read(&state), ("102".into(), None, 0));
        for put in &puts {
            let mut state = state.clone();
            let dot = Dot { actor: ActorId::new(9), counter: 1 };
            let stamp = Stamp::at(WallTime::from_millis(4_000));
            state.write(
                rule,
                &Context::from_state(put),
                Sibling::new(dot, stamp, Content::Tombstone),
            );
            assert_eq!(read(&state).0, "102");
        }
    }
}
