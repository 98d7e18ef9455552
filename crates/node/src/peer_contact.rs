//! Notices within seconds that this node hears from too few peers, as when its machine has lost the network. The
//! failure detector takes much longer on an idle node.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use stator_core::identity::NodeId;
use stator_core::membership::MembershipConfig;
use stator_core::time::Instant;

const MAX_SILENCE: Duration = MembershipConfig::HEARTBEAT_INTERVAL.saturating_mul(2);
/// In a large cluster, most peers send no heartbeat in a given interval.
const MAX_PEERS: usize = 8;

/// The peers that have sent a message most recently, latest first.
#[derive(Debug, Default)]
pub(crate) struct PeerContact(Mutex<VecDeque<(NodeId, Instant)>>);

impl PeerContact {
    pub(crate) fn on_message(&self, from: NodeId, now: Instant) {
        let mut peers = self.0.lock();
        peers.retain(|&(peer, _)| peer != from);
        peers.push_front((from, now));
        peers.truncate(MAX_PEERS);
    }

    /// Whether this node has lost contact with a majority of the `members`.
    pub(crate) fn is_lost(&self, members: usize, now: Instant) -> bool {
        let Some(last) = (members / 2).min(MAX_PEERS).checked_sub(1) else { return false };
        self.0.lock().get(last).is_some_and(|&(_, heard_at)| now.since(heard_at) > MAX_SILENCE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contact_is_lost_with_a_majority() {
        let at = |seconds: u64| Instant::from_micros(seconds * 1_000_000);
        let contact = PeerContact::default();
        assert!(!contact.is_lost(3, at(9)), "it has not begun");
        for (peer, seconds) in [(1, 0), (2, 1), (1, 3), (1, 4)] {
            contact.on_message(NodeId::new(peer), at(seconds));
        }
        assert_eq!([1, 3, 5].map(|members| contact.is_lost(members, at(5))), [false, false, true]);
        assert_eq!([1, 3].map(|members| contact.is_lost(members, at(7))), [false, true]);
    }
}
