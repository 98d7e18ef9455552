//! The time since a node's replicas were last compared with other owners, and since they were last scrubbed.
//! For a check that hasn't run since startup, the age is the node's uptime.

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::protocol::status::{LastComparison, PartitionStatus};
use stator_core::time::Instant;
use stator_core::token::Partition;

/// The maximum time since each kind of check, over all of a node's replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckAges {
    /// The time since the last comparison. Only comparisons that this node initiates count.
    pub comparison: Duration,
    /// The number of partitions that this node has yet to compare with another owner.
    pub outstanding: usize,
    /// The time since the last scrub.
    pub scrub: Duration,
}

impl CheckAges {
    /// Computes the ages of `replicas` on a node with this `uptime`.
    pub fn new(replicas: &BTreeMap<Partition, PartitionStatus>, uptime: Duration) -> Self {
        let now = Instant::default().after(uptime);
        let mut ages = Self::default();
        for replica in replicas.values() {
            let comparison_age = Self::comparison_age(replica, uptime);
            ages.outstanding += usize::from(replica.last_comparison == LastComparison::Pending);
            let scrub_age = replica.scrubbed_at.map_or(uptime, |at| now.since(at));
            ages.comparison = ages.comparison.max(comparison_age);
            ages.scrub = ages.scrub.max(scrub_age);
        }
        ages
    }

    /// The age of a replica's least recent comparison. Only comparisons that this node initiates count.
    pub fn comparison_age(replica: &PartitionStatus, uptime: Duration) -> Duration {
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

    fn replica(scrubbed: Option<u64>, last_comparison: LastComparison) -> PartitionStatus {
        PartitionStatus {
            root: None,
            is_readable: true,
            actor: None,
            quarantined: 0,
            bytes: 0,
            round: CollectRound::default(),
            scrub_stats: ScrubStats::default(),
            scrubbed_at: scrubbed.map(at),
            last_comparison,
        }
    }

    fn at(seconds: u64) -> Instant {
        Instant::default().after(Duration::from_secs(seconds))
    }

    fn ages(replicas: &[PartitionStatus]) -> CheckAges {
        let by_partition = (0..).map(Partition::new).zip(replicas.iter().copied()).collect();
        CheckAges::new(&by_partition, Duration::from_secs(100))
    }

    #[test]
    fn ages_use_oldest_check_or_uptime() {
        let actual = ages(&[
            replica(Some(90), LastComparison::At(at(95))),
            replica(Some(40), LastComparison::At(at(70))),
            replica(Some(99), LastComparison::ByPeers),
        ]);
        let secs = Duration::from_secs;
        assert_eq!(actual, CheckAges { comparison: secs(30), outstanding: 0, scrub: secs(60) });
        let actual = ages(&[
            replica(None, LastComparison::Pending),
            replica(Some(1), LastComparison::ByPeers),
        ]);
        assert_eq!(actual, CheckAges { comparison: secs(100), outstanding: 1, scrub: secs(100) });
        assert_eq!(ages(&[]), CheckAges::default());
    }
}
