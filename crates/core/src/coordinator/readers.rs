//! Which replicas a read asks, and in which order: this node if it is a replica, then the fastest healthy
//! primaries, then healthy fallbacks, and last the nodes that recently missed a deadline (rules 8 and 10).

use crate::collections::{Nodes, insert_at};
use crate::identity::NodeId;
use crate::object::{BucketName, ConflictRule};
use crate::protocol::request::RequestError;
use crate::quorum::{QuorumMode, QuorumOptions};
use crate::ring::Ring;
use crate::ring::transfer::{Epoch, Placement};
use crate::ring::view::View;
use crate::token::Partition;

use super::tally::Needs;
use crate::peers::{RequestKind, TieBreak};
use crate::turn::Turn;

/// The nodes that may answer a read of a partition, and how many must. Gets and listings of both orders use it.
#[derive(Clone, Copy, Debug)]
pub struct ReadPlan<'a> {
    pub epoch: Epoch,
    /// The bucket's `n`.
    pub wanted: u8,
    pub primaries: &'a [NodeId],
    /// Other nodes whose answers count.
    pub fallbacks: &'a [NodeId],
    pub needs: Needs,
}

impl<'a> ReadPlan<'a> {
    #[inline]
    pub(super) fn new(
        view: &View,
        place: &Placement<'a>,
        bucket: &BucketName,
        partition: Partition,
        options: &QuorumOptions,
    ) -> Result<Self, RequestError> {
        let properties = view.bucket(bucket);
        let wanted = properties.fixed.n;
        let primaries = place.reads.primaries(partition, wanted);
        let quorum = properties.read_quorum(primaries.len() as u8, options)?;
        let fallbacks = match quorum.mode() {
            QuorumMode::Sloppy => place.reads.fallbacks(partition, wanted),
            QuorumMode::Strict => &[],
        };
        Ok(Self { epoch: place.epoch, wanted, primaries, fallbacks, needs: quorum.into() })
    }

    /// The plan of a strict get, since hints can't be listed. Strong keys need a majority of all owners (rule 21).
    pub fn for_listing(
        view: &'a View,
        ring: &'a Ring,
        bucket: &BucketName,
        partition: Partition,
        options: &QuorumOptions,
    ) -> Result<Self, RequestError> {
        let place = view.placement(ring, partition, None);
        let strict = QuorumOptions { mode: Some(QuorumMode::Strict), ..*options };
        let mut plan = Self::new(view, &place, bucket, partition, &strict)?;
        if bucket.is_strong() {
            let owners = &place.reads.table[partition.index()];
            if view.bucket(bucket).fixed.conflicts == ConflictRule::Siblings {
                // The bucket was created as an ordinary one, and only its primaries have its legacy objects.
                plan.needs.primaries = plan.needs.total;
            }
            plan.fallbacks = &owners[plan.primaries.len()..];
            plan.needs.total = plan.needs.total.max(owners.len() as u8 / 2 + 1);
        }
        Ok(plan)
    }
}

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
        plan: &ReadPlan<'_>,
        tie_break: TieBreak,
        turn: &Turn<'_>,
    ) -> Result<Self, RequestError> {
        let ReadPlan { primaries, fallbacks, needs, .. } = *plan;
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
