//! Simulates a node's shards, which move data instantly, and checks the invariants of every published view.

use std::sync::Arc;

use super::{Event, SHARDS, World};
use crate::identity::NodeId;
use crate::ring::RingVersion;
use crate::ring::transfer::{MoveLevel, MoveReport};
use crate::ring::view::View;
use crate::token::Partition;

impl World {
    /// Simulates the shards' reaction to a new view by scheduling their progress reports.
    pub(super) fn notify_shards(&mut self, node: NodeId) {
        let boot = self.nodes[&node].directory.boot;
        for shard in 0..SHARDS {
            self.schedule(node, Event::ShardMoved { boot, shard }, 3);
        }
    }

    /// A shard's report, assuming that it has done all the work that its current view requires.
    pub(super) fn progress_of(&self, node: NodeId, shard: u8) -> MoveReport {
        let view = self.nodes[&node].view.as_ref();
        let Some((view, ring)) = view.and_then(|view| Some((view, view.ring.as_ref()?))) else {
            return MoveReport::default();
        };
        let mut progress = MoveReport { ring: ring.version, ..MoveReport::default() };
        let transition = view.transition.as_ref().filter(|_| !self.stalled_nodes.contains(&node));
        if self.stalled_nodes.contains(&node) {
            return progress;
        }
        let is_complete = |transition: &std::sync::Arc<crate::ring::transfer::Transition>| {
            transition.moving().all(|(_, level)| level == MoveLevel::New)
        };
        progress.hints_in_place = transition.is_none_or(is_complete);
        let Some(transition) = transition else { return progress };
        for (partition, level) in transition.moving().filter(|(p, _)| belongs_to_shard(*p, shard)) {
            if transition.new_owners(partition).contains(&node) {
                progress.confirmed.insert(partition);
            }
            if level == MoveLevel::New && transition.is_leaving(node, partition) {
                progress.handed_over.insert(partition);
            }
        }
        progress
    }

    /// Checks that there is one ring per version (safety rule 15, majorities), that the node knows the
    /// previous ring, and that levels never decrease (safety rule 17, moving partitions).
    pub(super) fn check_view(&mut self, node: NodeId, view: &View) {
        self.ever_dead.extend(view.dead.iter());
        let Some(ring) = &view.ring else { return };
        let entry = self.rings.entry((ring.cluster, ring.version));
        assert_eq!(
            entry.or_insert_with(|| Arc::clone(ring)),
            ring,
            "two rings with the same version"
        );
        let facts = self.facts(node);
        if ring.version > RingVersion(1)
            && facts.ring.as_ref().is_some_and(|newest| newest.version == ring.version)
        {
            let previous = facts.change.previous.as_ref().map(|previous| previous.version.next());
            assert_eq!(previous, Some(ring.version), "{node} does not know the previous ring");
        }
        let Some(transition) = &view.transition else { return };
        let levels = self.levels.entry((node, ring.version)).or_default();
        for (partition, level) in transition.moving() {
            let before = levels.insert(partition, level).unwrap_or(MoveLevel::Old);
            assert!(before <= level, "{node}: {partition:?} goes from {before:?} to {level:?}");
        }
    }
}

fn belongs_to_shard(partition: Partition, shard: u8) -> bool {
    partition.get() % u32::from(SHARDS) == u32::from(shard)
}
