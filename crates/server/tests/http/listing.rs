//! Listing a bucket's keys.

use bytes::Bytes;
use serde_json::Value;
use stator_core::object::{Content, ObjectState};
use stator_core::protocol::request::{
    ListEntry, ListPage, ListPosition, ListRequest, Operation, RequestError, Response,
};
use stator_core::token::{Partition, PartitionCount};

use crate::client::{Answer, Api};
use crate::fake::{Fake, expired, key, state, value};

/// What is stored: keys of one bucket with their states, and where they lie.
fn stored() -> Vec<ListEntry> {
    let mut all: Vec<ListEntry> = (0..40_u8)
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
    all.sort_by(|a, b| a.position.cmp(&b.position));
    all
}

fn entry(key: stator_core::object::ObjectKey, outline: ObjectState) -> ListEntry {
    let stored = [&key.token().to_be_bytes()[..], &key.key().as_bytes()[..]].concat();
    ListEntry {
        position: ListPosition(Bytes::from(stored)),
        key,
        outline,
        bytes: 100,
        is_emptied: false,
    }
}

/// A page as a shard would give it, of at most three keys.
fn page(request: &ListRequest) -> ListPage {
    let partitions = PartitionCount::new(4).expect("a power of two");
    let behind = stored()
        .into_iter()
        .filter(|entry| partitions.partition_of(entry.key.token()) == request.partition)
        .filter(|entry| request.after.as_ref().is_none_or(|after| entry.position > *after));
    let mut entries: Vec<ListEntry> = behind.collect();
    let limit = (request.limit as usize).min(3);
    let next = entries.get(limit.saturating_sub(1)).map(|last| last.position.clone());
    let more = entries.len() > limit;
    entries.truncate(limit);
    ListPage { entries, next: next.filter(|_| more), ..ListPage::default() }
}

fn listing() -> std::sync::Arc<Fake> {
    Fake::answering(|operation| match operation {
        Operation::List(request) => Ok(Response::List(page(request))),
        other => panic!("{other:?}"),
    })
}

fn lines(answer: &Answer) -> Vec<Value> {
    assert_eq!((answer.status, answer.whole), (200, true));
    assert_eq!(answer.header("content-type"), Some("application/x-ndjson"));
    assert_eq!(answer.header("stator-scan"), Some("true"));
    let lines = answer.text().lines();
    lines.map(|line| serde_json::from_str(line).expect("a line is JSON")).collect()
}

fn keys(lines: &[Value]) -> Vec<String> {
    lines.iter().map(|line| line["key"].as_str().unwrap_or_default().to_owned()).collect()
}

fn expected(numbers: &[u8]) -> Vec<String> {
    let wanted = |entry: &ListEntry| {
        let number = entry.key.key().as_bytes()[2];
        numbers.contains(&(number % 5)).then_some(number)
    };
    let escaped = |number: u8| match number {
        b'%' => "k/%25".to_owned(),
        _ => format!("k/%{number:02X}"),
    };
    stored().iter().filter_map(wanted).map(escaped).collect()
}

#[tokio::test]
async fn keys_come_in_token_order_from_all_partitions() {
    let fake = listing();
    let found = lines(&Api::open(fake.clone()).await.get("/v1/kv/b").await);
    assert_eq!(keys(&found), expected(&[0, 2, 4]), "live ones and conflicts");
    for line in &found {
        assert!(["live", "conflict"].contains(&line["state"].as_str().unwrap_or_default()));
        assert!(line["state"] == "live" || line["siblings"] == 2, "{line}");
        assert_eq!(line["token"].as_str().map(str::len), Some(32));
    }
    let asked: Vec<Partition> = fake
        .operations()
        .iter()
        .map(|operation| match operation {
            Operation::List(request) => request.partition,
            other => panic!("{other:?}"),
        })
        .collect();
    let first_asked = (0..4).map(|number| asked.iter().position(|it| it.get() == number));
    assert!(first_asked.is_sorted(), "partitions are begun in token order");
    assert_eq!((asked[0], asked[asked.len() - 1]), (Partition::new(0), Partition::new(3)));
}

#[tokio::test]
async fn include_says_which_states_are_listed() {
    let api = Api::open(listing()).await;
    for (include, numbers) in [
        ("live", &[2, 4][..]),
        ("conflict", &[0]),
        ("tombstone", &[1, 3]),
        ("live,tombstone,conflict", &[0, 1, 2, 3, 4]),
        ("tombstone,live", &[1, 2, 3, 4]),
    ] {
        let found = lines(&api.get(&format!("/v1/kv/b?include={include}")).await);
        assert_eq!(keys(&found), expected(numbers), "{include}");
    }
}

#[tokio::test]
async fn a_listing_goes_on_behind_any_cursor() {
    let api = Api::open(listing()).await;
    let all = keys(&lines(&api.get("/v1/kv/b").await));
    for limit in [1, 2, 7] {
        let mut found = Vec::new();
        let mut after = String::new();
        loop {
            let page = lines(&api.get(&format!("/v1/kv/b?limit={limit}{after}")).await);
            assert!(page.len() <= limit);
            found.extend(keys(&page));
            let Some(last) = page.last() else { break };
            after = format!("&after={}", last["cursor"].as_str().expect("a cursor"));
        }
        assert_eq!(found, all, "{limit} at a time");
    }
}

#[tokio::test]
async fn a_listing_that_stops_half_way_can_not_be_taken_for_the_whole() {
    let fake = Fake::answering(|operation| match operation {
        Operation::List(request) if request.partition.get() < 2 => {
            Ok(Response::List(page(request)))
        }
        _ => Err(RequestError::ReadTimeout { needed: 2, received: 1 }),
    });
    let answer = Api::open(fake).await.get("/v1/kv/b").await;
    assert_eq!((answer.status, answer.whole), (200, false), "the connection is cut");
    let last = answer.text().lines().last().expect("there are lines");
    let problem: Value = serde_json::from_str(last).expect("the last line is a document");
    assert_eq!(problem["type"], "https://stator.invalid/problems/read-timeout");
}

#[tokio::test]
async fn a_listing_that_can_not_begin_says_so_in_its_status() {
    let api = Api::open(Fake::refusing(RequestError::NotMember)).await;
    let answer = api.get("/v1/kv/b").await;
    assert_eq!((answer.status, answer.slug().as_str()), (503, "not-member"));
    let fake = listing();
    fake.set_view(|view| view.ring = None);
    let answer = Api::open(fake).await.get("/v1/kv/b").await;
    assert_eq!((answer.status, answer.slug().as_str()), (503, "not-member"));
}

/// Clients take dot segments out of a path before they send it (RFC 3986, 5.2.4), and proxies double
/// slashes: what is listed must name the same object all the same.
#[tokio::test]
async fn a_listed_key_can_stand_in_a_url() {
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
    for (name, listed) in names {
        let fake = Fake::answering(move |operation| match operation {
            Operation::List(request) if request.partition == Partition::new(0) => {
                let entries = vec![entry(key("b", name), state([value(b"")]))];
                Ok(Response::List(ListPage { entries, next: None, ..ListPage::default() }))
            }
            other => Ok(crate::fake::acknowledged(other)),
        });
        let api = Api::open(fake.clone()).await;
        let curl = [("User-Agent", "curl/8.0")];
        let found = lines(&api.send("GET /v1/kv/b", &curl, b"").await);
        assert_eq!(keys(&found), [listed]);
        // A client of the first release, which says nothing of itself, decodes the text as a whole.
        let found = lines(&api.get("/v1/kv/b").await);
        let listed_bare = listed.strip_prefix("?key=").unwrap_or(listed);
        assert_eq!(keys(&found), [listed_bare]);

        // It names the object in a URL, and in a batch.
        api.send(&format!("DELETE /v1/kv/b/{listed}"), &[], b"").await;
        let batch = serde_json::json!([{ "op": "delete", "bucket": "b", "key": listed }]);
        api.post("/v1/batch", &batch.to_string()).await;
        let deleted = fake.operations().into_iter().filter_map(|operation| match operation {
            Operation::Delete { key, .. } => Some(key),
            _ => None,
        });
        assert!(deleted.eq([key("b", name), key("b", name)]), "{listed}");
    }
}

#[tokio::test]
async fn a_listing_answers_head() {
    let answer = Api::open(listing()).await.send("HEAD /v1/kv/b", &[], b"").await;
    assert_eq!((answer.status, answer.body.len()), (200, 0));
    assert_eq!(answer.header("stator-scan"), Some("true"));
}

#[tokio::test]
async fn an_empty_bucket_lists_nothing() {
    let found = lines(&Api::open(Fake::new()).await.get("/v1/kv/b?limit=5").await);
    assert!(found.is_empty());
}
