//! A node's estimates of read staleness.

use std::time::Duration;

use serde_json::{Value, json};
use stator_core::identity::NodeId;
use stator_core::protocol::status::{NodeStatus, ShardStatus};
use stator_core::staleness::{DelayHistogram, ReplicaDelays, WriteDelays};

use crate::client::Api;
use crate::fake::Fake;

/// The status of a node with 1 ms syncs and two peers, each 10 ms away.
fn status_with_delays() -> NodeStatus {
    let constant = |micros| {
        let mut delays = DelayHistogram::default();
        (0..50).for_each(|_| delays.record(Duration::from_micros(micros)));
        delays
    };
    let peer = ReplicaDelays { round_trips: constant(20_000), syncs: constant(1000) };
    let replicas = [2, 3].map(|id| (NodeId::new(id), peer.clone())).into();
    let writes = WriteDelays { own_syncs: constant(1000), replicas };
    NodeStatus::from_shards(1, [ShardStatus { writes, ..ShardStatus::default() }])
}

fn probabilities(estimate: &Value) -> Vec<(f64, f64)> {
    let steps = estimate["stale"].as_array().expect("a list").iter();
    let parse = |step: &Value| Some((step["after_ms"].as_f64()?, step["probability"].as_f64()?));
    steps.map(|step| parse(step).expect("a step")).collect()
}

#[tokio::test]
async fn no_estimates_without_samples() {
    let api = Api::open(Fake::new()).await;
    let response = api.get("/v1/cluster/staleness").await;
    assert_eq!(response.status, 200);
    let document = response.json();
    assert_eq!((&document["estimates"], &document["own_sync"]), (&json!([]), &Value::Null));
    assert_eq!((&document["node"], &document["watched_puts"]), (&json!("n1"), &json!(0)));
    let metrics = String::from_utf8(api.get("/metrics").await.body).expect("text");
    assert!(metrics.contains("stator_staleness_watched_puts 0"), "{metrics}");
    assert!(!metrics.contains("stator_staleness_probability{"), "{metrics}");
}

#[tokio::test]
async fn estimates_follow_sampled_delays() {
    let fake = Fake::new();
    fake.set_status(status_with_delays());
    let api = Api::open(fake.clone()).await;
    let document = api.get("/v1/cluster/staleness?n=3&r=1&w=1").await.json();
    assert_eq!(document["watched_puts"], 50);
    let sync = document["own_sync"]["p50_ms"].as_f64().expect("a time");
    assert!((0.8..1.25).contains(&sync), "{document}");
    assert_eq!(document["replicas"].as_array().map(Vec::len), Some(2));
    let estimate = &document["estimates"][0];
    assert_eq!(
        (&estimate["r"], &estimate["w"], &estimate["dw"]),
        (&json!(1), &json!(1), &json!(1))
    );
    // A write is acknowledged after 1 ms, and reaches the peers after 10 ms.
    for (after, probability) in probabilities(estimate) {
        match after {
            ..6.0 => assert!(probability > 0.95, "{after}: {probability}"),
            ..12.0 => {}
            _ => assert!(probability < 0.001, "{after}: {probability}"),
        }
    }
    let visible_after_ms = estimate["seen_by_999_per_mille_ms"].as_f64().expect("a time");
    assert!((8.0..14.0).contains(&visible_after_ms), "{visible_after_ms}");
    // The caller can choose the delays.
    let url = "/v1/cluster/staleness?n=3&r=1&w=1&after_ms=2.5,13";
    let custom = api.get(url).await.json();
    let points = probabilities(&custom["estimates"][0]);
    assert_eq!(points.iter().map(|(after, _)| *after).collect::<Vec<_>>(), [2.5, 13.0]);
    assert!(points[0].1 > 0.95 && points[1].1 < 0.001, "{points:?}");
    // Omitted parameters take their defaults, and overlapping quorums are never stale.
    let document = api.get("/v1/cluster/staleness?n=3&r=2").await.json();
    let estimate = &document["estimates"][0];
    assert_eq!(
        (&estimate["r"], &estimate["w"], &estimate["dw"]),
        (&json!(2), &json!(2), &json!(2))
    );
    assert!(
        probabilities(estimate).iter().all(|(_, probability)| *probability == 0.0),
        "{estimate}"
    );
}

#[tokio::test]
async fn default_estimates_are_cached() {
    let fake = Fake::new();
    fake.set_status(status_with_delays());
    let api = Api::open(fake.clone()).await;
    let first = api.get("/v1/cluster/staleness").await.json();
    assert_eq!(first["watched_puts"], 50);
    fake.set_status(NodeStatus::default());
    let metrics = String::from_utf8(api.get("/metrics").await.body).expect("text");
    assert!(metrics.contains("stator_staleness_watched_puts 50"), "{metrics}");
    let custom = api.get("/v1/cluster/staleness?r=1").await.json();
    assert_eq!(custom["watched_puts"], 0, "explicit parameters bypass the cache");
}
