//! Locating an object's replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use stator_core::identity::NodeId;
use stator_core::ring::view::Suspicion;

use crate::client::Api;
use crate::fake::{Fake, ME, key, member, ring};

#[tokio::test]
async fn locate_returns_preference_list() {
    let fake = Fake::new();
    let (second, third) = (NodeId::new(0xb2), NodeId::new(0xc3));
    fake.set_view(|view| {
        let mut ring = ring();
        ring.members.insert(second, member("n2"));
        ring.members.insert(third, member("n3"));
        ring.table.fill(vec![third, ME]);
        view.ring = Some(Arc::new(ring));
        view.suspected = Arc::new(BTreeMap::from([(third, Suspicion::Down)]));
    });
    let response = Api::open(fake).await.get("/v1/locate/carts/a%2Fb").await;
    let token = key("carts", b"a/b").token();
    let expected = json!({
        "token": token.to_string(),
        "partition": (token.get() >> 126) as u64,
        "ring_version": 1,
        "primaries": [
            { "name": "n3", "id": "00000000000000c3", "state": "down", "region": "default" },
            { "name": "n1", "id": "00000000000000a1", "state": "up", "region": "default" },
        ],
        "fallbacks": [{ "name": "n2", "id": "00000000000000b2", "state": "up", "region": "default" }],
    });
    assert_eq!((response.status, response.json()), (200, expected));
}

#[tokio::test]
async fn locate_fails_without_ring() {
    let fake = Fake::new();
    fake.set_view(|view| view.ring = None);
    let response = Api::open(fake).await.get("/v1/locate/b/k").await;
    assert_eq!((response.status, response.slug().as_str()), (503, "not-member"));
}
