//! Round trips through JSON Lines export and import.

use std::io::{Read, Write};
use std::process::Stdio;

use serde_json::Value;

use crate::harness::{Cluster, Node, Request, assert_success, json, stderr, stdout, wait_until};

/// Exports a bucket as sorted lines, omitting the fields that differ between copies.
fn export_lines(node: &Node, bucket: &str) -> Vec<Value> {
    let export = node.cli(&["export", bucket, "-", "--format", "jsonl"]);
    let text = assert_success(&export);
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

fn run_for_totals(node: &Node, arguments: &[&str], exit_code: i32) -> [Option<u64>; 4] {
    let output = node.cli(&[arguments, &["--json"]].concat());
    assert_eq!(output.status.code(), Some(exit_code), "{arguments:?}: {}", stderr(&output));
    let totals = json(&output);
    ["objects", "skipped", "expired", "failed"].map(|name| totals[name].as_u64())
}

#[test]
fn round_trip_preserves_siblings_and_metadata() {
    let cluster = Cluster::shared();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    // Siblings, and keys that are not valid file paths.
    for fruit in ["apple", "pear"] {
        assert_eq!(n1.send(&Request::put("/v1/kv/old/cart", fruit)).status, 204);
    }
    for key in ["a%2F%2Fb", "cart%2Fchild", "%FF%0A", "100%25"] {
        assert_eq!(n1.send(&Request::put(format!("/v1/kv/old/{key}"), b"\xFF\0")).status, 204);
    }
    let metadata_flags = ["--ttl", "1h", "--meta", "user=mia", "--content-type", "text/x"];
    assert_success(&n1.cli(&[&["put", "old", "described", "x"], &metadata_flags[..]].concat()));
    assert_success(&n1.cli(&["put", "old", "json", r#"{"b": 1.0, "a": 2}"#]));

    let file = dir.path().join("old.jsonl");
    let file = file.to_str().expect("plain");
    assert_eq!(run_for_totals(n2, &["export", "old", file], 0)[0], Some(7));
    assert_eq!(
        run_for_totals(n3, &["import", "new", file], 0),
        [Some(7), Some(0), Some(0), Some(0)]
    );
    assert_eq!(
        run_for_totals(n1, &["import", "new", file], 0),
        [Some(0), Some(7), Some(0), Some(0)]
    );
    let old = export_lines(n1, "old");
    assert_eq!(export_lines(n1, "new"), old);
    let cart = old.iter().find(|line| line["key"] == "cart").expect("the cart");
    assert_eq!(cart["siblings"].as_array().map(Vec::len), Some(2), "{cart}");
    let with_metadata = old.iter().find(|line| line["key"] == "described").expect("it is there");
    assert!(with_metadata["expires_at"].is_string() && with_metadata["meta"]["user"] == "mia");

    // With `--overwrite`, it restores the old values of changed objects, without adding siblings.
    assert_success(&n2.cli(&["put", "new", "described", "changed"]));
    assert_success(&n2.cli(&["delete", "new", "cart"]));
    assert_eq!(
        run_for_totals(n3, &["import", "new", file, "--overwrite"], 0)[..2],
        [Some(2), Some(5)]
    );
    assert_eq!(export_lines(n1, "new"), old);

    // A last-write-wins bucket keeps the newest sibling, and importing again is still a no-op.
    assert_success(&n1.cli(&["bucket", "set", "newest", "conflicts=lww"]));
    for (objects, skipped) in [(7, 0), (0, 7)] {
        assert_eq!(
            run_for_totals(n1, &["import", "newest", file], 0)[..2],
            [Some(objects), Some(skipped)]
        );
    }
    assert_eq!(assert_success(&n1.cli(&["get", "newest", "cart"])), "pear");
}

#[test]
fn import_reports_bad_lines_and_continues() {
    let (_dir, node) = Node::standalone(&["--max-object-bytes", "1kB"]);
    let large = format!(r#"{{"key":"large","text":"{}"}}"#, "x".repeat(2_000));
    // Windows style: a BOM, CRLF, and no trailing newline.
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
    let import = node.cli_with_stdin(&["import", "b", "-"], text.join("\r\n").as_bytes());
    let errors = stderr(&import);
    assert_eq!(import.status.code(), Some(1), "{errors}");
    assert!(errors.contains("failed: line 3: \"txt\" is unknown (did you mean text?)"), "{errors}");
    assert!(
        errors.contains("failed: line 4: ") && errors.contains("2 objects could not"),
        "{errors}"
    );
    assert!(stdout(&import).contains("1 object not imported"), "{}", stdout(&import));
    for (key, value) in [("a", "b"), ("c", "d"), ("twice", "2")] {
        assert_eq!(assert_success(&node.cli(&["get", "b", key])), value);
    }
    assert_eq!(node.cli(&["get", "b", "old"]).status.code(), Some(4));

    // PowerShell redirects output as UTF-16.
    let line = "\u{feff}{\"key\":\"sky\",\"value\":\"blue\"}\r\n";
    let utf_16: Vec<u8> = line.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let import = node.cli_with_stdin(&["import", "b", "-"], &utf_16);
    assert!(stderr(&import).contains("failed: line 1: \"value\" is base64"), "{}", stderr(&import));
    let import = node.cli_with_stdin(&["import", "b", "-", "--lenient"], &utf_16);
    assert!(assert_success(&import).contains("1 warning"));
    assert!(
        stderr(&import).contains("warning: line 1: \"value\" is base64"),
        "{}",
        stderr(&import)
    );

    // The second TTL must not overflow when compared with the stored value's expiry.
    for ttl in [3600, u64::MAX] {
        let line = format!(r#"{{"key":"far","text":"x","ttl":{ttl}}}"#);
        assert!(
            assert_success(
                &node.cli_with_stdin(&["import", "b", "-", "--lenient"], line.as_bytes())
            )
            .contains("1 object,")
        );
    }
}

#[test]
fn all_buckets_round_trip_through_one_file() {
    let (dir, node) = Node::standalone(&[]);
    for bucket in ["carts", "a%2Fb", "strong.jobs"] {
        assert_eq!(node.send(&Request::put(format!("/v1/kv/{bucket}/key"), bucket)).status, 204);
    }
    let file = dir.path().join("all.jsonl");
    let file = file.to_str().expect("plain");
    assert_eq!(run_for_totals(&node, &["export", "--all", file], 0)[0], Some(3));
    let text = std::fs::read_to_string(file).expect("it was written");
    assert!(text.lines().any(|line| line.contains("\"version\":")), "{text}");

    let output = node.cli(&["import", "one", file]);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("stator import --all"), "{}", stderr(&output));
    for bucket in ["carts", "a/b", "strong.jobs"] {
        assert_success(&node.cli(&["delete", bucket, "key"]));
    }
    assert_eq!(run_for_totals(&node, &["import", "--all", file, "--overwrite"], 0)[0], Some(3));
    assert_eq!(assert_success(&node.cli(&["get", "a/b", "key"])), "a%2Fb");
}

#[test]
fn failed_export_keeps_previous_file() {
    let (dir, mut node) = Node::standalone(&[]);
    assert_success(&node.cli(&["put", "b", "key", "x"]));
    let file = dir.path().join("b.jsonl");
    let export = ["export", "b", file.to_str().expect("plain")];
    assert_success(&node.cli(&export));
    let before = std::fs::read(&file).expect("it was written");
    let output = node.cli(&["export", "bb", export[2]]);
    assert!(stderr(&output).contains("there is no bucket bb"), "{}", stderr(&output));
    node.kill();
    assert_eq!(node.cli(&export).status.code(), Some(1));
    assert_eq!(std::fs::read(&file).expect("it is still there"), before);
}

#[test]
fn export_fails_if_its_bucket_is_dropped() {
    let (_dir, node) = Node::standalone(&[]);
    // More than a pipe holds, so that the export waits for its reader.
    assert_eq!(node.send(&Request::put("/v1/kv/photos/1", "x".repeat(4 << 20))).status, 204);
    let mut command = node.cli_command(&["export", "photos", "-"]);
    let mut export = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary was built");
    export
        .stdout
        .as_mut()
        .expect("it is piped")
        .read_exact(&mut [0])
        .expect("the export has begun");
    assert_success(&node.cli(&["bucket", "drop", "photos", "--yes"]));
    let output = export.wait_with_output().expect("it ends");
    assert!(
        !output.status.success() && stderr(&output).contains("photos was dropped"),
        "{}",
        stderr(&output)
    );
}

#[test]
fn import_fails_if_its_bucket_is_dropped() {
    let (_dir, node) = Node::standalone(&[]);
    let mut command = node.cli_command(&["import", "goods", "-"]);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut import = command.spawn().expect("the binary was built");
    let line = format!("{{\"key\":\"a\",\"text\":\"{}\"}}\n", "v".repeat(1_000));
    wait_until("an object is imported", || {
        import.stdin.as_mut()?.write_all(line.repeat(16).as_bytes()).expect("the import reads");
        (node.send(&Request::get("/v1/kv/goods/a")).status == 200).then_some(())
    });
    assert_success(&node.cli(&["bucket", "drop", "goods", "--yes"]));
    let output = import.wait_with_output().expect("it ends with its input");
    assert!(
        !output.status.success() && stderr(&output).contains("goods was dropped"),
        "{}",
        stderr(&output)
    );
}

/// Without chunks, a listing that broke off would look complete.
#[test]
fn listing_over_http_1_0_has_a_length_or_is_refused() {
    let node = &Cluster::shared().nodes[0];
    for number in 0..40 {
        let key = format!("{number:02}{}", "k".repeat(30_000));
        assert_eq!(node.send(&Request::put(format!("/v1/kv/old-proxy/{key}"), "v")).status, 204);
    }
    let list = |query: &str| {
        let mut socket = std::net::TcpStream::connect(&node.http).expect("the node listens");
        write!(socket, "GET /v1/kv/old-proxy{query} HTTP/1.0\r\nHost: localhost\r\n\r\n")
            .expect("the node reads");
        std::io::read_to_string(socket).expect("the node answers")
    };
    let short = list("?limit=2");
    assert!(
        short.starts_with("HTTP/1.0 200") && short.contains("content-length: 60"),
        "{short:.300}"
    );
    let long = list("");
    assert!(long.starts_with("HTTP/1.0 400") && long.contains("HTTP/1.1"), "{long:.300}");
}
