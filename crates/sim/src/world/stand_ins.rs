//! Checks the fallbacks that a put hedges to (rule 8, quorums), for the checker `bounds`: while a primary is well, no
//! fallback that shares a zone with another primary stands in for it.

use stator_core::protocol::effect::{Effect, Input, Timer};
use stator_core::protocol::message::{Purpose, ShardMessage};

use super::World;
use super::refusals::NOTICED;
use crate::event::Process;
use crate::faults::FaultKind;

impl World {
    pub(super) fn judge_stand_ins(
        &mut self,
        at: Process,
        shard: u8,
        input: &Input,
        effects: &[Effect],
    ) {
        let is_calm = !self.has_lossy_links() && !self.faults.is_on(FaultKind::FalseSuspicion);
        if !matches!(input, Input::Timer(Timer::Hedge(_)))
            || !is_calm
            || !self.is_reliable(at.node, NOTICED)
        {
            return;
        }
        let Some(view) = self.view_of_shard(at, shard) else { return };
        let Some(ring) = view.ring.as_deref() else { return };
        let is_wrong = |effect: &Effect| {
            let Effect::Send {
                to,
                message: ShardMessage::Replicate { key, purpose: Purpose::Hint { owner }, .. },
            } = effect
            else {
                return false;
            };
            let partition = ring.partition_of(key.token());
            let primaries = ring.primaries(partition, view.bucket(key.bucket()).fixed.n);
            let zone = ring.zone_of(*to);
            view.transition.as_ref().is_none_or(|change| change.level(partition).is_none())
                && self.is_well(at.node, self.layout.place_of(*owner))
                && zone != ring.zone_of(*owner)
                && primaries.iter().any(|&primary| ring.zone_of(primary) == zone)
        };
        if effects.iter().any(is_wrong) {
            self.amiss(
                at.node,
                "let a fallback in another primary's zone stand in for a healthy owner",
            );
        }
    }

    /// Whether a peer has long been answering this node, and storing its writes.
    fn is_well(&self, node: usize, peer: usize) -> bool {
        self.can_rely(node, peer, NOTICED)
            && !self.faults.is_on(FaultKind::DiskFull)
            && !self.faults.is_on(FaultKind::SlowDisk)
    }
}
