//! Typed objects on real nodes, covering each API, node failures, backups, exports and the change feed.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use stator_client::types::{Document, Update};

use crate::harness::{
    Cluster, Node, Redis, Request, Response, assert_success, json_lines, wait_until,
};
use crate::native::{client, runtime};

fn post(node: &Node, key: &str, update: &Value) -> Response {
    node.send(&Request::new("POST", format!("/v1/kv/{key}")).body(update.to_string()))
}

fn get(node: &Node, key: &str) -> Value {
    node.send(&Request::get(format!("/v1/kv/{key}"))).json()
}

/// Commands paired with Redis 7's replies.
const TRANSCRIPT: &[(&str, &str)] = &[
    ("HSET user name Bob visits 1", ":2"),
    ("HSET user name Rob", ":0"),
    ("HINCRBY user visits 4", ":5"),
    ("HINCRBY user name 1", "-ERR hash value is not an integer"),
    ("HMGET user name none visits", "[Rob, nil, 5]"),
    ("HDEL user name none", ":1"),
    ("HGETALL user", "[visits, 5]"),
    ("HSCAN user 0", "[0, [visits, 5]]"),
    ("TYPE user", "+hash"),
    ("GET user", "-WRONGTYPE"),
    ("SADD user x", "-WRONGTYPE"),
    ("EXPIRE user 100", ":1"),
    ("PERSIST user", ":1"),
    ("DEL user", ":1"),
    ("HSET user city Oslo", ":1"),
    ("HKEYS user", "[city]"),
    ("SET user plain", "+OK"),
    ("HLEN user", "-WRONGTYPE"),
    ("GET user", "plain"),
    ("SADD tags a b c", ":3"),
    ("SADD tags c d", ":1"),
    ("SREM tags a b z", ":2"),
    ("SCARD tags", ":2"),
    ("SMISMEMBER tags a c", "[:0, :1]"),
    ("SREM tags c d", ":2"),
    ("EXISTS tags", ":0"),
    ("TYPE tags", "+none"),
    ("KEYS t*", "[]"),
    ("INCR tags", ":1"),
    ("SET hits 10", "+OK"),
    ("INCRBY hits 5", ":15"),
    ("DECR hits", ":14"),
    ("GET hits", "14"),
    ("TYPE hits", "+string"),
    ("INCRBYFLOAT hits 0.5", "14.5"),
    ("INCR hits", "-ERR value is not an integer"),
    ("DEL hits", ":1"),
    ("INCR hits", ":1"),
    ("ZADD board 3 ann 1.5 bob -inf cy", ":3"),
    ("ZINCRBY board 2 bob", "3.5"),
    ("ZRANGE board 0 -2 WITHSCORES", "[cy, -inf, ann, 3]"),
    ("ZREVRANGEBYSCORE board +inf (3 LIMIT 0 5", "[bob]"),
    ("ZSCAN board 0", "[0, [cy, -inf, ann, 3, bob, 3.5]]"),
    ("ZREVRANK board ann", ":1"),
    ("ZRANK board bob withscore", "[:2, 3.5]"),
    ("ZREVRANK board bob WITHSCORE", "[:0, 3.5]"),
    ("ZRANK board bob WITHSCORES", "-ERR syntax error"),
    ("ZRANGE board - + BYLEX", "-ERR ZRANGE BYLEX is not supported"),
    ("TYPE board", "+zset"),
    ("HLEN board", "-WRONGTYPE"),
    ("SADD club ann bob", ":2"),
    ("ZINTERSTORE both 2 board club WEIGHTS 2 1", ":2"),
    ("ZMSCORE both ann cy", "[7, nil]"),
    ("HSET of:ann age 40", ":1"),
    ("HSET of:bob age 9", ":1"),
    ("SORT club BY of:*->age GET # GET of:*->age", "[bob, 9, ann, 40]"),
    ("ZREMRANGEBYSCORE board -inf 3", ":2"),
    ("ZCARD board", ":1"),
    ("PFADD seen a b c", ":1"),
    ("PFADD seen a", ":0"),
    ("PFCOUNT seen", ":3"),
];

#[test]
fn hashes_sets_and_counters_reply_as_in_redis() {
    let cluster = Cluster::shared();
    let mut client = Redis::connect(&cluster.nodes[0].resp);
    for database in ["5", "21"] {
        assert_eq!(client.call(&["SELECT", database]), "+OK");
        for (command, expected) in TRANSCRIPT {
            let reply = client.command(command);
            let is_expected_error = expected.starts_with('-') && reply.starts_with(expected);
            assert!(reply == *expected || is_expected_error, "{command} in {database}: {reply}");
        }
    }
}

#[test]
fn plain_put_on_typed_object_is_refused_or_reports_sibling() {
    let (_dir, node) = Node::standalone(&[]);
    let put = |key: &str, value: &str| Request::put(format!("/v1/kv/things/{key}"), value);
    assert_eq!(post(&node, "things/likes", &json!({"add": 7})).status, 200);
    let response = node.send(&put("likes", "0"));
    let detail = response.json()["detail"].to_string();
    assert!(response.problem().1 == "refused" && detail.contains(r#"{\"set\": N}"#), "{detail}");
    let read = node.send(&Request::get("/v1/kv/things/likes"));
    assert_eq!(read.body, b"7");
    assert_eq!(node.send(&put("likes", "0").context(&read)).status, 204);
    assert_eq!(get(&node, "things/likes"), 0);

    assert_eq!(post(&node, "things/map", &json!({"fields": {"price": "$9.99"}})).status, 200);
    assert_eq!(get(&node, "things/map"), json!({"price": "$9.99"}));
    let versions = node.send(&put("map", "plain")).header("stator-versions");
    let read = node.send(&Request::get("/v1/kv/things/map"));
    assert_eq!((read.status, read.header("stator-versions")), (300, versions));
}

#[test]
fn strong_map_respects_size_limit() {
    let (_dir, node) = Node::standalone(&["--max-object-bytes", "100"]);
    let field = |name: &str| {
        post(&node, "strong.maps/k", &json!({"fields": {name: "x".repeat(50)}})).status
    };
    assert_eq!(["a", "b"].map(field), [200, 413]);
}

#[test]
fn http_updates_merge_and_invalid_ones_change_nothing() {
    let cluster = Cluster::shared();
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    let first = json!({"fields": {"name": {"set": "Bob"}, "likes": {"add": 2}, "best": {"max": 7},
        "tags": {"insert": ["a", "b"]}, "admin": {"set": true}}});
    assert_eq!(post(n1, "profiles/bob", &first).status, 200);
    let second = json!({"fields": {"likes": {"add": -5}, "best": {"max": 3}, "tags": {"remove": ["a"]},
        "admin": null}});
    assert_eq!(post(n2, "profiles/bob", &second).status, 200);
    let expected = json!({"name": "Bob", "likes": -3, "best": {"$max": 7}, "tags": ["b"]});
    assert_eq!(get(n3, "profiles/bob"), expected);
    assert_eq!(get(n3, "profiles/bob?member=likes"), -3);
    for (bad_update, status) in [
        (json!({"add": 1}), 409),
        (json!({"fields": {"name": {"set": "Rob"}, "tags": {"add": 1}}}), 409),
        (json!({"plus": 1}), 400),
        (json!({"insert": ["a"], "remove": ["a"]}), 400),
        (json!({"fields": {"a": {"fields": {"b": {"insert": ["c"]}}}}}), 400),
    ] {
        assert_eq!(post(n1, "profiles/bob", &bad_update).status, status, "{bad_update}");
    }
    assert_eq!(get(n1, "profiles/bob"), expected);
    assert_eq!(n2.send(&Request::new("DELETE", "/v1/kv/profiles/bob")).status, 204);
    assert_eq!(n3.send(&Request::get("/v1/kv/profiles/bob")).status, 404);
}

#[test]
fn concurrent_plain_and_typed_writes_lose_nothing() {
    let (data, node) = Node::standalone(&[]);
    post(&node, "things/set", &json!({"insert": ["seen"]}));
    let earlier_read = node.send(&Request::get("/v1/kv/things/set"));
    post(&node, "things/set", &json!({"insert": ["late"]}));
    let put = Request::put("/v1/kv/things/set", r#"["new"]"#).context(&earlier_read);
    assert_eq!(node.send(&put.header("Content-Type", "application/vnd.stator+json")).status, 204);
    assert_eq!(get(&node, "things/set"), json!(["late", "new"]));

    for (plain, total) in [("10", "11"), ("twenty", "12")] {
        assert_eq!(node.send(&Request::put("/v1/kv/things/number", plain)).status, 204);
        assert_eq!(assert_success(&node.cli(&["add", "things", "number"])).trim(), total);
    }
    let file = data.path().join("things.jsonl").to_str().expect("plain").to_owned();
    assert_success(&node.cli(&["export", "things", &file]));
    assert_success(&node.cli(&["import", "copy", &file]));
    assert_eq!(node.send(&Request::get("/v1/kv/copy/number")).status, 300, "12 and twenty");
}

#[test]
fn counter_is_exact_when_two_of_five_nodes_die() {
    const WRITERS: i64 = 16;
    const ADDS_PER_WRITER: i64 = 60;
    let mut cluster = Cluster::new(5);
    let (runtime, client) = (runtime(), client(&cluster.nodes));
    let likes = client.counter("likes", "post");
    let count = |mut writer: stator_client::types::CounterWriter| async move {
        for _ in 0..ADDS_PER_WRITER {
            writer.add(1).await.expect("some node takes the increment");
        }
    };
    let placement = cluster.nodes[0].send(&Request::get("/v1/locate/likes/post")).json();
    let victims = [&placement["primaries"][0]["name"], &placement["primaries"][1]["name"]];
    let writers: Vec<_> = (0..WRITERS).map(|_| runtime.spawn(count(likes.writer()))).collect();
    wait_until("counting has begun", || {
        runtime.block_on(likes.get()).ok().filter(|total| *total > 50)
    });
    cluster
        .nodes
        .iter_mut()
        .filter(|node| victims.contains(&&json!(node.name)))
        .for_each(Node::kill);
    for writer in writers {
        runtime.block_on(writer).expect("no writer fails");
    }
    // Each writer's last tally includes the increments that only the dead nodes stored.
    let total = wait_until("the survivors have all", || {
        runtime.block_on(likes.get()).ok().filter(|total| *total >= WRITERS * ADDS_PER_WRITER)
    });
    assert_eq!(total, WRITERS * ADDS_PER_WRITER);
}

#[test]
fn set_merges_updates_from_both_sides_of_outage() {
    let mut cluster = Cluster::three();
    let insert = |node: &Node, update: Value| {
        wait_until("it is written", || {
            (post(node, "carts/bob?w=1&r=1", &update).status == 200).then_some(())
        });
    };
    insert(&cluster.nodes[0], json!({"insert": ["apple", "pear"]}));
    cluster.converge("60s").expect("replicas agree");
    cluster.nodes[2].kill();
    insert(&cluster.nodes[0], json!({"insert": ["milk"], "remove": ["apple", "pear"]}));
    cluster.nodes[..2].iter_mut().for_each(Node::kill);
    cluster.nodes[2].start(&[]);
    wait_until("it is up", || Request::get("/livez").try_send(&cluster.nodes[2].http));
    insert(&cluster.nodes[2], json!({"insert": ["pear", "tea"]}));
    cluster.nodes[..2].iter_mut().for_each(|node| node.start(&[]));
    cluster.wait_up();
    cluster.converge("120s").expect("replicas agree");
    assert_eq!(get(&cluster.nodes[1], "carts/bob"), json!(["milk", "pear", "tea"]));
}

#[test]
fn client_finds_members_with_reserved_characters() {
    let set = client(&Cluster::shared().nodes).set("reserved-characters", "set");
    runtime().block_on(async {
        for member in ["best score", "a@b", "50%", "a+b&c=d", "käse", "$9"] {
            assert!(!set.contains(member).await.expect("a read"), "{member}");
            set.insert([member]).await.expect("an insert");
            assert!(set.contains(member).await.expect("a read"), "{member}");
        }
    });
}

#[test]
fn typed_objects_survive_backup_and_export() {
    let dir = tempfile::tempdir().expect("a folder");
    let path = |name: &str| dir.path().join(name).to_str().expect("plain").to_owned();
    let (_data, node) = Node::standalone(&[]);
    let (runtime, client) = (runtime(), client(std::slice::from_ref(&node)));
    let members: BTreeSet<String> = (0..3000).map(|number| number.to_string()).collect();
    runtime.block_on(async {
        let (set, map) = (client.set("things", "set"), client.map("things", "map"));
        set.insert(["deleted"]).await.expect("a set");
        set.0.delete().await.expect("a delete");
        // One insert of all members would have to finish 47 syncs within the client's timeout.
        for batch in Vec::from_iter(members.clone()).chunks(200) {
            set.insert(batch.to_vec()).await.expect("a set");
        }
        map.set("city", "Oslo").await.expect("a map");
        assert_eq!(
            map.update("best", Update::Max(4)).await.expect("a map"),
            Some(Document::Max(4))
        );
        assert_eq!(client.counter("things", "counter").add(7).await.expect("a counter"), 7);
    });
    let events = assert_success(&node.cli(&["watch", "things", "--once", "--json"]));
    assert_eq!(
        events.lines().filter(|line| line.contains(r#""key""#)).count(),
        3,
        "one for each object"
    );
    assert_success(&node.cli(&["backup", &path("backup")]));
    assert_success(&node.cli(&["export", "things", &path("things.jsonl")]));
    for command in
        [vec!["restore", &path("backup")], vec!["import", "things", &path("things.jsonl")]]
    {
        let (_data, other) = Node::standalone(&[]);
        assert_success(&other.cli(&command));
        assert_eq!(get(&other, "things/set"), json!(members), "{command:?}");
        assert_eq!(get(&other, "things/map"), json!({"city": "Oslo", "best": {"$max": 4}}));
        assert_eq!(post(&other, "things/counter", &json!({"add": 1})).json(), 8);
        assert_eq!(post(&other, "things/set", &json!({"insert": ["more"]})).status, 200);
    }
}

#[test]
fn plain_value_is_renewed_until_it_is_deleted() {
    let (_dir, node) = Node::standalone(&[]);
    let path = "/v1/kv/b/session";
    let renew = || node.send(&Request::new("POST", format!("{path}?renew=2099-01-01T00:00:00Z")));
    node.send(&Request::put(path, "ann").header("Stator-TTL", "3600"));
    let context = node.send(&Request::get(path)).header("stator-context").expect("a context");
    wait_until("the format is raised", || (renew().status == 204).then_some(()));
    let renewed = node.send(&Request::get(path));
    assert_eq!(renewed.body, b"ann"[..]);
    assert!(renewed.header("stator-expires").is_some_and(|at| at.starts_with("2099-01-01")));
    let delete = Request::new("DELETE", path).header("Stator-Context", &context);
    assert_eq!(node.send(&delete).status, 204);
    assert_eq!([node.send(&Request::get(path)).status, renew().status], [404; 2]);
}

#[test]
fn context_of_a_first_page_spares_a_changed_member() {
    let (_dir, node) = Node::standalone(&[]);
    post(&node, "carts/ann", &json!({"fields": {"apple": {"add": 2}, "pear": {"add": 1}}}));
    let page = node.send(&Request::get("/v1/kv/carts/ann?limit=10"));
    post(&node, "carts/ann", &json!({"fields": {"apple": {"add": 1}}}));
    let delete = Request::new("DELETE", "/v1/kv/carts/ann").context(&page);
    assert_eq!(node.send(&delete).status, 204);
    assert_eq!(get(&node, "carts/ann"), json!({"apple": 3}));
}

#[test]
fn emptied_set_cannot_be_renewed() {
    let (_dir, node) = Node::standalone(&[]);
    let post = |query: &str, body: &str| {
        node.send(&Request::new("POST", format!("/v1/kv/b/set{query}")).body(body)).status
    };
    assert_eq!([post("", r#"{"insert":["a"]}"#), post("?renew=never", "")], [200, 204]);
    assert_eq!([post("", r#"{"remove":["a"]}"#), post("?renew=3", "")], [200, 404]);
}

#[test]
fn plain_sibling_of_collection_is_neither_hidden_nor_in_the_way() {
    let (_dir, node) = Node::standalone(&[]);
    for key in ["emptied", "replaced"] {
        post(&node, &format!("mixed/{key}"), &json!({"insert": ["old"]}));
    }
    post(&node, "mixed/emptied", &json!({"remove": ["old"]}));
    let read = node.send(&Request::get("/v1/kv/mixed/replaced"));
    for key in ["emptied", "replaced"] {
        assert_eq!(node.send(&Request::put(format!("/v1/kv/mixed/{key}"), "text")).status, 204);
    }
    let feed = node.send(&Request::get("/v1/changes/mixed?follow=false&members=true"));
    let changes = json_lines(&feed);
    let last = changes.iter().rfind(|change| change["key"] == "emptied").expect("an event");
    assert_eq!(last["values"][0]["value"], "dGV4dA==", "{last}");

    let replace = Request::put("/v1/kv/mixed/replaced", r#"["new"]"#)
        .header("Content-Type", "application/vnd.stator+json")
        .context(&read);
    assert!(node.send(&replace).status < 300);
    let siblings = node.send(&Request::get("/v1/kv/mixed/replaced"));
    assert_eq!(siblings.status, 300, "the new set is a sibling of the text");
}
