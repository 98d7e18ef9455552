//! Fetches unknown collection rounds from the other owners after this node loses its store or gains a
//! partition (safety rule 13, collection).

use std::collections::{BTreeMap, BTreeSet};

use crate::identity::NodeId;
use crate::protocol::collect::{CollectRequest, CollectRound};
use crate::protocol::effect::Effect;
use crate::protocol::message::ShardMessage;
use crate::replica::readable::{is_sole_owner, live_co_owners};
use crate::replica::{MAX_BALLOT_LEAD, Rounds};
use crate::ring::transfer::cancel::is_mostly_dead;
use crate::ring::view::View;
use crate::step::StepContext;
use crate::token::Partition;

/// Maximum number of partitions whose round is requested concurrently.
const MAX_ROUND_REQUESTS: usize = 64;

/// Detects that no live owner knows a partition's round.
#[derive(Clone, Debug, Default)]
pub(super) struct LostRounds {
    /// For each partition, the owners that have also lost its round.
    owners_without_round: BTreeMap<Partition, BTreeSet<NodeId>>,
}

impl LostRounds {
    /// Handles an owner that doesn't know a partition's round. If no live owner knows it, no collected data
    /// can have survived, so the round is reset.
    pub(super) fn on_round_unknown(
        &mut self,
        from: NodeId,
        partition: Partition,
        round: CollectRound,
        cx: &mut StepContext<'_>,
    ) {
        if cx.replica.rounds.is_known(partition) {
            return;
        }
        cx.replica.advance_round(partition, round, cx.out);
        let owners_without_round = self.owners_without_round.entry(partition).or_default();
        owners_without_round.insert(from);
        let Some(ring) = &cx.view.ring else { return };
        let read_ring = cx.view.placement(ring, partition, None).read_ring;
        let Some(owners) = read_ring.table.get(partition.index()) else { return };
        if live_co_owners(cx.view, owners).all(|owner| owners_without_round.contains(owner)) {
            cx.replica.rounds.restart(
                partition,
                cx.readable.is_lost(partition),
                cx.now.wall,
                &mut cx.replica.commits,
                cx.out,
            );
        }
    }
}

/// Asks the connected owners that match `filter` for any collection rounds that were lost with the store.
pub(super) fn request_rounds(filter: impl Fn(NodeId) -> bool, cx: &mut StepContext<'_>) {
    let unknown: Vec<Partition> = cx.replica.rounds.unknown().take(MAX_ROUND_REQUESTS).collect();
    for partition in unknown {
        request_round(partition, &filter, cx);
    }
}

/// Requests one partition's round from the owners that match `filter`.
pub(super) fn request_round(
    partition: Partition,
    filter: impl Fn(NodeId) -> bool,
    cx: &mut StepContext<'_>,
) {
    let Some(ring) = &cx.view.ring else { return };
    let read_ring = cx.view.placement(ring, partition, None).read_ring;
    let Some(owners) = read_ring.table.get(partition.index()) else { return };
    if is_sole_owner(cx.view, partition) {
        cx.replica.rounds.restart(
            partition,
            cx.readable.is_lost(partition),
            cx.now.wall,
            &mut cx.replica.commits,
            cx.out,
        );
    }
    let is_target = |owner: &&NodeId| filter(**owner) && cx.peers.is_connected(**owner);
    for &owner in owners.iter().filter(is_target) {
        let message = ShardMessage::Collect {
            request: cx.ids.next(),
            ring: ring.version,
            partition,
            round: CollectRound::default(),
            body: CollectRequest::Round,
        };
        cx.out.push(Effect::Send { to: owner, message });
    }
}

/// Adopts the round reported by an owner, then requests the next unknown one.
pub(super) fn on_round_reported(
    partition: Partition,
    round: CollectRound,
    cx: &mut StepContext<'_>,
) {
    let was_unknown = !cx.replica.rounds.is_known(partition);
    let is_lost = was_unknown && cx.readable.is_lost(partition);
    let round = if is_lost { CollectRound(round.0.saturating_add(MAX_BALLOT_LEAD)) } else { round };
    cx.replica.rounds.learn(partition, round, &mut cx.replica.commits, cx.out);
    let next = cx.replica.rounds.unknown().nth(MAX_ROUND_REQUESTS - 1).filter(|_| was_unknown);
    if let Some(next) = next {
        request_round(next, |_| true, cx);
    }
}

/// Raises the rounds of the partitions that have lost a majority of their owners for good. Those owners may
/// have issued fencing tokens that no survivor has seen.
pub(super) fn skip_rounds_of_dead(cx: &mut StepContext<'_>) {
    let view = cx.view;
    for partition in cx.slot.partitions_with_data(view) {
        // A change can settle before a new owner has saved its round.
        let is_low = cx.replica.rounds.get(partition).0 < MAX_BALLOT_LEAD;
        let change =
            view.transition.as_ref().filter(|change| is_low || change.is_moving(partition));
        let mut rings = view.ring.iter().chain(change.map(|change| change.from()));
        let is_dead = |owner| view.dead.contains(owner);
        if rings.clone().any(|ring| ring.table[partition.index()].iter().all(is_dead)) {
            cx.replica.rounds.start_lineage(
                partition,
                cx.now.wall,
                &mut cx.replica.commits,
                cx.out,
            );
        }
        if rings.any(|ring| is_mostly_dead(&ring.table[partition.index()], &view.dead)) {
            cx.replica.rounds.skip_dead(partition, cx.now.wall, &mut cx.replica.commits, cx.out);
        }
    }
}

/// Whether this node may propose writes of strong keys. If most owners are dead, its round must have been
/// raised, because the survivors may not know of the deaths yet.
pub(super) fn may_propose(partition: Partition, view: &View, rounds: &Rounds) -> bool {
    let Some(ring) = view.ring.as_ref().filter(|_| !view.dead.is_empty()) else {
        return true;
    };
    let placement = view.placement(ring, partition, None);
    view.is_replica(partition) && rounds.is_known(partition)
        || !placement.rings().any(|ring| is_mostly_dead(&ring.table[partition.index()], &view.dead))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::identity::ClusterId;
    use crate::ring::{Member, RegionId, Ring, Weight};
    use crate::token::PartitionCount;

    #[test]
    fn only_owners_propose_once_most_owners_are_dead() {
        let [a, b, survivor, other] = [1, 2, 3, 4].map(NodeId::new);
        let member = Member {
            name: "a".into(),
            zone: String::new(),
            weight: Weight::DEFAULT,
            region: RegionId::FIRST,
        };
        let partitions = PartitionCount::new(1).expect("a power of two");
        let ring = Ring::bootstrap(ClusterId::new(1), partitions, 3, a, member);
        let ring = Some(Arc::new(Ring { table: vec![vec![a, b, survivor]], ..ring }));
        let proposes = |me, dead: BTreeSet<NodeId>| {
            let view = View { ring: ring.clone(), dead: dead.into(), ..View::alone(me) };
            may_propose(Partition::new(0), &view, &Rounds::default())
        };
        assert!(proposes(other, [a].into()));
        assert!(proposes(survivor, [a, b].into()));
        assert!(!proposes(other, [a, b].into()));
    }
}
