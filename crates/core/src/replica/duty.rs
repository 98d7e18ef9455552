//! The one answer to "may this replica serve?", by purpose (rule 19, lost data).
//!
//! The shard's gate comes first: while it is closed, nothing is served.

use super::Replica;
use super::readable::ReadablePartitions;
use crate::token::Partition;

/// A purpose for which others rely on a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    /// Gets, listings, change logs, exchanges and collection. Each notices a damaged row when it gets there.
    Reads,
    /// Paxos. A new owner votes while it is filled, since it has forgotten no promise.
    Votes,
    /// Proving that a bucket is empty.
    Inspection,
    /// A backup, which also records the collection round.
    Backup,
}

/// The state of a replica, as far as its duties depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    /// It is being filled, after a ring change or a loss.
    Incomplete,
    Lost,
    UnknownRound,
    Damaged,
}

impl Duty {
    /// The flaws that rule this duty out.
    const fn obstacles(self) -> &'static [Flaw] {
        match self {
            Self::Reads => &[Flaw::Incomplete],
            Self::Votes => &[Flaw::Lost, Flaw::UnknownRound],
            Self::Inspection => &[Flaw::Incomplete, Flaw::Damaged],
            Self::Backup => &[Flaw::Incomplete, Flaw::UnknownRound, Flaw::Damaged],
        }
    }

    #[inline]
    pub(crate) fn is_possible(
        self,
        partition: Partition,
        readable: &ReadablePartitions,
        replica: &Replica,
    ) -> bool {
        !self.obstacles().iter().any(|flaw| match flaw {
            Flaw::Incomplete => !readable.contains(partition),
            Flaw::Lost => readable.is_lost(partition),
            Flaw::UnknownRound => !replica.rounds.is_known(partition),
            Flaw::Damaged => replica.quarantine.count(partition) > 0,
        })
    }
}
