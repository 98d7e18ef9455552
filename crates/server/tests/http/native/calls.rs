//! Each call maps to one node operation, and its response carries the call's id.

use std::time::Duration;

use stator_core::membership::admin::{MemberState, MemberStatus};
use stator_core::membership::facts::Addresses;
use stator_core::object::Content;
use stator_core::protocol::request::{NewValue, Operation, Precedence, PutRequest, RequestError};
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::ring::{RingVersion, Weight};
use stator_wire::client::{CallError, CallRequest, CallResponse};

use super::client::Api;
use super::fake_with_slow_keys;
use crate::fake::{self, Fake, ME, expired, key, sealed, state, value};

pub(super) fn get(name: &str) -> CallRequest {
    let quorum = QuorumSettings { r: Some(Level::One), ..QuorumSettings::default() };
    CallRequest::Get { key: key("carts", name.as_bytes()), quorum, seen: None }
}

pub(super) fn put(name: &str, content: Content) -> CallRequest {
    CallRequest::Put { request: request(name, content), ttl: None }
}

fn request(name: &str, value: Content) -> PutRequest {
    PutRequest {
        key: key("carts", name.as_bytes()),
        context: Some(sealed()),
        value: value.into(),
        quorum: QuorumSettings { w: Some(Level::All), ..QuorumSettings::default() },
        precedence: Precedence::Newest,
    }
}

#[tokio::test]
async fn get_returns_expired_siblings_as_tombstones() {
    let versions = [value(b"apple"), Content::Tombstone, expired(b"pear"), value(b"plum")];
    let fake = Fake::with_state(state(versions));
    let api = Api::open(fake.clone());
    let response = api.client().await.call(7, get("alice")).await;
    assert_eq!(response.ring, RingVersion(1));
    let Ok(CallResponse::Get(object)) = response.outcome else { panic!("{response:?}") };
    let contents: Vec<_> = object.siblings.iter().map(|sibling| &sibling.content).collect();
    let tombstone = &Content::Tombstone;
    assert_eq!(contents, [&value(b"apple"), tombstone, tombstone, &value(b"plum")]);
    assert_eq!(object.context, Some(sealed()));
    let operations = fake.operations();
    let [Operation::Get { key: requested_key, quorum, with_context: true, .. }] = &operations[..]
    else {
        panic!("{operations:?}")
    };
    assert_eq!((requested_key, quorum.r), (&key("carts", b"alice"), Some(Level::One)));
    assert!(fake.timeouts()[0] <= Duration::from_secs(5), "the deadline is propagated");
    api.close().await;
}

/// Version 0.1.0 clients ask the application to merge any siblings, so duplicates and tombstones must be left
/// out.
#[tokio::test]
async fn single_value_is_returned_with_deletion_count() {
    let versions = [value(b"apple"), Content::Tombstone, value(b"apple")];
    let api = Api::open(Fake::with_state(state(versions)));
    let response = api.client().await.call(1, get("alice")).await;
    let Ok(CallResponse::Get(object)) = response.outcome else { panic!("{response:?}") };
    assert_eq!((object.siblings.len(), object.deletions), (1, 1));
    assert_eq!(object.siblings[0].content, value(b"apple"));
    api.close().await;
}

#[tokio::test]
async fn writes_pass_through_and_ttl_sets_expiry() {
    let fake = Fake::new();
    let api = Api::open(fake.clone());
    let mut client = api.client().await;
    let response = client.call(1, put("alice", value(b"apple"))).await;
    let Ok(CallResponse::Written(reply)) = response.outcome else { panic!("{response:?}") };
    assert_eq!((reply.context, reply.replicas.durable), (sealed(), 3));
    client.call(2, put("alice", Content::Tombstone)).await.outcome.expect("acknowledged");
    let name = key("carts", b"alice");
    let delete = CallRequest::Delete { key: name.clone(), quorum: QuorumSettings::default() };
    client.call(3, delete).await.outcome.expect("acknowledged");
    let ttl = Some(Duration::from_secs(90));
    client
        .call(4, CallRequest::Put { request: request("alice", value(b"pear")), ttl })
        .await
        .outcome
        .expect("acknowledged");

    let operations = fake.operations();
    assert!(
        matches!(&operations[0], Operation::Put(put) if **put == request("alice", value(b"apple")))
    );
    assert!(
        matches!(&operations[1], Operation::Put(put) if put.value == Content::Tombstone.into())
    );
    assert!(matches!(&operations[2], Operation::Delete { key, .. } if *key == name));
    let Operation::Put(put) = &operations[3] else { panic!("{operations:?}") };
    let NewValue::Value(pear) = &put.value else { panic!("{operations:?}") };
    assert!(pear.metadata.expires_at.is_some(), "the TTL became an expiry time");
    api.close().await;
}

#[tokio::test]
async fn node_error_is_passed_through() {
    let error = RequestError::Indeterminate { needed: 2, acked: 1 };
    let api = Api::open(Fake::refusing(error.clone()));
    let response = api.client().await.call(1, put("alice", value(b"apple"))).await;
    assert_eq!(response.outcome, Err(CallError::Request(error)));
    api.close().await;
}

#[tokio::test]
async fn ring_call_returns_ring_and_addresses() {
    let member = |number: u64, state| MemberStatus {
        id: stator_core::identity::NodeId::new(number),
        name: format!("n{number}"),
        zone: "z".to_owned(),
        weight: Weight::DEFAULT,
        addresses: Addresses {
            peer: format!("10.0.0.{number}:7410"),
            http: format!("10.0.0.{number}:7411"),
            resp: String::new(),
        },
        state,
        phi: 0.0,
        share: 0.0,
        ring: RingVersion(1),
        silent_for: None,
        region: "default".to_owned(),
    };
    let members = vec![
        member(1, MemberState::Up),
        member(2, MemberState::Down),
        member(3, MemberState::Joining),
    ];
    let fake = Fake::with_admin_handler(move |_| Ok(fake::status(members.clone())));
    let api = Api::open(fake);
    let response = api.client().await.call(1, CallRequest::Ring).await;
    let Ok(CallResponse::Ring(topology)) = response.outcome else { panic!("{response:?}") };
    assert_eq!(topology.ring, Some(fake::ring()));
    let nodes: Vec<_> = topology
        .nodes
        .iter()
        .map(|(id, addresses)| (id.get(), addresses.native.as_str()))
        .collect();
    assert_eq!(nodes, [(1, "10.0.0.1:7410"), (2, "10.0.0.2:7410")], "joining nodes are omitted");
    assert!(topology.ring.is_some_and(|ring| ring.members.contains_key(&ME)));
    api.close().await;
}

#[tokio::test]
async fn bucket_call_returns_properties() {
    let api = Api::open(Fake::new());
    let bucket = key("redis.3", b"k").bucket().clone();
    let response = api.client().await.call(1, CallRequest::Bucket(bucket)).await;
    let Ok(CallResponse::Bucket(properties)) = response.outcome else { panic!("{response:?}") };
    assert_eq!(properties.fixed.n, 3);
    assert_eq!(properties.fixed.conflicts, stator_core::object::ConflictRule::LastWriteWins);
    api.close().await;
}

#[tokio::test]
async fn responses_may_arrive_out_of_order() {
    let node = fake_with_slow_keys();
    let api = Api::open(node.clone());
    let mut client = api.client().await;
    client.send(1, get("slow")).await;
    client.send(2, get("quick")).await;
    assert_eq!(client.recv().await.map(|response| response.id), Some(2));
    node.gate.release(1);
    assert_eq!(client.recv().await.map(|response| response.id), Some(1));
    api.close().await;
}
