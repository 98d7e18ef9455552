//! Storage usage: per bucket, per prefix, and in the console.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use stator_core::bucket::{BucketFact, Choices, FixedProperties, LastChanges, MutableProperties};
use stator_core::membership::admin::{AdminError, AdminRequest, MemberState, MemberStatus};
use stator_core::membership::facts::Addresses;
use stator_core::object::{ConflictRule, Content, ObjectKey};
use stator_core::protocol::request::{
    ListEntry, ListPage, ListPosition, ListRequest, Operation, Response,
};
use stator_core::protocol::stored::{BucketPart, PartialUsage, StorageUsage};
use stator_core::ring::{RingVersion, Weight};
use stator_core::time::Stamp;
use stator_core::token::PartitionCount;

use crate::client::Api;
use crate::fake::{self, Fake, ME, key, state, value};

/// The size of each object, including its key.
const OBJECT_BYTES: u64 = 100;

fn member(name: &str, id: u64, state: MemberState) -> MemberStatus {
    MemberStatus {
        id: stator_core::identity::NodeId::new(id),
        name: name.to_owned(),
        zone: "z".to_owned(),
        weight: Weight::DEFAULT,
        addresses: Addresses::default(),
        state,
        phi: 0.0,
        share: 0.5,
        ring: RingVersion(1),
        silent_for: None,
        region: "default".to_owned(),
    }
}

/// A node with these objects in bucket `b`. Its only peer is down.
fn fake_with(objects: Vec<(Vec<u8>, Vec<Content>)>) -> Arc<Fake> {
    let members =
        vec![member("n1", ME.get(), MemberState::Up), member("n2", 0xa2, MemberState::Down)];
    let fake = Fake::with_admin_handler(move |request| match request {
        AdminRequest::Status => Ok(fake::status(members.clone())),
        _ => Err(AdminError::Busy),
    });
    let mut entries: Vec<ListEntry> = objects
        .into_iter()
        .map(|(name, versions)| {
            let key = key("b", &name);
            let position = ListPosition(position(&key));
            ListEntry {
                position,
                key,
                outline: state(versions).outline(),
                bytes: OBJECT_BYTES.saturating_sub(name.len() as u64),
                is_emptied: false,
            }
        })
        .collect();
    entries.sort_by(|a, b| a.position.cmp(&b.position));
    fake.set_handler(move |operation| match operation {
        Operation::List(request) => Ok(Response::List(page(&entries, request))),
        other => panic!("{other:?}"),
    });
    fake
}

fn position(key: &ObjectKey) -> Bytes {
    [&key.token().to_be_bytes()[..], &key.key().as_bytes()[..]].concat().into()
}

fn page(entries: &[ListEntry], request: &ListRequest) -> ListPage {
    let partitions = PartitionCount::new(4).expect("a power of two");
    let in_range = |entry: &&ListEntry| {
        partitions.partition_of(entry.key.token()) == request.partition
            && request.after.as_ref().is_none_or(|after| entry.position > *after)
    };
    ListPage {
        entries: entries.iter().filter(in_range).cloned().collect(),
        next: None,
        ..ListPage::default()
    }
}

/// Builds an object with a single value for each key.
fn single_valued(keys: &[&[u8]]) -> Vec<(Vec<u8>, Vec<Content>)> {
    keys.iter().map(|key| (key.to_vec(), vec![value(b"v")])).collect()
}

async fn get(api: &Api, target: &str) -> Value {
    let response = api.get(target).await;
    assert_eq!(response.status, 200, "{target}: {}", response.text());
    response.json()
}

fn counts(objects: u64, conflicts: u64, deletions: u64) -> Value {
    let bytes = OBJECT_BYTES * (objects + deletions);
    json!({ "objects": objects, "conflicts": conflicts, "deletions": deletions, "bytes": bytes })
}

#[tokio::test]
async fn usage_is_grouped_by_next_prefix() {
    let mut objects = single_valued(&[
        b"2026/11/a",
        b"2026/11/b/c",
        b"2026/12/a",
        b"2026/a",
        b"2025/a",
        b"2026",
        b"\xff/x",
    ]);
    objects.push((b"2026/12/two".to_vec(), vec![value(b"v"), value(b"w")]));
    objects.push((b"2026/12/gone".to_vec(), vec![Content::Tombstone]));
    let api = Api::open(fake_with(objects)).await;

    let level = get(&api, "/v1/stored/b?prefix=2026/").await;
    assert_eq!(level["stored"], counts(5, 1, 1));
    assert_eq!(
        level["prefixes"],
        json!([
            { "prefix": "2026/11/", "stored": counts(2, 0, 0) },
            { "prefix": "2026/12/", "stored": counts(2, 1, 1) },
        ])
    );
    assert_eq!((&level["keys"], &level["exact"]), (&counts(1, 0, 0), &json!(true)));

    let root = get(&api, "/v1/stored/b").await;
    let prefixes = root["prefixes"].as_array().expect("prefixes").iter();
    let names: Vec<&Value> = prefixes.map(|child| &child["prefix"]).collect();
    assert_eq!(names, ["2025/", "2026/", "%FF/"], "binary prefixes are included");
    assert_eq!(get(&api, "/v1/stored/b?prefix=%FF").await["stored"], counts(1, 0, 0));
    assert_eq!(get(&api, "/v1/stored/b?delimiter=").await["keys"], root["stored"]);
    assert_eq!(get(&api, "/v1/stored/b?prefix=2027").await["stored"], counts(0, 0, 0));
}

/// Reading a single page already exceeds the request's timeout.
#[tokio::test]
async fn usage_is_estimated_on_timeout() {
    let names: Vec<Vec<u8>> = (0..200).map(|number| format!("k{number}").into_bytes()).collect();
    let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
    let fake = fake_with(single_valued(&names));
    let entries: Vec<ListEntry> = {
        let keys = names.iter().map(|name| key("b", name));
        let entry = |key: ObjectKey| ListEntry {
            position: ListPosition(position(&key)),
            key,
            outline: state([value(b"v")]).outline(),
            bytes: OBJECT_BYTES,
            is_emptied: false,
        };
        keys.map(entry).collect()
    };
    let first = PartitionCount::new(4).expect("a power of two").all().next().expect("four");
    let request = |partition| ListRequest {
        bucket: key("b", b"k").bucket().clone(),
        partition,
        after: None,
        limit: 256,
        quorum: stator_core::quorum::QuorumSettings::default(),
        members: None,
    };
    let keys_read = page(&entries, &request(first)).entries.len() as u64;
    fake.set_handler(move |operation| match operation {
        Operation::List(request) => {
            std::thread::sleep(Duration::from_millis(5));
            Ok(Response::List(page(&entries, request)))
        }
        other => panic!("{other:?}"),
    });
    let level = get(&Api::open(fake).await, "/v1/stored/b?timeout=1").await;
    assert_eq!((&level["exact"], &level["read_percent"]), (&json!(false), &json!(25.0)));
    assert_eq!(level["read_keys"], keys_read);
    // The scanned range is one token short of a quarter of the token space, so allow for rounding.
    let objects = level["stored"]["objects"].as_u64().expect("a number");
    assert!(objects.abs_diff(4 * keys_read) <= 1, "{objects} from {keys_read}");
}

/// The fake's ring has four partitions.
#[tokio::test]
async fn buckets_are_exact_estimated_or_not_counted() {
    let fake = fake_with(Vec::new());
    let part = |objects, partitions| BucketPart {
        usage: StorageUsage { objects, bytes: 10 * objects, ..StorageUsage::default() },
        partitions,
    };
    let name = |name: &str| key(name, b"k").bucket().clone();
    let buckets = BTreeMap::from([(name("all"), part(7, 4)), (name("half"), part(7, 2))]);
    fake.set_stored(PartialUsage { buckets, complete_partitions: 0 });
    let api = Api::open(Arc::<Fake>::clone(&fake)).await;
    let fact = BucketFact {
        cluster_replicas: None,
        fixed: FixedProperties { n: 3, conflicts: ConflictRule::Siblings },
        created_at: (Stamp::default(), ME),
        mutable: MutableProperties::default(),
        last_changes: LastChanges::all((Stamp::default(), ME)),
        choices: Choices::default(),
    };
    fake.set_view(|view| {
        view.buckets = Arc::new(BTreeMap::from([(name("late"), fact)]));
    });
    let document = get(&api, "/v1/stored").await;
    let stored = |objects: u64| json!({ "objects": objects, "conflicts": 0, "deletions": 0, "bytes": 10 * objects });
    let expected = json!({
        "buckets": [
            { "bucket": "all", "stored": stored(7), "exact": true },
            { "bucket": "half", "stored": stored(14), "exact": false },
        ],
        "not_counted": ["late"], "not_asked": ["n2"],
    });
    assert_eq!(document, expected);
    let page = api.get("/console/buckets").await;
    for expected in ["~14", "~140 B", "not counted yet", "No answer from n2"] {
        assert!(page.text().contains(expected), "{expected}: {}", page.text());
    }
}

/// Returns the page's unescaped links that start with `prefix`.
fn links(page: &str, prefix: &str) -> Vec<String> {
    let links = page.split("href=\"").skip(1).filter_map(|rest| rest.split('"').next());
    links.map(|link| link.replace("&amp;", "&")).filter(|link| link.starts_with(prefix)).collect()
}

#[tokio::test]
async fn unusual_keys_are_reachable_by_links() {
    let long_key = vec![b'x'; 9000];
    let keys: [&[u8]; 8] = [
        b"plain",
        b"a b/c&d=e",
        b"\x00\xff/\xfe",
        b"<b>&amp;</b>",
        b"//",
        b" ",
        "käse/ü".as_bytes(),
        &long_key,
    ];
    let api = Api::open(fake_with(single_valued(&keys))).await;
    let mut key_links = Vec::new();
    let mut pending = vec!["/console/buckets?bucket=b".to_owned()];
    let mut visited = pending.clone();
    while let Some(url) = pending.pop() {
        let page = api.get(&url).await;
        assert_eq!(page.status, 200, "{url}");
        assert!(!page.text().contains("<b>"), "{url}");
        key_links.extend(links(page.text(), "/console/key?bucket=b&key="));
        for link in links(page.text(), "/console/buckets?bucket=b") {
            if !visited.contains(&link) {
                visited.push(link.clone());
                pending.push(link);
            }
        }
    }
    let mut expected: Vec<String> = keys
        .iter()
        .map(|key| {
            let text = std::str::from_utf8(key).ok().filter(|text| !text.contains('\0'));
            let mut query = form_urlencoded::Serializer::new(String::new());
            match text {
                Some(text) => query.append_pair("bucket", "b").append_pair("key", text),
                None => query
                    .append_pair("bucket", "b")
                    .append_pair("key", "00ff2ffe")
                    .append_pair("form", "hex"),
            };
            format!("/console/key?{}", query.finish())
        })
        .collect();
    expected.sort();
    key_links.sort();
    assert_eq!(key_links, expected);
}

#[tokio::test]
async fn key_search_is_recursive_and_paginated() {
    let names: Vec<Vec<u8>> =
        (0..250).map(|number| format!("{}/Cart-{number}", number % 3).into_bytes()).collect();
    let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).chain([&b"0/other"[..]]).collect();
    let api = Api::open(fake_with(single_valued(&names))).await;
    let (mut key_links, mut pages) = (Vec::new(), 0);
    let mut next = Some("/console/buckets?bucket=b&text=cart".to_owned());
    while let Some(url) = next {
        let page = api.get(&url).await;
        pages += 1;
        key_links.extend(links(page.text(), "/console/key?"));
        next = links(page.text(), "/console/buckets?")
            .into_iter()
            .find(|link| link.contains("after="));
    }
    key_links.sort();
    key_links.dedup();
    assert_eq!((key_links.len(), pages), (250, 3));
    let single_match = api.get("/console/buckets?bucket=b&prefix=1%2F&text=cart-100").await;
    assert_eq!(links(single_match.text(), "/console/key?").len(), 1);
    assert_eq!(
        api.get("/console/events/buckets?bucket=b").await.status,
        404,
        "the page has no live updates"
    );
}
