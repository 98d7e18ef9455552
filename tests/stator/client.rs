//! The Rust client over HTTP, against real nodes: load balancing, batches and cancellation.

mod certificates;
mod update;

use std::time::Duration;

use futures_util::FutureExt;
use stator_client::types::{Amount, Update};
use stator_client::{
    Change, Context, Fetched, NewObject, ObjectName, Outcome, RingClient, RingOptions,
};

use crate::harness::{Cluster, Node, Request, wait_until};
use crate::native::{long_timeout, runtime};

fn options(node: &Node) -> RingOptions {
    RingOptions::new(node.api().endpoint().clone())
}

#[test]
fn requests_spread_over_members_unless_pinned() {
    let (mut cluster, runtime) = (Cluster::three(), runtime());
    let seed = options(&cluster.nodes[0]);
    let (spread, pinned) = (RingClient::new(seed.clone()), RingClient::pinned(seed));
    let get = |client: &RingClient, bucket: &str| {
        let name = ObjectName { bucket: bucket.as_bytes(), key: b"key" };
        runtime.block_on(client.get(name, &long_timeout())).expect("a node responds");
    };
    let nodes_used = |bucket: &str| {
        let label = format!("stator_bucket_requests_total{{bucket=\"{bucket}\"");
        let pages = cluster.nodes.iter().map(|node| node.send(&Request::get("/metrics")).body);
        pages.filter(|page| String::from_utf8_lossy(page).contains(&label)).count()
    };
    for bucket in ["spread", "pinned"] {
        let put = Request::put(format!("/v1/kv/{bucket}/key?w=3"), "");
        assert_eq!(cluster.nodes[0].send(&put).status, 204);
    }
    wait_until("all nodes get requests", || {
        get(&spread, "spread");
        get(&pinned, "pinned");
        (nodes_used("spread") == 3).then_some(())
    });
    assert_eq!(nodes_used("pinned"), 1);
    cluster.nodes[0].kill();
    (0..6).for_each(|_| get(&spread, "spread"));
}

#[test]
fn node_refuses_writes_after_their_deadline() {
    let (_dir, node) = Node::standalone(&[]);
    let members = node.send(&Request::get("/v1/members"));
    let now: u64 = members.header("stator-time").expect("a time").parse().expect("a number");
    let send =
        |request: Request, deadline: &str| node.send(&request.header("Stator-Deadline", deadline));
    let batch = r#"[{"op": "put", "bucket": "b", "key": "k", "text": ""}]"#;
    let writes = || {
        [
            ("/v1/kv/b/plain", Request::put("/v1/kv/b/plain", "")),
            ("/v1/kv/b/set", Request::new("POST", "/v1/kv/b/set").body(r#"{"insert": ["a"]}"#)),
            ("/v1/kv/strong.b/k", Request::put("/v1/kv/strong.b/k", "")),
            ("/v1/kv/b/k", Request::new("POST", "/v1/batch").body(batch)),
        ]
    };
    for (path, write) in writes() {
        let refusal = send(write, &now.to_string());
        let text = String::from_utf8_lossy(&refusal.body);
        assert!(text.contains("/expired"), "{text}");
        assert!(refusal.header("stator-time").is_some());
        assert_eq!(send(Request::get(path), "0").status, 404, "{path}");
    }
    for (path, write) in writes() {
        send(write, &(now + 3_600_000).to_string());
        assert_eq!(node.send(&Request::get(path)).status, 200, "{path}");
    }
    assert_eq!(send(Request::put("/v1/kv/b/k", ""), "soon").status, 400);
    assert_eq!(send(Request::put("/v1/kv/b/k", ""), &u64::MAX.to_string()).status, 204);
}

#[test]
fn node_refuses_request_for_another_cluster() {
    let (_dir, node) = Node::standalone(&[]);
    let members = node.send(&Request::get("/v1/members")).json();
    let put =
        |cluster| node.send(&Request::put("/v1/kv/b/k", "").header("Stator-Cluster", cluster));
    let refusal = put("0");
    assert_eq!((refusal.status, &refusal.json()["outcome"]), (503, &"refused".into()));
    assert_eq!(node.send(&Request::get("/v1/kv/b/k")).status, 404);
    assert_eq!(put(members["cluster"].as_str().expect("an id")).status, 204);
}

#[test]
fn listing_shows_progress_while_it_skips_keys() {
    let (_dir, node) = Node::standalone(&[]);
    for key in 0..100 {
        assert_eq!(node.send(&Request::put(format!("/v1/kv/b/{key}"), "")).status, 204);
    }
    let listing = || Request::get("/v1/kv/b?order=key&include=tombstone&limit=1");
    let body = |request: Request| {
        wait_until("the index is built", || {
            Some(node.send(&request)).filter(|response| response.status == 200)
        })
        .body
    };
    // The bodies are in chunks.
    assert_eq!(body(listing()), b"0\r\n\r\n");
    assert!(body(listing().header("Stator-End-Mark", "true")).starts_with(b"1\r\n\n\r\n"));
}

#[tokio::test]
async fn batches_keep_values_and_report_each_result() {
    let (_dir, node) = Node::standalone(&[]);
    let (client, options) = (RingClient::new(options(&node)), long_timeout());
    let keys: Vec<Vec<u8>> =
        (0..1001_u16).map(|number| [&b"%/"[..], &number.to_be_bytes()].concat()).collect();
    let names: Vec<_> = keys.iter().map(|key| ObjectName { bucket: b"many", key }).collect();
    let meta = vec![("colour".to_owned(), "red".to_owned())];
    let put = |value: &[u8], ttl| {
        let (value, ttl) = (value.to_vec().into(), Some(ttl));
        Change::Put(NewObject { value, content_type: None, meta: meta.clone(), ttl })
    };
    let day = Duration::from_hours(24);
    let mut writes: Vec<_> = names.iter().map(|&name| (name, put(name.key, day), None)).collect();
    writes[0].1 = put(b"invalid", Duration::ZERO);
    writes.push((names[1], put(b"sibling", day), None));
    let mut written = client.write_many(&writes, &options).await;
    assert_eq!(written.remove(0).expect_err("no time to live").outcome(), Outcome::Refused);
    let written: Vec<_> = written.into_iter().collect::<Result<_, _>>().expect("they are written");
    assert_eq!(written[1].replicas.acked, 1);
    let delete = [(names[2], Change::Delete, written[1].context.as_ref())];
    client.write_many(&delete, &options).await.remove(0).expect("it is deleted");

    let fetched = client.get_many(&names, &options).await;
    assert_eq!(fetched.len(), names.len());
    for (index, fetched) in fetched.into_iter().enumerate() {
        match (index, fetched.expect("it is read")) {
            (0 | 2, Fetched::NotFound { .. }) => {}
            (1, Fetched::Siblings(conflict)) => assert_eq!(conflict.siblings.len(), 2),
            (3.., Fetched::Object(object)) => {
                assert_eq!((&*object.value, &object.head.meta), (names[index].key, &meta));
            }
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn malformed_operation_fails_alone_in_batch() {
    let (_dir, node) = Node::standalone(&[]);
    let name = |key| ObjectName { bucket: b"b", key };
    let put = |meta| Change::Put(NewObject { meta, ..NewObject::default() });
    let context = Context("?".to_owned());
    let writes = [
        (name(b""), put(Vec::new()), None),
        (name(b"context"), put(Vec::new()), Some(&context)),
        (name(b"meta"), put(vec![(String::new(), String::new())]), None),
        (name(b"valid"), put(Vec::new()), None),
    ];
    let results = RingClient::new(options(&node)).write_many(&writes, &long_timeout()).await;
    assert!(matches!(results[..], [Err(_), Err(_), Err(_), Ok(_)]), "{results:?}");
}

#[tokio::test]
async fn counter_errors_tell_whether_increment_was_applied() {
    let (_dir, node) = Node::standalone(&[]);
    let counter = RingClient::new(options(&node)).counter("b", "k");
    let mut writer = counter.writer();
    assert_eq!(writer.add(i64::MAX).await.expect("it fits"), i64::MAX);
    assert_eq!(writer.add(1).await.expect_err("an overflow").outcome(), Outcome::Refused);
    assert_eq!(writer.add(-5).await.expect("it fits"), i64::MAX - 5);

    let half = Update::add(Amount::parse(b"0.5").expect("a number"));
    counter.0.update(&half).await.expect("it fits");
    assert_eq!(counter.add(1).await.expect_err("a fraction").outcome(), Outcome::Indeterminate);
}

#[tokio::test]
async fn writer_counts_after_ids_are_used_up() {
    let (_dir, node) = Node::standalone(&[]);
    let counter = RingClient::new(options(&node)).counter("b", "k");
    for total in 1..=1_002 {
        assert_eq!(counter.writer().add(1).await.expect("it is counted"), total);
    }
}

#[test]
fn cancelled_acquisition_releases_lock() {
    const TTL: Duration = Duration::from_hours(24);
    let ((_dir, node), runtime) = (Node::standalone(&[]), runtime());
    let client = RingClient::new(options(&node));
    let jobs = client.strong("strong.jobs").with_timeout(Duration::from_mins(2));
    runtime.block_on(async { drop(jobs.lock("report", TTL).now_or_never()) });
    wait_until("the cancelled request takes the lock", || {
        let name = ObjectName { bucket: b"strong.jobs", key: b"report" };
        runtime.block_on(client.http().tokens(name)).ok().filter(|tokens| tokens.version > 0)
    });
    wait_until("the lock is free", || runtime.block_on(jobs.lock("report", TTL)).ok().flatten());
}
