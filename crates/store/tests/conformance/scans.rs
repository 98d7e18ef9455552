//! Scans: ordering, limits, and the end bound, which is an inclusive prefix.

use stator_core::protocol::store::{Batch, Keyspace, Store};

use crate::engines::{for_each_engine, full_range, key_value, keys, put_batch, range};

fn fill(store: &dyn Store) {
    store
        .write(&[put_batch(&[("b", "2"), ("a", "1"), ("ba", "3"), ("c", "5"), ("bz", "4")])])
        .expect("written");
}

#[test]
fn scan_returns_entries_in_key_order() {
    for_each_engine(|engine| {
        let store = engine.open();
        fill(&*store);
        let items = store.scan(Keyspace::Objects, &full_range(), 100).expect("scanned");
        let actual: Vec<_> = items.into_iter().map(key_value).collect();
        let expected = [("a", "1"), ("b", "2"), ("ba", "3"), ("bz", "4"), ("c", "5")];
        let expected: Vec<_> =
            expected.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        assert_eq!(actual, expected);
    });
}

#[test]
fn end_bound_is_inclusive_prefix() {
    for_each_engine(|engine| {
        let store = engine.open();
        fill(&*store);
        assert_eq!(keys(&*store, &range(b"a", b"b"), 100), ["a", "b", "ba", "bz"]);
        assert_eq!(keys(&*store, &range(b"b", b"b"), 100), ["b", "ba", "bz"]);
        assert_eq!(keys(&*store, &range(b"ba", b"bb"), 100), ["ba"]);
    });
}

#[test]
fn limited_scan_resumes_after_last_key() {
    for_each_engine(|engine| {
        let store = engine.open();
        fill(&*store);
        assert_eq!(keys(&*store, &full_range(), 2), ["a", "b"]);
        assert_eq!(keys(&*store, &range(b"b\x00", b""), 2), ["ba", "bz"]);
        assert_eq!(keys(&*store, &range(b"bz\x00", b""), 2), ["c"]);
        assert!(keys(&*store, &full_range(), 0).is_empty());
    });
}

#[test]
fn empty_range_returns_nothing() {
    for_each_engine(|engine| {
        let store = engine.open();
        fill(&*store);
        assert!(keys(&*store, &range(b"c", b"a"), 10).is_empty());
        assert!(keys(&*store, &range(b"bb", b"bb"), 10).is_empty());
        assert!(keys(&*store, &range(b"x", b"z"), 10).is_empty());
    });
}

#[test]
fn all_ff_end_is_unbounded() {
    for_each_engine(|engine| {
        let store = engine.open();
        let all_keys: [&[u8]; 5] = [b"\xfe", b"\xff", b"\xff\x00", b"\xff\xff", b"\xff\xff\xff"];
        let mut batch = Batch::new();
        for key in all_keys {
            batch.put(Keyspace::Objects, key.into(), key.into());
        }
        store.write(&[batch]).expect("written");
        for (from, to, first) in
            [(&b""[..], &b"\xff"[..], 0), (b"\xff", b"\xff\xff", 1), (b"\xff\x01", b"\xff", 3)]
        {
            let actual = store.scan(Keyspace::Objects, &range(from, to), 100).expect("scanned");
            let actual: Vec<_> = actual.into_iter().map(|item| key_value(item).0).collect();
            assert_eq!(actual, all_keys[first..], "{from:?} to {to:?}");
        }
        let actual = store.scan(Keyspace::Objects, &range(b"", b"\xfe\xff"), 100).expect("scanned");
        assert_eq!(actual.len(), 1);
    });
}

#[test]
fn scan_reflects_overwrites_and_deletes() {
    for_each_engine(|engine| {
        let store = engine.open();
        fill(&*store);
        let mut batch = put_batch(&[("a", "new")]);
        batch.delete(Keyspace::Objects, "b".into());
        store.write(&[batch]).expect("written");
        let actual = store.scan(Keyspace::Objects, &full_range(), 2).expect("scanned");
        let actual: Vec<_> = actual.into_iter().map(key_value).collect();
        assert_eq!(actual, [("a".into(), "new".into()), ("ba".into(), "3".into())]);
    });
}
