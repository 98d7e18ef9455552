//! Predicts which requests succeed, for the cluster's status. It uses the plans of real gets, puts and Paxos
//! rounds, so that the two can't drift apart.

use std::collections::BTreeSet;

use super::put::plan::has_write_quorum;
use super::put::regions::has_enough_regions;
use crate::identity::NodeId;
use crate::object::BucketName;
use crate::quorum::QuorumSettings;
use crate::ring::transfer::Placement;
use crate::ring::view::View;
use crate::routes::ReadPlan;
use crate::token::Partition;

/// One node's view, with the conditions that only each member knows of itself.
#[derive(Debug)]
pub struct Availability<'a> {
    pub view: &'a View,
    /// The replicas that are being refilled.
    pub unreadable: BTreeSet<(NodeId, Partition)>,
    /// The nodes that refuse new values.
    pub full: BTreeSet<NodeId>,
    /// The nodes that the coordinator can't reach, beside those that the view suspects.
    pub unreachable: BTreeSet<NodeId>,
}

impl Availability<'_> {
    /// Whether every get with the bucket's quorum succeeds.
    pub fn can_read(&self, bucket: &BucketName, partition: Partition) -> bool {
        let Some(placement) = self.placement(partition) else { return false };
        if bucket.is_strong() {
            return self.has_majority(&placement, partition, |_| true);
        }
        ReadPlan::new(
            self.view,
            &placement,
            self.view.region,
            bucket,
            partition,
            &QuorumSettings::default(),
        )
        .is_ok_and(|plan| {
            let count = |nodes: &[NodeId]| {
                nodes.iter().filter(|&&node| self.responds(node, &placement, partition)).count()
                    as u8
            };
            // Fallbacks alone can't tell that a key doesn't exist.
            let primaries = count(plan.primaries);
            primaries >= plan.thresholds.primaries.max(1)
                && primaries + count(plan.fallbacks) >= plan.thresholds.total
        })
    }

    /// Whether a put with the bucket's quorum succeeds.
    pub fn can_write(&self, bucket: &BucketName, partition: Partition) -> bool {
        let Some(placement) = self.placement(partition) else { return false };
        // An owner that has lost its store takes no writes until another has told it the round (rule 13).
        let owners = &placement.read_ring.table[partition.index()];
        let learns_round = owners.iter().any(|&owner| self.responds(owner, &placement, partition))
            || owners.iter().all(|&owner| self.is_up(owner) || self.view.dead.contains(&owner));
        let properties = self.view.bucket(bucket);
        let primaries =
            placement.read_ring.primaries(self.view.region, partition, properties.fixed.n);
        // The minter itself needs no round.
        let quorum = properties.write_quorum(primaries.len() as u8, &QuorumSettings::default());
        let mints_alone = !bucket.is_strong() && quorum.is_ok_and(|quorum| quorum.w() == 1);
        let knows_round =
            |node| learns_round || mints_alone || self.responds(node, &placement, partition);
        let accepts = |node| self.is_up(node) && !self.full.contains(&node) && knows_round(node);
        if bucket.is_strong() {
            return self.has_majority(&placement, partition, accepts);
        }
        // A full primary passes its own clients' puts only to another primary.
        let running: Vec<_> = primaries.iter().filter(|&&node| self.is_up(node)).collect();
        !matches!(running[..], [only] if self.full.contains(only))
            && has_write_quorum(&placement, self.view.region, partition, &properties, accepts)
            && has_enough_regions(self.view, &placement, partition, &properties, accepts)
    }

    /// Counts the partitions that would lose data if these nodes were `dead`, because other owners are being refilled:
    /// no readable owner would be left or, with several regions, fewer than half of them.
    pub fn count_lost_refills(&self, dead: &BTreeSet<NodeId>) -> usize {
        let Some(ring) = &self.view.ring else { return 0 };
        let is_lost = |&partition: &Partition| {
            let ring = self.view.placement(ring, partition, None).read_ring;
            let owners = &ring.table[partition.index()];
            let living =
                owners.iter().filter(|node| !dead.contains(node) && !self.view.dead.contains(node));
            let readable = living
                .clone()
                .filter(|&&node| !self.unreadable.contains(&(node, partition)))
                .count();
            let needed = if ring.has_several_regions() { owners.len().div_ceil(2) } else { 1 };
            // An old owner keeps its copy until the new ones have all of it.
            let old_owners = self
                .view
                .transition
                .iter()
                .filter(|change| change.is_moving(partition) && !change.is_marked_settled());
            let mut sources =
                owners.iter().chain(old_owners.flat_map(|change| change.old_owners(partition)));
            readable < needed.min(living.count()) && sources.any(|node| dead.contains(node))
        };
        ring.partitions.all().filter(is_lost).count()
    }

    fn has_majority(
        &self,
        placement: &Placement<'_>,
        partition: Partition,
        accepts: impl Fn(NodeId) -> bool,
    ) -> bool {
        let mut sets = placement
            .rings()
            .flat_map(|ring| self.view.voters_among(&ring.table[partition.index()]));
        sets.all(|voters| {
            2 * voters
                .iter()
                .filter(|&&node| accepts(node) && self.responds(node, placement, partition))
                .count()
                > voters.len()
        })
    }

    fn placement(&self, partition: Partition) -> Option<Placement<'_>> {
        Some(self.view.placement(self.view.ring.as_ref()?, partition, None))
    }

    /// A new owner responds even before it has the partition, but an owner that has lost it doesn't.
    fn responds(&self, node: NodeId, placement: &Placement<'_>, partition: Partition) -> bool {
        let has_lost = placement.read_ring.owns(node, partition)
            && self.unreadable.contains(&(node, partition));
        self.is_up(node) && !has_lost
    }

    fn is_up(&self, node: NodeId) -> bool {
        !self.view.suspected.contains_key(&node)
            && !self.view.dead.contains(&node)
            && !self.unreachable.contains(&node)
    }
}
