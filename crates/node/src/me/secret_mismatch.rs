//! Detects that this node's secret differs from its cluster's, which makes healthy members appear to be down.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use stator_core::identity::NodeId;
use tokio::time::Instant;

/// How long an observation stays valid. Nodes dial each other every few seconds.
const EVIDENCE_TTL: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct SecretMismatch(Mutex<Evidence>);

/// Signs of a secret mismatch. Both are required, because neither is conclusive: a proxy may hang up on
/// behalf of a dead node, and any outsider may dial this node with a wrong secret.
#[derive(Debug, Default)]
struct Evidence {
    /// When a node with a different secret last dialled this one.
    last_inbound: Option<Instant>,
    /// When each peer last hung up on this node's handshake.
    hangups: BTreeMap<NodeId, Instant>,
}

impl SecretMismatch {
    /// Records an incoming connection with a different secret.
    pub(crate) fn record_inbound(&self) {
        self.0.lock().last_inbound = Some(Instant::now());
    }

    /// Records whether a dialled peer hung up without responding.
    pub(crate) fn record_dial(&self, peer: NodeId, has_hung_up: bool) {
        let hangups = &mut self.0.lock().hangups;
        if has_hung_up {
            hangups.insert(peer, Instant::now());
        } else {
            hangups.remove(&peer);
        }
    }

    /// The peers that appear to be up, but have a different secret.
    pub(crate) fn peers(&self) -> Vec<NodeId> {
        let evidence = self.0.lock();
        let is_recent = |at: &Instant| at.elapsed() < EVIDENCE_TTL;
        if !evidence.last_inbound.as_ref().is_some_and(is_recent) {
            return Vec::new();
        }
        evidence.hangups.iter().filter(|(_, at)| is_recent(at)).map(|(peer, _)| *peer).collect()
    }
}
