//! The sessions of the console that one user has ended by signing out.
//!
//! Nodes store nothing of a session until it is ended. Only the newest ended ones are kept, and all sessions that are
//! older than these count as ended too. So the state is bounded, and an ended session never returns.

use std::collections::BTreeSet;

/// Names one of a user's sessions by the second at which it expires. So the oldest come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub u64);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SignOuts(BTreeSet<SessionId>);

impl SignOuts {
    pub const MAX_KEPT: usize = 32;

    pub fn has_ended(&self, session: SessionId) -> bool {
        self.0.contains(&session) || self.floor().is_some_and(|floor| session < floor)
    }

    /// The first session from `earliest` on that has not ended.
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

    /// Sign-outs below this one may have been dropped.
    fn floor(&self) -> Option<SessionId> {
        self.0.first().copied().filter(|_| self.0.len() == Self::MAX_KEPT)
    }
}

impl FromIterator<SessionId> for SignOuts {
    fn from_iter<I: IntoIterator<Item = SessionId>>(sessions: I) -> Self {
        let all: BTreeSet<SessionId> = sessions.into_iter().collect();
        Self(all.into_iter().rev().take(Self::MAX_KEPT).collect())
    }
}
