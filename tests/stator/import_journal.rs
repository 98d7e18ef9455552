//! An import replaces only its own earlier writes, and stores nothing doubtful.

use std::fs;

use crate::harness::{Node, Redis, Request, assert_exit, assert_success, json, run, stdout};

fn lines(text: &str, keys: &[&str]) -> String {
    let lines = keys.iter().map(|key| serde_json::json!({ "key": key, "text": text }).to_string());
    lines.collect::<Vec<_>>().join("\n")
}

/// The values of the keys `a` to `d`, with nothing for a missing one.
fn values(node: &Node, bucket: &str) -> [String; 4] {
    ["a", "b", "c", "d"].map(|key| stdout(&node.cli(&["get", bucket, key])))
}

#[test]
fn repeated_import_names_what_the_application_has_changed() {
    let (dir, node) = Node::standalone(&[]);
    fs::write(dir.path().join("old.jsonl"), lines("old", &["a", "b", "c"])).expect("writable");
    fs::write(dir.path().join("new.jsonl"), lines("new", &["a", "b", "c", "d"])).expect("writable");
    for bucket in ["people", "redis.0", "strong.people"] {
        assert_success(&node.run_line(&format!("import {bucket} old.jsonl")));
        let path = format!("/v1/kv/{bucket}/a");
        let put = Request::put(&path, "mine").context(&node.send(&Request::get(&path)));
        assert_eq!(node.send(&put).status, 204);
        assert_success(&node.cli(&["delete", bucket, "b"]));
        let import = format!("import {bucket} new.jsonl");
        assert_exit(
            &node.run_line(&import),
            1,
            &["a has a different", "b was deleted", "--overwrite"],
        );
        assert_eq!(values(&node, bucket), ["mine", "", "new", "new"]);
        assert_success(&node.run_line(&format!("{import} --add")));
        assert_eq!(values(&node, bucket), ["mine", "", "new", "new"]);
        assert_success(&node.run_line(&format!("{import} --overwrite")));
        assert_eq!(values(&node, bucket), ["new"; 4]);
        assert_success(&node.run_line(&format!("import {bucket} old.jsonl")));
        assert_eq!(values(&node, bucket), ["old", "old", "old", "new"]);
    }
}

#[test]
fn bucket_with_objects_needs_its_journal_or_a_flag() {
    let (dir, node) = Node::standalone(&[]);
    fs::write(dir.path().join("in.jsonl"), lines("v", &["a", "b"])).expect("writable");
    assert_success(&node.run_line("put people a mine"));
    assert_exit(
        &node.run_line("import people in.jsonl"),
        1,
        &["has objects", "--add", "--overwrite"],
    );
    assert_eq!(values(&node, "people"), ["mine", "", "", ""]);
    assert_success(&node.run_line("import people in.jsonl --add"));
    assert_eq!(values(&node, "people"), ["mine", "v", "", ""]);

    assert_success(&node.run_line("import own in.jsonl --state-file own.state"));
    assert_exit(&node.run_line("import own in.jsonl"), 1, &["--state-file"]);
    assert_success(&node.run_line("import own in.jsonl --state-file own.state"));
}

#[test]
fn empty_bucket_needs_no_writable_journal() {
    let (dir, node) = Node::standalone(&[]);
    let file = dir.path().join("in.jsonl");
    fs::write(&file, lines("v", &["a"])).expect("writable");
    let import = || {
        let mut command = node.cli_command(&["import", "people", file.to_str().expect("plain")]);
        command.env("XDG_STATE_HOME", "/dev/null/state");
        run(command)
    };
    assert_exit(&import(), 0, &["will need --add or --overwrite"]);
    assert_eq!(values(&node, "people"), ["v", "", "", ""]);
    assert_exit(&import(), 1, &["has objects"]);
}

#[test]
fn repeated_live_import_names_the_keys_that_redis_has_deleted() {
    let [(_source_dir, source), (_dir, node)] = [(); 2].map(|()| Node::standalone(&[]));
    let mut redis = Redis::connect(&source.resp);
    assert_eq!(redis.command("MSET a 1 b 2"), "+OK");
    let import = format!("import redis.0 redis://{}", source.resp);
    assert_success(&node.run_line(&import));
    assert_success(&node.run_line("put redis.0 c mine"));
    assert_eq!(redis.command("DEL b"), ":1");
    assert_exit(&node.run_line(&import), 1, &["b: Redis has deleted it", "1 key still here"]);
    assert_eq!(values(&node, "redis.0"), ["1", "2", "mine", ""]);
    assert_success(&node.run_line("delete redis.0 b"));
    assert_success(&node.run_line(&import));
    assert_eq!(redis.command("SET b 3"), "+OK");
    assert_success(&node.run_line(&import));
    assert_eq!(values(&node, "redis.0"), ["1", "3", "mine", ""]);
}

#[test]
fn hidden_bucket_of_a_strong_database_takes_no_values() {
    let (dir, node) = Node::standalone(&["--strong-databases"]);
    fs::write(dir.path().join("in.jsonl"), lines("v", &["a"])).expect("writable");
    assert_exit(&node.run_line("import redis.0 in.jsonl"), 1, &["strong.redis.0"]);
    assert_eq!(node.send(&Request::put("/v1/kv/redis.0/a", "v")).problem().0, "database-strong");
    assert_success(&node.run_line("import strong.redis.0 in.jsonl"));
    assert_eq!(Redis::connect(&node.resp).command("GET a"), "v");
}

#[test]
fn text_is_decoded_as_the_user_says_or_refused() {
    let (dir, node) = Node::standalone(&[]);
    fs::write(dir.path().join("in.csv"), b"id,name\na,Dvo\xF8\xE1k\n").expect("writable");
    let import = "import people in.csv --key-field id";
    assert_exit(&node.run_line(import), 1, &["line 2", "--encoding"]);
    assert_success(&node.run_line(&format!("{import} --encoding windows-1250")));
    assert_eq!(json(&node.run_line("get people a"))["name"], "Dvořák");

    fs::write(dir.path().join("in.csv"), "id,name\nb,\"say \\\"hi\\\"\"\n").expect("writable");
    assert_success(&node.run_line(&format!("{import} --escape \\")));
    assert_eq!(json(&node.run_line("get people b"))["name"], r#"say "hi""#);
}

#[test]
fn archives_are_refused_by_name() {
    let (dir, node) = Node::standalone(&[]);
    let tar = [&[b'a'; 5][..], &[0; 252], b"ustar\0", &[0; 249]].concat();
    for (bytes, kind) in [(&b"PK\x03\x04.."[..], "ZIP"), (b"BZh91AY&SY", "bzip2"), (&tar, "tar")] {
        fs::write(dir.path().join("in.csv"), bytes).expect("writable");
        assert_exit(&node.run_line("import people in.csv --key-field id"), 2, &[kind]);
    }
}

#[test]
fn first_record_with_a_key_is_kept_in_each_run() {
    let (dir, node) = Node::standalone(&[]);
    fs::write(dir.path().join("in.csv"), "id,name\na,Ann\nb,Bob\na,Al\n").expect("writable");
    for _ in 0..2 {
        let import = node.run_line("import people in.csv --key-field id");
        assert_exit(
            &import,
            1,
            &["line 4: an earlier record has the key \"a\" too", "1 object could"],
        );
        assert_eq!(json(&node.run_line("get people a"))["name"], "Ann");
    }
}

#[test]
fn exclusive_put_fails_beside_another_version() {
    let (_dir, node) = Node::standalone(&[]);
    let put = || {
        Request::put("/v1/kv/people/a", "v")
            .header("Stator-Yield", "1")
            .header("Stator-Exclusive", "true")
    };
    assert_eq!([put(), put()].map(|put| node.send(&put).status), [204, 412]);
}
