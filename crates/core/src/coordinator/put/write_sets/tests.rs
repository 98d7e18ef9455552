use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::subsequence;

use super::*;
use crate::quorum::{Level, QuorumSettings, ReplicaCount, WriteQuorum};
use crate::ring::{RegionId, RingVersion};

const NODES: u64 = 7;

/// Builds one ring's replicas from a preference list, whose first three nodes are the primaries.
fn replicas(ring: u64, order: &[NodeId]) -> Replicas<'_> {
    let count = ReplicaCount { configured: 3, existing: 3 };
    let (w, defaults) = (Some(Level::Count(2)), QuorumSettings::default());
    let options = QuorumSettings { w, dw: w, ..QuorumSettings::default() };
    let quorum = WriteQuorum::resolve(count, &options, &defaults).expect("two of three");
    let (primaries, fallbacks) = order.split_at(3);
    Replicas {
        ring: RingVersion(ring),
        primaries,
        fallbacks: fallbacks.to_vec(),
        quorum,
        region: RegionId::FIRST,
    }
}

fn preference_list() -> impl Strategy<Value = Vec<NodeId>> {
    let nodes: Vec<NodeId> = (1..=NODES).map(NodeId::new).collect();
    subsequence(nodes, 5..=NODES as usize).prop_shuffle()
}

/// Models a put to a moving partition, tracking which copies and hints have reached disk.
struct MovingPut {
    me: NodeId,
    sets: WriteSets,
    /// The owners that have a durable copy, either their own or a hint.
    copies: BTreeSet<NodeId>,
    /// Copies that are not durable yet.
    in_flight: Vec<AckedCopy>,
}

impl MovingPut {
    /// Mints the put on `me` and sends it to all replicas that are not `down`.
    fn mint(me: NodeId, rings: [Replicas<'_>; 2], down: &BTreeSet<NodeId>) -> Option<Self> {
        let is_owner = |node| rings.iter().any(|ring| ring.primaries.contains(&node));
        if !is_owner(me) && !rings[0].fallbacks.contains(&me) {
            return None;
        }
        let minter = MinterRole::new(me, &rings[0], Some(&rings[1]));
        let [serving, other] = rings.clone().map(|mut ring| {
            ring.fallbacks.retain(|&node| node != me && !down.contains(&node));
            ring
        });
        let mut sets = WriteSets::new(me, &serving, Some(&other), minter);
        let targets = sets.primaries(|node| node != me && !down.contains(&node));
        sets.expect(&targets);
        let mut in_flight = vec![AckedCopy { holder: me, hint_owner: minter.hint_owner }];
        in_flight.extend(targets.into_iter().map(|holder| AckedCopy { holder, hint_owner: None }));
        for &node in down {
            let fallbacks = sets
                .assign_fallbacks(node, |_: Fallback, _: &[NodeId]| {
                    super::super::fallbacks::Suitability::Healthy
                })
                .into_iter();
            in_flight.extend(fallbacks.map(|Fallback { node: holder, owner }| AckedCopy {
                holder,
                hint_owner: (!is_owner(holder)).then_some(owner),
            }));
        }
        Some(Self { me, sets, copies: BTreeSet::new(), in_flight })
    }

    fn sync_copy(&mut self, copy: AckedCopy) {
        self.copies.insert(copy.hint_owner.unwrap_or(copy.holder));
        let is_local = copy.holder == self.me;
        self.sets.mark_durable(if is_local {
            AckedCopy { hint_owner: None, ..copy }
        } else {
            copy
        });
    }

    fn is_acknowledged(&self) -> bool {
        self.sets.verdict() == Verdict::Met
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

    /// Rules 8 and 17: a put acknowledged with dw=2 is durable for two distinct owners, regardless of the
    /// fallbacks chosen in either ring and the order of syncs.
    #[test]
    fn moving_put_is_durable_for_two_distinct_owners(
        before in preference_list(),
        after in preference_list(),
        me in 1..=NODES,
        down in subsequence((1..=NODES).map(NodeId::new).collect::<Vec<_>>(), 0..=5),
        picks in prop::collection::vec(any::<prop::sample::Index>(), 20),
    ) {
        let me = NodeId::new(me);
        let down: BTreeSet<NodeId> = down.into_iter().filter(|&node| node != me).collect();
        let rings = [replicas(1, &before), replicas(2, &after)];
        let Some(mut put) = MovingPut::mint(me, rings, &down) else { return Ok(()) };
        for pick in picks {
            prop_assert!(!put.is_acknowledged() || put.copies.len() >= 2, "{:?}", put.copies);
            if put.in_flight.is_empty() {
                break;
            }
            let copy = put.in_flight.swap_remove(pick.index(put.in_flight.len()));
            put.sync_copy(copy);
        }
    }
}
