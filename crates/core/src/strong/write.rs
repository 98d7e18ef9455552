//! What a write makes of a key's state.

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::object::{Content, Metadata, Remembered, StrongState, Value, WriteId};
use crate::time::WallTime;

/// For how long a write may be repeated after its key was deleted. Then nobody can tell any more whether it was carried
/// out.
pub const MEMORY: Duration = Duration::from_mins(10);

/// A write to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub id: WriteId,
    /// Whether a client has chosen the id, and may repeat the write at any time.
    pub is_named: bool,
    /// When it was first asked for. All repetitions name the same time.
    pub asked: WallTime,
    /// Whether somebody may have carried it out already.
    pub may_be_done: bool,
    pub condition: Condition,
    /// A fencing token. The write is refused if a later one was named.
    pub fence: Option<u64>,
    pub change: Change,
}

/// What must hold of the key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    #[default]
    None,
    /// It has one of these versions; 0 stands for no value.
    Versions(Vec<u64>),
    /// It has none of these versions.
    Not(Vec<u64>),
    Exists,
    /// Its value has these bytes.
    Equals(Bytes),
    /// Nothing was written since a read.
    Unchanged(Revision),
}

/// Tells the states of a key apart. The version that clients see is not enough: a new expiry keeps it, since it is the
/// fencing token, and it is 0 before a key is created and after it is deleted again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revision {
    /// The stored version, which a tombstone has too.
    pub version: u64,
    pub has_value: bool,
    pub expires_at: Option<WallTime>,
    /// Differs even if an expiry was set and then removed again.
    pub last_write: WriteId,
}

impl Revision {
    pub fn of(state: &StrongState) -> Self {
        let last_write = state.recent.iter().rfind(|write| !write.is_refused);
        Self {
            version: state.version,
            has_value: state.value().is_some(),
            expires_at: state.value().and_then(|value| value.metadata.expires_at),
            last_write: last_write.map(|write| write.id).unwrap_or_default(),
        }
    }

    /// The version that clients see.
    pub const fn shown_version(self) -> u64 {
        if self.has_value { self.version } else { 0 }
    }
}

impl Condition {
    /// The key must have this version, or no value if it is 0.
    pub fn version(version: u64) -> Self {
        Self::Versions(vec![version])
    }

    /// The key must have no value.
    pub fn absent() -> Self {
        Self::version(0)
    }

    fn holds(&self, state: &StrongState) -> bool {
        match self {
            Self::None => true,
            Self::Versions(versions) => versions.contains(&state.shown_version()),
            Self::Not(versions) => !versions.contains(&state.shown_version()),
            Self::Exists => state.value().is_some(),
            Self::Equals(bytes) => state.value().is_some_and(|value| value.bytes == *bytes),
            Self::Unchanged(revision) => *revision == Revision::of(state),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Put(Value),
    Delete,
    /// Adds to a decimal number. A missing one is 0, and expires at this time.
    Add {
        number: i64,
        expires_at: Option<WallTime>,
    },
    Append(Bytes),
    /// Sets when the value expires. The version stays.
    Expire(Option<WallTime>),
}

impl From<Content> for Change {
    fn from(content: Content) -> Self {
        match content {
            Content::Value(value) => Self::Put(value),
            Content::Tombstone => Self::Delete,
        }
    }
}

/// Why a write changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Its condition does not hold.
    Condition,
    /// A later fencing token was named.
    Fence(u64),
    /// The value is not a decimal integer of 64 bits.
    NotANumber,
    /// The sum does not fit into 64 bits.
    TooLarge,
    /// The client has used the write's id for another one.
    OtherWrite,
}

/// What became of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Applied {
    /// The state is what the write wants. It may have been so before.
    Now,
    Before(Remembered),
    Refused(Refusal),
    /// It may have been carried out and forgotten since.
    Unknown,
}

impl Write {
    /// A write that is asked for now, for the first time. The shard draws its id.
    pub fn new(now: WallTime, condition: Condition, change: Change) -> Self {
        let id = WriteId::default();
        Self { id, is_named: false, asked: now, may_be_done: false, condition, fence: None, change }
    }

    /// False for the first attempt of a put or a delete without conditions.
    pub(super) fn may_be_refused(&self) -> bool {
        !matches!(self.change, Change::Put(_) | Change::Delete)
            || self.condition != Condition::None
            || self.fence.is_some()
            || self.is_named
            || self.may_be_done
    }

    /// The content that this write would leave.
    pub fn preview(&self, state: &StrongState, now: WallTime) -> Result<Content, Refusal> {
        self.result(state, now).map(|(content, ..)| content)
    }

    /// Carries out the write on a state. A changed value gets this version.
    ///
    /// An earlier attempt of a repeated write may still be on its way. So the state also remembers a repeated write that
    /// changes nothing, or the attempt could succeed after its client has been told the outcome.
    pub(super) fn apply(&self, state: &mut StrongState, version: u64, now: WallTime) -> Applied {
        let before = state.recent.iter().find(|before| before.id == self.id);
        let was_refused = match before {
            Some(before) if !before.is_refused => return Applied::Before(before.clone()),
            before => before.is_some(),
        };
        if self.is_named && state.recent.iter().any(|other| other.id.is_reused_by(self.id)) {
            return Applied::Refused(Refusal::OtherWrite);
        }
        if !was_refused && self.may_be_done && self.may_be_forgotten(state, now) {
            return Applied::Unknown;
        }
        let (content, sum, fence) = match self.result(state, now) {
            Ok(_) if was_refused => return Applied::Refused(Refusal::Condition),
            Ok(result) => result,
            Err(refusal) => {
                if self.may_be_done && !was_refused {
                    self.remember(state, true, None, now);
                }
                return Applied::Refused(refusal);
            }
        };
        let is_there = self.change != Change::Delete || state.value().is_some();
        if is_there || fence != state.fence {
            state.replace(content);
            state.fence = fence;
            if !matches!(self.change, Change::Expire(_)) {
                (state.version, state.written) = (version, now);
            }
        } else if !self.may_be_done {
            return Applied::Now;
        }
        self.remember(state, false, sum, now);
        Applied::Now
    }

    /// The new content, the sum of an addition, and the fence.
    fn result(
        &self,
        state: &StrongState,
        now: WallTime,
    ) -> Result<(Content, Option<i64>, u64), Refusal> {
        if !self.condition.holds(state) {
            return Err(Refusal::Condition);
        }
        if state.has_siblings(now) {
            // What looks at one value would drop the others unseen.
            match (&self.condition, &self.change) {
                (_, Change::Add { .. }) => return Err(Refusal::NotANumber),
                (Condition::Equals(_), _) | (_, Change::Append(_) | Change::Expire(_)) => {
                    return Err(Refusal::Condition);
                }
                (_, Change::Put(_) | Change::Delete) => {}
            }
        }
        let fence = self.fence.unwrap_or(state.fence);
        if fence < state.fence {
            return Err(Refusal::Fence(state.fence));
        }
        let (content, sum) = self.change.result(state)?;
        Ok((content, sum, fence))
    }

    fn remember(&self, state: &mut StrongState, is_refused: bool, sum: Option<i64>, now: WallTime) {
        if state.value().is_none() {
            // A tombstone is collected a while after this time, and its memory with it.
            state.written = now;
        }
        let (id, asked) = (self.id, self.asked);
        // A repeated write is remembered as long as one that clients may repeat: its first attempt may still arrive.
        let is_named = self.is_named || self.may_be_done;
        let version = if is_refused { 0 } else { state.shown_version() };
        state.remember(Remembered { id, is_named, is_refused, asked, version, sum });
    }

    /// Whether nothing tells any more if the write was carried out.
    fn may_be_forgotten(&self, state: &StrongState, now: WallTime) -> bool {
        let is_unknown = state.ballot.round == 0 && self.asked.after(MEMORY) <= now;
        // An attempt may have been remembered as a first one or as a repeated one.
        is_unknown
            || [self.is_named, true]
                .iter()
                .any(|named| state.may_have_forgotten(*named, self.asked))
    }
}

impl Change {
    /// How many bytes of a value it brings.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Put(value) => value.bytes.len() as u64,
            Self::Append(more) => more.len() as u64,
            Self::Add { .. } | Self::Delete | Self::Expire(_) => 0,
        }
    }

    /// The new content, and the sum of an addition.
    fn result(&self, state: &StrongState) -> Result<(Content, Option<i64>), Refusal> {
        let old = state.value();
        // What clients have noted about the old bytes need not be true of the new ones.
        let with = |bytes| {
            let metadata = old.map_or_else(Metadata::default, |old| Metadata {
                user: Vec::new(),
                ..old.metadata.clone()
            });
            Value { bytes, metadata }
        };
        Ok(match self {
            Self::Put(value) => (Content::Value(value.clone()), None),
            Self::Delete => (Content::Tombstone, None),
            Self::Add { number, expires_at } => {
                let before = old.map_or(Ok(0), |old| number_of(&old.bytes))?;
                let sum = before.checked_add(*number).ok_or(Refusal::TooLarge)?;
                let mut value = with(sum.to_string().into());
                if old.is_none() {
                    value.metadata.expires_at = *expires_at;
                }
                (Content::Value(value), Some(sum))
            }
            Self::Append(more) => {
                let mut joined = BytesMut::from(old.map_or(&[][..], |old| &old.bytes));
                joined.extend_from_slice(more);
                (Content::Value(with(joined.freeze())), None)
            }
            Self::Expire(at) => {
                let mut value = old.cloned().ok_or(Refusal::Condition)?;
                value.metadata.expires_at = *at;
                (Content::Value(value), None)
            }
        })
    }
}

/// The number that these bytes write out, without a plus sign or leading zeros.
fn number_of(bytes: &[u8]) -> Result<i64, Refusal> {
    let number = std::str::from_utf8(bytes).ok().and_then(|text| text.parse::<i64>().ok());
    number.filter(|number| number.to_string().as_bytes() == bytes).ok_or(Refusal::NotANumber)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Ballot;

    const NOW: WallTime = WallTime::from_millis(1_000_000);

    fn write(id: u128, asked: u64, change: Change) -> Write {
        Write {
            id: WriteId(id << 64),
            is_named: id < 100,
            asked: WallTime::from_millis(asked),
            may_be_done: false,
            condition: Condition::None,
            fence: None,
            change,
        }
    }

    fn add(id: u128, asked: u64) -> Write {
        write(id, asked, Change::Add { number: 1, expires_at: None })
    }

    #[test]
    fn a_repeated_write_is_recognised_or_its_fate_is_unknown() {
        let ballot = Ballot { round: 1, draw: 1 };
        let mut state = StrongState { ballot, ..StrongState::default() };
        for id in 100..120 {
            assert_eq!(add(id, id as u64).apply(&mut state, 1, NOW), Applied::Now);
        }
        let again = |id: u128| Write { may_be_done: true, ..add(id, id as u64) };
        let mut same = state.clone();
        assert!(
            matches!(again(119).apply(&mut same, 2, NOW), Applied::Before(it) if it.sum == Some(20))
        );
        assert_eq!(again(103).apply(&mut same, 2, NOW), Applied::Unknown);
        assert_eq!(same, state);
        assert_eq!(again(150).apply(&mut same, 2, NOW), Applied::Now, "it was never sent before");
    }

    #[test]
    fn an_attempt_that_is_late_can_not_succeed_after_a_repetition_was_refused() {
        let ballot = Ballot { round: 1, draw: 1 };
        let mut state = StrongState { ballot, ..StrongState::default() };
        assert_eq!(add(1, 1).apply(&mut state, 1, NOW), Applied::Now);
        let first = Write { condition: Condition::absent(), ..add(2, 2) };
        let again = Write { may_be_done: true, ..first.clone() };
        let refused = Applied::Refused(Refusal::Condition);
        assert_eq!(again.apply(&mut state, 2, NOW), refused);
        assert_eq!(write(3, 3, Change::Delete).apply(&mut state, 3, NOW), Applied::Now);
        for late in [&first, &again] {
            assert_eq!(late.apply(&mut state, 4, NOW), refused);
        }
        assert!(state.value().is_none());

        let first = write(4, 4, Change::Delete);
        let again = Write { may_be_done: true, ..first.clone() };
        assert_eq!(again.apply(&mut state, 4, NOW), Applied::Now, "there is nothing to delete");
        assert_eq!(add(5, 5).apply(&mut state, 5, NOW), Applied::Now);
        assert!(matches!(first.apply(&mut state, 6, NOW), Applied::Before(_)));
        assert!(state.value().is_some());
    }

    #[test]
    fn a_first_attempt_that_is_late_is_recognised_after_many_others() {
        let ballot = Ballot { round: 1, draw: 1 };
        let mut state = StrongState { ballot, ..StrongState::default() };
        let first = add(100, 100);
        let again = Write { may_be_done: true, ..first.clone() };
        assert_eq!(again.apply(&mut state, 1, NOW), Applied::Now);
        for id in 101..150 {
            assert_eq!(add(id, id as u64).apply(&mut state, 1, NOW), Applied::Now);
        }
        assert!(matches!(first.apply(&mut state, 2, NOW), Applied::Before(_)));
    }

    #[test]
    fn writes_that_clients_may_repeat_are_remembered_longest() {
        let mut state = StrongState::default();
        assert_eq!(add(1, 1).apply(&mut state, 1, NOW), Applied::Now);
        for id in 100..200 {
            assert_eq!(add(id, id as u64).apply(&mut state, 1, NOW), Applied::Now);
        }
        let again = Write { may_be_done: true, ..add(1, 1) };
        assert!(matches!(again.apply(&mut state, 2, NOW), Applied::Before(_)));
    }

    #[test]
    fn only_whole_numbers_as_they_are_written_out_can_be_added_to() {
        for (text, expected) in [
            ("5", Applied::Now),
            ("-1", Applied::Now),
            ("007", Applied::Refused(Refusal::NotANumber)),
            ("+5", Applied::Refused(Refusal::NotANumber)),
            ("", Applied::Refused(Refusal::NotANumber)),
            ("9223372036854775807", Applied::Refused(Refusal::TooLarge)),
        ] {
            let value = Value { bytes: text.into(), metadata: Metadata::default() };
            let mut state =
                StrongState { content: Content::Value(value), ..StrongState::default() };
            assert_eq!(add(1, 1).apply(&mut state, 1, NOW), expected, "{text}");
        }
    }

    #[test]
    fn a_key_is_unchanged_only_if_nothing_was_written() {
        let later = Change::Expire(Some(WallTime::from_millis(2_000_000)));
        let create = Change::Append("a".into());
        for (first, others) in [
            (Some(create.clone()), vec![later.clone()]),
            (Some(create.clone()), vec![later, Change::Expire(None)]),
            (None, vec![create, Change::Delete]),
        ] {
            let mut state = StrongState::default();
            if let Some(first) = first {
                write(100, 1, first).apply(&mut state, 1, NOW);
            }
            let condition = Condition::Unchanged(Revision::of(&state));
            assert!(condition.holds(&state));
            for (id, change) in (101..).zip(&others) {
                write(id, 1, change.clone()).apply(&mut state, id as u64, NOW);
            }
            assert!(!condition.holds(&state), "{others:?}");
        }
    }

    #[test]
    fn a_lower_fencing_token_is_refused_also_after_a_deletion() {
        let fenced = |id, token, change| Write { fence: Some(token), ..write(id, 1, change) };
        let mut state = StrongState::default();
        assert_eq!(
            fenced(1, 7, Change::Append("a".into())).apply(&mut state, 1, NOW),
            Applied::Now
        );
        assert_eq!(fenced(2, 8, Change::Delete).apply(&mut state, 2, NOW), Applied::Now);
        let refused = Applied::Refused(Refusal::Fence(8));
        assert_eq!(fenced(3, 7, Change::Append("b".into())).apply(&mut state, 3, NOW), refused);
    }
}
