//! Tests for reading and setting bucket properties.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use stator_core::bucket::{
    BucketFact, BucketProperties, Choices, FixedProperties, LastChanges, MutableProperties,
    Property,
};
use stator_core::membership::admin::{AdminError, AdminRequest, AdminResponse};
use stator_core::object::ConflictRule;
use stator_core::quorum::{Level, QuorumMode, QuorumSettings};
use stator_core::time::Stamp;

use crate::client::Api;
use crate::fake::{Fake, ME, key};

const FIXED: FixedProperties = FixedProperties { n: 3, conflicts: ConflictRule::Siblings };

fn current() -> BucketProperties {
    let quorum = QuorumSettings { r: Some(Level::All), ..QuorumSettings::default() };
    let ttl = Some(Duration::from_mins(1));
    BucketProperties { fixed: FIXED, mutable: MutableProperties { quorum, ttl, max_siblings: 50 } }
}

/// A fake node on which every bucket exists, with [`current`] properties.
fn node_with_buckets() -> Arc<Fake> {
    Fake::with_admin_handler(|request| match request {
        AdminRequest::Bucket(_) => {
            let stamp = (Stamp::default(), ME);
            let mutable = current().mutable;
            let fact = BucketFact {
                cluster_replicas: None,
                fixed: FIXED,
                created_at: stamp,
                mutable,
                last_changes: LastChanges::all(stamp),
                choices: Choices::default(),
            };
            Ok(AdminResponse::Bucket { properties: current(), fact: Some(fact) })
        }
        AdminRequest::SetBucket { bucket, n: Some(2), .. } => {
            Err(AdminError::BucketFixed { bucket: bucket.clone(), fixed: FIXED })
        }
        AdminRequest::SetBucket { mutable, .. } => {
            Ok(AdminResponse::BucketSet(BucketProperties { fixed: FIXED, mutable: *mutable }))
        }
        other => panic!("{other:?}"),
    })
}

#[tokio::test]
async fn get_returns_effective_properties() {
    let response = Api::open(node_with_buckets()).await.get("/v1/buckets/carts").await;
    let expected = json!({
        "bucket": "carts", "made": true, "n": 3, "r": "all", "w": 2, "dw": 2, "pr": 0, "pw": 0,
        "node_confirms": 2, "quorum": "sloppy", "conflicts": "siblings", "ttl": 60,
        "max_siblings": 50, "requests_per_second": null, "max_object_bytes": null, "max_bytes": null,
    });
    assert_eq!((response.status, response.json()), (200, expected));
}

#[tokio::test]
async fn bucket_list_names_unreachable_members() {
    for unreachable in [vec![], vec!["n3".to_owned()]] {
        let missing = unreachable.clone();
        let fake = Fake::with_admin_handler(move |request| match request {
            AdminRequest::Buckets => Ok(AdminResponse::Buckets {
                buckets: vec![(key("carts", b"k").bucket().clone(), current())],
                unreachable: missing.clone(),
            }),
            other => panic!("{other:?}"),
        });
        let api = Api::open(fake).await;
        let response = api.get("/v1/buckets").await;
        assert_eq!(response.status, 200);
        let document = response.json();
        assert_eq!(document["buckets"][0]["bucket"], "carts");
        assert_eq!(document["buckets"][0]["ttl"], 60);
        assert_eq!(document["complete"], unreachable.is_empty());
        assert_eq!(document["not_asked"], json!(unreachable));
        assert_eq!(api.put("/v1/buckets", b"{}").await.status, 405);
    }
}

#[tokio::test]
async fn put_changes_only_given_properties() {
    let fake = node_with_buckets();
    let api = Api::open(fake.clone()).await;
    let body = json!({ "w": 3, "quorum": "strict", "ttl": null, "conflicts": "siblings" });
    let response = api.put("/v1/buckets/carts", body.to_string().as_bytes()).await;
    assert_eq!(response.status, 200);
    assert_eq!((&response.json()["w"], &response.json()["ttl"]), (&json!(3), &json!(null)));
    let quorum = QuorumSettings {
        w: Some(Level::Count(3)),
        mode: Some(QuorumMode::Strict),
        ..current().mutable.quorum
    };
    let expected = AdminRequest::SetBucket {
        bucket: key("carts", b"k").bucket().clone(),
        n: None,
        conflicts: Some(ConflictRule::Siblings),
        mutable: MutableProperties { quorum, ttl: None, max_siblings: 50 },
        changed: vec![Property::Mode, Property::Ttl, Property::W],
    };
    assert_eq!(fake.admin_requests()[1], expected);
}

#[tokio::test]
async fn properties_round_trip() {
    let api = Api::open(node_with_buckets()).await;
    let original = api.get("/v1/buckets/carts").await;
    let response = api.put("/v1/buckets/carts", &original.body).await;
    assert_eq!((response.status, response.json()), (200, original.json()));
}

#[tokio::test]
async fn invalid_properties_are_rejected() {
    let fake = node_with_buckets();
    let api = Api::open(fake.clone()).await;
    for (body, status, slug) in [
        (r#"{"copies":3}"#, 400, "property-unknown"),
        (r#"{"W":3}"#, 400, "property-unknown"),
        (r#"{"type":"counter"}"#, 501, "not-built"),
        (r#"{"strong":true}"#, 501, "not-built"),
        (r#"{"n":0}"#, 400, "property-invalid"),
        (r#"{"n":"three"}"#, 400, "property-invalid"),
        (r#"{"w":"most"}"#, 400, "property-invalid"),
        (r#"{"w":-1}"#, 400, "property-invalid"),
        (r#"{"w":[2]}"#, 400, "property-invalid"),
        (r#"{"quorum":true}"#, 400, "property-invalid"),
        (r#"{"conflicts":"last"}"#, 400, "property-invalid"),
        (r#"{"ttl":0}"#, 400, "property-invalid"),
        (r#"{"max_siblings":0}"#, 400, "property-invalid"),
        (r#"{"w":4}"#, 422, "impossible-quorum"),
        (r#"{"w":0}"#, 422, "impossible-quorum"),
        (r#"{"r":1,"pr":2}"#, 422, "impossible-quorum"),
        (r#"{"w":3}{"#, 400, "body-malformed"),
        ("[]", 400, "body-malformed"),
        ("w=3", 400, "body-malformed"),
    ] {
        let response = api.put("/v1/buckets/carts", body.as_bytes()).await;
        assert_eq!((response.status, response.slug().as_str()), (status, slug), "{body}");
        assert_eq!(response.outcome().as_deref(), Some("refused"), "{body}");
    }
    let is_set_bucket = |request: &AdminRequest| matches!(request, AdminRequest::SetBucket { .. });
    assert!(!fake.admin_requests().iter().any(is_set_bucket), "nothing was set");

    let detail = api.put("/v1/buckets/carts", br#"{"copies":3}"#).await.detail();
    assert!(detail.contains("copies") && detail.contains("max_siblings"), "{detail}");
    let fixed = api.put("/v1/buckets/carts", br#"{"n":2,"w":3}"#).await;
    assert_eq!((fixed.status, fixed.slug().as_str()), (409, "bucket-fixed"));
    let large = api.put("/v1/buckets/carts", &vec![b' '; 300_000]).await;
    assert_eq!((large.status, large.slug().as_str()), (413, "body-too-large"));
}
