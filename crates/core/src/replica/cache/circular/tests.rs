use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

/// Builds a store key: a 16-byte token followed by a name.
fn key(number: u16) -> Vec<u8> {
    let token = u128::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    [&token.to_be_bytes()[..], &number.to_be_bytes()[..], &vec![7; usize::from(number % 40)]]
        .concat()
}

fn header(number: u8) -> Header {
    let sum = TreeSum::from_bits(u128::from(number) << 70);
    Header {
        digest: ObjectDigest::new([number; 16]),
        sum,
        len: u32::from(number) * 3,
        values: 1,
        group: Group(0),
    }
}

#[derive(Clone, Debug)]
enum Op {
    Insert { number: u16, bytes: usize },
    Get { number: u16 },
    Remove { number: u16 },
}

fn op() -> impl Strategy<Value = Op> {
    let number = || 0..60_u16;
    let bytes = prop_oneof![8 => 0..200_usize, 1 => 200..3_000_usize];
    prop_oneof![
        5 => (number(), bytes).prop_map(|(number, bytes)| Op::Insert { number, bytes }),
        5 => number().prop_map(|number| Op::Get { number }),
        1 => number().prop_map(|number| Op::Remove { number }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// A cache hit always returns the latest insert, and the log never exceeds its capacity.
    #[test]
    fn get_returns_latest_insert(
        bytes in prop_oneof![Just(0_u64), 300..2_000_u64, 4_000..20_000_u64],
        ops in prop::collection::vec(op(), 0..800),
    ) {
        let mut log = CircularLog::new(bytes, KeyHasher::default());
        let mut model: BTreeMap<u16, (Header, Vec<u8>)> = BTreeMap::new();
        for (step, op) in ops.into_iter().enumerate() {
            let tag = step as u8;
            match op {
                Op::Insert { number, bytes } => {
                    let (key, payload) = (key(number), vec![tag; bytes]);
                    log.insert(hash_of(&key), &key, header(tag), &payload, &ActiveGroups::default());
                    model.insert(number, (header(tag), payload));
                }
                Op::Get { number } => {
                    let key = key(number);
                    if let Some((header, payload)) = log.get(hash_of(&key), &key) {
                        let (expected, bytes) = &model[&number];
                        prop_assert_eq!((&header, payload), (expected, &bytes[..]));
                    }
                }
                Op::Remove { number } => {
                    let key = key(number);
                    log.remove(hash_of(&key), &key);
                    model.remove(&number);
                }
            }
            prop_assert!(log.bytes.len() <= log.capacity && log.capacity as u64 <= bytes);
            prop_assert!(log.head <= log.oldest && log.oldest <= log.capacity);
        }
        for number in 0..60 {
            let key = key(number);
            let actual = log.get(hash_of(&key), &key).map(|(header, payload)| (header, payload.to_vec()));
            prop_assert!(actual.is_none() || actual.as_ref() == model.get(&number));
        }
    }
}

fn insert(log: &mut CircularLog, number: u16) {
    let key = key(number);
    log.insert(hash_of(&key), &key, header(1), &[7; 100], &ActiveGroups::default());
}

fn contains(log: &mut CircularLog, number: u16) -> bool {
    let key = key(number);
    log.get(hash_of(&key), &key).is_some()
}

#[test]
fn evicts_oldest_rows_first() {
    let mut log = CircularLog::new(20_000, KeyHasher::default());
    for number in 0..1_000 {
        insert(&mut log, number);
    }
    let cached: Vec<u16> = (0..1_000).filter(|&number| contains(&mut log, number)).collect();
    assert_eq!(cached, (1_000 - cached.len() as u16..1_000).collect::<Vec<u16>>());
    assert!(cached.len() > 90, "{} rows of some 190 bytes", cached.len());
}

#[test]
fn referenced_row_is_not_evicted() {
    let mut log = CircularLog::new(20_000, KeyHasher::default());
    for number in 0..1_000 {
        insert(&mut log, number);
        assert!(contains(&mut log, 0), "after {number} others");
    }
}

/// A row that shrinks and grows again takes up space only once.
#[test]
fn row_is_updated_in_place_if_it_fits() {
    let mut log = CircularLog::new(20_000, KeyHasher::default());
    let key = key(1);
    for bytes in [100, 90, 60, 100] {
        log.insert(hash_of(&key), &key, header(1), &vec![7; bytes], &ActiveGroups::default());
    }
    let initial_head = log.head;
    log.insert(hash_of(&key), &key, header(1), &[7; 150], &ActiveGroups::default());
    assert!(log.head > initial_head, "a larger row needs a new slot");
    let grown_head = log.head;
    log.insert(hash_of(&key), &key, header(1), &[7; 10], &ActiveGroups::default());
    assert!(log.head > grown_head, "a much smaller row gets a new slot");
    assert_eq!(log.index.len(), 1);
}

#[test]
#[should_panic(expected = "live rows are indexed")]
fn unindexed_row_is_detected() {
    let (mut log, key) = (CircularLog::new(1 << 12, KeyHasher::default()), [1; 16]);
    log.insert(hash_of(&key), &key, header(1), &[7; 10], &ActiveGroups::default());
    log.index.clear();
    log.check_invariants();
}

fn hash_of(key: &[u8]) -> u64 {
    KeyHasher::default().hash(key)
}
