//! Objects exported as JSON Lines and imported again are the same objects.

use serde_json::Value;

use crate::harness::{Cluster, Node, Request, json, stderr, stdout, succeeds};

/// The lines of a bucket without what differs between copies, sorted.
fn lines(node: &Node, bucket: &str) -> Vec<Value> {
    let export = node.cli(&["export", bucket, "-", "--format", "jsonl"]);
    let text = succeeds(&export);
    let mut lines: Vec<Value> =
        text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    for line in &mut lines {
        let object = line.as_object_mut().expect("an object");
        assert!(object.remove("bucket").is_some());
        object.remove("written_at");
        if let Some(Value::Array(siblings)) = object.get_mut("siblings") {
            for sibling in &mut *siblings {
                sibling.as_object_mut().expect("an object").remove("written_at");
            }
            siblings.sort_by_key(ToString::to_string);
        }
    }
    lines.sort_by_key(ToString::to_string);
    lines
}

fn counts(node: &Node, arguments: &[&str], code: i32) -> [Option<u64>; 4] {
    let output = node.cli(&[arguments, &["--json"]].concat());
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {}", stderr(&output));
    let totals = json(&output);
    ["objects", "skipped", "expired", "failed"].map(|name| totals[name].as_u64())
}

#[test]
fn an_object_comes_back_from_its_line_with_everything_it_has() {
    let cluster = Cluster::three();
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    // Siblings, and keys that can't be paths of files.
    for fruit in ["apple", "pear"] {
        assert_eq!(n1.send(&Request::put("/v1/kv/old/cart", fruit)).status, 204);
    }
    for key in ["a%2F%2Fb", "cart%2Fchild", "%FF%0A", "100%25"] {
        assert_eq!(n1.send(&Request::put(format!("/v1/kv/old/{key}"), b"\xFF\0")).status, 204);
    }
    let described = ["--ttl", "1h", "--meta", "user=mia", "--content-type", "text/x"];
    succeeds(&n1.cli(&[&["put", "old", "described", "x"], &described[..]].concat()));
    succeeds(&n1.cli(&["put", "old", "json", r#"{"b": 1.0, "a": 2}"#]));

    let file = cluster.dir.path().join("old.jsonl");
    let file = file.to_str().expect("plain");
    assert_eq!(counts(n2, &["export", "old", file], 0)[0], Some(7));
    assert_eq!(counts(n3, &["import", "new", file], 0), [Some(7), Some(0), Some(0), Some(0)]);
    assert_eq!(counts(n1, &["import", "new", file], 0), [Some(0), Some(7), Some(0), Some(0)]);
    let old = lines(n1, "old");
    assert_eq!(lines(n1, "new"), old);
    let cart = old.iter().find(|line| line["key"] == "cart").expect("the cart");
    assert_eq!(cart["siblings"].as_array().map(Vec::len), Some(2), "{cart}");
    let described = old.iter().find(|line| line["key"] == "described").expect("it is there");
    assert!(described["expires_at"].is_string() && described["meta"]["user"] == "mia");

    // A changed object gets its old values back, and no new siblings.
    succeeds(&n2.cli(&["put", "new", "described", "changed"]));
    succeeds(&n2.cli(&["delete", "new", "cart"]));
    assert_eq!(counts(n3, &["import", "new", file], 0)[..2], [Some(2), Some(5)]);
    assert_eq!(lines(n1, "new"), old);

    // A bucket that keeps one value gets the newest, and a second import changes nothing either.
    succeeds(&n1.cli(&["bucket", "set", "newest", "conflicts=lww"]));
    for (objects, skipped) in [(7, 0), (0, 7)] {
        assert_eq!(counts(n1, &["import", "newest", file], 0)[..2], [Some(objects), Some(skipped)]);
    }
    assert_eq!(succeeds(&n1.cli(&["get", "newest", "cart"])), "pear");
}

#[test]
fn a_line_that_can_not_be_stored_is_named_and_keeps_no_other_out() {
    let (_dir, node) = Node::alone(&["--max-object-bytes", "1kB"]);
    let large = format!(r#"{{"key":"large","text":"{}"}}"#, "x".repeat(2_000));
    // As Windows and its editors write files, and without an end of the last line.
    let text = [
        "\u{feff}{\"key\":\"a\",\"text\":\"b\"}",
        "",
        "{\"key\":\"b\",\"txt\":\"b\"}",
        &large,
        "{\"key\":\"old\",\"text\":\"b\",\"expires_at\":\"2020-01-01T00:00:00Z\"}",
        "{\"key\":\"twice\",\"text\":\"1\"}",
        "{\"key\":\"twice\",\"text\":\"2\"}",
        "{\"key\":\"c\",\"text\":\"d\"}",
    ];
    let import = node.cli_with(&["import", "b", "-"], text.join("\r\n").as_bytes());
    let told = stderr(&import);
    assert_eq!(import.status.code(), Some(1), "{told}");
    assert!(told.contains("failed: line 3: \"txt\" is unknown (did you mean text?)"), "{told}");
    assert!(told.contains("failed: line 4: ") && told.contains("2 objects could not"), "{told}");
    assert!(stdout(&import).contains("1 object not imported"), "{}", stdout(&import));
    for (key, value) in [("a", "b"), ("c", "d"), ("twice", "2")] {
        assert_eq!(succeeds(&node.cli(&["get", "b", key])), value);
    }
    assert_eq!(node.cli(&["get", "b", "old"]).status.code(), Some(4));

    // As PowerShell redirects output.
    let line = "\u{feff}{\"key\":\"sky\",\"value\":\"blue\"}\r\n";
    let utf_16: Vec<u8> = line.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let import = node.cli_with(&["import", "b", "-"], &utf_16);
    assert!(succeeds(&import).contains("1 warning"));
    assert!(
        stderr(&import).contains("warning: line 1: \"value\" is base64"),
        "{}",
        stderr(&import)
    );

    // Compared with the expiry of the stored value, this one would overflow.
    for ttl in [3600, u64::MAX] {
        let line = format!(r#"{{"key":"far","text":"x","ttl":{ttl}}}"#);
        assert!(
            succeeds(&node.cli_with(&["import", "b", "-"], line.as_bytes())).contains("1 object,")
        );
    }
}

#[test]
fn all_buckets_fit_into_one_file_and_return_to_their_places() {
    let (dir, node) = Node::alone(&[]);
    for bucket in ["carts", "a%2Fb", "strong.jobs"] {
        assert_eq!(node.send(&Request::put(format!("/v1/kv/{bucket}/key"), bucket)).status, 204);
    }
    let file = dir.path().join("all.jsonl");
    let file = file.to_str().expect("plain");
    assert_eq!(counts(&node, &["export", "--all", file], 0)[0], Some(3));
    let text = std::fs::read_to_string(file).expect("it was written");
    assert!(text.lines().any(|line| line.contains("\"version\":")), "{text}");

    let one = node.cli(&["import", "one", file]);
    assert_eq!(one.status.code(), Some(2));
    assert!(stderr(&one).contains("stator import --all"), "{}", stderr(&one));
    for bucket in ["carts", "a/b", "strong.jobs"] {
        succeeds(&node.cli(&["delete", bucket, "key"]));
    }
    assert_eq!(counts(&node, &["import", "--all", file], 0)[0], Some(3));
    assert_eq!(succeeds(&node.cli(&["get", "a/b", "key"])), "a%2Fb");
}

#[test]
fn an_export_leaves_the_file_before_it_until_it_is_complete() {
    let (dir, mut node) = Node::alone(&[]);
    succeeds(&node.cli(&["put", "b", "key", "x"]));
    let file = dir.path().join("b.jsonl");
    let export = ["export", "b", file.to_str().expect("plain")];
    succeeds(&node.cli(&export));
    let before = std::fs::read(&file).expect("it was written");
    let misspelt = node.cli(&["export", "bb", export[2]]);
    assert!(stderr(&misspelt).contains("there is no bucket bb"), "{}", stderr(&misspelt));
    node.kill();
    assert_eq!(node.cli(&export).status.code(), Some(1));
    assert_eq!(std::fs::read(&file).expect("it is still there"), before);
}
