//! Large sets and maps on real nodes: ranges by score, pages, and changed members in the feed.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::json;
use stator_client::types::{Document, ScoreQuery, json as typed_json};
use stator_client::{ChangeEvent, ChangesQuery, MemberEvent, Since};

use crate::harness::{Cluster, Node, Redis, Request, succeeds};
use crate::native::{client, runtime};

#[test]
fn a_range_of_scores_is_that_of_the_merged_rows_when_a_replica_is_behind() {
    let mut cluster = Cluster::three();
    let mut redis = Redis::connect(&cluster.nodes[0].resp);
    let members: Vec<String> = (0..500).map(|number| format!("{number} m{number}")).collect();
    assert_eq!(redis.say(&format!("ZADD board {} inf best", members.join(" "))), ":501");
    let top = |node: &Node, more: &str| {
        node.send(&Request::get(format!("/v1/kv/redis.0/board?order=desc&limit=2{more}")))
    };
    assert_eq!(
        top(&cluster.nodes[2], "&r=3").json(),
        json!([{ "member": "best", "score": "inf" }, { "member": "m499", "score": 499 }])
    );
    cluster.converge("120s").expect("replicas agree");

    cluster.nodes[2].kill();
    cluster.wait_down(0, "n3");
    assert_eq!(
        [redis.say("ZREM board best m499"), redis.say("ZADD board 1000.5 m7")],
        [":2", ":0"]
    );
    cluster.nodes[2].start(&[]);
    cluster.wait_up();
    let returned = &cluster.nodes[2];
    let first = top(returned, "&r=3");
    assert_eq!(
        first.json(),
        json!([{ "member": "m7", "score": 1000.5 }, { "member": "m498", "score": 498 }])
    );
    let second =
        top(returned, &format!("&after={}", first.header("stator-next").expect("a next page")));
    assert_eq!(second.json()[0]["member"], "m497");
    assert_eq!(Redis::connect(&returned.resp).say("ZCARD board"), ":499");
    assert_eq!(
        succeeds(&returned.cli(&["range", "redis.0", "board", "--min", "(5", "--max", "8"])),
        "6\tm6\n8\tm8\n"
    );
    for wrong in ["&min=low", "&after=x", "&member=m1"] {
        assert_eq!(top(returned, wrong).status, 400, "{wrong}");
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
fn a_reader_of_the_feed_can_ask_for_changed_members() {
    let (_dir, node) = Node::alone(&[]);
    let mut redis = Redis::connect(&node.resp);
    assert_eq!(redis.say("SADD club ann bob cy"), ":3");
    // The members that have come since a position, those that were removed, and whether the set has begun anew.
    let read = |since: &mut Since| {
        let query = ChangesQuery { since: since.clone(), once: true, ..ChangesQuery::default() };
        let (mut inserted, mut gone, mut is_anew) = (BTreeSet::new(), BTreeSet::new(), false);
        runtime().block_on(async {
            let mut changes = node.api().changes(b"redis.0", query).by_member();
            while let Some(event) = changes.next().await.expect("an event") {
                match event {
                    MemberEvent::Collection { .. } => is_anew = true,
                    MemberEvent::Members { members: Document::Set(members), removed, .. } => {
                        inserted.extend(members);
                        gone.extend(removed);
                    }
                    MemberEvent::Change(ChangeEvent::Position { position, .. }) => {
                        *since = Since::Position(position);
                    }
                    other => panic!("{other:?}"),
                }
            }
        });
        let text = |names: BTreeSet<Bytes>| typed_json::write(&Document::Set(names));
        format!("{} {} {is_anew}", text(inserted), text(gone))
    };
    let mut since = Since::Beginning;
    assert_eq!(read(&mut since), r#"["ann","bob","cy"] [] true"#);
    assert_eq!([redis.say("SADD club dan"), redis.say("SREM club bob")], [":1", ":1"]);
    assert_eq!(read(&mut since), r#"["dan"] ["bob"] false"#);
    assert_eq!([redis.say("DEL club"), redis.say("SADD club eve")], [":1", ":1"]);
    assert_eq!(read(&mut since), r#"["eve"] [] true"#);
}

#[test]
fn a_map_above_the_size_of_a_value_is_exported_imported_and_copied() {
    let (dir, node) = Node::alone(&["--max-object-bytes", "100000"]);
    let mut redis = Redis::connect(&node.resp);
    for field in 0..30 {
        assert_eq!(redis.say(&format!("HSET big f{field} {field:010000}")), ":1");
    }
    assert_eq!(redis.say("EXPIRE big 5000"), ":1");
    let (expiry, file) = (redis.say("PEXPIRETIME big"), dir.path().join("all.jsonl"));
    let file = file.to_str().expect("plain");
    succeeds(&node.cli(&["export", "redis.0", file]));
    succeeds(&node.cli(&["import", "redis.1", file]));
    succeeds(&node.cli(&["bucket", "copy", "redis.0", "redis.2"]));
    for database in ["SELECT 1", "SELECT 2"] {
        assert_eq!(
            [database, "HLEN big", "PEXPIRETIME big"].map(|command| redis.say(command)),
            ["+OK", ":30", &expiry]
        );
    }
}
