use stator_core::object::{Content, Metadata, Value};
use stator_core::protocol::request::{ClientResult, Precedence, PutRequest, RequestError};
use stator_core::quorum::QuorumSettings;

use super::*;
use crate::me::tests::key;

fn get(name: &str) -> Operation {
    Operation::Get {
        key: key(name),
        quorum: QuorumSettings::default(),
        with_context: true,
        members: None,
    }
}

fn put(name: &str, value: &'static [u8]) -> Operation {
    let (bytes, metadata) = (Bytes::from_static(value), Metadata::default());
    Operation::Put(Box::new(PutRequest {
        key: key(name),
        context: None,
        value: Content::Value(Value { bytes, metadata }).into(),
        quorum: QuorumSettings::default(),
        precedence: Precedence::Newest,
    }))
}

const REFUSED: ClientResult = Err(RequestError::Overloaded);

fn put_response() -> Response {
    let context = stator_core::object::context::SealedContext::new(Bytes::new());
    let replicas = stator_core::protocol::request::ReplicaCounts::default();
    Response::Put(stator_core::protocol::request::PutResponse {
        context,
        replicas,
        versions: None,
        row: None,
        receipt: None,
    })
}

fn at(minutes: u64) -> Instant {
    Instant::default().after(Duration::from_mins(minutes))
}

fn count(top: &HotKeys, shard: u8, operation: &Operation, result: &ClientResult, minutes: u64) {
    top.count(
        shard,
        &KeyAccess::from_operation(operation).expect("one object"),
        result.as_ref().ok(),
        at(minutes),
    );
}

fn counts(keys: &[TopKey]) -> Vec<(&str, u64)> {
    keys.iter().map(|key| (std::str::from_utf8(&key.key).expect("text"), key.count)).collect()
}

#[test]
fn merges_shards_and_sorts_by_count() {
    let top = HotKeys::new(2);
    for _ in 0..3 {
        count(&top, 0, &get("a"), &REFUSED, 0);
    }
    count(&top, 1, &get("b"), &REFUSED, 0);
    count(&top, 1, &put("b", b"12345"), &Ok(put_response()), 0);
    count(&top, 1, &put("b", b"12345"), &REFUSED, 0);
    count(&top, 0, &put("c", b"1"), &Ok(put_response()), 0);
    count(&top, 9, &get("a shard that is none"), &REFUSED, 0);
    let keys = top.keys(10, at(1));
    assert_eq!(counts(&keys.reads), [("a", 3), ("b", 1)]);
    assert_eq!(counts(&keys.writes), [("b", 2), ("c", 1)]);
    assert_eq!(counts(&keys.bytes), [("b", 5), ("c", 1)], "refused requests count no bytes");
    assert_eq!(counts(&top.keys(1, at(1)).reads), [("a", 3)]);
    assert_eq!(keys.period, Duration::from_mins(1));
}

#[test]
fn counts_expire_after_two_windows() {
    let top = HotKeys::new(1);
    count(&top, 0, &get("old"), &REFUSED, 0);
    count(&top, 0, &get("new"), &REFUSED, 11);
    let keys = top.keys(10, at(12));
    assert_eq!(counts(&keys.reads).len(), 2);
    assert_eq!(keys.period, Duration::from_mins(11), "one minute plus the previous window");
    assert_eq!(counts(&top.keys(10, at(22)).reads), [("new", 1)]);
    assert_eq!(counts(&top.keys(10, at(60)).reads), [], "no recent requests");
}

#[test]
fn long_names_are_truncated() {
    let top = HotKeys::new(1);
    count(&top, 0, &get(&"k".repeat(60_000)), &REFUSED, 0);
    count(&top, 0, &get("short"), &REFUSED, 0);
    let mut reads = top.keys(10, at(0)).reads;
    reads.sort_by_key(|key| key.is_truncated);
    assert_eq!((reads[0].is_truncated, reads[1].is_truncated), (false, true));
    assert_eq!(reads[1].key.len(), MAX_NAME_BYTES);
    assert_eq!(reads[1].token, key(&"k".repeat(60_000)).token());
}

#[test]
fn sampling_is_unbiased_for_periodic_load() {
    let top = HotKeys::new(1);
    let operations: Vec<Operation> = (0..16).map(|number| get(&number.to_string())).collect();
    for operation in operations.iter().cycle().take(160_000) {
        count(&top, 0, operation, &Err(RequestError::Overloaded), 0);
    }
    let reads = top.keys(16, at(0)).reads;
    assert_eq!(reads.len(), 16);
    assert!(reads.iter().all(|key| key.count.abs_diff(10_000) < 200), "{reads:?}");
}
