//! Large sets and maps on real nodes: score ranges, pagination, and member-level events in the change feed.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::json;
use stator_client::types::{Document, ScoreQuery, json as typed_json};
use stator_client::{ChangeEvent, ChangesQuery, MemberEvent, Since};

use crate::harness::{Cluster, Node, Redis, Request, assert_success};
use crate::native::{client, runtime};

#[test]
fn score_range_merges_rows_from_stale_replica() {
    let mut cluster = Cluster::three();
    let mut redis = Redis::connect(&cluster.nodes[0].resp);
    let members: Vec<String> = (0..500).map(|number| format!("{number} m{number}")).collect();
    assert_eq!(redis.command(&format!("ZADD board {} inf best", members.join(" "))), ":501");
    let top = |node: &Node, query: &str| {
        node.send(&Request::get(format!("/v1/kv/redis.0/board?order=desc&limit=2{query}")))
    };
    assert_eq!(
        top(&cluster.nodes[2], "&r=3").json(),
        json!([{ "member": "best", "score": "inf" }, { "member": "m499", "score": 499 }])
    );
    cluster.converge("120s").expect("replicas agree");

    cluster.nodes[2].kill();
    cluster.wait_down(0, "n3");
    assert_eq!(
        [redis.command("ZREM board best m499"), redis.command("ZADD board 1000.5 m7")],
        [":2", ":0"]
    );
    cluster.nodes[2].start(&[]);
    cluster.wait_up();
    let restarted = &cluster.nodes[2];
    let first = top(restarted, "&r=3");
    assert_eq!(
        first.json(),
        json!([{ "member": "m7", "score": 1000.5 }, { "member": "m498", "score": 498 }])
    );
    let second =
        top(restarted, &format!("&after={}", first.header("stator-next").expect("a next page")));
    assert_eq!(second.json()[0]["member"], "m497");
    assert_eq!(Redis::connect(&restarted.resp).command("ZCARD board"), ":499");
    assert_eq!(
        assert_success(&restarted.cli(&["range", "redis.0", "board", "--min", "(5", "--max", "8"])),
        "6\tm6\n8\tm8\n"
    );
    for invalid in ["&min=low", "&after=x", "&member=m1"] {
        assert_eq!(top(restarted, invalid).status, 400, "{invalid}");
    }

    runtime().block_on(async {
        let board = client(&cluster.nodes).typed("redis.0", "board");
        let lowest = ScoreQuery::between(..2.0);
        let page = board.by_score(&lowest).await.expect("a page");
        assert_eq!((page.members, page.next), (vec![("m0".into(), 0.0), ("m1".into(), 1.0)], None));
        let (mut sizes, mut after) = (Vec::new(), None);
        while after.is_some() || sizes.is_empty() {
            let page = board.page(after, 100).await.expect("a page").expect("a set");
            sizes.push(page.members.len());
            after = page.next;
        }
        assert!(
            sizes.iter().sum::<usize>() == 499 && sizes.iter().all(|size| *size <= 100),
            "{sizes:?}"
        );
    });
}

#[test]
fn feed_reports_changed_members() {
    let (_dir, node) = Node::standalone(&[]);
    let mut redis = Redis::connect(&node.resp);
    assert_eq!(redis.command("SADD club ann bob cy"), ":3");
    // Returns the members added and removed since a position, and whether the set was recreated.
    let read = |since: &mut Since| {
        let query = ChangesQuery { since: since.clone(), once: true, ..ChangesQuery::default() };
        let (mut inserted, mut deleted, mut is_recreated) =
            (BTreeSet::new(), BTreeSet::new(), false);
        runtime().block_on(async {
            let mut changes = node.api().changes(b"redis.0", query).by_member();
            while let Some(event) = changes.next().await.expect("an event") {
                match event {
                    MemberEvent::Collection { .. } => is_recreated = true,
                    MemberEvent::Members { members: Document::Set(members), removed, .. } => {
                        inserted.extend(members);
                        deleted.extend(removed);
                    }
                    MemberEvent::Change(ChangeEvent::Position { position, .. }) => {
                        *since = Since::Position(position);
                    }
                    other => panic!("{other:?}"),
                }
            }
        });
        let text = |names: BTreeSet<Bytes>| typed_json::write(&Document::Set(names));
        format!("{} {} {is_recreated}", text(inserted), text(deleted))
    };
    let mut since = Since::Beginning;
    assert_eq!(read(&mut since), r#"["ann","bob","cy"] [] true"#);
    assert_eq!([redis.command("SADD club dan"), redis.command("SREM club bob")], [":1", ":1"]);
    assert_eq!(read(&mut since), r#"["dan"] ["bob"] false"#);
    assert_eq!([redis.command("DEL club"), redis.command("SADD club eve")], [":1", ":1"]);
    assert_eq!(read(&mut since), r#"["eve"] [] true"#);
}

#[test]
fn oversized_map_can_be_exported_imported_and_copied() {
    let (dir, node) = Node::standalone(&["--max-object-bytes", "100000"]);
    let mut redis = Redis::connect(&node.resp);
    for field in 0..30 {
        assert_eq!(redis.command(&format!("HSET big f{field} {field:010000}")), ":1");
    }
    assert_eq!(redis.command("EXPIRE big 5000"), ":1");
    let (expiry, file) = (redis.command("PEXPIRETIME big"), dir.path().join("all.jsonl"));
    let file = file.to_str().expect("plain");
    assert_success(&node.cli(&["export", "redis.0", file]));
    assert_success(&node.cli(&["import", "redis.1", file]));
    assert_success(&node.cli(&["bucket", "copy", "redis.0", "redis.2"]));
    for database in ["SELECT 1", "SELECT 2"] {
        assert_eq!(
            [database, "HLEN big", "PEXPIRETIME big"].map(|command| redis.command(command)),
            ["+OK", ":30", &expiry]
        );
    }
}
