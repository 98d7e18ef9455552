use stator_core::quorum::Level;

use super::*;

#[test]
fn replica_counts_ignore_unknown_entries() {
    let counts =
        ReplicaCounts::parse("acked=3; primaries=2;fallbacks=1; durable=3; wanted=x; more");
    let expected = ReplicaCounts { acked: 3, primaries: 2, fallbacks: 1, durable: 3 };
    assert_eq!(counts, expected);
}

#[test]
fn query_has_only_explicit_quorums() {
    let name = ObjectName { bucket: b"carts", key: b"a b" };
    assert_eq!(path(name, &RequestOptions::default()), "/v1/kv/carts/a%20b");
    let quorum = QuorumOptions {
        w: Some(Level::Count(2)),
        pw: Some(Level::One),
        mode: Some(QuorumMode::Strict),
        ..QuorumOptions::default()
    };
    let options = RequestOptions { quorum, timeout: Some(Duration::from_millis(1500)) };
    assert_eq!(path(name, &options), "/v1/kv/carts/a%20b?w=2&pw=one&quorum=strict&timeout=1500");
}

/// Version 0.1.0 returns redundant siblings after a put-delete-put sequence or a repeated put.
#[test]
fn dedup_keeps_only_real_conflicts() {
    let sibling = |value: &'static str, deleted| Sibling {
        value: value.into(),
        content_type: None,
        etag: None,
        written_at: None,
        deleted,
        meta: BTreeMap::new(),
    };
    let dedup = |siblings| dedup_siblings(Siblings { context: None, siblings }, Some("e".into()));
    let result = dedup(vec![sibling("", true), sibling("milk", false), sibling("milk", false)]);
    let Fetched::Object(object) = result else { panic!("one value") };
    assert_eq!((object.value, object.head.deletions), (Bytes::from("milk"), 1));
    assert_eq!(object.head.etag.as_deref(), Some("e"));
    let result = dedup(vec![sibling("milk", false), sibling("", true), sibling("", false)]);
    assert!(matches!(result, Fetched::Siblings(conflict) if conflict.siblings.len() == 3));
}

#[test]
fn versions_header_is_optional() {
    let mut headers = HeaderMap::new();
    assert_eq!(parse_versions(&headers), None);
    headers.insert("Stator-Versions", HeaderValue::from_static("values=2; deletions=1; more=3"));
    assert_eq!(parse_versions(&headers), Some(Versions { values: 2, deletions: 1 }));
}

#[test]
fn head_strips_metadata_prefix() {
    let mut headers = HeaderMap::new();
    headers.insert("Stator-Meta-Blake3", HeaderValue::from_static("00ff"));
    headers.insert("Stator-Context", HeaderValue::from_static("c"));
    headers.insert("Content-Length", HeaderValue::from_static("1"));
    let head = parse_head(&headers);
    assert_eq!(head.meta, [("blake3".to_owned(), "00ff".to_owned())]);
    assert_eq!(head.context, Some(Context("c".to_owned())));
}

#[test]
fn ttl_is_rounded_up() {
    let ttls = [999, 1000, 1001].map(|millis| whole_seconds(Duration::from_millis(millis)));
    assert_eq!(ttls, [0, 1, 2]);
    assert_eq!(whole_seconds(Duration::MAX), u64::MAX);
}
