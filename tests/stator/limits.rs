//! Limits apply to whole client requests: a listing counts as one request, and a batch is admitted or refused
//! atomically.

use crate::harness::{Cluster, Node, Redis, Request, assert_success, wait_until};

fn pairs(count: usize, value: &str) -> String {
    (0..count).map(|number| format!("k{number} {value}")).collect::<Vec<_>>().join(" ")
}

#[test]
fn multi_operation_request_counts_once() {
    let (_dir, node) = Node::standalone(&[]);
    let mut client = Redis::connect(&node.resp);
    assert_eq!(client.command(&format!("MSET {}", pairs(5, "v"))), "+OK");
    assert_success(&node.cli(&["bucket", "set", "redis.0", "requests_per_second=1"]));
    let mut run_until_admitted = |line: &str| {
        wait_until("the command is admitted", || {
            Some(client.command(line)).filter(|reply| !reply.starts_with("-TRYAGAIN"))
        })
    };
    assert_eq!(run_until_admitted("DBSIZE"), ":5");
    assert_eq!(run_until_admitted(&format!("HSET h {}", pairs(300, "v"))), ":300");
    let listing = wait_until("the listing is admitted", || {
        Some(node.send(&Request::new("GET", "/v1/kv/redis.0")))
            .filter(|response| response.status != 429)
    });
    assert_eq!(
        (listing.status, String::from_utf8_lossy(&listing.body).matches(r#""cursor""#).count()),
        (200, 6)
    );
    assert_eq!(run_until_admitted("FLUSHDB"), "+OK");
}

#[test]
fn batch_counts_each_key_and_is_admitted_atomically() {
    let (_dir, node) = Node::standalone(&[]);
    let mut client = Redis::connect(&node.resp);
    assert_success(&node.cli(&["bucket", "set", "redis.0", "max_object_bytes=10"]));
    wait_until("the limit applies", || {
        client.command("SET large 12345678901").starts_with("-ERR").then_some(())
    });
    for line in ["MSET a v z 12345678901", "HSET a a v z 12345678901"] {
        assert!(
            client.command(line).starts_with("-ERR the bucket redis.0 is limited to values"),
            "{line}"
        );
        assert_eq!(client.command("EXISTS a"), ":0");
    }

    assert_success(&node.cli(&["bucket", "set", "redis.0", "requests_per_second=1"]));
    // One batch uses up the quota for the next 15 minutes.
    wait_until("the limit applies", || {
        let reply = client.command(&format!("MSET {}", pairs(900, "v")));
        assert!(reply == "+OK" || reply.starts_with("-TRYAGAIN"), "{reply}");
        let seconds = reply.rsplit(' ').nth(1).and_then(|seconds| seconds.parse::<u32>().ok());
        seconds.filter(|seconds| *seconds > 100)
    });
    assert_eq!([client.command("MULTI"), client.command("SET a v")], ["+OK", "+QUEUED"]);
    assert!(client.command("EXEC").starts_with("-TRYAGAIN"));
    let puts = r#"[{"op":"put","key":"a","text":"v"},{"op":"put","bucket":"redis.0","key":"a","text":"v"}]"#;
    let response = node.send(&Request::new("POST", "/v1/batch").body(puts));
    assert_eq!((response.status, response.problem().0.as_str()), (429, "too-fast"));
    assert_eq!(node.send(&Request::new("GET", "/v1/kv/default/a")).status, 404);

    assert_success(&node.cli(&["bucket", "set", "redis.0", "requests_per_second=none"]));
    assert_eq!(client.command("EXISTS a k0 k899"), ":2");
}

#[test]
fn key_bytes_count_towards_bucket_limit() {
    let (_dir, node) = Node::standalone(&[]);
    assert_success(&node.cli(&["bucket", "set", "names", "max_bytes=4KiB"]));
    let mut count = 0;
    let response = wait_until("the bucket is full", || {
        count += 1;
        Some(node.send(&Request::put(format!("/v1/kv/names/{count:01000}"), "")))
            .filter(|response| response.status >= 300)
    });
    assert_eq!((response.status, response.problem().0.as_str()), (429, "bucket-full"));
}

#[test]
fn strong_set_can_shrink_in_full_bucket() {
    let (_dir, node) = Node::standalone(&[]);
    let mut client = Redis::connect(&node.resp);
    assert_eq!(
        [client.command("SELECT 16"), client.command(&format!("SADD s {}", pairs(300, "v")))],
        ["+OK", ":301"]
    );
    assert_success(&node.cli(&["bucket", "set", "strong.redis.0", "max_bytes=1KiB"]));
    wait_until("the bucket is full", || {
        client.command("SET other v").starts_with("-OOM").then_some(())
    });
    assert!(client.command("SADD s more").starts_with("-OOM"));
    assert_eq!(client.command("SREM s v"), ":1");
}

#[test]
fn keys_command_waits_out_rate_limit() {
    let (_dir, node) = Node::standalone(&[]);
    assert_eq!(Redis::connect(&node.resp).command(&format!("MSET {}", pairs(3500, "v"))), "+OK");
    assert_success(&node.cli(&["bucket", "set", "redis.0", "requests_per_second=1"]));
    let output = node.cli(&["keys", "redis.0"]);
    assert_success(&output);
    assert_eq!(String::from_utf8_lossy(&output.stdout).lines().count(), 3500);
}

#[test]
fn rate_limited_prefix_delete_reports_progress() {
    let (_dir, node) = Node::standalone(&[]);
    assert_eq!(Redis::connect(&node.resp).command(&format!("MSET {}", pairs(6, "v"))), "+OK");
    assert_success(&node.cli(&["bucket", "set", "redis.0", "requests_per_second=1"]));
    let send = |method, path: &str| node.send(&Request::new(method, path));
    wait_until("the limit applies", || {
        (send("GET", "/v1/kv/redis.0/k0").status == 429).then_some(())
    });
    let deletion = wait_until("the deletion is admitted", || {
        Some(send("DELETE", "/v1/kv/redis.0?prefix=k")).filter(|response| response.status != 429)
    });
    let progress = String::from_utf8_lossy(&deletion.body);
    let reports = |count| progress.contains(&format!(r#""deleted":{count}"#));
    assert!((1..6).any(reports) && reports(6), "{progress}");
}

#[test]
fn slow_prefix_delete_spares_later_write() {
    let (_dir, node) = Node::standalone(&[]);
    let mut redis = Redis::connect(&node.resp);
    assert_eq!(redis.command(&format!("MSET {} kz old", pairs(500, "v"))), "+OK");
    let set_limit = |limit| assert_success(&node.cli(&["bucket", "set", "redis.0", limit]));
    set_limit("requests_per_second=2");
    let send = |request: Request| {
        wait_until("the request is admitted", || {
            Some(node.send(&request)).filter(|response| response.status != 429)
        })
    };
    let get = |key| Request::get(format!("/v1/kv/redis.0/{key}"));
    wait_until("the limit applies", || (node.send(&get("k0")).status == 429).then_some(()));
    // Longer than the allowed clock skew, and than the life of a listed page.
    let pause = || std::thread::sleep(std::time::Duration::from_millis(1_200));
    std::thread::scope(|scope| {
        let deletion = scope.spawn(|| send(Request::new("DELETE", "/v1/kv/redis.0?prefix=k")));
        wait_until("the deletion has begun", || (send(get("k0")).status == 404).then_some(()));
        pause();
        assert_eq!(send(Request::put("/v1/kv/redis.0/kz", "new")).status, 204);
        pause();
        set_limit("requests_per_second=100000");
        let progress = String::from_utf8(deletion.join().expect("it ends").body).expect("JSON");
        assert!(progress.contains(r#""deleted":500,"spared":1,"done":true"#), "{progress}");
    });
    assert_eq!(redis.command("KEYS *"), "[kz]");
}

#[test]
fn too_many_sources_and_too_many_members_of_a_long_key_are_refused() {
    let mut redis = Redis::connect(&Cluster::shared().nodes[0].resp);
    let names: Vec<String> = (0..5000).map(|number| format!("source{number}")).collect();
    let names = names.join(" ");
    for command in ["SUNION", "SDIFFSTORE target", "ZUNIONSTORE target 5000", "PFCOUNT"] {
        let reply = redis.command(&format!("{command} {names}"));
        assert!(reply.contains("at most 4096 keys"), "{reply}");
    }
    let key = "k".repeat(60_000);
    let reply = redis.command(&format!("SADD {key} {names}"));
    assert!(reply.starts_with('-'), "{reply}");
    assert_eq!(redis.command(&format!("SADD {key} a b")), ":2");
    assert_eq!(redis.command(&format!("SCARD {key}")), ":2");
    assert_eq!(redis.command(&format!("DEL {key}")), ":1");
}
