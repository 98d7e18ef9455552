use super::super::rounds::MAX_BALLOT_LEAD;
use super::super::{decode_entry, entry_key};
use super::*;
use crate::identity::ActorId;
use crate::object::{Cell, ConflictRule, Container, Entry, ObjectKey, ObjectState};
use crate::protocol::store::WriteOp;
use crate::ring::tests::single_partition_ring;
use crate::time::Stamp;
use crate::version::Dot;

const PARTITION: Partition = Partition::new(0);
const ME: NodeId = NodeId::new(1);

fn ring(owners: &[u64]) -> Ring {
    let table = vec![owners.iter().copied().map(NodeId::new).collect()];
    Ring { table, ..single_partition_ring(3, 3) }
}

fn actions(ring: &Ring, previous: Option<&Ring>) -> [SalvageAction; 3] {
    let ownership = Ownership { me: ME, ring, previous };
    [Damage::None, Damage::Values, Damage::Keys].map(|damage| ownership.action(PARTITION, damage))
}

#[test]
fn partition_is_dropped_only_if_replicated() {
    let sole = [SalvageAction::Keep, SalvageAction::Quarantine, SalvageAction::AcceptLoss];
    let shared = [SalvageAction::Keep, SalvageAction::Refill, SalvageAction::Refill];
    assert_eq!(actions(&ring(&[1, 2]), None), shared);
    assert_eq!(
        actions(&ring(&[2]), None),
        [SalvageAction::Keep, SalvageAction::Drop, SalvageAction::Drop]
    );
    assert_eq!(actions(&ring(&[1]), None), sole);
    assert_eq!(actions(&ring(&[1, 2]), Some(&ring(&[1]))), sole, "a new owner may lack it");
    let with_dead_peer = Ring { dead: [NodeId::new(2)].into(), ..ring(&[1, 2]) };
    assert_eq!(actions(&with_dead_peer, None), sole);
}

#[test]
fn accepted_loss_skips_versions_without_round_record() {
    let round_after = |boot| {
        let mut batch = Batch::new();
        SalvageAction::AcceptLoss.record(
            PARTITION,
            &Rounds::default(),
            BootNumber(boot),
            &mut batch,
        );
        let entry = batch.into_ops().into_iter().find_map(|op| match op {
            WriteOp::Put { key, value, .. } if key == entry_key(PARTITION) => {
                decode_entry(&key, value)
            }
            _ => None,
        });
        entry.expect("the round is written").1.round.0
    };
    assert!(round_after(1) >= MAX_BALLOT_LEAD);
    assert!(round_after(2) >= round_after(1) + MAX_BALLOT_LEAD);
}

#[test]
fn sieve_drops_a_doubtful_collection_whole_and_keeps_other_rows() {
    let name = |text| ObjectKey::from_names("bucket", text).expect("the names are short");
    let plain = ObjectState::default().encode();
    let mut head = ObjectState::default();
    let stamp = Stamp::from_bits(1);
    let dot = Dot { actor: ActorId::new(1), counter: 1 };
    head.begin_typed_write(ConflictRule::Siblings, dot);
    let cell = Cell::Head(Container::Set);
    head.add_entry(Entry { dot, stamp, since: stamp, tie: 0, slot: None, cell });
    let head = head.encode();
    let member = |set, member| name(set).member_key(Container::Set, member);
    let doubtful = [member("torn", b"a"), name("rewritten"), name("lost")];
    let sieve = Sieve::new(&doubtful.map(|key| key.store_key().as_bytes().clone()));
    let rows = [
        (name("torn"), Some(&head), Sifted::Quarantine),
        (member("torn", b"a"), None, Sifted::Drop),
        (member("torn", b"b"), Some(&plain), Sifted::Drop),
        (name("whole"), Some(&head), Sifted::Keep(head.clone())),
        (member("whole", b"a"), Some(&plain), Sifted::Keep(plain.clone())),
        (name("rewritten"), Some(&plain), Sifted::Keep(plain.clone())),
        (name("lost"), None, Sifted::Quarantine),
        (name("damaged value"), None, Sifted::Quarantine),
    ];
    for (key, record, expected) in rows {
        assert_eq!(sieve.sift(key.store_key(), record.cloned()), expected, "{key}");
    }
}
