//! A node's local copy of an object.

use std::collections::BTreeMap;

use serde_json::json;
use stator_core::encoded::EncodedState;
use stator_core::identity::NodeId;
use stator_core::object::Content;
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::status::OwnCopy;
use stator_core::token::Partition;

use crate::client::Api;
use crate::fake::{Fake, state, value};

/// A local copy with this content, plus a hint of it for a node that is not a member.
pub(crate) fn copy(content: Content) -> OwnCopy {
    let state = EncodedState::from_state(&state([content]));
    OwnCopy {
        partition: Partition::new(3),
        is_replica: true,
        is_readable: true,
        round: CollectRound(2),
        state: Ok(Some(state.clone())),
        hints: Ok(BTreeMap::from([(NodeId::new(0xc3), state)])),
    }
}

#[tokio::test]
async fn local_copy_is_returned_without_quorum_read() {
    let fake = Fake::new();
    fake.set_own_copy(copy(value(b"milk")));
    let api = Api::open(fake.clone()).await;
    let response = api.get("/v1/replica/carts/alice").await;
    let mut document = response.json();
    let mut hint_state = document["hints"][0]["state"].take();
    assert_eq!(hint_state["digest"], document["state"]["digest"]);
    hint_state["digest"].take();
    let digest = document["state"]["digest"].take();
    assert_eq!(digest.as_str().map(str::len), Some(32));
    let dot = json!({ "actor": "0000000000000005", "counter": 1 });
    let state = json!({
        "digest": null, "bytes": hint_state["bytes"], "conflicts": "siblings", "vector": [dot],
        "siblings_count": 1,
        "siblings": [{
            "dot": dot, "written_at": "1994-11-06T08:49:37.000Z", "deleted": false,
            "expires_at": null, "content_type": "text/x-cart", "bytes": 4, "value": "bWlsaw==",
        }],
    });
    assert_eq!(hint_state, state);
    let expected = json!({
        "name": "n1", "id": "00000000000000a1", "partition": 3, "is_replica": true, "counts": true,
        "round": 2, "state": state, "unreadable": null,
        "hints": [{ "for": "00000000000000c3", "id": "00000000000000c3", "state": null }],
    });
    assert_eq!((response.status, document), (200, expected));
    assert!(fake.operations().is_empty(), "no other replica is asked");
}

#[tokio::test]
async fn long_value_is_truncated_and_damage_is_reported() {
    let fake = Fake::new();
    fake.set_own_copy(copy(value(&[7; 5000])));
    let api = Api::open(fake.clone()).await;
    let version = &api.get("/v1/replica/b/k").await.json()["state"]["siblings"][0];
    assert_eq!(version["bytes"], 5000);
    assert_eq!(version["value"].as_str().map(str::len), Some(1024_usize.div_ceil(3) * 4));

    let damaged = Err("its checksum does not match".to_owned());
    fake.set_own_copy(OwnCopy { state: damaged, ..copy(value(b"milk")) });
    let document = api.get("/v1/replica/b/k").await.json();
    assert_eq!(document["unreadable"], "its checksum does not match");
    assert!(document["state"].is_null());
    assert_eq!(document["hints"].as_array().map(Vec::len), Some(1), "hints are still reported");
}

#[tokio::test]
async fn busy_or_non_member_node_returns_503() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let busy = api.get("/v1/replica/b/k").await;
    assert_eq!((busy.status, busy.slug().as_str()), (503, "overloaded"));
    fake.set_view(|view| view.ring = None);
    let non_member = api.get("/v1/replica/b/k").await;
    assert_eq!((non_member.status, non_member.slug().as_str()), (503, "not-member"));
    assert_eq!(api.put("/v1/replica/b/k", b"v").await.status, 405);
}
