//! Strong keys on three real nodes: conditions, counters, locks and node failures.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::harness::{Cluster, Redis, Request, Response, json_lines, wait_until};

/// Generates a version 7 UUID, which encodes when the request was first sent.
fn idempotency_key() -> String {
    static COUNTER: AtomicU32 = AtomicU32::new(0);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis();
    let hex = format!("{now:012x}7000800000000{:07x}", COUNTER.fetch_add(1, Ordering::Relaxed));
    format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

fn version(response: &Response) -> u64 {
    let tag = response.header("etag").expect("a strong key has an entity tag");
    tag.trim_matches('"').parse().expect("it is the version")
}

#[test]
fn conditional_writes_check_version() {
    let cluster = Cluster::shared();
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    let path = "/v1/kv/strong.config/leader";
    let first = n1.send(&Request::put(path, "n1").header("If-None-Match", "*"));
    assert_eq!(first.status, 204, "{first:?}");
    let second = n2.send(&Request::put(path, "n2").header("If-None-Match", "*"));
    assert_eq!((second.status, second.problem().0.as_str()), (412, "condition-failed"));
    assert_eq!(second.json()["version"], version(&first));

    let get = n3.send(&Request::get(path));
    assert_eq!((get.status, get.body.as_slice()), (200, b"n1".as_slice()));
    assert_eq!(get.header("etag"), first.header("etag"));
    let tag = get.header("etag").expect("a version");
    assert_eq!(n1.send(&Request::get(path).header("If-None-Match", &tag)).status, 304);
    let update = n2.send(&Request::put(path, "n2").header("If-Match", tag.trim_matches('"')));
    assert_eq!(update.status, 204);
    assert!(version(&update) > version(&get));
    // An empty header, as from an unset shell variable, is rejected.
    let empty = n2.send(&Request::put(path, "x").header("If-Match", ""));
    assert_eq!((empty.status, empty.problem().0.as_str()), (400, "condition-invalid"));
    // A quoted star is rejected, because that condition would always hold.
    for (header, value) in [("If-None-Match", "\"*\""), ("If-Match", "abc")] {
        let response = n2.send(&Request::put(path, "x").header(header, value));
        assert_eq!((response.status, response.problem().0.as_str()), (400, "condition-invalid"));
    }
    // A context returned by a get also acts as a condition.
    let stale_put = n3.send(&Request::put(path, "n3").context(&get));
    assert_eq!((stale_put.status, stale_put.problem().0.as_str()), (412, "condition-failed"));
    let stale_delete = n3.send(&Request::new("DELETE", path).header("If-Match", &tag));
    assert_eq!(stale_delete.status, 412);
    assert_eq!(n1.send(&Request::get(path)).body, b"n2");
    let current = n1.send(&Request::get(path));
    assert_eq!(n2.send(&Request::new("DELETE", path).context(&current)).status, 204);
    assert_eq!(n3.send(&Request::get(path)).status, 404);
}

#[test]
fn expired_lock_fences_off_former_holder() {
    let cluster = Cluster::shared();
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    let (lock, data) = ("/v1/kv/strong.fenced/lock", "/v1/kv/strong.fenced/data");
    let acquire = |holder: &str| Request::put(lock, holder).header("If-None-Match", "*");
    let slow = n1.send(&acquire("slow"));
    assert_eq!(slow.status, 204);
    assert_eq!(n2.send(&acquire("next")).status, 412);
    assert_eq!(n1.send(&Request::new("POST", format!("{lock}?renew=1"))).status, 204);
    let next = wait_until("the lock expires", || {
        let response = n2.send(&acquire("next"));
        (response.status == 204).then_some(response)
    });
    let write = |token: u64| Request::put(data, "done").header("Stator-Fence", &token.to_string());
    assert_eq!(n3.send(&write(version(&next))).status, 204);
    let as_etag =
        Request::put(data, "done").header("Stator-Fence", &next.header("etag").expect("a tag"));
    assert_eq!(n3.send(&as_etag).status, 204);
    let response = n3.send(&write(version(&slow)));
    assert_eq!((response.status, response.problem().0.as_str()), (412, "condition-failed"));
}

/// Clients retry each increment with the same `Idempotency-Key` until it succeeds, so it is applied once.
#[test]
fn counter_is_exact_despite_node_failure() {
    const CLIENTS: usize = 4;
    const ADDS_PER_CLIENT: usize = 50;
    let mut cluster = Cluster::three();
    let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.http.clone()).collect();
    std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            let addresses = &addresses;
            scope.spawn(move || {
                for number in 0..ADDS_PER_CLIENT {
                    let add = Request::new("POST", "/v1/kv/strong.counters/visits?add=1");
                    let add = add.header("Idempotency-Key", &idempotency_key());
                    let mut index = client + number;
                    wait_until("the increment succeeds", || {
                        index += 1;
                        let response = add.try_send(&addresses[index % addresses.len()])?;
                        (response.status == 200).then_some(())
                    });
                }
            });
        }
        wait_until("counting has started", || {
            Request::get("/v1/kv/strong.counters/visits")
                .try_send(&addresses[0])
                .filter(|response| response.status == 200)
        });
        cluster.nodes[0].kill();
    });
    let total = wait_until("a majority answers", || {
        let response = Request::get("/v1/kv/strong.counters/visits").try_send(&addresses[1])?;
        (response.status == 200).then_some(response.body)
    });
    assert_eq!(String::from_utf8_lossy(&total), (CLIENTS * ADDS_PER_CLIENT).to_string());
}

#[test]
fn idempotency_key_cannot_be_reused() {
    let cluster = Cluster::shared();
    let path = "/v1/kv/strong.counters/paid";
    let key = idempotency_key();
    let send = |index: usize, request: Request| {
        let response = cluster.nodes[index].send(&request.header("Idempotency-Key", &key));
        (response.status, String::from_utf8_lossy(&response.body).into_owned())
    };
    let add = |amount: u32| Request::new("POST", format!("{path}?add={amount}"));
    assert_eq!(send(0, add(10)), (200, "10".to_owned()));
    assert_eq!(send(1, add(10)), (200, "10".to_owned()), "a retry has no effect");
    let others = [add(20), Request::new("DELETE", path), Request::put(path, "10")];
    for (index, other) in others.into_iter().enumerate() {
        let (status, body) = send(index, other);
        assert_eq!(status, 422, "{body}");
        assert!(body.contains("idempotency-key-reused"), "{body}");
    }
    assert_eq!(cluster.nodes[2].send(&Request::get(path)).body, b"10");

    let key = idempotency_key();
    let renew = |seconds: u32| {
        let request = Request::new("POST", format!("{path}?renew={seconds}"));
        cluster.nodes[0].send(&request.header("Idempotency-Key", &key)).status
    };
    assert_eq!([600, 600, 3600].map(renew), [204, 204, 422]);
}

#[test]
fn strong_databases_support_value_dependent_commands() {
    let cluster = Cluster::shared();
    let mut redis: Vec<Redis> =
        cluster.nodes.iter().map(|node| Redis::connect(&node.resp)).collect();
    for client in &mut redis {
        assert_eq!(client.command("SELECT 16"), "+OK");
    }
    for (index, (line, expected)) in [
        ("SET lock a NX PX 60000", "+OK"),
        ("SET lock b NX PX 60000", "nil"),
        ("SETNX lock c", ":0"),
        ("GET lock", "a"),
        ("SET lock a2 XX GET", "a"),
        ("SET none v XX", "nil"),
        ("GETDEL lock", "a2"),
        ("SETNX lock c", ":1"),
        ("GETSET lock d", "c"),
        ("DEL lock lock", ":1"),
        ("INCR n", ":1"),
        ("INCRBY n 41", ":42"),
        ("DECR n", ":41"),
        ("DECRBY n 1", ":40"),
        ("INCRBYFLOAT n 0.5", "40.5"),
        ("INCR n", "-ERR value is not an integer or out of range"),
        ("APPEND text abc", ":3"),
        ("APPEND text def", ":6"),
        ("SETRANGE text 2 XY", ":6"),
        ("GET text", "abXYef"),
        ("EXPIRE text 100 GT", ":0"),
        ("EXPIRE text 100 NX", ":1"),
        ("EXPIRE text 50 GT", ":0"),
        ("EXPIRE text 50 LT", ":1"),
        ("PERSIST text", ":1"),
        ("TTL text", ":-1"),
        ("EXPIRE text 0", ":1"),
        ("EXISTS text", ":0"),
        ("SET number 9223372036854775807", "+OK"),
        ("INCR number", "-ERR increment or decrement would overflow"),
    ]
    .into_iter()
    .enumerate()
    {
        let count = redis.len();
        assert_eq!(redis[index % count].command(line), expected, "{line}");
    }
    let response = cluster.nodes[2].send(&Request::get("/v1/kv/strong.redis.0/n"));
    assert_eq!(response.body, b"40.5");
}

#[test]
fn requests_fail_without_majority() {
    let mut cluster = Cluster::three();
    // Avoid keys whose proposer is n1: it would write before noticing the failures, making the put
    // indeterminate.
    let is_proposed_elsewhere = |key: &u32| {
        let placement =
            cluster.nodes[0].send(&Request::get(format!("/v1/locate/strong.config/{key}")));
        placement.json()["primaries"][0]["name"] != "n1"
    };
    let key = (0..100).find(is_proposed_elsewhere).expect("n1 is first owner of a third");
    let path = &format!("/v1/kv/strong.config/{key}");
    assert_eq!(cluster.nodes[0].send(&Request::put(path, "v")).status, 204);
    let path = &format!("{path}?timeout=2s");
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    wait_until("the loss is noticed", || {
        let response = cluster.nodes[0].send(&Request::put(path, "w"));
        assert_eq!(response.status, 503, "{response:?}");
        (response.problem().1 == "refused").then_some(())
    });
    assert_eq!(cluster.nodes[0].send(&Request::get(path)).status, 503);
    cluster.nodes[1].start(&[]);
    let value = wait_until("a majority is back", || {
        let response = cluster.nodes[0].send(&Request::get(path));
        (response.status == 200).then_some(response.body)
    });
    assert!(value == b"v" || value == b"w", "{value:?}");
}

#[test]
fn requests_that_version_0_1_accepted_still_work() {
    let node = &Cluster::shared().nodes[0];
    for query in ["w=2", "r=1&dw=all"] {
        assert_eq!(node.send(&Request::put("/v1/kv/strong.released/key", "v")).status, 204);
        let delete = Request::new("DELETE", format!("/v1/kv/strong.released/key?{query}"));
        assert_eq!(node.send(&delete).status, 204);
        assert_eq!(node.send(&Request::get("/v1/kv/strong.released/key")).status, 404);
    }
    let reply = Redis::connect(&node.resp).command(&format!("SCRIPT EXISTS{}", " a".repeat(2_000)));
    assert_eq!(reply.matches(":0").count(), 2_000);
}

#[test]
fn puts_of_a_batch_have_their_own_conditions() {
    let node = &Cluster::shared().nodes[0];
    let put = |text: &str, version: u64, fence: u64| {
        serde_json::json!({
            "op": "put", "bucket": "strong.batches", "key": "k",
            "text": text, "if_version": version, "fence": fence,
        })
    };
    let send = |puts: [serde_json::Value; 2]| {
        let body = puts.map(|put| put.to_string()).join("\n");
        let batch =
            Request::new("POST", "/v1/batch").header("Content-Type", "application/x-ndjson");
        let results = json_lines(&node.send(&batch.body(body)));
        [0, 1].map(|index| results[index]["status"].as_u64().expect("a status"))
    };
    let get = || node.send(&Request::get("/v1/kv/strong.batches/k"));
    assert_eq!(send([put("first", 0, 5), put("second", 0, 5)]), [204, 412]);
    let current = version(&get());
    assert_eq!(send([put("fenced", current, 4), put("third", current, 6)]), [412, 204]);
    assert_eq!(get().body, b"third");
}
