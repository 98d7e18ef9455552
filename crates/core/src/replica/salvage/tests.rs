use super::super::rounds::PROMISED_AT_MOST;
use super::super::{decode_entry, entry_key};
use super::*;
use crate::protocol::store::WriteOp;
use crate::ring::tests::of_one_partition;

const P: Partition = Partition::new(0);
const ME: NodeId = NodeId::new(1);

fn ring(owners: &[u64]) -> Ring {
    let table = vec![owners.iter().copied().map(NodeId::new).collect()];
    Ring { table, ..of_one_partition(3, 3) }
}

fn treatments(ring: &Ring, left: Option<&Ring>) -> [Treatment; 3] {
    let ownership = Ownership { me: ME, ring, left };
    [Damage::None, Damage::Values, Damage::Keys].map(|damage| ownership.treatment(P, damage))
}

#[test]
fn a_partition_is_dropped_only_if_others_have_it() {
    let sole = [Treatment::Keep, Treatment::SetAside, Treatment::AcceptLoss];
    let shared = [Treatment::Keep, Treatment::Refill, Treatment::Refill];
    assert_eq!(treatments(&ring(&[1, 2]), None), shared);
    assert_eq!(treatments(&ring(&[2]), None), [Treatment::Keep, Treatment::Drop, Treatment::Drop]);
    assert_eq!(treatments(&ring(&[1]), None), sole);
    assert_eq!(treatments(&ring(&[1, 2]), Some(&ring(&[1]))), sole, "a new owner may lack it");
    let bereft = Ring { dead: [NodeId::new(2)].into(), ..ring(&[1, 2]) };
    assert_eq!(treatments(&bereft, None), sole);
}

#[test]
fn an_accepted_loss_skips_all_versions_even_if_the_record_of_an_earlier_one_is_lost() {
    let round_after = |boot| {
        let mut batch = Batch::new();
        Treatment::AcceptLoss.record(P, &Rounds::default(), BootNumber(boot), &mut batch);
        let entry = batch.into_ops().into_iter().find_map(|op| match op {
            WriteOp::Put { key, value, .. } if key == entry_key(P) => decode_entry(&key, value),
            _ => None,
        });
        entry.expect("the round is written").1.round.0
    };
    assert!(round_after(1) >= PROMISED_AT_MOST);
    assert!(round_after(2) >= round_after(1) + PROMISED_AT_MOST);
}
