//! Tracks why a node is not participating in its cluster, worded for operators. Used in logs and readiness
//! responses.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use stator_core::identity::NodeId;
use stator_core::membership::effect::MembershipObservation;

#[derive(Debug, Default)]
pub(crate) struct JoinStatus {
    exclusion_reason: Mutex<Option<String>>,
    /// The connection error of each `--join` address.
    seed_errors: Mutex<BTreeMap<String, String>>,
}

impl JoinStatus {
    pub(crate) fn exclusion_reason(&self) -> Option<String> {
        self.exclusion_reason.lock().clone()
    }

    /// Records that a seed is unreachable. An earlier error is kept, since it may be more specific.
    pub(crate) fn on_seed_unreachable(&self, address: String, reason: String) {
        self.seed_errors.lock().entry(address).or_insert(reason);
    }

    /// Records that a seed has refused this node.
    pub(crate) fn on_seed_refused(&self, address: String, reason: String) {
        self.seed_errors.lock().insert(address, reason);
    }

    pub(crate) fn on_seed_reached(&self) {
        self.seed_errors.lock().clear();
    }

    /// Explains why no seed could be reached, or returns `None` if there are no seed errors.
    pub(crate) fn seed_error_message(&self) -> Option<String> {
        let reasons = self.seed_errors.lock();
        let reasons: Vec<String> =
            reasons.iter().map(|(address, reason)| format!("{address} ({reason})")).collect();
        (!reasons.is_empty()).then(|| {
            format!(
                "the node has reached none of the nodes named with --join: {}. It needs the peer \
                 address of a member, whose port is 7410 by default",
                reasons.join(", ")
            )
        })
    }

    /// Updates the exclusion reason from a membership observation. `me` is this node's id.
    pub(crate) fn observe(&self, me: NodeId, observation: &MembershipObservation) {
        let reason = match observation {
            MembershipObservation::NameTaken { name, member, address } => format!(
                "another node called {name} is up ({member}, {address}), so this node does not \
                 join: start it with another --name. To replace the other node with this one: \
                 `stator cluster replace {name} {me}`. If {name} goes down, this node asks to \
                 replace it automatically"
            ),
            MembershipObservation::RegionsUnsupported { names } => format!(
                "this node is in a new region, so it asks to join only when all members run a version with \
                 regions and have finished their upgrade. It waits for {}",
                names.join(", ")
            ),
            MembershipObservation::Removed => {
                "this node was removed from the ring. If it is still \
                handing over its data, keep it running until `stator cluster status` reports that \
                the ring is settled, then stop it. If it was removed as dead, it now sends the cluster \
                the writes that only it has; `stator cluster rescue --data DIR` does the rest. To \
                join again, start it with an empty data directory"
                    .to_owned()
            }
            MembershipObservation::Member | MembershipObservation::JoinStaged(_) => {
                *self.exclusion_reason.lock() = None;
                return;
            }
            _ => return,
        };
        self.exclude(reason);
    }

    pub(crate) fn exclude(&self, reason: String) {
        tracing::warn!("{reason}");
        *self.exclusion_reason.lock() = Some(reason);
    }
}
