use std::collections::BTreeMap;

use bytes::Bytes;

use super::*;
use crate::me::tests::key;

fn add(sketch: &mut Sketch, id: u64, weight: u64) {
    sketch.add(&mut LazyKey { key: &key(&id.to_string()), name: None }, weight);
}

fn record(top: &mut TopValues, id: u64, value: u64) {
    top.record(&mut LazyKey { key: &key(&id.to_string()), name: None }, value);
}

/// A skewed sequence in which small numbers dominate: a few hot keys among many.
fn skewed(seed: u64, count: u64) -> Vec<u64> {
    let mut state = seed;
    let mut next = || {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        state >> 33
    };
    (0..count).map(|_| (1 << (next() % 14)) + next() % (1 << (next() % 14))).collect()
}

fn by_key(entries: Vec<KeyCount>) -> BTreeMap<Bytes, (u64, u64)> {
    entries.into_iter().map(|entry| (entry.name.key.clone(), (entry.count, entry.error))).collect()
}

fn check(entries: Vec<KeyCount>, exact_counts: &BTreeMap<u64, u64>) {
    let total: u64 = exact_counts.values().sum();
    let estimates = by_key(entries);
    for (id, &count) in exact_counts {
        let name = Bytes::from(id.to_string());
        let Some(&(estimate, error)) = estimates.get(&name) else {
            assert!(count <= total / CAPACITY as u64, "{id} was counted {count} times of {total}");
            continue;
        };
        assert!(
            estimate >= count && estimate - error <= count,
            "{id}: {estimate} - {error}, not {count}"
        );
    }
}

#[test]
fn counts_overestimate_by_at_most_their_error() {
    for seed in 0..20 {
        let mut sketch = Sketch::default();
        let mut exact_counts: BTreeMap<u64, u64> = BTreeMap::new();
        for (index, id) in skewed(seed, 20_000).into_iter().enumerate() {
            let weight = index as u64 % 3 + 1;
            add(&mut sketch, id, weight);
            *exact_counts.entry(id).or_default() += weight;
        }
        assert!(exact_counts.len() > 10 * CAPACITY, "the list is far too short for all of them");
        assert_eq!(sketch.keys.len(), CAPACITY);
        assert_eq!(sketch.slots.len(), CAPACITY);
        check(sketch.combine(&Sketch::default()), &exact_counts);
    }
}

#[test]
fn combined_sketches_keep_error_bounds() {
    for seed in 0..20 {
        let (mut first, mut second) = (Sketch::default(), Sketch::default());
        let mut exact_counts: BTreeMap<u64, u64> = BTreeMap::new();
        for id in skewed(seed, 10_000) {
            add(&mut first, id, 1);
            *exact_counts.entry(id).or_default() += 1;
        }
        for id in skewed(seed + 100, 10_000) {
            add(&mut second, id + 7, 1);
            *exact_counts.entry(id + 7).or_default() += 1;
        }
        let estimates = by_key(first.combine(&second));
        for (id, &count) in &exact_counts {
            let Some(&(estimate, error)) = estimates.get(&Bytes::from(id.to_string())) else {
                continue;
            };
            assert!(estimate >= count && estimate - error <= count, "{id}: {estimate} - {error}");
        }
        assert!(estimates.len() > CAPACITY);
    }
}

#[test]
fn keeps_largest_values_and_drops_resolved_keys() {
    let mut top = TopValues::default();
    for id in 0..1000 {
        record(&mut top, id, 2 + id % 500);
    }
    assert_eq!(top.entries.len(), CAPACITY);
    let estimates = by_key(top.combine(&TopValues::default()));
    for id in [499_u64, 999, 450, 950] {
        assert_eq!(estimates.get(&Bytes::from(id.to_string())), Some(&(2 + id % 500, 0)));
    }
    record(&mut top, 999, 1);
    record(&mut top, 499, 3);
    let estimates = self::by_key(top.combine(&TopValues::default()));
    assert_eq!(estimates.get(&b"999"[..]), None);
    assert_eq!(estimates.get(&b"499"[..]), Some(&(3, 0)));
}

#[test]
fn latest_value_wins() {
    let (mut current, mut previous) = (TopValues::default(), TopValues::default());
    record(&mut previous, 1, 9);
    record(&mut previous, 2, 5);
    record(&mut current, 1, 3);
    let estimates = by_key(current.combine(&previous));
    assert_eq!(estimates.get(&b"1"[..]), Some(&(3, 0)));
    assert_eq!(estimates.get(&b"2"[..]), Some(&(5, 0)));
}
