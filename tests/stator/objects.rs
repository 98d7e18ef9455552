//! Put, get and delete through the command line and raw HTTP, on a manually formed three-node cluster.

use crate::harness::{
    Cluster, Node, Request, assert_success, encode, json, run, stderr, stdout, wait_until,
};

#[test]
fn cli_puts_gets_deletes_locates_and_lists() {
    let cluster = Cluster::shared();
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };

    let put =
        assert_success(&n1.cli(&["put", "cli", "alice", "milk", "--content-type", "text/plain"]));
    assert!(put.starts_with("stored cli/alice: "), "{put}");
    let get = n2.cli(&["get", "cli", "alice"]);
    assert_eq!((get.status.code(), get.stdout.as_slice()), (Some(0), b"milk".as_slice()));

    let document = json(&n3.cli(&["get", "cli", "alice", "--json"]));
    assert_eq!(document["siblings"][0]["value"], "bWlsaw==");
    let context = document["context"].as_str().expect("a context").to_owned();
    let put = ["put", "cli", "alice", "-w", "3", "--context", &context, "milk, eggs"];
    assert_success(&n3.cli(&put));
    assert_eq!(n1.cli(&["get", "cli", "alice", "-r", "all"]).stdout, b"milk, eggs");

    let document = json(&n1.cli(&["locate", "cli", "alice", "--json"]));
    assert_eq!(document["primaries"].as_array().map(Vec::len), Some(3));
    // The token is an MD5 hash, so it has 32 hex digits.
    assert_eq!(document["token"].as_str().map(str::len), Some(32));

    assert_eq!(stdout(&n2.cli(&["keys", "cli"])), "alice\n");
    assert_success(&n2.cli(&["delete", "cli", "alice"]));
    let get = n1.cli(&["get", "cli", "alice"]);
    assert_eq!(get.status.code(), Some(4));
    assert!(
        stderr(&get).contains("error: cli/alice does not exist: it was deleted or has expired")
    );
    assert_eq!(n1.cli(&["get", "cli", "nobody"]).status.code(), Some(4));
    assert_eq!(stdout(&n2.cli(&["keys", "cli"])), "");
}

#[test]
fn raw_http_puts_gets_and_deletes_with_contexts() {
    let cluster = Cluster::shared();
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    let path = "/v1/kv/raw/alice";

    let not_found = n1.send(&Request::get(path));
    assert_eq!((not_found.status, not_found.header("stator-context")), (404, None));

    let put = Request::put(path, "milk").header("Content-Type", "text/plain");
    let put = n1.send(&put.header("Stator-Meta-Phone", "blue"));
    assert_eq!(put.status, 204);
    let replicas = put.header("stator-replicas").expect("a replicas header");
    assert!(replicas.contains("acked=") && replicas.contains("durable="), "{replicas}");

    let get = n2.send(&Request::get(path));
    assert_eq!((get.status, get.body.as_slice()), (200, b"milk".as_slice()));
    assert_eq!(get.header("content-type").as_deref(), Some("text/plain"));
    assert_eq!(get.header("stator-meta-phone").as_deref(), Some("blue"));
    let etag = get.header("etag").expect("a digest");
    assert_eq!(n2.send(&Request::get(path).header("If-None-Match", &etag)).status, 304);
    let head = n3.send(&Request::new("HEAD", path));
    assert_eq!((head.status, head.body.len()), (200, 0));

    let delete = n3.send(&Request::new("DELETE", path).context(&get));
    assert_eq!(delete.status, 204);
    let after_delete = n1.send(&Request::get(path));
    assert_eq!(after_delete.status, 404);
    let recreate = n1.send(&Request::put(path, "tea").context(&after_delete));
    assert_eq!(recreate.status, 204);
    assert_eq!(n2.send(&Request::get(path)).body, b"tea");
}

#[test]
fn values_round_trip_from_empty_to_max_size() {
    let cluster = Cluster::shared();
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    for size in [0, 1, 1 << 20, 8 << 20] {
        let value: Vec<u8> =
            (0..size).map(|index: u32| (index.wrapping_mul(31) >> 3) as u8).collect();
        // Use a long timeout: large values can be slow on a busy machine.
        let path = format!("/v1/kv/sizes/{size}?timeout=10s");
        let put = n1.send(&Request::put(&path, value.clone()));
        assert_eq!(put.status, 204, "{size}: {}", String::from_utf8_lossy(&put.body));
        let response = n2.send(&Request::get(&path));
        assert_eq!((response.status, response.body == value), (200, true), "{size} bytes by HTTP");

        let key = format!("cli-{size}");
        assert_success(
            &n3.cli_with_stdin(&["put", "sizes", &key, "-", "--timeout", "10s"], &value),
        );
        let output = n1.cli(&["get", "sizes", &key, "--timeout", "10s"]);
        assert!(
            output.status.success() && output.stdout == value,
            "{size} bytes by the command line"
        );
    }
}

#[test]
fn binary_key_works_in_every_encoding() {
    let cluster = Cluster::shared();
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    let key: Vec<u8> = (0..=255).collect();
    let hex = encode(&key).replace('%', "");

    let put = n1.send(&Request::put(format!("/v1/kv/odd/{}", encode(&key)), "by http"));
    assert_eq!(put.status, 204);
    let output = n2.cli(&["get", "odd", &hex, "--key-format", "hex"]);
    assert_eq!(output.stdout, b"by http", "{}", stderr(&output));

    let listing = stdout(&n3.cli(&["keys", "odd"]));
    let escaped_key = listing.strip_suffix('\n').expect("one line");
    let output = n1.cli(&["get", "odd", escaped_key, "--key-format", "percent"]);
    assert_eq!(output.stdout, b"by http", "{}", stderr(&output));

    // Dots and slashes are part of the key, not path segments.
    for key in ["../../x", "a//b", "./a", ".."] {
        assert_success(&n2.cli(&["put", "odd", key, key]));
    }
    for key in ["../../x", "a//b", "./a", ".."] {
        assert_eq!(n3.send(&Request::get(format!("/v1/kv/odd/{key}"))).body, key.as_bytes());
    }
}

#[test]
fn bucket_properties_can_be_set_and_read() {
    let cluster = Cluster::shared();
    let [n1, n2, _] = &cluster.nodes[..] else { panic!("three nodes") };
    assert_success(&n1.cli(&["bucket", "set", "configured", "w=2", "ttl=3600", "--json"]));
    let properties = wait_until("the change reaches the other node", || {
        let get = n2.cli(&["bucket", "get", "configured", "--json"]);
        let document: serde_json::Value = serde_json::from_slice(&get.stdout).ok()?;
        (document["ttl"] == 3600).then_some(document)
    });
    assert_eq!((properties["n"].as_u64(), properties["w"].as_u64()), (Some(3), Some(2)));
    let output = n1.cli(&["bucket", "set", "configured", "n=2"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("n=3"), "{}", stderr(&output));
}

fn curl(node: &Node, method: &str, target: &str) -> String {
    let mut command = std::process::Command::new("curl");
    let address = &node.http;
    command.args(["-s", "-o", "-", "-X", method, &format!("http://{address}{target}")]);
    assert_success(&run(command))
}

/// Like browsers, curl removes dot segments from a path.
#[test]
fn listed_keys_are_usable_in_curl_urls() {
    let (_dir, node) = &Node::standalone(&[]);
    assert_eq!(node.send(&Request::put("/v1/kv/other/x", "must stay")).status, 204);
    let keys = ["../other/x", "a/../b", "./c", "d/.", "..", ".", "a//b", "q?u=e#ry", "eu/mia"];
    for key in keys {
        let path = format!("/v1/kv/carts/{}", encode(key.as_bytes()));
        assert_eq!(node.send(&Request::put(path, key)).status, 204);
    }
    let lines = curl(node, "GET", "/v1/kv/carts");
    let listed_keys: Vec<String> = lines
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).expect("a line is JSON"))
        .map(|line| line["key"].as_str().expect("a key").to_owned())
        .collect();
    let mut values: Vec<String> =
        listed_keys.iter().map(|key| curl(node, "GET", &format!("/v1/kv/carts/{key}"))).collect();
    let mut expected = keys.map(str::to_owned);
    values.sort();
    expected.sort();
    assert_eq!(values, expected);
    // The command line sees the same keys.
    let mut cli_keys: Vec<String> =
        stdout(&node.cli(&["keys", "carts"])).lines().map(str::to_owned).collect();
    cli_keys.sort();
    assert_eq!(cli_keys, expected);
    for key in &listed_keys {
        curl(node, "DELETE", &format!("/v1/kv/carts/{key}"));
    }
    assert_eq!(curl(node, "GET", "/v1/kv/carts"), "");
    assert_eq!(curl(node, "GET", "/v1/kv/other/x"), "must stay");
}

#[test]
fn keys_and_values_may_start_with_dash() {
    let (_dir, node) = &Node::standalone(&[]);
    for (put, key, value) in [
        (&["put", "t", "oslo", "-5", "-w1"][..], "oslo", "-5"),
        (&["put", "t", "-oslo", "-7.5"], "-oslo", "-7.5"),
        (&["put", "--", "t", "--json", "--ttl"], "--json", "--ttl"),
    ] {
        assert_success(&node.cli(put));
        assert_eq!(stdout(&node.cli(&["get", "--", "t", key])), value, "{put:?}");
    }
    assert!(node.cli(&["delete", "t", "-oslo"]).status.success());
    assert_eq!(node.cli(&["get", "t", "-oslo"]).status.code(), Some(4));

    // A misspelled flag is an error, not a key or value.
    for args in [&["put", "t", "k", "--contxt=AA"][..], &["delete", "t", "--jsn"]] {
        let output = node.cli(args);
        assert_eq!(output.status.code(), Some(2), "{args:?}");
        assert!(stderr(&output).contains("similar argument"), "{}", stderr(&output));
    }
}
