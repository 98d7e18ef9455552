//! What an update of a typed bucket does with the key's type, expiry, metadata and unknown fields.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use stator_client::{Bucket, BucketSettings, Merge, RingClient, TypedError};

use super::options;
use crate::harness::{Node, Request, wait_until};
use crate::native::{self, long_timeout};

#[derive(Debug, Default, Serialize, Deserialize)]
struct Json(Value);

impl Merge for Json {
    fn merge(mut siblings: Vec<Self>) -> Self {
        siblings.remove(0)
    }
}

fn bucket(client: &RingClient, name: &'static str) -> Bucket<Json> {
    client.bucket(name).with_options(long_timeout())
}

/// One client for HTTP and one for the native protocol.
fn clients(node: &Node) -> [RingClient; 2] {
    [RingClient::new(options(node)), native::client(std::slice::from_ref(node))]
}

fn write(node: &Node, request: &Request) {
    assert!(node.send(request).status < 300);
}

fn header(node: &Node, path: &str, name: &str) -> Option<String> {
    node.send(&Request::get(path)).header(name)
}

#[tokio::test]
async fn update_refuses_collections() {
    let (_dir, node) = Node::standalone(&[]);
    let post = |path: &str, update: &str| Request::new("POST", path).body(update.to_owned());
    write(&node, &post("/v1/kv/b/map", r#"{"fields": {"a": 1}}"#));
    write(&node, &post("/v1/kv/strong.b/scores", r#"{"scores": {"a": 1}}"#));
    write(&node, &post("/v1/kv/b/mixed", r#"{"insert": ["a"]}"#));
    write(&node, &Request::put("/v1/kv/b/mixed", "[]"));
    let cases = [("b", "map", "map"), ("strong.b", "scores", "sorted set"), ("b", "mixed", "set")];
    for client in clients(&node) {
        for (name, key, expected) in cases {
            let result = bucket(&client, name).update(key, |_| {}).await;
            let Err(TypedError::WrongType { kind, .. }) = result else { panic!("{result:?}") };
            assert_eq!(kind, expected);
        }
    }
}

#[tokio::test]
async fn updated_counter_can_be_incremented() {
    let (_dir, node) = Node::standalone(&[]);
    for (client, key) in clients(&node).iter().zip(["http", "native"]) {
        let path = format!("/v1/kv/b/{key}");
        let bucket = bucket(client, "b");
        write(&node, &Request::new("POST", format!("{path}?add=5")));
        bucket.update(key, |value| value.0 = json!(6)).await.expect("it is a number");
        assert_eq!(client.counter("b", key).add(1).await.expect("it is a counter"), 7);
    }
}

#[tokio::test]
async fn update_replaces_other_typed_values() {
    let (_dir, node) = Node::standalone(&[]);
    for client in clients(&node) {
        for update in [r#"{"add": 5}"#, r#"{"max": 5}"#, r#"{"set": true}"#] {
            write(&node, &Request::new("DELETE", "/v1/kv/b/k"));
            write(&node, &Request::new("POST", "/v1/kv/b/k").body(update.to_owned()));
            let bucket = bucket(&client, "b");
            bucket.update("k", |value| value.0 = json!("six")).await.expect("it is no collection");
            let found = bucket.get("k").await.expect("it is read");
            assert_eq!(found.value.map(|value| value.0), Some(json!("six")));
        }
    }
}

#[tokio::test]
async fn update_keeps_expiry_unless_given_ttl() {
    let (_dir, node) = Node::standalone(&[]);
    let put = |path: &str, ttl: &str| Request::put(path, ttl.to_owned()).header("Stator-TTL", ttl);
    for client in clients(&node) {
        for name in ["b", "strong.b"] {
            let path = format!("/v1/kv/{name}/k");
            let bucket = bucket(&client, name);
            write(&node, &Request::new("DELETE", path.clone()));
            write(&node, &put(&path, "7200"));
            let expires = header(&node, &path, "stator-expires").expect("it has a time to live");
            if name == "b" {
                write(&node, &put(&path, "3600"));
            }
            bucket.update("k", |_| {}).await.expect("it is written");
            assert_eq!(header(&node, &path, "stator-expires").as_ref(), Some(&expires));
            let ttl = Duration::from_hours(3);
            bucket.update_with_ttl("k", ttl, |_| {}).await.expect("it is written");
            assert!(header(&node, &path, "stator-expires") > Some(expires));
        }
    }
}

#[tokio::test]
async fn strong_update_keeps_a_renewal_that_follows_its_read() {
    let (_dir, node) = Node::standalone(&[]);
    let path = "/v1/kv/strong.b/k";
    for client in clients(&node) {
        write(&node, &Request::put(path, "1").header("Stator-TTL", "3600"));
        let mut renewed = None;
        let renew = |_: &mut Json| {
            write(&node, &Request::new("POST", format!("{path}?renew=7200")));
            renewed = header(&node, path, "stator-expires");
        };
        bucket(&client, "strong.b").update("k", renew).await.expect("it is written");
        assert_eq!(header(&node, path, "stator-expires"), renewed);
    }
}

#[tokio::test]
async fn expire_renews_only_a_value_that_exists() {
    let (_dir, node) = Node::standalone(&[]);
    let client = RingClient::new(options(&node));
    for name in ["b", "strong.b"] {
        let path = format!("/v1/kv/{name}/k");
        let bucket = bucket(&client, name);
        assert!(!bucket.expire("k", None).await.expect("it is answered"));
        write(&node, &Request::put(path.clone(), "1").header("Stator-TTL", "3600"));
        assert!(bucket.expire("k", None).await.expect("it is renewed"));
        assert_eq!(header(&node, &path, "stator-expires"), None);
    }
}

#[tokio::test]
async fn update_gives_only_new_value_the_ttl_of_its_bucket() {
    let (_dir, node) = Node::standalone(&[]);
    let settings: BucketSettings = [("ttl".into(), 3600.into())].into_iter().collect();
    node.api().set_bucket(b"b", &settings).await.expect("it is created");
    write(&node, &Request::put("/v1/kv/b/old", "1").header("Stator-Expires", "never"));
    for (client, new) in clients(&node).iter().zip(["http", "native"]) {
        for key in ["old", new] {
            bucket(client, "b").update(key, |_| {}).await.expect("it is written");
            let expires = header(&node, &format!("/v1/kv/b/{key}"), "stator-expires");
            assert_eq!(expires.is_some(), key == new);
        }
    }
}

#[tokio::test]
async fn update_keeps_content_type_and_metadata() {
    let (_dir, node) = Node::standalone(&[]);
    for (client, key) in clients(&node).iter().zip(["http", "native"]) {
        for name in ["b", "strong.b"] {
            let path = format!("/v1/kv/{name}/{key}");
            let put = |value: &str, content_type: &str| {
                let put = Request::put(path.clone(), value.to_owned());
                put.header("Content-Type", content_type).header("Stator-Meta-Both", value)
            };
            if name == "b" {
                write(&node, &put("1", "application/old+json").header("Stator-Meta-First", "a"));
            }
            write(&node, &put("2", "application/new+json").header("Stator-Meta-Second", "b"));
            bucket(client, name).update(key, |_| {}).await.expect("it is written");
            let names =
                ["content-type", "stator-meta-both", "stator-meta-first", "stator-meta-second"];
            let found = names.map(|name| header(&node, &path, name).unwrap_or_default());
            assert_eq!(
                found,
                ["application/new+json", "2", if name == "b" { "a" } else { "" }, "b"]
            );
        }
    }
}

#[tokio::test]
async fn update_drops_unknown_field_only_if_allowed() {
    #[derive(Debug, Default, Serialize, Deserialize)]
    struct Order {
        paid: bool,
    }

    impl Merge for Order {
        fn merge(mut siblings: Vec<Self>) -> Self {
            siblings.remove(0)
        }
    }

    let (_dir, node) = Node::standalone(&[]);
    let stored = r#"{"paid": false, "address": "Oslo"}"#;
    write(&node, &Request::put("/v1/kv/b/k", stored));
    let client = RingClient::new(options(&node));
    let orders: Bucket<Order> = client.bucket("b").with_options(long_timeout());
    let error =
        orders.update("k", |order| order.paid = true).await.expect_err("a field is unknown");
    assert!(error.to_string().contains("/address would be dropped"), "{error}");
    assert_eq!(node.send(&Request::get("/v1/kv/b/k")).body, stored.as_bytes());
    orders.allowing_loss().update("k", |order| order.paid = true).await.expect("it is written");
    assert_eq!(node.send(&Request::get("/v1/kv/b/k")).body, &br#"{"paid":true}"#[..]);
}

#[tokio::test]
async fn update_reads_again_if_value_expires_meanwhile() {
    let (_dir, node) = Node::standalone(&[]);
    write(&node, &Request::put("/v1/kv/b/k", "1").header("Stator-TTL", "2"));
    let is_expired = || node.send(&Request::get("/v1/kv/b/k")).status == 404;
    let outlast = |_: &mut Json| wait_until("the value expires", || is_expired().then_some(()));
    let bucket = bucket(&RingClient::new(options(&node)), "b");
    let (value, _) = bucket.update("k", outlast).await.expect("it starts anew");
    assert_eq!(value.0, Value::Null);
}
