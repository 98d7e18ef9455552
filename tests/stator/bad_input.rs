//! Invalid-input tests that need real nodes: forged contexts, impossible quorums, and numeric overflow.

use crate::harness::{Cluster, Node, Request, assert_success, stderr, stdout};

const SEEDED_PATH: &str = "/v1/kv/bucket/seeded";

#[test]
fn forged_contexts_and_impossible_quorums_write_nothing() {
    let cluster = Cluster::shared();
    let [n1, n2, _] = &cluster.nodes[..] else { panic!("three nodes") };
    assert_eq!(n1.send(&Request::put(SEEDED_PATH, "good")).status, 204);
    let context = n1.send(&Request::get(SEEDED_PATH)).header("stator-context").expect("a context");
    let middle = context.len() / 2;
    let letter = if &context[middle..=middle] == "A" { "B" } else { "A" };
    let contexts = [
        (SEEDED_PATH, "forged"),
        (SEEDED_PATH, "%%%"),
        (SEEDED_PATH, &format!("{}{letter}{}", &context[..middle], &context[middle + 1..])),
        (SEEDED_PATH, &context[..middle]),
        (SEEDED_PATH, &format!("{context}AAAA")),
        ("/v1/kv/bucket/other", &context),
        ("/v1/kv/other/seeded", &context),
    ];
    for (target, context) in contexts {
        let response = n1.send(&Request::put(target, "bad").header("Stator-Context", context));
        assert_eq!(response.status, 400, "{target}, {context}: {response:?}");
        assert_eq!(response.problem(), ("context-invalid".to_owned(), "refused".to_owned()));
    }
    for query in ["w=4", "w=0", "w=1&pw=2"] {
        let response = n1.send(&Request::put(format!("/v1/kv/bucket/new?{query}"), "bad"));
        assert_eq!(response.status, 422, "{query}: {response:?}");
        assert_eq!(response.problem(), ("impossible-quorum".to_owned(), "refused".to_owned()));
    }
    for node in [n1, n2] {
        assert_eq!(node.send(&Request::get(SEEDED_PATH)).body, b"good");
        let keys = node.cli(&["keys", "bucket", "--include", "live,tombstone,conflict"]);
        assert_eq!(stdout(&keys), "seeded\n");
        assert_eq!(stdout(&node.cli(&["keys", "other"])), "");
    }
}

#[test]
fn maximum_durations_and_sizes_do_not_panic() {
    const MAX: &str = "18446744073709551615";
    let (_data, node) = Node::standalone(&["--max-requests", MAX]);
    assert_success(&node.cli(&[
        "lock",
        "--ttl",
        MAX,
        "--wait",
        MAX,
        "strong.locks",
        "k",
        "--",
        "true",
    ]));
    assert_success(&node.cli(&["add", "likes", "k", "--timeout", MAX]));
    for (command, error) in [
        (&["get", "likes", "k", "--timeout", MAX][..], "timeout"),
        (&["bench", "--value-size", MAX], "at most 4 GiB"),
    ] {
        let output = node.cli(command);
        assert_eq!(output.status.code(), Some(2), "{command:?}: {}", stderr(&output));
        assert!(stderr(&output).contains(error), "{command:?}: {}", stderr(&output));
    }
}
