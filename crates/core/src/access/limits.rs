//! The limits of a user or a bucket. Of each limit, the latest change wins.

use crate::bucket::{Moment, NEVER};

/// Usage limits for one user, or for all users of one bucket. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Requests per second, per node.
    pub requests: Option<u32>,
    /// The maximum size of a value.
    pub object_bytes: Option<u64>,
    /// The maximum total size of a bucket's objects, not counting replicas.
    pub stored_bytes: Option<u64>,
}

impl Limits {
    /// The changes that set each of these limits, in the order of [`StampedLimits::last_changes`].
    const fn as_changes(&self) -> [LimitChange; 3] {
        [
            LimitChange::Requests(self.requests),
            LimitChange::ObjectBytes(self.object_bytes),
            LimitChange::StoredBytes(self.stored_bytes),
        ]
    }

    pub const fn apply(&mut self, change: LimitChange) {
        match change {
            LimitChange::Requests(max) => self.requests = max,
            LimitChange::ObjectBytes(max) => self.object_bytes = max,
            LimitChange::StoredBytes(max) => self.stored_bytes = max,
        }
    }
}

/// The new value of one of the [`Limits`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitChange {
    Requests(Option<u32>),
    ObjectBytes(Option<u64>),
    StoredBytes(Option<u64>),
}

impl LimitChange {
    const fn position(self) -> usize {
        match self {
            Self::Requests(_) => 0,
            Self::ObjectBytes(_) => 1,
            Self::StoredBytes(_) => 2,
        }
    }
}

/// Limits, and when each was last changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StampedLimits {
    pub values: Limits,
    /// In the order of the fields of [`Limits`].
    pub last_changes: [Moment; 3],
}

impl StampedLimits {
    /// No limit has ever been set.
    pub const UNSET: Self =
        Self::new(Limits { requests: None, object_bytes: None, stored_bytes: None }, NEVER);

    pub const fn new(values: Limits, at: Moment) -> Self {
        Self { values, last_changes: [at; _] }
    }

    pub fn apply(&mut self, changes: &[LimitChange], at: Moment) {
        for &change in changes {
            self.values.apply(change);
            self.last_changes[change.position()] = at;
        }
    }

    pub fn merge(&mut self, other: &Self) {
        for (change, at) in other.values.as_changes().into_iter().zip(other.last_changes) {
            if at > self.last_changes[change.position()] {
                self.apply(&[change], at);
            }
        }
    }

    pub fn latest_change(&self) -> Moment {
        self.last_changes.into_iter().fold(NEVER, Moment::max)
    }

    /// These limits under one stamp, as a release before the fourth data format keeps them.
    pub fn grouped(&self) -> Self {
        Self::new(self.values, self.latest_change())
    }

    /// The shortest form of the stamps, which is also the one that older releases hash.
    pub fn distinct_changes(&self) -> &[Moment] {
        if self.grouped() == *self { &self.last_changes[..1] } else { &self.last_changes }
    }
}
