//! Which replicas a read asks, and in which order: this node if it is a replica, then the fastest healthy
//! primaries, then healthy fallbacks, and last the nodes that recently missed a deadline (rules 8 and 10).

use crate::collections::{Nodes, insert_at};
use crate::identity::NodeId;
use crate::protocol::request::RequestError;

use super::tally::Needs;
use crate::peers::{RequestKind, TieBreak};
use crate::turn::Turn;

#[derive(Debug)]
pub(super) struct ReadTargets {
    /// As many as the quorum needs, to be asked at once.
    pub(super) first: Nodes,
    /// The others that can be reached, best first, to be asked if one of the first fails or is slow.
    pub(super) spare: Nodes,
}

impl ReadTargets {
    /// Chooses among the primaries, and then among the fallbacks. Fails if fewer nodes can be reached than
    /// the quorum needs.
    #[inline]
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
            insert_at(&mut first, 0, me);
        }
        let mut doubted = Nodes::new();
        if first.len() < primaries.len() {
            doubted.extend(turn.peers.doubted(turn.view, now, primaries));
        }
        if first.len() < usize::from(needs.primaries) {
            first.append(&mut doubted);
        }
        let reachable = first.len() as u8;
        if reachable < needs.primaries {
            return Err(RequestError::NotEnoughReplicas { needed: needs.primaries, reachable });
        }
        for &node in fallbacks {
            if node == me || turn.peers.healthy(turn.view, now, node) {
                first.push(node);
            } else if turn.peers.reachable(turn.view, node) {
                doubted.push(node);
            }
        }
        doubted.iter().for_each(|&node| first.push(node));
        let reachable = first.len() as u8;
        if reachable < needs.total {
            return Err(RequestError::NotEnoughReplicas { needed: needs.total, reachable });
        }
        let spare = Nodes::from_slice(&first[usize::from(needs.total)..]);
        first.truncate(usize::from(needs.total));
        Ok(Self { first, spare })
    }
}
