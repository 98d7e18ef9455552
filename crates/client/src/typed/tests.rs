use std::collections::BTreeSet;
use std::time::Duration;

use serde::Deserialize;
use stator_core::object::{Content, Metadata, Value};
use stator_core::protocol::request::RequestError;
use stator_wire::client::{CallError, CallRequest, CallResponse, ObjectResponse};

use super::*;
use crate::fake::{self, Action, FakeNode, cluster, default_response, key, sample_object};
use crate::outcome::Outcome;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Cart(BTreeSet<String>);

impl Merge for Cart {
    fn merge(siblings: Vec<Self>) -> Self {
        Self(siblings.into_iter().flat_map(|cart| cart.0).collect())
    }
}

fn carts(fakes: &[FakeNode]) -> Bucket<Cart> {
    fake::client(&fakes[0].address, key()).bucket("carts")
}

fn add_c(cart: &mut Cart) {
    cart.0.insert("c".to_owned());
}

fn cart(items: &[&str]) -> Cart {
    Cart(items.iter().map(|&item| item.to_owned()).collect())
}

fn object_with(contents: &[Option<&str>]) -> ObjectResponse {
    let content = |text: Option<&str>| match text {
        Some(text) => Content::Value(Value {
            bytes: Bytes::copy_from_slice(text.as_bytes()),
            metadata: Metadata::default(),
        }),
        None => Content::Tombstone,
    };
    let sibling = sample_object().siblings.remove(0);
    let siblings = contents.iter().map(|text| stator_wire::client::ResponseSibling {
        content: content(*text),
        ..sibling.clone()
    });
    ObjectResponse { siblings: siblings.collect(), ..sample_object() }
}

/// Makes a node respond to gets with `object`, and to puts with the result of `on_put`.
fn set_responses(
    fake: &FakeNode,
    object: ObjectResponse,
    on_put: impl Fn() -> Result<CallResponse, CallError> + Send + Sync + 'static,
) {
    fake.set_handler(move |request| match request {
        CallRequest::Get { .. } => Action::Respond(Ok(CallResponse::Get(object.clone()))),
        _ => Action::Respond(on_put()),
    });
}

fn ack() -> CallResponse {
    default_response(&CallRequest::Ring)
}

fn written_carts(fake: &FakeNode) -> Vec<(Cart, Option<Bytes>)> {
    let puts = fake.requests().into_iter().filter_map(|request| match request {
        CallRequest::Put { request, .. } => Some(request),
        _ => None,
    });
    let decode = |put: stator_core::protocol::request::PutRequest| {
        let stator_core::protocol::request::NewValue::Value(value) = put.value else {
            panic!("a tombstone")
        };
        let cart = serde_json::from_slice(&value.bytes).expect("JSON");
        (cart, put.context.map(|context| context.to_bytes()))
    };
    puts.map(decode).collect()
}

#[tokio::test]
async fn get_merges_siblings_and_skips_tombstones() {
    let fakes = cluster(1).await;
    set_responses(
        &fakes[0],
        object_with(&[Some(r#"["a"]"#), None, Some(r#"["b"]"#)]),
        || Ok(ack()),
    );
    let result = carts(&fakes).get("alice").await.expect("it is read");
    assert_eq!((result.value, result.versions), (Some(cart(&["a", "b"])), 3));
    let (siblings, _) = carts(&fakes).siblings("alice").await.expect("they are read");
    assert_eq!(siblings, [cart(&["a"]), cart(&["b"])]);
}

#[tokio::test]
async fn update_replaces_all_siblings_read() {
    let fakes = cluster(1).await;
    set_responses(&fakes[0], object_with(&[Some(r#"["a"]"#), Some(r#"["b"]"#)]), || Ok(ack()));
    let update = carts(&fakes).update("alice", add_c).await;
    assert_eq!(update.expect("it is written").0, cart(&["a", "b", "c"]));
    let context = Some(Bytes::from_static(b"read"));
    assert_eq!(written_carts(&fakes[0]), [(cart(&["a", "b", "c"]), context)]);
}

#[tokio::test]
async fn slow_update_has_whole_timeout_for_its_write() {
    let get = r#"["a"]"#.to_owned();
    let (node, server) = crate::fake::serve_http(vec![get, String::new()], Duration::ZERO).await;
    let options =
        RequestOptions { timeout: Some(Duration::from_secs(10)), ..RequestOptions::default() };
    let carts: Bucket<Cart> = node.bucket("carts").with_options(options);
    carts
        .update("alice", |_| std::thread::sleep(Duration::from_millis(5)))
        .await
        .expect("it is written");
    assert_eq!(server.await.expect("no panic")[1], "PUT /v1/kv/carts/alice?timeout=10000 HTTP/1.1");
}

#[tokio::test]
async fn update_of_missing_key_starts_from_default() {
    let fakes = cluster(1).await;
    set_responses(&fakes[0], ObjectResponse { context: None, ..object_with(&[]) }, || Ok(ack()));
    carts(&fakes).update("alice", add_c).await.expect("new");
    assert_eq!(written_carts(&fakes[0]), [(cart(&["c"]), None)]);
}

#[tokio::test]
async fn refused_update_retries_with_fresh_read() {
    let fakes = cluster(1).await;
    let attempts = std::sync::atomic::AtomicUsize::new(0);
    let error = RequestError::TooManySiblings { siblings: 101, max: 100 };
    set_responses(&fakes[0], object_with(&[Some(r#"["a"]"#)]), move || {
        match attempts.fetch_add(1, std::sync::atomic::Ordering::SeqCst) {
            0 => Err(CallError::Request(error.clone())),
            _ => Ok(ack()),
        }
    });
    carts(&fakes).update("alice", |_| {}).await.expect("the second time");
    let requests = fakes[0].requests();
    let gets = requests.iter().filter(|request| matches!(request, CallRequest::Get { .. })).count();
    assert_eq!((gets, requests.len()), (2, 4));
}

#[tokio::test]
async fn indeterminate_update_is_not_retried() {
    let fakes = cluster(1).await;
    set_responses(&fakes[0], object_with(&[Some(r#"["a"]"#)]), || {
        Err(CallError::Request(RequestError::Indeterminate { needed: 2, acked: 1 }))
    });
    let failure = carts(&fakes).update("alice", |_| {}).await.expect_err("in doubt");
    let TypedError::Client(error) = failure else { panic!("{failure}") };
    assert_eq!(error.outcome(), Outcome::Indeterminate);
    assert_eq!(written_carts(&fakes[0]).len(), 1);
}

#[tokio::test]
async fn value_of_wrong_type_is_not_overwritten() {
    let fakes = cluster(1).await;
    set_responses(&fakes[0], object_with(&[Some("<cart/>")]), || Ok(ack()));
    let error = carts(&fakes).update("alice", |_| {}).await.expect_err("no cart");
    assert!(matches!(&error, TypedError::Stored { key, .. } if key == "carts/alice"), "{error}");
    assert!(written_carts(&fakes[0]).is_empty());
}

#[tokio::test]
async fn updates_of_one_key_do_not_overlap() {
    let fakes = cluster(1).await;
    set_responses(&fakes[0], object_with(&[Some("[]")]), || Ok(ack()));
    let options =
        RequestOptions { timeout: Some(Duration::from_secs(10)), ..RequestOptions::default() };
    let client = fake::client(&fakes[0].address, key());
    let buckets = [(); 3].map(|()| client.bucket("carts").with_options(options.clone()));
    let updates = buckets.iter().map(|carts| carts.update("alice", add_c));
    futures_util::future::try_join_all(updates).await.expect("they are written");
    let is_get = |request: &CallRequest| matches!(request, CallRequest::Get { .. });
    assert_eq!(fakes[0].requests().iter().map(is_get).collect::<Vec<_>>(), [true, false].repeat(3));
}

#[test]
fn numbers_that_json_lacks_are_refused() {
    #[derive(Serialize)]
    struct Reading {
        values: Vec<(u128, Option<f32>)>,
    }
    let reading = |value| encode(&Reading { values: vec![(1, None), (2, Some(value))] });
    assert_eq!(reading(0.5).expect("JSON").value, r#"{"values":[[1,null],[2,0.5]]}"#);
    for value in [f32::NAN, f32::NEG_INFINITY] {
        assert!(matches!(reading(value), Err(TypedError::Value(_))), "{value}");
    }
}

#[test]
fn futures_are_send() {
    fn assert_send(_: impl Send) {}
    let carts: Bucket<Cart> = fake::client("127.0.0.1:1", key()).bucket("carts");
    assert_send(carts.update("alice", add_c));
    assert_send(carts.update_with_ttl("alice", Duration::from_secs(1), add_c));
    assert_send(carts.get_many(&["alice"]));
    assert_send(carts.put_many(&[("alice", Cart::default(), None)]));
    assert_send(carts.delete_many(&[("alice", None)]));
}

#[tokio::test]
async fn update_refuses_metadata_that_its_read_has_changed() {
    let fakes = cluster(1).await;
    let mut object = object_with(&[Some("[]")]);
    let Content::Value(value) = &mut object.siblings[0].content else { panic!("a tombstone") };
    value.metadata.user = vec![("colour".into(), Bytes::from_static(b"gr\xfcn"))];
    set_responses(&fakes[0], object, || Ok(ack()));
    let error = carts(&fakes).update("alice", add_c).await.expect_err("it isn't UTF-8");
    assert!(matches!(error, TypedError::WouldLose { .. }), "{error}");
    assert!(written_carts(&fakes[0]).is_empty());
}
