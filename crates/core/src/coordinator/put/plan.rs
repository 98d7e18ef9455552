//! Where a put goes: the replicas of one ring, or of two while its partition moves (rule 17, moving partitions).
//! Quorum, ownership and disk space are checked here; `mint` checks the object. Nothing is written before both have
//! passed (rule 9, three outcomes).

use crate::bucket::BucketProperties;
use crate::coordinator::tally::Needs;
use crate::identity::NodeId;
use crate::protocol::effect::DiskRoom;
use crate::protocol::request::{PutRequest, RequestError};
use crate::quorum::{QuorumMode, QuorumOptions, WriteQuorum};
use crate::ring::transfer::Epoch;
use crate::ring::view::View;
use crate::ring::{Ring, RingVersion};
use crate::token::Partition;
use crate::turn::Turn;

/// The replicas of a put, and the quorum that it needs.
pub(super) struct WritePlan<'a> {
    pub(super) partition: Partition,
    pub(super) epoch: Epoch,
    /// The replicas in the ring that serves reads. They are all that the put needs, unless the partition moves.
    pub(super) serving: Replicas<'a>,
    /// The replicas in the other ring, while the partition moves.
    pub(super) other: Option<Replicas<'a>>,
    pub(super) minter: MintersCopy,
    pub(super) properties: BucketProperties,
}

/// The replicas of a partition in one ring, and the quorum that the put needs among them.
#[derive(Clone, Debug)]
pub(super) struct Replicas<'a> {
    pub(super) ring: RingVersion,
    pub(super) primaries: &'a [NodeId],
    /// Nodes that may stand in for primaries, best first. Empty for a strict quorum.
    pub(super) fallbacks: Vec<NodeId>,
    pub(super) quorum: WriteQuorum,
}

/// If the minting node is a fallback: the primary that it stands in for, in each ring.
#[derive(Clone, Copy, Debug)]
pub(super) struct MintersCopy {
    /// The owner of its hint, if the node is a primary of neither ring.
    pub(super) hint_for: Option<NodeId>,
    /// The primary of the other ring for which its copy counts there, if the node is a fallback in that ring.
    pub(super) other_for: Option<NodeId>,
}

impl MintersCopy {
    /// A hint is delivered to a single node, so it is stored for a primary of both rings if there is one. A
    /// copy of the node's own counts in the other ring in place of the first primary there: the two count as
    /// one copy, so that a read that asks only the new owners finds the write.
    pub(super) fn by(me: NodeId, serving: &Replicas<'_>, other: Option<&Replicas<'_>>) -> Self {
        let others = other.map_or(&[][..], |other| other.primaries);
        let is_primary = serving.primaries.contains(&me) || others.contains(&me);
        let shared = serving.primaries.iter().find(|node| others.contains(node));
        let first = shared.or(serving.primaries.first()).copied();
        let hint_for = if is_primary { None } else { first };
        let is_fallback_also = other.is_some_and(|other| other.fallbacks.contains(&me));
        let same = hint_for.filter(|owner| others.contains(owner));
        let other_for = same.or(others.first().copied()).filter(|_| is_fallback_also);
        Self { hint_for, other_for }
    }
}

/// Determines where the put goes, or why it can't be started.
pub(super) fn plan_write<'r>(
    request: &PutRequest,
    ring: &'r Ring,
    turn: &Turn<'r>,
) -> Result<WritePlan<'r>, RequestError> {
    let view: &'r View = turn.view;
    let partition = ring.partition_of(request.key.token());
    let place = view.placement(ring, partition, None);
    let properties = view.bucket(request.key.bucket());
    let bucket = (&properties, &request.quorum);
    let mut serving = Replicas::of(place.reads, partition, bucket)?;
    let other = place.second.map(|ring| Replicas::of(ring, partition, bucket));
    let mut other = other.transpose()?;
    if let Some(other) = &mut other {
        // While a cluster grows, one of the two rings may have fewer nodes than the put needs.
        let (mine, others) = (serving.primaries.len(), other.primaries.len());
        if mine != others {
            let smaller = if mine < others { &mut serving } else { other };
            let existing = smaller.primaries.len() as u8;
            let asked = request.quorum.lowered_to(existing);
            smaller.quorum = properties.write_quorum(existing, &asked)?;
        }
    }
    if turn.disk != DiskRoom::Enough && request.value.needs_room() {
        return Err(RequestError::DiskReserve);
    }
    let me = view.me;
    let is_primary = std::iter::once(&serving).chain(&other).any(|set| set.primaries.contains(&me));
    if !is_primary && !serving.fallbacks.contains(&me) {
        return Err(RequestError::Moving { partition });
    }
    // While a partition moves, this node may stand in for a primary in each ring, and its copy counts once in
    // each.
    let minter = MintersCopy::by(me, &serving, other.as_ref());
    let may_answer = |node: NodeId| node != me && turn.peers.reachable(view, node);
    serving.check_reachable(me, may_answer, usize::from(!is_primary))?;
    if let Some(other) = &mut other {
        other.check_reachable(me, may_answer, usize::from(minter.other_for.is_some()))?;
    }
    Ok(WritePlan { partition, epoch: place.epoch, serving, other, minter, properties })
}

impl<'a> Replicas<'a> {
    /// The replicas of a ring for a bucket, and the quorum that the request needs there.
    pub(super) fn of(
        ring: &'a Ring,
        partition: Partition,
        (properties, asked): (&BucketProperties, &QuorumOptions),
    ) -> Result<Self, RequestError> {
        let n = properties.fixed.n;
        let primaries = ring.primaries(partition, n);
        let quorum = properties.write_quorum(primaries.len() as u8, asked)?;
        let fallbacks = match quorum.mode() {
            QuorumMode::Sloppy => ring.fallbacks(partition, n).to_vec(),
            QuorumMode::Strict => Vec::new(),
        };
        Ok(Self { ring: ring.version, primaries, fallbacks, quorum })
    }

    /// Removes fallbacks that will not answer, and fails if fewer nodes can be reached than the quorum needs.
    /// `standing_in` is 1 if this node, which mints the put, is itself a fallback in this ring, otherwise 0.
    fn check_reachable(
        &mut self,
        me: NodeId,
        may_answer: impl Fn(NodeId) -> bool,
        standing_in: usize,
    ) -> Result<(), RequestError> {
        self.fallbacks.retain(|&node| may_answer(node));
        let others = self.primaries.iter().filter(|&&node| may_answer(node)).count();
        let needs = Needs::from(self.quorum);
        let primaries = others + usize::from(self.primaries.contains(&me));
        let reachable = (standing_in + primaries + self.fallbacks.len()) as u8;
        if reachable < needs.total {
            return Err(RequestError::NotEnoughReplicas { needed: needs.total, reachable });
        }
        if primaries < usize::from(needs.primaries) {
            let (needed, reachable) = (needs.primaries, primaries as u8);
            return Err(RequestError::NotEnoughReplicas { needed, reachable });
        }
        Ok(())
    }
}
