//! Key ranges and ranks, over HTTP, on the command line and in the Rust client.

use serde_json::json;
use stator_client::types::ScoreQuery;
use stator_client::{RingClient, RingOptions};

use crate::harness::{Cluster, Node, Request, assert_success, json_lines, stderr};

#[test]
fn key_ranges_are_listed_in_both_directions() {
    let cluster = Cluster::shared();
    let node = &cluster.nodes[0];
    let orders: Vec<String> = (0..120).map(|number| format!("ann/{number:03}")).collect();
    for key in orders.iter().map(String::as_str).chain(["ann", "bob/001"]) {
        assert_eq!(node.send(&Request::put(format!("/v1/kv/ranges/{key}?w=3"), "")).status, 204);
    }
    let list = |query: &str| {
        let (mut keys, mut after) = (Vec::new(), String::new());
        loop {
            let page = json_lines(
                &node.send(&Request::get(format!("/v1/kv/ranges?{query}&limit=7{after}"))),
            );
            keys.extend(page.iter().map(|line| line["key"].as_str().expect("a key").to_owned()));
            let Some(last) = page.get(6) else { return keys };
            after = format!("&after={}", last["cursor"].as_str().expect("a cursor"));
        }
    };
    let reversed = |keys: &[String]| keys.iter().rev().cloned().collect::<Vec<_>>();
    assert_eq!(list("prefix=ann/&order=desc"), reversed(&orders));
    assert_eq!(list("start=ann/010&end=ann/050"), orders[10..50]);
    assert_eq!(list("start=ann/010&end=ann/05&order=desc"), reversed(&orders[10..50]));
    assert_eq!(list("start=ann/119&end="), ["ann/119", "bob/001"]);
    assert_eq!(list("prefix=bob&end=ann/5&order=desc"), [""; 0]);
    for query in ["start=b&end=a&order=desc", "start=a&order=token"] {
        assert_eq!(
            node.send(&Request::get(format!("/v1/kv/ranges?{query}"))).status,
            400,
            "{query}"
        );
    }
    let keys = |flags: &[&str]| node.cli(&[&["keys", "ranges"], flags].concat());
    let newest = keys(&["ann/", "--end", "ann/100", "--desc", "--limit", "2"]);
    assert_eq!(assert_success(&newest), "ann/099\nann/098\n");
    assert!(stderr(&keys(&["--start", "b", "--end", "a"])).contains("swap them"));
}

#[tokio::test]
async fn sorted_set_has_ranks_counts_and_offsets() {
    let (_dir, node) = Node::standalone(&[]);
    let client = RingClient::new(RingOptions::new(node.api().endpoint().clone()));
    for bucket in ["boards", "strong.boards"] {
        let board = client.sorted_set(bucket, "week");
        for (member, score) in
            [("ann", 5.0), ("bob", 5.0), ("cy", 2.5), ("dee", f64::INFINITY), ("eve", 1.0)]
        {
            board.set(member, score).await.expect("set");
        }
        assert_eq!(board.add("ann", 2).await.expect("added").to_string(), "7");
        board.remove(["eve"]).await.expect("removed");
        let rank = board.rank_from_top("bob").await.expect("read").expect("a member");
        assert_eq!((rank.rank, rank.score), (2, 5.0));
        assert_eq!(board.rank("bob").await.expect("read").map(|rank| rank.rank), Some(1));
        assert_eq!(board.rank("eve").await.expect("read"), None);
        assert_eq!(board.count(2.5..7.0).await.expect("read"), 2);
        let mut second_page = ScoreQuery::top(2);
        second_page.offset = 2;
        let page = board.by_score(&second_page).await.expect("read");
        assert_eq!(
            (page.members, page.next),
            (vec![("bob".into(), 5.0), ("cy".into(), 2.5)], None)
        );
    }
    let get = |query: &str| node.send(&Request::get(format!("/v1/kv/boards/week?{query}")));
    assert_eq!(
        get("rank=ann&order=desc").json(),
        json!({ "member": "ann", "score": 7, "rank": 1 })
    );
    assert_eq!(get("count=true").json(), 4);
    assert_eq!(get(&format!("offset={}", u64::MAX)).json(), json!([]));
    for query in ["rank=ann&min=1", "count=true&limit=1", "offset=-1", "member=ann&rank=ann"] {
        assert_eq!(get(query).status, 400, "{query}");
    }
    let output = node.cli(&["range", "boards", "week", "--desc", "--offset", "1", "--limit", "2"]);
    assert_eq!(assert_success(&output), "7\tann\n5\tbob\n");
}
