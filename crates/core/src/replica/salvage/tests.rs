use super::super::rounds::MAX_BALLOT_LEAD;
use super::super::{decode_entry, entry_key};
use super::*;
use crate::object::{Container, ObjectState};
use crate::protocol::store::{Keyspace, WriteOp};
use crate::ring::tests::single_partition_ring;

const PARTITION: Partition = Partition::new(0);
const ME: NodeId = NodeId::new(1);

fn ring(owners: &[u64]) -> Ring {
    let table = vec![owners.iter().copied().map(NodeId::new).collect()];
    Ring { table, ..single_partition_ring(3, 3) }
}

fn actions(ring: &Ring, previous: Option<&Ring>) -> [SalvageAction; 3] {
    let ownership = Ownership { me: ME, ring, previous, buckets: &BTreeMap::new() };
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
    let round_after = |recorded, millis| {
        let mut batch = Batch::new();
        SalvageAction::AcceptLoss.record(
            PARTITION,
            &Rounds::default(),
            CollectRound(recorded),
            WallTime::from_millis(millis),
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
    let in_2027 = 1_800_000_000_000;
    assert!(round_after(0, in_2027) >= 1_000 * in_2027);
    let ahead_of_the_clock = 2_000 * in_2027;
    assert!(round_after(ahead_of_the_clock, in_2027) >= ahead_of_the_clock + 2 * MAX_BALLOT_LEAD);
}

#[test]
fn sieve_drops_readable_members_only_with_their_head() {
    let name = |text| ObjectKey::from_names("bucket", text).expect("the names are short");
    let row = |text| name(text).store_key().clone();
    let member = |set, member| name(set).member_key(Container::Set, member).store_key().clone();
    let record = ObjectState::default().encode();
    let unreadable = [member("torn", b"a"), row("headless"), member("headless", b"a"), row("lost")];
    let mut sieve = Sieve::new(|key: &StoreKey| match key {
        _ if unreadable.contains(key) => {
            Err(StoreError::Corrupt { keyspace: Keyspace::Objects, key: String::new() })
        }
        _ if *key == row("deleted") => Ok(None),
        _ => Ok(Some(record.clone())),
    });
    let rows = [
        (row("torn"), Sifted::Keep(record.clone())),
        (member("torn", b"a"), Sifted::Quarantine(member("torn", b"a"))),
        (member("torn", b"b"), Sifted::Keep(record.clone())),
        (member("headless", b"a"), Sifted::Quarantine(row("headless"))),
        (member("headless", b"b"), Sifted::Quarantine(row("headless"))),
        (member("whole", b"a"), Sifted::Keep(record.clone())),
        (member("deleted", b"a"), Sifted::Quarantine(row("deleted"))),
        (row("lost"), Sifted::Quarantine(row("lost"))),
        (row("deleted"), Sifted::Drop),
    ];
    for (key, expected) in rows {
        assert_eq!(sieve.sift(&key).expect("it has no other errors"), expected, "{key:?}");
    }
}
