//! Strong keys of three real nodes: conditions, counters, locks, and what a death leaves of them.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::harness::{Answer, Cluster, Redis, Request, undisturbed, until};

/// A version 7 UUID, which says when the request was first sent.
fn once() -> String {
    static DRAWN: AtomicU32 = AtomicU32::new(0);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis();
    let hex = format!("{now:012x}7000800000000{:07x}", DRAWN.fetch_add(1, Ordering::Relaxed));
    format!("{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

fn version(answer: &Answer) -> u64 {
    let tag = answer.header("etag").expect("a strong key has an entity tag");
    tag.trim_matches('"').parse().expect("it is the version")
}

#[test]
fn conditions_decide_which_write_counts() {
    undisturbed(|| {
        let cluster = Cluster::three();
        let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
        let path = "/v1/kv/strong.config/leader";
        let first = n1.send(&Request::put(path, "n1").header("If-None-Match", "*"));
        assert_eq!(first.status, 204, "{first:?}");
        let second = n2.send(&Request::put(path, "n2").header("If-None-Match", "*"));
        assert_eq!((second.status, second.problem().0.as_str()), (412, "condition-failed"));
        assert_eq!(second.json()["version"], version(&first));

        let got = n3.send(&Request::get(path));
        assert_eq!((got.status, got.body.as_slice()), (200, b"n1".as_slice()));
        assert_eq!(got.header("etag"), first.header("etag"));
        let tag = got.header("etag").expect("a version");
        assert_eq!(n1.send(&Request::get(path).header("If-None-Match", &tag)).status, 304);
        let replaced = n2.send(&Request::put(path, "n2").header("If-Match", tag.trim_matches('"')));
        assert_eq!(replaced.status, 204);
        assert!(version(&replaced) > version(&got));
        // A script's variable may have been empty.
        let empty = n2.send(&Request::put(path, "x").header("If-Match", ""));
        assert_eq!((empty.status, empty.problem().0.as_str()), (400, "condition-invalid"));
        // With a star in quotes, the condition would always hold.
        for (header, value) in [("If-None-Match", "\"*\""), ("If-Match", "abc")] {
            let mistyped = n2.send(&Request::put(path, "x").header(header, value));
            assert_eq!(
                (mistyped.status, mistyped.problem().0.as_str()),
                (400, "condition-invalid")
            );
        }
        // The context of a get is a condition as well.
        let late = n3.send(&Request::put(path, "n3").context(&got));
        assert_eq!((late.status, late.problem().0.as_str()), (412, "condition-failed"));
        let stale = n3.send(&Request::new("DELETE", path).header("If-Match", &tag));
        assert_eq!(stale.status, 412);
        assert_eq!(n1.send(&Request::get(path)).body, b"n2");
        let merged = n1.send(&Request::get(path));
        assert_eq!(n2.send(&Request::new("DELETE", path).context(&merged)).status, 204);
        assert_eq!(n3.send(&Request::get(path)).status, 404);
    });
}

#[test]
fn a_lock_that_expired_fences_its_former_holder_off() {
    undisturbed(|| {
        let cluster = Cluster::three();
        let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
        let (lock, data) = ("/v1/kv/strong.jobs/lock", "/v1/kv/strong.jobs/data");
        let take = |holder: &str| {
            let take = Request::put(lock, holder).header("If-None-Match", "*");
            take.header("Stator-TTL", "1")
        };
        let slow = n1.send(&take("slow"));
        assert_eq!(slow.status, 204);
        assert_eq!(n2.send(&take("next")).status, 412);
        let next = until("the lock expires", || {
            let taken = n2.send(&take("next"));
            (taken.status == 204).then_some(taken)
        });
        let write =
            |token: u64| Request::put(data, "done").header("Stator-Fence", &token.to_string());
        assert_eq!(n3.send(&write(version(&next))).status, 204);
        let as_etag =
            Request::put(data, "done").header("Stator-Fence", &next.header("etag").expect("a tag"));
        assert_eq!(n3.send(&as_etag).status, 204);
        let fenced = n3.send(&write(version(&slow)));
        assert_eq!((fenced.status, fenced.problem().0.as_str()), (412, "condition-failed"));
    });
}

/// Clients repeat an addition with the same `Idempotency-Key` until somebody answers, so each counts once.
#[test]
fn a_counter_is_exact_although_a_node_dies() {
    const CLIENTS: usize = 4;
    const EACH: usize = 50;
    let mut cluster = Cluster::three();
    let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.http.clone()).collect();
    std::thread::scope(|scope| {
        for client in 0..CLIENTS {
            let addresses = &addresses;
            scope.spawn(move || {
                for number in 0..EACH {
                    let add = Request::new("POST", "/v1/kv/strong.counters/visits?add=1");
                    let add = add.header("Idempotency-Key", &once());
                    let mut at = client + number;
                    until("somebody answers", || {
                        at += 1;
                        let answer = add.try_send(&addresses[at % addresses.len()])?;
                        (answer.status == 200).then_some(())
                    });
                }
            });
        }
        std::thread::sleep(Duration::from_millis(100));
        cluster.nodes[0].kill();
    });
    let total = until("a majority answers", || {
        let got = Request::get("/v1/kv/strong.counters/visits").try_send(&addresses[1])?;
        (got.status == 200).then_some(got.body)
    });
    assert_eq!(String::from_utf8_lossy(&total), (CLIENTS * EACH).to_string());
}

#[test]
fn an_idempotency_key_belongs_to_one_request() {
    undisturbed(|| {
        let cluster = Cluster::three();
        let path = "/v1/kv/strong.counters/paid";
        let key = once();
        let send = |at: usize, request: Request| {
            let answer = cluster.nodes[at].send(&request.header("Idempotency-Key", &key));
            (answer.status, String::from_utf8_lossy(&answer.body).into_owned())
        };
        let add = |sum: u32| Request::new("POST", format!("{path}?add={sum}"));
        assert_eq!(send(0, add(10)), (200, "10".to_owned()));
        assert_eq!(send(1, add(10)), (200, "10".to_owned()), "it is repeated");
        let others = [add(20), Request::new("DELETE", path), Request::put(path, "10")];
        for (at, other) in others.into_iter().enumerate() {
            let (status, body) = send(at, other);
            assert_eq!(status, 422, "{body}");
            assert!(body.contains("idempotency-key-reused"), "{body}");
        }
        assert_eq!(cluster.nodes[2].send(&Request::get(path)).body, b"10");

        let key = once();
        let renew = |seconds: u32| {
            let request = Request::new("POST", format!("{path}?renew={seconds}"));
            cluster.nodes[0].send(&request.header("Idempotency-Key", &key)).status
        };
        assert_eq!([600, 600, 3600].map(renew), [204, 204, 422]);
    });
}

#[test]
fn commands_of_strong_databases_depend_on_the_value() {
    undisturbed(|| {
        let cluster = Cluster::three();
        let mut redis: Vec<Redis> =
            cluster.nodes.iter().map(|node| Redis::connect(&node.resp)).collect();
        for client in &mut redis {
            assert_eq!(client.say("SELECT 16"), "+OK");
        }
        for (at, (line, expected)) in [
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
            assert_eq!(redis[at % count].say(line), expected, "{line}");
        }
        let over_http = cluster.nodes[2].send(&Request::get("/v1/kv/strong.redis.0/n"));
        assert_eq!(over_http.body, b"40.5");
    });
}

#[test]
fn without_a_majority_nothing_is_decided() {
    let mut cluster = Cluster::three();
    // The key's proposer would write before it has noticed the loss, which leaves that put in doubt.
    let is_proposed_elsewhere = |key: &u32| {
        let place = cluster.nodes[0].send(&Request::get(format!("/v1/locate/strong.config/{key}")));
        place.json()["primaries"][0]["name"] != "n1"
    };
    let key = (0..100).find(is_proposed_elsewhere).expect("n1 is first owner of a third");
    let path = &format!("/v1/kv/strong.config/{key}?timeout=2s");
    assert_eq!(cluster.nodes[0].send(&Request::put(path, "v")).status, 204);
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    until("the loss is noticed", || {
        let refused = cluster.nodes[0].send(&Request::put(path, "w"));
        assert_eq!(refused.status, 503, "{refused:?}");
        (refused.problem().1 == "refused").then_some(())
    });
    assert_eq!(cluster.nodes[0].send(&Request::get(path)).status, 503);
    cluster.nodes[1].start(&[]);
    let got = until("a majority is back", || {
        let got = cluster.nodes[0].send(&Request::get(path));
        (got.status == 200).then_some(got.body)
    });
    assert!(got == b"v" || got == b"w", "{got:?}");
}
