//! Put and delete.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use stator_core::bucket::{BucketFact, Choices, FixedProperties, LastChanges, MutableProperties};
use stator_core::object::{ConflictRule, Content, Metadata, Value};
use stator_core::protocol::request::{NewValue, Operation, PutRequest, RequestError};
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::time::{Stamp, WallTime};

use crate::client::Api;
use crate::fake::{Fake, ME, SEALED, key, sealed, state};

fn only_put(fake: &Fake) -> PutRequest {
    match &fake.operations()[..] {
        [Operation::Put(request)] => *request.clone(),
        other => panic!("one put was expected: {other:?}"),
    }
}

fn stored_value(fake: &Fake) -> Value {
    match only_put(fake).value {
        NewValue::Value(value) => value,
        _ => panic!("a value was expected"),
    }
}

#[tokio::test]
async fn put_stores_bytes_and_metadata() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let headers = [
        ("Content-Type", "text/x-cart; v=2"),
        ("Stator-Meta-Zone", "north"),
        ("STATOR-META-color", "red"),
        ("stator-meta-color", "blue"),
        ("Stator-Context", SEALED),
    ];
    let line = "PUT /v1/kv/carts/alice?w=3&dw=one&pw=2&node_confirms=quorum";
    let response = api.send(line, &headers, b"\0beans\xff").await;
    assert_eq!((response.status, response.body.len()), (204, 0));
    assert_eq!(response.header("stator-context"), Some(SEALED));
    let expected = "acked=3; primaries=2; fallbacks=1; durable=3";
    assert_eq!(response.header("stator-replicas"), Some(expected));

    let request = only_put(&fake);
    assert_eq!((request.key, request.context), (key("carts", b"alice"), Some(sealed())));
    let quorum = QuorumSettings {
        w: Some(Level::Count(3)),
        dw: Some(Level::One),
        pw: Some(Level::Count(2)),
        node_confirms: Some(Level::Quorum),
        ..QuorumSettings::default()
    };
    assert_eq!(request.quorum, quorum);
    let value = stored_value(&fake);
    assert_eq!(value.bytes, &b"\0beans\xff"[..]);
    assert_eq!(value.metadata.content_type, &b"text/x-cart; v=2"[..]);
    let user: [(Bytes, Bytes); 2] =
        [("color".into(), "red, blue".into()), ("zone".into(), "north".into())];
    assert_eq!(value.metadata.user, user);
    assert_eq!(value.metadata.expires_at, None);
}

#[tokio::test]
async fn bodies_up_to_limit_are_stored_intact() {
    for size in [0, 1, 100_000, 8 * 1024 * 1024] {
        let fake = Fake::new();
        let body: Vec<u8> = (0..size).map(|i: usize| (i % 251) as u8).collect();
        let response = Api::open(fake.clone()).await.put("/v1/kv/b/k", &body).await;
        assert_eq!(response.status, 204, "{size}");
        assert!(stored_value(&fake).bytes == body, "{size} bytes were corrupted");
    }
}

#[tokio::test]
async fn chunked_body_is_accepted() {
    let fake = Fake::new();
    let chunked = [("Transfer-Encoding", "chunked")];
    let body = b"3\r\nabc\r\n4\r\ndefg\r\n0\r\n\r\n";
    let response = Api::open(fake.clone()).await.send("PUT /v1/kv/b/k", &chunked, body).await;
    assert_eq!((response.status, &stored_value(&fake).bytes[..]), (204, &b"abcdefg"[..]));
}

#[tokio::test]
async fn context_may_be_padded() {
    let fake = Fake::new();
    let padded = format!("{}==", "AA");
    let headers = [("Stator-Context", padded.as_str())];
    let response = Api::open(fake.clone()).await.send("PUT /v1/kv/b/k", &headers, b"v").await;
    assert_eq!(response.status, 204);
    assert_eq!(only_put(&fake).context.expect("one was sent").to_bytes(), &b"\0"[..]);
}

fn remaining_seconds(value: &Value) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis();
    let expiry = value.metadata.expires_at.expect("it expires").as_millis();
    (u128::from(expiry) - now).div_ceil(1000) as u64
}

#[tokio::test]
async fn ttl_comes_from_header_or_bucket() {
    let fake = Fake::new();
    let headers = [("Stator-TTL", "3600")];
    let response = Api::open(fake.clone()).await.send("PUT /v1/kv/b/k", &headers, b"v").await;
    assert_eq!(response.status, 204);
    assert!((3500..=3600).contains(&remaining_seconds(&stored_value(&fake))));

    let fake = Fake::new();
    let ttl = Some(Duration::from_mins(10));
    fake.set_view(|view| {
        let fact = BucketFact {
            cluster_replicas: None,
            fixed: FixedProperties { n: 3, conflicts: ConflictRule::Siblings },
            created_at: (Stamp::default(), ME),
            mutable: MutableProperties { ttl, ..MutableProperties::default() },
            last_changes: LastChanges::all((Stamp::default(), ME)),
            choices: Choices::default(),
        };
        Arc::make_mut(&mut view.buckets).insert(key("b", b"k").bucket().clone(), fact);
    });
    let api = Api::open(fake.clone()).await;
    assert_eq!(api.put("/v1/kv/b/k", b"v").await.status, 204);
    assert!((500..=600).contains(&remaining_seconds(&stored_value(&fake))));
}

#[tokio::test]
async fn expires_header_round_trips() {
    let metadata = Metadata {
        expires_at: Some(WallTime::from_millis(4_102_444_800_123)),
        ..Metadata::default()
    };
    let value = Content::Value(Value { bytes: "v".into(), metadata: metadata.clone() });
    let response = Api::open(Fake::with_state(state([value]))).await.get("/v1/kv/b/k").await;
    let expires = response.header("stator-expires").expect("the header");
    assert_eq!(expires, "2100-01-01T00:00:00.123Z");
    for (header, expected) in [(expires, metadata.expires_at), ("never", None)] {
        let fake = Fake::new();
        let headers = [("Stator-Expires", header)];
        let response = Api::open(fake.clone()).await.send("PUT /v1/kv/b/k", &headers, b"w").await;
        assert_eq!((response.status, stored_value(&fake).metadata.expires_at), (204, expected));
    }
}

#[tokio::test]
async fn huge_ttl_saturates() {
    let fake = Fake::new();
    let headers = [("Stator-TTL", "18446744073709551615")];
    let response = Api::open(fake.clone()).await.send("PUT /v1/kv/b/k", &headers, b"v").await;
    assert_eq!(response.status, 204);
    assert_eq!(stored_value(&fake).metadata.expires_at.map(WallTime::as_millis), Some(u64::MAX));
}

#[tokio::test]
async fn delete_uses_context_or_reads_first() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let response = api.send("DELETE /v1/kv/b/k?w=1", &[("Stator-Context", SEALED)], b"").await;
    assert_eq!((response.status, response.header("stator-context")), (204, Some(SEALED)));
    let request = only_put(&fake);
    assert_eq!((request.value, request.context), (Content::Tombstone.into(), Some(sealed())));
    assert_eq!(request.quorum.w, Some(Level::Count(1)));

    let fake = Fake::new();
    let response = Api::open(fake.clone()).await.send("DELETE /v1/kv/b/k?r=1", &[], b"").await;
    assert_eq!(response.status, 204);
    let expected = "acked=3; primaries=2; fallbacks=1; durable=3";
    assert_eq!(response.header("stator-replicas"), Some(expected));
    let operations = fake.operations();
    let [Operation::Delete { key: deleted_key, quorum, .. }] = &operations[..] else {
        panic!("{operations:?}")
    };
    assert_eq!((deleted_key, quorum.r), (&key("b", b"k"), Some(Level::Count(1))));
}

#[tokio::test]
async fn failed_write_reports_outcome() {
    use stator_core::object::context::ContextError;
    use stator_core::quorum::ImpossibleQuorum;
    use stator_core::token::Partition;
    let impossible = ImpossibleQuorum::MoreThanReplicas { name: "w", requested: 4, n: 3 };
    for (error, status, slug, outcome) in [
        (RequestError::Context(ContextError::Forged), 400, "context-invalid", "refused"),
        (RequestError::Quorum(impossible), 422, "impossible-quorum", "refused"),
        (
            RequestError::NotEnoughReplicas { needed: 2, reachable: 1 },
            503,
            "not-enough-replicas",
            "refused",
        ),
        (
            RequestError::TooManySiblings { siblings: 101, max: 100 },
            429,
            "too-many-siblings",
            "refused",
        ),
        (RequestError::Overloaded, 503, "overloaded", "refused"),
        (RequestError::Moving { partition: Partition::new(1) }, 503, "moving", "refused"),
        (RequestError::NotMember, 503, "not-member", "refused"),
        (RequestError::Expired, 503, "expired", "refused"),
        (
            RequestError::Indeterminate { needed: 3, acked: 2 },
            504,
            "indeterminate",
            "indeterminate",
        ),
        (RequestError::ReadTimeout { needed: 2, received: 0 }, 503, "read-timeout", "refused"),
        (RequestError::Damaged("checksum".to_owned()), 503, "damaged", "refused"),
    ] {
        let api = Api::open(Fake::refusing(error)).await;
        let put = api.put("/v1/kv/b/k", b"v").await;
        let delete = api.send("DELETE /v1/kv/b/k", &[], b"").await;
        for response in [put, delete] {
            assert_eq!((response.status, response.slug().as_str()), (status, slug));
            assert_eq!(response.outcome().as_deref(), Some(outcome), "{slug}");
            assert_eq!(response.header("retry-after"), (status == 503).then_some("1"));
        }
    }
}
