//! Runs random operations on every engine, and compares the results with a plain ordered map.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::{Just, ProptestConfig, Strategy, any, proptest};
use proptest::{prop_oneof, sample};
use stator_core::protocol::store::{Batch, KeyRange, Keyspace, Store, WriteOp};

use crate::engines::{for_each_engine, key_value};

#[derive(Clone, Debug)]
enum Step {
    Write(Vec<Vec<WriteOp>>),
    Sync,
    Drop(Keyspace, KeyRange),
    Get(Keyspace, Bytes),
    Scan(Keyspace, KeyRange, usize),
    Reopen,
}

type Model = BTreeMap<(Keyspace, Bytes), Bytes>;

/// Draws from a small set of short keys, so that operations collide.
fn key() -> impl Strategy<Value = Bytes> {
    let byte = sample::select(vec![0x00_u8, 0x01, 0x61, 0xfe, 0xff]);
    vec(byte, 1..4).prop_map(Bytes::from)
}

fn keyspace() -> impl Strategy<Value = Keyspace> {
    sample::select(Keyspace::ALL.to_vec())
}

/// Generates values on both sides of the value log threshold.
fn value() -> impl Strategy<Value = Bytes> {
    let length = prop_oneof![0..40_usize, 1000..1100_usize];
    (any::<u8>(), length).prop_map(|(byte, length)| Bytes::from(vec![byte; length]))
}

fn range() -> impl Strategy<Value = KeyRange> {
    let bound = || prop_oneof![Just(Bytes::new()), key()];
    (bound(), bound()).prop_map(|(from, to)| KeyRange { from, to })
}

fn op() -> impl Strategy<Value = WriteOp> {
    prop_oneof![
        3 => (keyspace(), key(), value())
            .prop_map(|(keyspace, key, value)| WriteOp::Put { keyspace, key, value }),
        1 => (keyspace(), key()).prop_map(|(keyspace, key)| WriteOp::Delete { keyspace, key }),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => vec(vec(op(), 0..5), 0..4).prop_map(Step::Write),
        2 => Just(Step::Sync),
        1 => (keyspace(), range()).prop_map(|(keyspace, range)| Step::Drop(keyspace, range)),
        4 => (keyspace(), key()).prop_map(|(keyspace, key)| Step::Get(keyspace, key)),
        4 => (keyspace(), range(), 0..20_usize)
            .prop_map(|(keyspace, range, limit)| Step::Scan(keyspace, range, limit)),
        1 => Just(Step::Reopen),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn engines_match_ordered_map(steps in vec(step(), 1..60)) {
        for_each_engine(|engine| {
            let mut model = Model::new();
            let mut store = Some(engine.open());
            for step in &steps {
                if matches!(step, Step::Reopen) {
                    drop(store.take());
                    store = Some(engine.open());
                }
                let store = store.as_deref().expect("opened again");
                run_step(step, store, &mut model);
            }
        });
    }
}

/// Applies `step` to both the store and the model, and compares the results.
fn run_step(step: &Step, store: &dyn Store, model: &mut Model) {
    match step {
        Step::Write(batches) => {
            batches.iter().flatten().for_each(|op| apply(op, model));
            let batches: Vec<Batch> = batches.iter().map(|ops| batch(ops)).collect();
            store.write(&batches).expect("written");
        }
        Step::Sync => store.sync().expect("synced"),
        Step::Drop(keyspace, range) => {
            model.retain(|(entry_keyspace, key), _| {
                entry_keyspace != keyspace || !range.contains(key)
            });
            store.drop_range(*keyspace, range).expect("dropped");
        }
        Step::Get(keyspace, key) => {
            let actual = store.get(*keyspace, key).expect("readable");
            assert_eq!(actual.as_ref(), model.get(&(*keyspace, key.clone())));
        }
        Step::Scan(keyspace, range, limit) => check_scan(store, model, *keyspace, range, *limit),
        Step::Reopen => {
            let full_range = KeyRange { from: Bytes::new(), to: Bytes::new() };
            for keyspace in Keyspace::ALL {
                check_scan(store, model, keyspace, &full_range, usize::MAX);
            }
        }
    }
}

fn apply(op: &WriteOp, model: &mut Model) {
    match op.clone() {
        WriteOp::Put { keyspace, key, value } => model.insert((keyspace, key), value),
        WriteOp::Delete { keyspace, key } => model.remove(&(keyspace, key)),
    };
}

fn batch(ops: &[WriteOp]) -> Batch {
    let mut batch = Batch::new();
    for op in ops.iter().cloned() {
        match op {
            WriteOp::Put { keyspace, key, value } => batch.put(keyspace, key, value),
            WriteOp::Delete { keyspace, key } => batch.delete(keyspace, key),
        }
    }
    batch
}

fn check_scan(
    store: &dyn Store,
    model: &Model,
    keyspace: Keyspace,
    range: &KeyRange,
    limit: usize,
) {
    let actual = store.scan(keyspace, range, limit).expect("scanned");
    let actual: Vec<_> = actual.into_iter().map(key_value).collect();
    let model_entries = model
        .iter()
        .filter(|((entry_keyspace, key), _)| *entry_keyspace == keyspace && range.contains(key));
    let model_entries = model_entries.map(|((_, key), value)| (key.clone(), value.clone()));
    if let Some(end) = range.end() {
        let last = store.scan_backward(keyspace, &(range.from.clone()..end), limit);
        let last: Vec<_> = last.expect("scanned").into_iter().map(key_value).collect();
        assert_eq!(last, model_entries.clone().rev().take(limit).collect::<Vec<_>>());
    }
    let expected: Vec<_> = model_entries.take(limit).collect();
    assert_eq!(actual, expected);
    if limit > 0 {
        let (keys, has_more) = store.scan_keys(keyspace, range, limit).expect("scanned");
        assert!(keys.len() == expected.len() || has_more && keys.len() < expected.len());
        assert!(has_more || keys.len() < limit);
        for (sized_key, (key, value)) in keys.iter().zip(&expected) {
            assert_eq!(sized_key.key, key);
            assert!(
                sized_key.bytes.abs_diff((key.len() + value.len()) as u64) < 64,
                "{sized_key:?}"
            );
        }
    }
}
