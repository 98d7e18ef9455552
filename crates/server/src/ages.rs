//! How long ago a node's replicas were last checked: compared with other owners, and read in full. If
//! that has not happened since the node started, the node's uptime counts.

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::protocol::status::{LastComparison, PartitionStatus};
use stator_core::time::Instant;
use stator_core::token::Partition;

/// The longest times since a check, among all replicas of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ages {
    /// Since the last comparison, of those that this node must begin.
    pub(crate) comparison: Duration,
    /// Partitions that the node must compare with another owner and has not compared yet.
    pub(crate) outstanding: usize,
    /// Since a replica was last read in full.
    pub(crate) scrub: Duration,
}

impl Ages {
    /// The ages of these replicas, on a node that has been running for this long.
    pub(crate) fn of(replicas: &BTreeMap<Partition, PartitionStatus>, uptime: Duration) -> Self {
        let now = Instant::default().after(uptime);
        let mut ages = Self::default();
        for replica in replicas.values() {
            let compared = Self::since_compared(replica, uptime);
            ages.outstanding += usize::from(replica.last_comparison == LastComparison::Pending);
            let scrubbed = replica.scrubbed_at.map_or(uptime, |at| now.since(at));
            ages.comparison = ages.comparison.max(compared);
            ages.scrub = ages.scrub.max(scrubbed);
        }
        ages
    }

    /// Time since the oldest last comparison of one replica, of those that the node must begin.
    pub(crate) fn since_compared(replica: &PartitionStatus, uptime: Duration) -> Duration {
        match replica.last_comparison {
            LastComparison::ByPeers => Duration::ZERO,
            LastComparison::Pending => uptime,
            LastComparison::At(at) => Instant::default().after(uptime).since(at),
        }
    }
}

#[cfg(test)]
mod tests {
    use stator_core::protocol::collect::CollectRound;
    use stator_core::protocol::status::ScrubStats;

    use super::*;

    fn replica(scrubbed: Option<u64>, compared: LastComparison) -> PartitionStatus {
        PartitionStatus {
            root: None,
            is_readable: true,
            actor: None,
            quarantined: 0,
            bytes: 0,
            round: CollectRound::default(),
            scrub_stats: ScrubStats::default(),
            scrubbed_at: scrubbed.map(at),
            last_comparison: compared,
        }
    }

    fn at(seconds: u64) -> Instant {
        Instant::default().after(Duration::from_secs(seconds))
    }

    fn ages(replicas: &[PartitionStatus]) -> Ages {
        let all = (0..).map(Partition::new).zip(replicas.iter().copied()).collect();
        Ages::of(&all, Duration::from_secs(100))
    }

    #[test]
    fn the_oldest_counts_and_what_never_was_is_as_old_as_the_start() {
        let found = ages(&[
            replica(Some(90), LastComparison::At(at(95))),
            replica(Some(40), LastComparison::At(at(70))),
            replica(Some(99), LastComparison::ByPeers),
        ]);
        let secs = Duration::from_secs;
        assert_eq!(found, Ages { comparison: secs(30), outstanding: 0, scrub: secs(60) });
        let found = ages(&[
            replica(None, LastComparison::Pending),
            replica(Some(1), LastComparison::ByPeers),
        ]);
        assert_eq!(found, Ages { comparison: secs(100), outstanding: 1, scrub: secs(100) });
        assert_eq!(ages(&[]), Ages::default());
    }
}
