//! Limits count what clients see: a listing is one request, and a batch is admitted or refused as a whole.

use crate::harness::{Node, Redis, Request, succeeds, until};

fn pairs(count: usize, value: &str) -> String {
    (0..count).map(|number| format!("k{number} {value}")).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_request_with_many_operations_counts_once() {
    let (_dir, node) = Node::alone(&[]);
    let mut client = Redis::connect(&node.resp);
    assert_eq!(client.say(&format!("MSET {}", pairs(5, "v"))), "+OK");
    succeeds(&node.cli(&["bucket", "set", "redis.0", "requests_per_second=1"]));
    let mut admitted = |line: &str| {
        until("the command is admitted", || {
            Some(client.say(line)).filter(|reply| !reply.starts_with("-TRYAGAIN"))
        })
    };
    assert_eq!(admitted("DBSIZE"), ":5");
    assert_eq!(admitted(&format!("HSET h {}", pairs(300, "v"))), ":300");
    let listing = until("the listing is admitted", || {
        Some(node.send(&Request::new("GET", "/v1/kv/redis.0")))
            .filter(|answer| answer.status != 429)
    });
    assert_eq!(
        (listing.status, String::from_utf8_lossy(&listing.body).matches(r#""cursor""#).count()),
        (200, 6)
    );
    assert_eq!(admitted("FLUSHDB"), "+OK");
}

#[test]
fn a_batch_counts_each_key_and_is_never_cut_in_half() {
    let (_dir, node) = Node::alone(&[]);
    let mut client = Redis::connect(&node.resp);
    succeeds(&node.cli(&["bucket", "set", "redis.0", "max_object_bytes=10"]));
    until("the limit applies", || {
        client.say("SET large 12345678901").starts_with("-ERR").then_some(())
    });
    for line in ["MSET a v z 12345678901", "HSET a a v z 12345678901"] {
        assert!(
            client.say(line).starts_with("-ERR the bucket redis.0 is limited to values"),
            "{line}"
        );
        assert_eq!(client.say("EXISTS a"), ":0");
    }

    succeeds(&node.cli(&["bucket", "set", "redis.0", "requests_per_second=1"]));
    // One batch uses up the next quarter of an hour.
    until("the limit applies", || {
        let reply = client.say(&format!("MSET {}", pairs(900, "v")));
        assert!(reply == "+OK" || reply.starts_with("-TRYAGAIN"), "{reply}");
        let seconds = reply.rsplit(' ').nth(1).and_then(|seconds| seconds.parse::<u32>().ok());
        seconds.filter(|seconds| *seconds > 100)
    });
    assert_eq!([client.say("MULTI"), client.say("SET a v")], ["+OK", "+QUEUED"]);
    assert!(client.say("EXEC").starts_with("-TRYAGAIN"));
    let puts = r#"[{"op":"put","key":"a","text":"v"},{"op":"put","bucket":"redis.0","key":"a","text":"v"}]"#;
    let refused = node.send(&Request::new("POST", "/v1/batch").body(puts));
    assert_eq!((refused.status, refused.problem().0.as_str()), (429, "too-fast"));
    assert_eq!(node.send(&Request::new("GET", "/v1/kv/default/a")).status, 404);

    succeeds(&node.cli(&["bucket", "set", "redis.0", "requests_per_second=none"]));
    assert_eq!(client.say("EXISTS a k0 k899"), ":2");
}

#[test]
fn keys_with_empty_values_fill_a_bucket() {
    let (_dir, node) = Node::alone(&[]);
    succeeds(&node.cli(&["bucket", "set", "names", "max_bytes=4KiB"]));
    let mut count = 0;
    let full = until("the bucket is full", || {
        count += 1;
        Some(node.send(&Request::put(format!("/v1/kv/names/{count:01000}"), "")))
            .filter(|answer| answer.status >= 300)
    });
    assert_eq!((full.status, full.problem().0.as_str()), (429, "bucket-full"));
}

#[test]
fn a_strong_set_in_a_full_bucket_can_shrink() {
    let (_dir, node) = Node::alone(&[]);
    let mut client = Redis::connect(&node.resp);
    assert_eq!(
        [client.say("SELECT 16"), client.say(&format!("SADD s {}", pairs(300, "v")))],
        ["+OK", ":301"]
    );
    succeeds(&node.cli(&["bucket", "set", "strong.redis.0", "max_bytes=1KiB"]));
    until("the bucket is full", || client.say("SET other v").starts_with("-OOM").then_some(()));
    assert!(client.say("SADD s more").starts_with("-OOM"));
    assert_eq!(client.say("SREM s v"), ":1");
}

#[test]
fn the_command_that_lists_keys_waits_for_a_limit() {
    let (_dir, node) = Node::alone(&[]);
    assert_eq!(Redis::connect(&node.resp).say(&format!("MSET {}", pairs(3500, "v"))), "+OK");
    succeeds(&node.cli(&["bucket", "set", "redis.0", "requests_per_second=1"]));
    let listed = node.cli(&["keys", "redis.0"]);
    succeeds(&listed);
    assert_eq!(String::from_utf8_lossy(&listed.stdout).lines().count(), 3500);
}

#[test]
fn a_limited_deletion_by_prefix_reports_progress_while_it_waits() {
    let (_dir, node) = Node::alone(&[]);
    assert_eq!(Redis::connect(&node.resp).say(&format!("MSET {}", pairs(6, "v"))), "+OK");
    succeeds(&node.cli(&["bucket", "set", "redis.0", "requests_per_second=1"]));
    let send = |method, path: &str| node.send(&Request::new(method, path));
    until("the limit applies", || (send("GET", "/v1/kv/redis.0/k0").status == 429).then_some(()));
    let deletion = until("the deletion is admitted", || {
        Some(send("DELETE", "/v1/kv/redis.0?prefix=k")).filter(|answer| answer.status != 429)
    });
    let progress = String::from_utf8_lossy(&deletion.body);
    let reports = |count| progress.contains(&format!(r#""deleted":{count}"#));
    assert!((1..6).any(reports) && reports(6), "{progress}");
}
