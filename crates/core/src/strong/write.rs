//! Applies a write to a key's state.

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::object::{Content, Metadata, StrongState, Value, WriteId, WriteRecord};
use crate::time::WallTime;

/// How long a write may be retried after its key was deleted. After that, there is no record of whether it
/// was applied.
pub const RETRY_WINDOW: Duration = Duration::from_mins(10);

/// A write to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub id: WriteId,
    /// Whether the client chose the id, and may therefore retry the write at any time. `keep_record` sets it too.
    pub has_client_id: bool,
    /// When the write was first requested. All retries carry the same time.
    pub requested_at: WallTime,
    /// Whether an earlier attempt may already have applied the write.
    pub may_be_applied: bool,
    pub condition: Condition,
    /// A fencing token. The write is refused if the key has seen a higher one.
    pub fence: Option<u64>,
    /// Whether a put keeps the current expiry. A renewal leaves the version unchanged, so a condition would miss it.
    pub keeps_expiry: bool,
    pub change: Change,
}

/// A precondition of a write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    #[default]
    None,
    /// The key has one of these versions; 0 means no value.
    Versions(Vec<u64>),
    /// The key has none of these versions.
    Not(Vec<u64>),
    Exists,
    /// The value equals these bytes.
    Equals(Bytes),
    /// The key has not been written since this revision was read.
    Unchanged(Revision),
}

/// Identifies a state of a key.
///
/// The client-visible version is not enough for this. It doubles as the fencing token, so it stays the same
/// when only the expiry changes. It is also 0 both before a key is created and after it is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revision {
    /// The stored version. Unlike the visible version, it is also set for tombstones.
    pub version: u64,
    pub has_value: bool,
    pub expires_at: Option<WallTime>,
    /// The id of the last applied write. Detects an expiry that was set and then removed again.
    pub last_write: WriteId,
}

impl Revision {
    pub fn from_state(state: &StrongState) -> Self {
        let last_write = state.recent.iter().rfind(|write| !write.is_refused);
        Self {
            version: state.version,
            has_value: state.value().is_some(),
            expires_at: state.value().and_then(|value| value.metadata.expires_at),
            last_write: last_write.map(|write| write.id).unwrap_or_default(),
        }
    }

    /// The version that clients see.
    pub const fn visible_version(self) -> u64 {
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
            Self::Versions(versions) => versions.contains(&state.visible_version()),
            Self::Not(versions) => !versions.contains(&state.visible_version()),
            Self::Exists => state.value().is_some(),
            Self::Equals(bytes) => state.value().is_some_and(|value| value.bytes == *bytes),
            Self::Unchanged(revision) => *revision == Revision::from_state(state),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Put(Value),
    Delete,
    /// Adds to a decimal number. A missing key counts as 0, and is created with the expiry `expires_at`.
    Add {
        delta: i64,
        expires_at: Option<WallTime>,
    },
    Append(Bytes),
    /// Sets the expiry without changing the version.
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
    /// The write's condition does not hold.
    Condition,
    /// The key has seen this higher fencing token.
    Fence(u64),
    /// The value is not a 64-bit decimal integer.
    NotANumber,
    /// The sum does not fit into 64 bits.
    TooLarge,
    /// The client has already used this id for a different write.
    IdReused,
}

/// The result of applying a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ApplyOutcome {
    /// The write was applied, possibly as a no-op.
    Applied,
    AlreadyApplied(WriteRecord),
    Refused(Refusal),
    /// The write may have been applied, but its record is gone.
    Unknown,
}

impl Write {
    /// Creates the first attempt of a write. The shard assigns it a random id.
    pub fn new(now: WallTime, condition: Condition, change: Change) -> Self {
        let id = WriteId::default();
        Self {
            id,
            has_client_id: false,
            requested_at: now,
            may_be_applied: false,
            condition,
            fence: None,
            keeps_expiry: false,
            change,
        }
    }

    /// Has the write remembered as long as one with a client's id. Otherwise a busy competitor could evict its record
    /// between two attempts, and its outcome would be unknown.
    pub(crate) const fn keep_record(&mut self) {
        self.has_client_id = true;
    }

    /// Whether the write can be refused. False only for the first attempt of an unconditional put or delete.
    pub(super) fn may_be_refused(&self) -> bool {
        !matches!(self.change, Change::Put(_) | Change::Delete)
            || self.condition != Condition::None
            || self.fence.is_some()
            || self.has_client_id
            || self.may_be_applied
    }

    /// Returns the content that this write would produce, without applying it.
    pub fn preview(&self, state: &StrongState, now: WallTime) -> Result<Content, Refusal> {
        self.evaluate(state, now).map(|(content, ..)| content)
    }

    /// Applies the write to `state`. A changed value gets `version`.
    ///
    /// An earlier attempt of a retried write may still be in flight. The state therefore records a retry even
    /// if it changes nothing; otherwise the earlier attempt could succeed after the client has received the
    /// outcome.
    pub(super) fn apply(
        &self,
        state: &mut StrongState,
        version: u64,
        now: WallTime,
    ) -> ApplyOutcome {
        let record = state.recent.iter().find(|record| record.id == self.id);
        let was_refused = match record {
            Some(record) if !record.is_refused => {
                return ApplyOutcome::AlreadyApplied(record.clone());
            }
            record => record.is_some(),
        };
        if self.has_client_id && state.recent.iter().any(|other| other.id.is_reused_by(self.id)) {
            return ApplyOutcome::Refused(Refusal::IdReused);
        }
        if !was_refused && self.may_be_applied && self.may_be_forgotten(state, now) {
            return ApplyOutcome::Unknown;
        }
        let (content, sum, fence) = match self.evaluate(state, now) {
            Ok(_) if was_refused => return ApplyOutcome::Refused(Refusal::Condition),
            Ok(result) => result,
            Err(refusal) => {
                if self.may_be_applied && !was_refused {
                    self.remember(state, true, None, now);
                }
                return ApplyOutcome::Refused(refusal);
            }
        };
        let has_effect = self.change != Change::Delete || state.value().is_some();
        if has_effect || fence != state.fence {
            state.replace(content);
            state.fence = fence;
            if !matches!(self.change, Change::Expire(_)) {
                (state.version, state.written_at) = (version, now);
            }
        } else if !self.may_be_applied {
            return ApplyOutcome::Applied;
        }
        self.remember(state, false, sum, now);
        ApplyOutcome::Applied
    }

    /// Returns the new content, the sum if this is an addition, and the fencing token.
    fn evaluate(
        &self,
        state: &StrongState,
        now: WallTime,
    ) -> Result<(Content, Option<i64>, u64), Refusal> {
        if !self.condition.holds(state) {
            return Err(Refusal::Condition);
        }
        if state.has_siblings(now) {
            // An operation that reads a single value would silently drop the other siblings.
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
        let (mut content, sum) = self.change.evaluate(state)?;
        if let (Content::Value(new), Some(old)) = (&mut content, state.value())
            && self.keeps_expiry
        {
            new.metadata.expires_at = old.metadata.expires_at;
        }
        Ok((content, sum, fence))
    }

    fn remember(&self, state: &mut StrongState, is_refused: bool, sum: Option<i64>, now: WallTime) {
        if state.value().is_none() {
            // The tombstone, including its write records, is collected some time after `written_at`.
            state.written_at = now;
        }
        let (id, requested_at) = (self.id, self.requested_at);
        // The first attempt may still arrive after a retry, so retries are remembered for as long as writes
        // with client-chosen ids.
        let is_retryable = self.has_client_id || self.may_be_applied;
        let version = if is_refused { 0 } else { state.visible_version() };
        state.remember(
            WriteRecord { id, is_retryable, is_refused, requested_at, version, sum },
            now,
        );
    }

    /// Whether this write dates from before a drop, which has erased any record of it, and would undo a later write.
    /// A write that names the current version was sent after the drop, whatever its clock says.
    pub(super) fn is_overtaken(&self, state: &StrongState, dropped_at: WallTime) -> bool {
        self.has_client_id
            && self.requested_at < dropped_at
            && self.condition.holds(state)
            && !matches!(&self.condition, Condition::Versions(_) if state.value().is_some())
            && state.recent.iter().all(|record| record.id != self.id)
            && state
                .recent
                .iter()
                .any(|record| !record.is_refused && record.requested_at > self.requested_at)
    }

    /// Whether the record of this write may already have been dropped.
    fn may_be_forgotten(&self, state: &StrongState, now: WallTime) -> bool {
        let is_unknown = state.ballot.round == 0 && self.requested_at.after(RETRY_WINDOW) <= now;
        // The write may have been recorded as a first attempt or as a retry.
        is_unknown
            || [self.has_client_id, true]
                .iter()
                .any(|is_retryable| state.may_have_forgotten(*is_retryable, self.requested_at))
    }
}

impl Change {
    /// The size of the payload in bytes.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Put(value) => value.bytes.len() as u64,
            Self::Append(suffix) => suffix.len() as u64,
            Self::Add { .. } | Self::Delete | Self::Expire(_) => 0,
        }
    }

    /// Returns the new content, and the sum if this is an addition.
    fn evaluate(&self, state: &StrongState) -> Result<(Content, Option<i64>), Refusal> {
        let old = state.value();
        // Drop the user metadata: it describes the old bytes and may be wrong for the new ones.
        let new_value = |bytes| {
            let metadata = old.map_or_else(Metadata::default, |old| Metadata {
                user: Vec::new(),
                ..old.metadata.clone()
            });
            Value { bytes, metadata }
        };
        Ok(match self {
            Self::Put(value) => (Content::Value(value.clone()), None),
            Self::Delete => (Content::Tombstone, None),
            Self::Add { delta, expires_at } => {
                let current = old.map_or(Ok(0), |old| parse_integer(&old.bytes))?;
                let sum = current.checked_add(*delta).ok_or(Refusal::TooLarge)?;
                let mut value = new_value(sum.to_string().into());
                if old.is_none() {
                    value.metadata.expires_at = *expires_at;
                }
                (Content::Value(value), Some(sum))
            }
            Self::Append(suffix) => {
                let mut joined = BytesMut::from(old.map_or(&[][..], |old| &old.bytes));
                joined.extend_from_slice(suffix);
                (Content::Value(new_value(joined.freeze())), None)
            }
            Self::Expire(at) => {
                let mut value = old.cloned().ok_or(Refusal::Condition)?;
                value.metadata.expires_at = *at;
                (Content::Value(value), None)
            }
        })
    }
}

/// Parses a decimal integer, rejecting a plus sign and leading zeros.
fn parse_integer(bytes: &[u8]) -> Result<i64, Refusal> {
    let number = std::str::from_utf8(bytes).ok().and_then(|text| text.parse::<i64>().ok());
    number.filter(|number| number.to_string().as_bytes() == bytes).ok_or(Refusal::NotANumber)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Ballot;

    const NOW: WallTime = WallTime::from_millis(1_000_000);

    fn write(id: u128, requested_at: u64, change: Change) -> Write {
        Write {
            id: WriteId(id << 64),
            has_client_id: id < 100,
            keeps_expiry: false,
            requested_at: WallTime::from_millis(requested_at),
            may_be_applied: false,
            condition: Condition::None,
            fence: None,
            change,
        }
    }

    fn add(id: u128, requested_at: u64) -> Write {
        write(id, requested_at, Change::Add { delta: 1, expires_at: None })
    }

    #[test]
    fn retry_is_recognised_or_reported_unknown() {
        let ballot = Ballot { round: 1, draw: 1 };
        let mut state = StrongState { ballot, ..StrongState::default() };
        for id in 100..120 {
            assert_eq!(add(id, id as u64).apply(&mut state, 1, NOW), ApplyOutcome::Applied);
        }
        let retry = |id: u128| Write { may_be_applied: true, ..add(id, id as u64) };
        let mut copy = state.clone();
        assert!(
            matches!(retry(119).apply(&mut copy, 2, NOW), ApplyOutcome::AlreadyApplied(record) if record.sum == Some(20))
        );
        assert_eq!(retry(103).apply(&mut copy, 2, NOW), ApplyOutcome::Unknown);
        assert_eq!(copy, state);
        assert_eq!(
            retry(150).apply(&mut copy, 2, NOW),
            ApplyOutcome::Applied,
            "it was never sent before"
        );
    }

    #[test]
    fn late_attempt_fails_after_refused_retry() {
        let ballot = Ballot { round: 1, draw: 1 };
        let mut state = StrongState { ballot, ..StrongState::default() };
        assert_eq!(add(1, 1).apply(&mut state, 1, NOW), ApplyOutcome::Applied);
        let first = Write { condition: Condition::absent(), ..add(2, 2) };
        let retry = Write { may_be_applied: true, ..first.clone() };
        let refused = ApplyOutcome::Refused(Refusal::Condition);
        assert_eq!(retry.apply(&mut state, 2, NOW), refused);
        assert_eq!(write(3, 3, Change::Delete).apply(&mut state, 3, NOW), ApplyOutcome::Applied);
        for attempt in [&first, &retry] {
            assert_eq!(attempt.apply(&mut state, 4, NOW), refused);
        }
        assert!(state.value().is_none());

        let first = write(4, 4, Change::Delete);
        let retry = Write { may_be_applied: true, ..first.clone() };
        assert_eq!(
            retry.apply(&mut state, 4, NOW),
            ApplyOutcome::Applied,
            "there is nothing to delete"
        );
        assert_eq!(add(5, 5).apply(&mut state, 5, NOW), ApplyOutcome::Applied);
        assert!(matches!(first.apply(&mut state, 6, NOW), ApplyOutcome::AlreadyApplied(_)));
        assert!(state.value().is_some());
    }

    #[test]
    fn late_first_attempt_is_recognised_after_many_writes() {
        let ballot = Ballot { round: 1, draw: 1 };
        let mut state = StrongState { ballot, ..StrongState::default() };
        let first = add(100, 100);
        let retry = Write { may_be_applied: true, ..first.clone() };
        assert_eq!(retry.apply(&mut state, 1, NOW), ApplyOutcome::Applied);
        for id in 101..150 {
            assert_eq!(add(id, id as u64).apply(&mut state, 1, NOW), ApplyOutcome::Applied);
        }
        assert!(matches!(first.apply(&mut state, 2, NOW), ApplyOutcome::AlreadyApplied(_)));
    }

    #[test]
    fn writes_with_client_ids_are_remembered_longest() {
        let mut state = StrongState::default();
        assert_eq!(add(1, 1).apply(&mut state, 1, NOW), ApplyOutcome::Applied);
        for id in 100..200 {
            assert_eq!(add(id, id as u64).apply(&mut state, 1, NOW), ApplyOutcome::Applied);
        }
        let retry = Write { may_be_applied: true, ..add(1, 1) };
        assert!(matches!(retry.apply(&mut state, 2, NOW), ApplyOutcome::AlreadyApplied(_)));
    }

    #[test]
    fn fast_client_does_not_block_others() {
        let (mut state, now) = (StrongState::default(), NOW.as_millis());
        assert_eq!(add(1, now + 50_000).apply(&mut state, 1, NOW), ApplyOutcome::Applied);
        for number in 100..1_200 {
            let write = Write { may_be_applied: true, ..add(number.into(), now + number) };
            assert_eq!(write.apply(&mut state, 1, NOW), ApplyOutcome::Applied, "{number}");
        }
        assert_eq!(state.recent.len(), StrongState::MAX_RETRYABLE_WRITES);
    }

    #[test]
    fn add_requires_canonical_integer() {
        for (text, expected) in [
            ("5", ApplyOutcome::Applied),
            ("-1", ApplyOutcome::Applied),
            ("007", ApplyOutcome::Refused(Refusal::NotANumber)),
            ("+5", ApplyOutcome::Refused(Refusal::NotANumber)),
            ("", ApplyOutcome::Refused(Refusal::NotANumber)),
            ("9223372036854775807", ApplyOutcome::Refused(Refusal::TooLarge)),
        ] {
            let value = Value { bytes: text.into(), metadata: Metadata::default() };
            let mut state =
                StrongState { content: Content::Value(value), ..StrongState::default() };
            assert_eq!(add(1, 1).apply(&mut state, 1, NOW), expected, "{text}");
        }
    }

    #[test]
    fn unchanged_condition_fails_after_any_write() {
        let set_expiry = Change::Expire(Some(WallTime::from_millis(2_000_000)));
        let create = Change::Append("a".into());
        for (first, others) in [
            (Some(create.clone()), vec![set_expiry.clone()]),
            (Some(create.clone()), vec![set_expiry, Change::Expire(None)]),
            (None, vec![create, Change::Delete]),
        ] {
            let mut state = StrongState::default();
            if let Some(first) = first {
                write(100, 1, first).apply(&mut state, 1, NOW);
            }
            let condition = Condition::Unchanged(Revision::from_state(&state));
            assert!(condition.holds(&state));
            for (id, change) in (101..).zip(&others) {
                write(id, 1, change.clone()).apply(&mut state, id as u64, NOW);
            }
            assert!(!condition.holds(&state), "{others:?}");
        }
    }

    #[test]
    fn lower_fencing_token_is_refused_after_delete() {
        let fenced = |id, token, change| Write { fence: Some(token), ..write(id, 1, change) };
        let mut state = StrongState::default();
        assert_eq!(
            fenced(1, 7, Change::Append("a".into())).apply(&mut state, 1, NOW),
            ApplyOutcome::Applied
        );
        assert_eq!(fenced(2, 8, Change::Delete).apply(&mut state, 2, NOW), ApplyOutcome::Applied);
        let refused = ApplyOutcome::Refused(Refusal::Fence(8));
        assert_eq!(fenced(3, 7, Change::Append("b".into())).apply(&mut state, 3, NOW), refused);
    }
}
