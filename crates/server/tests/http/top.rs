//! The busiest keys.

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use stator_core::token::Token;
use stator_node::{TopKey, TopKeys};

use crate::client::Api;
use crate::fake::Fake;
use crate::single_node::SingleNode;

#[tokio::test]
async fn top_keys_are_url_encoded() {
    let fake = Fake::new();
    let key = TopKey {
        token: Token::new(0xab),
        bucket: Bytes::from_static(b"a b"),
        key: Bytes::from_static(b"x/\xff"),
        is_truncated: true,
        count: 7,
        error: 2,
    };
    let period = Duration::from_millis(61_500);
    fake.set_top(TopKeys { period, bytes: vec![key], ..TopKeys::default() });
    let api = Api::open(fake.clone()).await;
    let response = api.get("/v1/cluster/top").await;
    let entry = json!({
        "bucket": "a%20b", "key": "x/%FF", "is_cut": true, "token": format!("{:032x}", 0xab),
        "count": 7, "error": 2,
    });
    let expected = json!({
        "node": "n1", "scope": "node", "span_seconds": 61,
        "reads": [], "writes": [], "bytes": [entry], "siblings": [],
    });
    assert_eq!((response.status, response.json()), (200, expected));
    assert_eq!(api.get("/v1/cluster/top?limit=3").await.status, 200);
    assert_eq!(fake.top_requests(), [20, 3]);
}

/// Uses a real node, whose shards each count some of the keys.
#[tokio::test]
async fn node_counts_requests_per_key() {
    let node = SingleNode::start().await;
    let api = &node.api;
    for (key, reads, writes) in [("a", 3, 1), ("b", 1, 2), ("c", 0, 3), ("d", 2, 0)] {
        for _ in 0..writes {
            assert_eq!(api.put(&format!("/v1/kv/b/{key}"), b"12345").await.status, 204);
        }
        for _ in 0..reads {
            api.get(&format!("/v1/kv/b/{key}")).await;
        }
    }
    let top = api.get("/v1/cluster/top").await.json();
    let counts = |list: &str| -> Vec<(String, u64)> {
        let keys = top[list].as_array().expect("a list").iter();
        let parse = |key: &Value| Some((key["key"].as_str()?.to_owned(), key["count"].as_u64()?));
        keys.map(|key| parse(key).expect("a key")).collect()
    };
    let sorted = |mut list: Vec<(String, u64)>| {
        list.sort();
        list
    };
    let expected = |list: &[(&str, u64)]| -> Vec<_> {
        list.iter().map(|(key, count)| ((*key).to_owned(), *count)).collect()
    };
    assert_eq!(counts("reads"), expected(&[("a", 3), ("d", 2), ("b", 1)]));
    assert_eq!(counts("writes"), expected(&[("c", 3), ("b", 2), ("a", 1)]));
    // Each value has five bytes. `a`: one write and three reads. `b`: two writes and one read of both
    // siblings. `c`: three writes.
    assert_eq!(sorted(counts("bytes")), expected(&[("a", 20), ("b", 20), ("c", 15)]));
    assert_eq!(counts("siblings"), expected(&[("b", 2)]), "c's siblings were never read");
}
