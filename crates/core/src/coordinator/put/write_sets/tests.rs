use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::subsequence;

use super::*;
use crate::quorum::{Level, QuorumOptions, ReplicaCount, WriteQuorum};
use crate::ring::RingVersion;

const NODES: u64 = 7;

/// One ring's replicas of the partition, best first, as this node sees them.
fn replicas(ring: u64, order: &[NodeId]) -> Replicas<'_> {
    let count = ReplicaCount { wanted: 3, existing: 3 };
    let (w, nothing) = (Some(Level::Count(2)), QuorumOptions::default());
    let asked = QuorumOptions { w, dw: w, ..QuorumOptions::default() };
    let quorum = WriteQuorum::resolve(count, &asked, &nothing).expect("two of three");
    let (primaries, fallbacks) = order.split_at(3);
    Replicas { ring: RingVersion(ring), primaries, fallbacks: fallbacks.to_vec(), quorum }
}

fn order() -> impl Strategy<Value = Vec<NodeId>> {
    let nodes: Vec<NodeId> = (1..=NODES).map(NodeId::new).collect();
    subsequence(nodes, 5..=NODES as usize).prop_shuffle()
}

/// A put while its partition moves: the copies that nodes have for themselves or for others, and what is
/// on disk so far.
struct Moving {
    me: NodeId,
    sets: WriteSets,
    /// The owners of which a copy is on disk: their own, or a hint for them.
    copies: BTreeSet<NodeId>,
    /// What is on its way to disk.
    coming: Vec<HeldCopy>,
}

impl Moving {
    /// The node `me` has minted the put. Nothing was sent to nodes that are `down`.
    fn minted(me: NodeId, rings: [Replicas<'_>; 2], down: &BTreeSet<NodeId>) -> Option<Self> {
        let is_owner = |node| rings.iter().any(|ring| ring.primaries.contains(&node));
        if !is_owner(me) && !rings[0].fallbacks.contains(&me) {
            return None;
        }
        let copy = MintersCopy::by(me, &rings[0], Some(&rings[1]));
        let [serving, other] = rings.clone().map(|mut ring| {
            ring.fallbacks.retain(|&node| node != me && !down.contains(&node));
            ring
        });
        let mut sets = WriteSets::new(me, (&serving, Some(&other)), copy);
        let asked = sets.primaries(|node| node != me && !down.contains(&node));
        sets.expect(&asked);
        let mut coming = vec![HeldCopy { holder: me, kept_for: copy.hint_for }];
        coming.extend(asked.into_iter().map(|holder| HeldCopy { holder, kept_for: None }));
        for &node in down {
            let covered = sets
                .cover(node, |_: Fallback, _: &[NodeId]| super::super::fallbacks::Fit::Healthy)
                .into_iter();
            coming.extend(covered.map(|Fallback { node: holder, owner }| HeldCopy {
                holder,
                kept_for: (!is_owner(holder)).then_some(owner),
            }));
        }
        Some(Self { me, sets, copies: BTreeSet::new(), coming })
    }

    fn reaches_disk(&mut self, copy: HeldCopy) {
        self.copies.insert(copy.kept_for.unwrap_or(copy.holder));
        let is_here = copy.holder == self.me;
        self.sets.durable(if is_here { HeldCopy { kept_for: None, ..copy } } else { copy });
    }

    fn is_acknowledged(&self) -> bool {
        self.sets.verdict() == Verdict::Enough
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

    /// Rules 8 and 17: a put that is acknowledged with dw=2 is on disk for two owners, whichever fallbacks
    /// stand in by either ring, and in whatever order the copies get there.
    #[test]
    fn two_durable_copies_are_of_two_owners_in_a_moving_partition(
        before in order(),
        after in order(),
        me in 1..=NODES,
        down in subsequence((1..=NODES).map(NodeId::new).collect::<Vec<_>>(), 0..=5),
        turns in prop::collection::vec(any::<prop::sample::Index>(), 20),
    ) {
        let me = NodeId::new(me);
        let down: BTreeSet<NodeId> = down.into_iter().filter(|&node| node != me).collect();
        let rings = [replicas(1, &before), replicas(2, &after)];
        let Some(mut put) = Moving::minted(me, rings, &down) else { return Ok(()) };
        for turn in turns {
            prop_assert!(!put.is_acknowledged() || put.copies.len() >= 2, "{:?}", put.copies);
            if put.coming.is_empty() {
                break;
            }
            let copy = put.coming.swap_remove(turn.index(put.coming.len()));
            put.reaches_disk(copy);
        }
    }
}
