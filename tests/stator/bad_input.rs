//! Bad input that needs real nodes: forged contexts, impossible quorums, and numbers that overflow.

use crate::harness::{Cluster, Node, Request, stderr, stdout, succeeds};

const SEEDED: &str = "/v1/kv/bucket/seeded";

#[test]
fn forged_contexts_and_impossible_quorums_are_refused_and_write_nothing() {
    let cluster = Cluster::three();
    let [n1, n2, _] = &cluster.nodes[..] else { panic!("three nodes") };
    assert_eq!(n1.send(&Request::put(SEEDED, "good")).status, 204);
    let context = n1.send(&Request::get(SEEDED)).header("stator-context").expect("a context");
    let middle = context.len() / 2;
    let letter = if &context[middle..=middle] == "A" { "B" } else { "A" };
    let contexts = [
        (SEEDED, "forged"),
        (SEEDED, "%%%"),
        (SEEDED, &format!("{}{letter}{}", &context[..middle], &context[middle + 1..])),
        (SEEDED, &context[..middle]),
        (SEEDED, &format!("{context}AAAA")),
        ("/v1/kv/bucket/other", &context),
        ("/v1/kv/other/seeded", &context),
    ];
    for (target, context) in contexts {
        let answer = n1.send(&Request::put(target, "bad").header("Stator-Context", context));
        assert_eq!(answer.status, 400, "{target}, {context}: {answer:?}");
        assert_eq!(answer.problem(), ("context-invalid".to_owned(), "refused".to_owned()));
    }
    for query in ["w=4", "w=0", "w=1&pw=2"] {
        let answer = n1.send(&Request::put(format!("/v1/kv/bucket/new?{query}"), "bad"));
        assert_eq!(answer.status, 422, "{query}: {answer:?}");
        assert_eq!(answer.problem(), ("impossible-quorum".to_owned(), "refused".to_owned()));
    }
    for node in [n1, n2] {
        assert_eq!(node.send(&Request::get(SEEDED)).body, b"good");
        let keys = node.cli(&["keys", "bucket", "--include", "live,tombstone,conflict"]);
        assert_eq!(stdout(&keys), "seeded\n");
        assert_eq!(stdout(&node.cli(&["keys", "other"])), "");
    }
}

#[test]
fn the_largest_times_and_sizes_cause_no_panic() {
    const MAX: &str = "18446744073709551615";
    let (_data, node) = Node::alone(&["--max-requests", MAX]);
    succeeds(&node.cli(&["lock", "--ttl", MAX, "--wait", MAX, "strong.locks", "k", "--", "true"]));
    succeeds(&node.cli(&["add", "likes", "k", "--timeout", MAX]));
    for (command, error) in [
        (&["get", "likes", "k", "--timeout", MAX][..], "timeout"),
        (&["bench", "--value-size", MAX], "at most 4 GiB"),
    ] {
        let output = node.cli(command);
        assert_eq!(output.status.code(), Some(2), "{command:?}: {}", stderr(&output));
        assert!(stderr(&output).contains(error), "{command:?}: {}", stderr(&output));
    }
}
