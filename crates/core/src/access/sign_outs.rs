//! The console sessions that a user has signed out of.
//!
//! Nodes store nothing about a session until it ends. They keep only the newest ended sessions, and treat all
//! older sessions as ended too. This bounds the state and ensures that an ended session never becomes valid
//! again.

use std::collections::BTreeSet;

/// Identifies a user's session by its expiry time in seconds, so ids sort oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u64);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SignOuts(BTreeSet<SessionId>);

impl SignOuts {
    pub const MAX_SESSIONS: usize = 32;

    pub fn has_ended(&self, session: SessionId) -> bool {
        self.0.contains(&session) || self.floor().is_some_and(|floor| session < floor)
    }

    /// Returns the lowest session id at or above `earliest` that has not been signed out.
    pub fn first_unused(&self, earliest: SessionId) -> SessionId {
        let mut unused = self.floor().map_or(earliest, |floor| floor.max(earliest));
        for ended in self.0.range(unused..) {
            if *ended == unused {
                unused.0 = unused.0.saturating_add(1);
            }
        }
        unused
    }

    pub fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.0.iter().copied()
    }

    pub(super) fn merge(&mut self, other: &Self) {
        *self = self.sessions().chain(other.sessions()).collect();
    }

    /// The oldest retained sign-out, if the set is full. Older sign-outs may have been dropped.
    fn floor(&self) -> Option<SessionId> {
        self.0.first().copied().filter(|_| self.0.len() == Self::MAX_SESSIONS)
    }
}

impl FromIterator<SessionId> for SignOuts {
    fn from_iter<I: IntoIterator<Item = SessionId>>(sessions: I) -> Self {
        let sorted: BTreeSet<SessionId> = sessions.into_iter().collect();
        Self(sorted.into_iter().rev().take(Self::MAX_SESSIONS).collect())
    }
}
