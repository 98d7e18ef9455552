//! Checks the fallbacks that a put hedges to (safety rule 8): the fallback for a healthy primary must not
//! share a zone with another primary. Violations are reported under `bounds`.

use stator_core::protocol::effect::{Effect, Input, Timer};
use stator_core::protocol::message::{Purpose, ShardMessage};

use super::World;
use super::refusals::FAULT_GRACE;
use crate::event::Process;
use crate::faults::FaultKind;

impl World {
    pub(super) fn check_fallbacks(
        &mut self,
        process: Process,
        shard: u8,
        input: &Input,
        effects: &[Effect],
    ) {
        let is_fault_free =
            !self.has_lossy_links() && !self.faults.is_enabled(FaultKind::FalseSuspicion);
        if !matches!(input, Input::Timer(Timer::Hedge(_)))
            || !is_fault_free
            || !self.is_stable(process.node, FAULT_GRACE)
        {
            return;
        }
        let Some(view) = self.view_of_shard(process, shard) else { return };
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
            let primaries =
                ring.primaries(view.region, partition, view.bucket(key.bucket()).fixed.n);
            let zone = ring.zone_of(*to);
            view.transition.as_ref().is_none_or(|change| change.level(partition).is_none())
                && self.is_peer_healthy(process.node, self.layout.index_of(*owner))
                && zone != ring.zone_of(*owner)
                && primaries.iter().any(|&primary| ring.zone_of(primary) == zone)
        };
        if effects.iter().any(is_wrong) {
            self.report_violation(
                process.node,
                "used a fallback in another primary's zone for a healthy owner",
            );
        }
    }

    /// Whether a peer has been responsive to this node, and able to store its writes, for at least
    /// `FAULT_GRACE`.
    fn is_peer_healthy(&self, node: usize, peer: usize) -> bool {
        self.has_stable_link(node, peer, FAULT_GRACE)
            && !self.faults.is_enabled(FaultKind::DiskFull)
            && !self.faults.is_enabled(FaultKind::SlowDisk)
    }
}
