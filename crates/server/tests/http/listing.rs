//! Listing a bucket's keys.

use bytes::Bytes;
use serde_json::Value;
use stator_core::object::{Content, ObjectState};
use stator_core::protocol::request::{
    ListEntry, ListPage, ListPosition, ListRequest, Operation, RequestError, Response,
};
use stator_core::token::{Partition, PartitionCount};

use crate::client::{Api, RawResponse};
use crate::fake::{Fake, expired, key, state, value};

/// The test data: one bucket's keys with their states and positions.
fn stored_entries() -> Vec<ListEntry> {
    let mut entries: Vec<ListEntry> = (0..40_u8)
        .map(|number| {
            let key = key("b", &[b'k', b'/', number]);
            let versions = match number % 5 {
                0 => vec![value(b""), value(b"")],
                1 => vec![Content::Tombstone],
                2 => vec![expired(b""), value(b"")],
                3 => vec![expired(b"")],
                _ => vec![value(b"")],
            };
            entry(key, state(versions))
        })
        .collect();
    entries.sort_by(|a, b| a.position.cmp(&b.position));
    entries
}

fn entry(key: stator_core::object::ObjectKey, outline: ObjectState) -> ListEntry {
    let position = [&key.token().to_be_bytes()[..], &key.key().as_bytes()[..]].concat();
    ListEntry {
        position: ListPosition(Bytes::from(position)),
        key,
        outline,
        bytes: 100,
        is_emptied: false,
    }
}

/// A page of at most three keys, as a shard would return it.
fn page(request: &ListRequest) -> ListPage {
    let partitions = PartitionCount::new(4).expect("a power of two");
    let remaining = stored_entries()
        .into_iter()
        .filter(|entry| partitions.partition_of(entry.key.token()) == request.partition)
        .filter(|entry| request.after.as_ref().is_none_or(|after| entry.position > *after));
    let mut entries: Vec<ListEntry> = remaining.collect();
    let limit = (request.limit as usize).min(3);
    let next = entries.get(limit.saturating_sub(1)).map(|last| last.position.clone());
    let has_more = entries.len() > limit;
    entries.truncate(limit);
    ListPage { entries, next: next.filter(|_| has_more), ..ListPage::default() }
}

fn listing_fake() -> std::sync::Arc<Fake> {
    Fake::with_handler(|operation| match operation {
        Operation::List(request) => Ok(Response::List(page(request))),
        other => panic!("{other:?}"),
    })
}

fn lines(response: &RawResponse) -> Vec<Value> {
    assert_eq!((response.status, response.is_complete), (200, true));
    assert_eq!(response.header("content-type"), Some("application/x-ndjson"));
    assert_eq!(response.header("stator-scan"), Some("true"));
    let lines = response.text().lines();
    lines.map(|line| serde_json::from_str(line).expect("a line is JSON")).collect()
}

fn keys(lines: &[Value]) -> Vec<String> {
    lines.iter().map(|line| line["key"].as_str().unwrap_or_default().to_owned()).collect()
}

fn expected(numbers: &[u8]) -> Vec<String> {
    let select = |entry: &ListEntry| {
        let number = entry.key.key().as_bytes()[2];
        numbers.contains(&(number % 5)).then_some(number)
    };
    let escape = |number: u8| match number {
        b'%' => "k/%25".to_owned(),
        _ => format!("k/%{number:02X}"),
    };
    stored_entries().iter().filter_map(select).map(escape).collect()
}

#[tokio::test]
async fn keys_come_in_token_order_from_all_partitions() {
    let fake = listing_fake();
    let entries = lines(&Api::open(fake.clone()).await.get("/v1/kv/b").await);
    assert_eq!(keys(&entries), expected(&[0, 2, 4]), "live ones and conflicts");
    for line in &entries {
        assert!(["live", "conflict"].contains(&line["state"].as_str().unwrap_or_default()));
        assert!(line["state"] == "live" || line["siblings"] == 2, "{line}");
        assert_eq!(line["token"].as_str().map(str::len), Some(32));
    }
    let partitions: Vec<Partition> = fake
        .operations()
        .iter()
        .map(|operation| match operation {
            Operation::List(request) => request.partition,
            other => panic!("{other:?}"),
        })
        .collect();
    let first_requests =
        (0..4).map(|number| partitions.iter().position(|partition| partition.get() == number));
    assert!(first_requests.is_sorted(), "partitions are started in token order");
    assert_eq!(
        (partitions[0], partitions[partitions.len() - 1]),
        (Partition::new(0), Partition::new(3))
    );
}

#[tokio::test]
async fn include_filters_by_state() {
    let api = Api::open(listing_fake()).await;
    for (include, numbers) in [
        ("live", &[2, 4][..]),
        ("conflict", &[0]),
        ("tombstone", &[1, 3]),
        ("live,tombstone,conflict", &[0, 1, 2, 3, 4]),
        ("tombstone,live", &[1, 2, 3, 4]),
    ] {
        let entries = lines(&api.get(&format!("/v1/kv/b?include={include}")).await);
        assert_eq!(keys(&entries), expected(numbers), "{include}");
    }
}

#[tokio::test]
async fn listing_resumes_after_any_cursor() {
    let api = Api::open(listing_fake()).await;
    let all_keys = keys(&lines(&api.get("/v1/kv/b").await));
    for limit in [1, 2, 7] {
        let mut paged_keys = Vec::new();
        let mut after = String::new();
        loop {
            let page = lines(&api.get(&format!("/v1/kv/b?limit={limit}{after}")).await);
            assert!(page.len() <= limit);
            paged_keys.extend(keys(&page));
            let Some(last) = page.last() else { break };
            after = format!("&after={}", last["cursor"].as_str().expect("a cursor"));
        }
        assert_eq!(paged_keys, all_keys, "{limit} at a time");
    }
}

#[tokio::test]
async fn failure_mid_listing_aborts_response() {
    let fake = Fake::with_handler(|operation| match operation {
        Operation::List(request) if request.partition.get() < 2 => {
            Ok(Response::List(page(request)))
        }
        _ => Err(RequestError::ReadTimeout { needed: 2, received: 1 }),
    });
    let response = Api::open(fake).await.get("/v1/kv/b").await;
    assert_eq!((response.status, response.is_complete), (200, false), "the connection is cut");
    let last = response.text().lines().last().expect("there are lines");
    let problem: Value = serde_json::from_str(last).expect("the last line is a document");
    assert_eq!(problem["type"], "https://stator.invalid/problems/read-timeout");
}

#[tokio::test]
async fn failure_before_listing_returns_error_status() {
    let api = Api::open(Fake::refusing(RequestError::NotMember)).await;
    let response = api.get("/v1/kv/b").await;
    assert_eq!((response.status, response.slug().as_str()), (503, "not-member"));
    let fake = listing_fake();
    fake.set_view(|view| view.ring = None);
    let response = Api::open(fake).await.get("/v1/kv/b").await;
    assert_eq!((response.status, response.slug().as_str()), (503, "not-member"));
}

/// Clients remove dot segments from a path (RFC 3986, 5.2.4), and proxies collapse double slashes, so listed
/// keys must be encoded to survive both.
#[tokio::test]
async fn listed_keys_are_url_safe() {
    let names: [(&[u8], &str); 8] = [
        (b"eu/mia", "eu/mia"),
        (b"../other/x", "..%2Fother%2Fx"),
        (b"a/./b", "a%2F.%2Fb"),
        (b"a//b", "a%2F%2Fb"),
        (b"a/", "a%2F"),
        (b"...", "..."),
        (b"..", "?key=%2E%2E"),
        (b".", "?key=%2E"),
    ];
    for (name, encoded) in names {
        let fake = Fake::with_handler(move |operation| match operation {
            Operation::List(request) if request.partition == Partition::new(0) => {
                let entries = vec![entry(key("b", name), state([value(b"")]))];
                Ok(Response::List(ListPage { entries, next: None, ..ListPage::default() }))
            }
            other => Ok(crate::fake::default_response(other)),
        });
        let api = Api::open(fake.clone()).await;
        let curl = [("User-Agent", "curl/8.0")];
        let entries = lines(&api.send("GET /v1/kv/b", &curl, b"").await);
        assert_eq!(keys(&entries), [encoded]);
        // A version 0.1.0 client sends no `User-Agent`, and would decode the `?key=` prefix as part of the
        // key.
        let entries = lines(&api.get("/v1/kv/b").await);
        let unprefixed = encoded.strip_prefix("?key=").unwrap_or(encoded);
        assert_eq!(keys(&entries), [unprefixed]);

        // The listed key works both in a URL and in a batch.
        api.send(&format!("DELETE /v1/kv/b/{encoded}"), &[], b"").await;
        let batch = serde_json::json!([{ "op": "delete", "bucket": "b", "key": encoded }]);
        api.post("/v1/batch", &batch.to_string()).await;
        let deleted = fake.operations().into_iter().filter_map(|operation| match operation {
            Operation::Delete { key, .. } => Some(key),
            _ => None,
        });
        assert!(deleted.eq([key("b", name), key("b", name)]), "{encoded}");
    }
}

#[tokio::test]
async fn listing_supports_head() {
    let response = Api::open(listing_fake()).await.send("HEAD /v1/kv/b", &[], b"").await;
    assert_eq!((response.status, response.body.len()), (200, 0));
    assert_eq!(response.header("stator-scan"), Some("true"));
}

#[tokio::test]
async fn empty_bucket_lists_nothing() {
    let entries = lines(&Api::open(Fake::new()).await.get("/v1/kv/b?limit=5").await);
    assert!(entries.is_empty());
}
