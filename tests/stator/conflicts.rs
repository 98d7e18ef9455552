//! Concurrent writes: all are kept as siblings, and a put with their context resolves them.

use std::sync::Arc;

use stator_client::{Client, Context, Fetched, NewObject, ObjectName, Siblings};

use crate::harness::{Cluster, Node, Redis, Request, assert_success, stderr};
use crate::native::{self, long_timeout};

fn siblings_of(node: &Node, path: &str) -> Vec<String> {
    let response = node.send(&Request::get(path).header("Accept", "application/json"));
    assert_eq!(response.status, 300, "{}", String::from_utf8_lossy(&response.body));
    let document = response.json();
    let siblings = document["siblings"].as_array().expect("siblings");
    let mut values: Vec<String> =
        siblings.iter().map(|s| s["value"].as_str().expect("a value").to_owned()).collect();
    values.sort();
    values
}

#[test]
fn concurrent_writes_become_siblings_on_any_coordinator() {
    let cluster = Cluster::shared();
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    for (path, coordinator) in [("/v1/kv/coordinators/one", n1), ("/v1/kv/coordinators/two", n2)] {
        assert_eq!(n1.send(&Request::put(path, "milk")).status, 204);
        let current = n1.send(&Request::get(path));
        assert_eq!(n1.send(&Request::put(path, "eggs").context(&current)).status, 204);
        assert_eq!(coordinator.send(&Request::put(path, "tea").context(&current)).status, 204);
        // "eggs" and "tea" in base64.
        assert_eq!(siblings_of(n3, path), ["ZWdncw==", "dGVh"]);

        let conflict = n3.send(&Request::get(path));
        assert_eq!(conflict.status, 300);
        let content_type = conflict.header("content-type").expect("a type");
        assert!(content_type.starts_with("multipart/mixed"), "{content_type}");
        let merged = n2.send(&Request::put(path, "eggs, tea").context(&conflict));
        assert_eq!(merged.status, 204);
        let response = n1.send(&Request::get(path));
        assert_eq!((response.status, response.body.as_slice()), (200, b"eggs, tea".as_slice()));
    }
    let output = n1.cli(&["get", "coordinators", "one"]);
    assert_eq!(
        (output.status.code(), output.stdout.as_slice()),
        (Some(0), b"eggs, tea".as_slice())
    );
}

#[test]
fn cli_prints_siblings_and_exits_with_status_5() {
    let cluster = Cluster::shared();
    let n1 = &cluster.nodes[0];
    assert!(n1.cli(&["put", "printed", "alice", "eggs"]).status.success());
    assert!(n1.cli(&["put", "printed", "alice", "tea"]).status.success());
    let output = n1.cli(&["get", "printed", "alice"]);
    assert_eq!(output.status.code(), Some(5));
    let text = String::from_utf8(output.stdout).expect("text");
    assert!(text.contains("\neggs\n") && text.contains("\ntea\n"), "{text}");
    let context = text.trim_end().rsplit(' ').next().expect("it ends with the context");
    let merged = n1.cli(&["put", "printed", "alice", "both", "--context", context]);
    assert!(merged.status.success());
    assert_eq!(n1.cli(&["get", "printed", "alice"]).stdout, b"both");
}

/// In each round, `WRITERS` clients write concurrently through different nodes with the same context, which
/// is stale for all but the first. That context covers all earlier rounds, so under any interleaving only the
/// current round's writes remain as siblings.
#[test]
fn siblings_are_bounded_by_concurrent_writers() {
    const ROUNDS: usize = 125;
    const WRITERS: usize = 8;
    let cluster = Cluster::shared();
    let runtime = tokio::runtime::Runtime::new().expect("threads");
    runtime.block_on(async {
        let clients: Arc<Vec<Client>> = Arc::new(cluster.nodes.iter().map(Node::api).collect());
        for round in 0..ROUNDS {
            let context = read_values(&clients[round % 3]).await.0;
            let writers: Vec<_> = (0..WRITERS)
                .map(|writer| {
                    let (clients, context) = (clients.clone(), context.clone());
                    tokio::spawn(async move {
                        let client = &clients[writer % 3];
                        write(client, format!("{round}-{writer}"), context.as_ref()).await;
                    })
                })
                .collect();
            for writer in writers {
                writer.await.expect("the write is acknowledged");
            }
            let values = read_values(&clients[(round + 1) % 3]).await.1;
            assert!(values.len() <= WRITERS, "round {round}: {} siblings", values.len());
            let round_values: Vec<&String> =
                values.iter().filter(|value| value.starts_with(&format!("{round}-"))).collect();
            assert_eq!(round_values.len(), WRITERS, "round {round} lost a write: {values:?}");
        }
    });
}

const HOT_KEY: ObjectName<'static> = ObjectName { bucket: b"hot", key: b"key" };

async fn write(client: &Client, value: String, context: Option<&Context>) {
    let object = NewObject { value: value.into(), ..NewObject::default() };
    client.put(HOT_KEY, object, context, &long_timeout()).await.expect("acknowledged");
}

async fn read_values(client: &Client) -> (Option<Context>, Vec<String>) {
    let text = |value: &[u8]| String::from_utf8(value.to_vec()).expect("the tests write text");
    let response = client.get(HOT_KEY, &long_timeout()).await.expect("readable");
    match response {
        Fetched::NotFound { context } => (context, Vec::new()),
        Fetched::Object(object) => (object.head.context, vec![text(&object.value)]),
        Fetched::Siblings(Siblings { context, siblings }) => {
            (context, siblings.iter().map(|sibling| text(&sibling.value)).collect())
        }
    }
}

/// Runs a single-operation batch and returns the operation's result, which has its own line and chunk in the
/// response.
fn batch(node: &Node, operations: &str) -> serde_json::Value {
    let response = node.send(&Request::new("POST", "/v1/batch").body(operations));
    let text = String::from_utf8(response.body).expect("text");
    let line = text.lines().find(|line| line.starts_with("{\"index\":0")).expect("an outcome");
    serde_json::from_str(line).expect("JSON")
}

/// Asserts that every API returns a single value, rather than siblings.
fn assert_single_value(cluster: &Cluster, key: &str, value: &str, deletions: u64) {
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    let response = n1.send(&Request::get(format!("/v1/kv/single/{key}?r=3")));
    assert_eq!((response.status, response.body.as_slice()), (200, value.as_bytes()));
    let expected_header = (deletions > 0).then(|| format!("values=1; deletions={deletions}"));
    assert_eq!(response.header("stator-versions"), expected_header);

    let get = serde_json::json!([{ "op": "get", "bucket": "single", "key": key, "r": 3 }]);
    let outcome = batch(n2, &get.to_string());
    assert_eq!(outcome["status"], 200, "{outcome}");
    assert_eq!(outcome["versions"]["deletions"].as_u64().unwrap_or(0), deletions);

    let redis = Redis::connect(&n3.resp).call(&["STATOR.GET", "single", key, "R", "3"]);
    assert!(redis.ends_with(&format!(", {value}]")) && redis.matches(", ").count() == 1, "{redis}");

    let args = ["get", "single", key, "-r", "3"];
    for output in [n1.cli(&args), native::cli(n2, &args)] {
        assert_eq!(assert_success(&output), value);
    }
    let listing = n2.send(&Request::get("/v1/kv/single?include=live&r=3"));
    let name = format!("\"key\":\"{key}\"");
    assert!(String::from_utf8_lossy(&listing.body).contains(&name), "{listing:?}");
    let page = n3.send(&Request::get(format!("/console/key?bucket=single&key={key}&edit=yes")));
    assert!(!String::from_utf8_lossy(&page.body).contains("siblings: keep one"), "{page:?}");
}

/// Proxies and clients retry a PUT if its response is lost (RFC 9110, 9.2.2).
#[test]
fn retried_put_reads_as_single_value() {
    let cluster = Cluster::shared();
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    let path = "/v1/kv/single/repeated?w=3";
    assert_eq!(n1.send(&Request::put(path, "milk")).status, 204);
    let current = n1.send(&Request::get(path.replace("w=", "r=")));
    for node in [n1, n2, n3] {
        let put = Request::put(path, "eggs").context(&current).header("Stator-TTL", "3600");
        let put = node.send(&put);
        assert_eq!((put.status, put.header("stator-versions")), (204, None));
    }
    assert_single_value(cluster, "repeated", "eggs", 0);
    // Replicas still store all three siblings: duplicates are only hidden from readers.
    let stored = n1.send(&Request::get("/v1/replica/single/repeated")).json();
    assert_eq!(stored["state"]["siblings_count"], 3);

    // The context from a read covers the hidden duplicates too.
    let read = n2.send(&Request::get("/v1/kv/single/repeated?r=3"));
    assert_eq!(n2.send(&Request::put(path, "tea").context(&read)).status, 204);
    let stored = n2.send(&Request::get("/v1/replica/single/repeated")).json();
    assert_eq!(stored["state"]["siblings_count"], 1);
}

#[test]
fn blind_put_after_delete_is_readable() {
    let cluster = Cluster::shared();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    assert!(n1.cli(&["put", "single", "again", "first", "-w", "3"]).status.success());
    assert!(n2.cli(&["delete", "single", "again", "-w", "3"]).status.success());
    let put = n3.cli(&["put", "single", "again", "second", "-w", "3"]);
    assert!(put.status.success());
    assert!(stderr(&put).contains("note: a deletion"), "{}", stderr(&put));
    assert_single_value(cluster, "again", "second", 1);

    let export_dir = dir.path().join("exported");
    let export = n1.cli(&["export", "single", export_dir.to_str().expect("plain")]);
    assert_eq!(export.status.code(), Some(0), "{}", stderr(&export));
    assert_eq!(std::fs::read(export_dir.join("again")).expect("exported"), b"second");
}

#[test]
fn put_reports_resulting_siblings() {
    let cluster = Cluster::shared();
    let [n1, n2, _] = &cluster.nodes[..] else { panic!("three nodes") };
    let first = n1.send(&Request::put("/v1/kv/reported/two?w=3", "eggs"));
    assert_eq!((first.status, first.header("stator-versions")), (204, None));
    let second = n2.send(&Request::put("/v1/kv/reported/two?w=3", "tea"));
    assert_eq!(second.header("stator-versions").as_deref(), Some("values=2; deletions=0"));
    let third = ["put", "reported", "two", "milk", "-w", "3"];
    for (put, values) in
        [(n1.cli(&third), 3), (native::cli(n1, &["put", "reported", "two", "x"]), 4)]
    {
        let note = format!("note: the object now has {values}");
        assert!(stderr(&put).contains(&note), "{}", stderr(&put));
    }
    let outcome = batch(n1, r#"[{"op":"put","bucket":"reported","key":"two","text":"plum"}]"#);
    assert_eq!(outcome["versions"]["values"], 5, "{outcome}");
}

#[test]
fn size_limit_of_siblings_grows_with_max_siblings() {
    let (_dir, node) = Node::standalone(&[]);
    let put = |byte| {
        node.send(&Request::put("/v1/kv/files/big?timeout=10000", vec![byte; 7 << 20])).status
    };
    assert_eq!([0, 1, 2, 3, 4].map(put), [204, 204, 204, 204, 429]);
    assert_success(&node.cli(&["bucket", "set", "files", "max_siblings=200"]));
    assert_eq!(put(4), 204);
}
