//! Fetches the peers' facts at a node's start, so that it doesn't serve a user who was removed while it was down.
//!
//! The node sends each member a digest that the member must answer, and which brings its users if they differ. It
//! doesn't wait for members that it can't reach, or it couldn't start in a split.

use std::collections::BTreeSet;
use std::time::Duration;

use super::shared::Shared;
use crate::identity::NodeId;
use crate::time::Instant;

/// How long a starting node waits for members that neither respond nor refuse the connection.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) enum CatchUp {
    Waiting {
        deadline: Instant,
        answered: BTreeSet<NodeId>,
    },
    #[default]
    Done,
}

impl CatchUp {
    pub(super) fn start(now: Instant) -> Self {
        Self::Waiting { deadline: now.after(TIMEOUT), answered: BTreeSet::new() }
    }

    pub(super) const fn is_waiting(&self) -> bool {
        matches!(self, Self::Waiting { .. })
    }

    pub(super) fn awaits(&self, peer: NodeId) -> bool {
        matches!(self, Self::Waiting { answered, .. } if !answered.contains(&peer))
    }

    /// Records that a peer's response to a digest was merged.
    pub(super) fn on_answer(&mut self, peer: NodeId) {
        if let Self::Waiting { answered, .. } = self {
            answered.insert(peer);
        }
    }

    /// Asks the members again whose answers may have been lost.
    pub(super) fn retry(&self, cx: &mut Shared) {
        let peers: Vec<NodeId> = self.missing_peers(cx).collect();
        for peer in peers {
            cx.ask_for_facts(peer);
        }
    }

    /// Ends the wait once the view has the users of all reachable members.
    pub(super) fn finish(&mut self, cx: &Shared) {
        let Self::Waiting { deadline, .. } = self else { return };
        let has_timed_out = cx.now.instant >= *deadline;
        // Only durable facts are published.
        let is_saved = || *cx.disk.facts.access == cx.facts.facts().access;
        if has_timed_out || self.missing_peers(cx).next().is_none() && is_saved() {
            *self = Self::Done;
        }
    }

    fn missing_peers(&self, cx: &Shared) -> impl Iterator<Item = NodeId> {
        cx.live_peers().filter(|&peer| self.awaits(peer) && cx.is_up(peer))
    }
}
