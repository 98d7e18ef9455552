//! Which replicas a read asks, and in which order: this node if it is a replica, then the fastest healthy
//! primaries, then healthy fallbacks, and last the nodes that recently missed a deadline (rules 8 and 10).

use crate::identity::NodeId;
use crate::protocol::request::RequestError;

use super::tally::Needs;
use crate::peers::{RequestKind, TieBreak};
use crate::turn::Turn;

#[derive(Debug)]
pub(super) struct ReadTargets {
    /// As many as the quorum needs, to be asked at once.
    pub(super) first: Vec<NodeId>,
    /// The others that can be reached, best first, to be asked if one of the first fails or is slow.
    pub(super) spare: Vec<NodeId>,
}

impl ReadTargets {
    /// Chooses among the primaries, and then among the fallbacks. Fails if fewer nodes can be reached than
    /// the quorum needs.
    pub(super) fn choose(
        kind: RequestKind,
        (primaries, tie_break): (&[NodeId], TieBreak),
        fallbacks: &[NodeId],
        needs: Needs,
        turn: &Turn<'_>,
    ) -> Result<Self, RequestError> {
        let me = turn.view.me;
        let now = turn.now.instant;
        let candidates = (primaries, tie_break);
        let mut first = turn.peers.healthy_by_speed(turn.view, (now, kind), candidates);
        if primaries.contains(&me) {
            first.insert(0, me);
        }
        let mut doubted = turn.peers.doubted(turn.view, now, primaries);
        if first.len() < usize::from(needs.primaries) {
            first.append(&mut doubted);
        }
        let reachable = first.len() as u8;
        if reachable < needs.primaries {
            return Err(RequestError::NotEnoughReplicas { needed: needs.primaries, reachable });
        }
        let stands_in = |&&node: &&NodeId| node == me || turn.peers.healthy(turn.view, now, node);
        first.extend(fallbacks.iter().filter(stands_in));
        first.append(&mut doubted);
        first.extend(turn.peers.doubted(turn.view, now, fallbacks));
        let reachable = first.len() as u8;
        if reachable < needs.total {
            return Err(RequestError::NotEnoughReplicas { needed: needs.total, reachable });
        }
        let spare = first.split_off(usize::from(needs.total));
        Ok(Self { first, spare })
    }
}
