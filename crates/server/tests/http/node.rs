//! A node's own status.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};
use stator_core::bucket::{BucketFact, BucketProperties, Choice, LastChanges};
use stator_core::identity::{ActorId, NodeId};
use stator_core::membership::admin::{MemberState, MemberStatus};
use stator_core::membership::facts::Addresses;
use stator_core::merkle::TreeSum;
use stator_core::object::{BucketName, ConflictRule};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::status::{
    BackgroundCounts, HintStats, LastComparison, NodeStatus, PartitionStatus, ScrubStats,
    ShardStatus,
};
use stator_core::ring::transfer::Transition;
use stator_core::ring::{Ring, RingVersion, Weight};
use stator_core::time::{ClockOrigin, Stamp, WallTime};
use stator_core::token::Partition;

use crate::client::Api;
use crate::fake::{Fake, ME, member, ring, status};

const SECOND: NodeId = NodeId::new(0xb2);
const DEPARTED: NodeId = NodeId::new(0xc3);

fn replica(root: Option<u128>, is_readable: bool, quarantined: u32) -> PartitionStatus {
    PartitionStatus {
        root: root.map(TreeSum::from_bits),
        is_readable,
        actor: is_readable.then_some(ActorId::new(0xf)),
        quarantined,
        bytes: 100,
        round: CollectRound::default(),
        scrub_stats: ScrubStats::default(),
        scrubbed_at: None,
        last_comparison: LastComparison::ByPeers,
    }
}

fn node_status() -> NodeStatus {
    let hints = BTreeMap::from([
        (SECOND, HintStats { objects: 3, bytes: 30, oldest: Some(WallTime::from_millis(9)) }),
        (DEPARTED, HintStats { objects: 1, bytes: 4, oldest: None }),
    ]);
    let partitions = BTreeMap::from([
        (Partition::new(0), replica(Some(0xab), true, 0)),
        (Partition::new(2), replica(None, false, 5)),
    ]);
    let background =
        BackgroundCounts { exchanges: 7, read_repairs: 2, ..BackgroundCounts::default() };
    let shard = ShardStatus { partitions, hints, background, ..ShardStatus::default() };
    NodeStatus::from_shards(2, [shard])
}

fn fake_with_status() -> Arc<Fake> {
    let fake = Fake::new();
    fake.set_view(|view| {
        let mut ring = ring();
        ring.members.insert(SECOND, member("n2"));
        ring.table.iter_mut().for_each(|owners| owners.push(SECOND));
        view.ring = Some(Arc::new(ring));
    });
    fake.set_status(node_status());
    fake
}

#[tokio::test]
async fn node_reports_hints_and_replica_status() {
    let response = Api::open(fake_with_status()).await.get("/v1/node").await;
    let mut document = response.json();
    assert_eq!(response.status, 200);
    let counters = document["since_start"].take();
    let fields = document.as_object_mut().expect("a document");
    assert_eq!(fields.remove("open_to_all"), Some(json!([])));
    assert_eq!(fields.remove("misplaced_hints"), Some(json!(false)));
    assert_eq!(fields.remove("disk_stalled"), Some(json!(false)));
    assert_eq!(fields.remove("clock_offset_ms"), Some(json!(0)));
    assert_eq!(fields.remove("lagging_clocks"), Some(json!([])));
    assert_eq!(fields.remove("silent_peers"), Some(json!([])));
    assert_eq!(fields.remove("lost_partitions"), Some(json!([])));
    assert_eq!(fields.remove("lost_choices"), Some(json!([])));
    assert_eq!(fields.remove("refuses_expired_keys"), Some(json!(false)));
    assert_eq!(fields.remove("refuses_expired_strong_keys"), Some(json!(false)));
    assert_eq!((&counters["exchanges"], &counters["read_repairs"]), (&json!(7), &json!(2)));
    let mut expected = json!({
        "name": "n1", "id": "00000000000000a1", "removed": false, "ring_version": 1, "ring_partitions": 4,
        "version": env!("CARGO_PKG_VERSION"), "uptime_seconds": 0, "disk_bytes": 0,
        "approximate_objects": 0, "shards": 2, "silent_shards": 1,
        "hints": [
            { "for": "n2", "id": "00000000000000b2", "objects": 3, "bytes": 30, "oldest_unix_ms": 9 },
            { "for": "00000000000000c3", "id": "00000000000000c3", "objects": 1, "bytes": 4,
              "oldest_unix_ms": null },
        ],
        "counting_hints": false, "replicas": 2, "trees_building": 1, "not_counting": 1,
        "set_aside": 5, "compared_within_seconds": 0, "comparisons_outstanding": 0,
        "scrubbed_within_seconds": 0, "disk_reserved": false, "unencrypted": [], "since_start": null,
        "under_replicated": [{ "partition": 2, "in_sync": ["n2"], "wanted": 2 }],
        "partitions": [
            { "partition": 0, "root": "000000000000000000000000000000ab", "counts": true,
              "actor": "000000000000000f", "set_aside": 0, "bytes": 100, "round": 0, "tombstones": 0,
              "oldest_tombstone_unix_ms": null, "longest_vector": 0,
              "in_sync": ["n1", "n2"], "wanted": 2, "compared_ms": 0 },
            { "partition": 2, "root": null, "counts": false, "actor": null, "set_aside": 5,
              "bytes": 100, "round": 0, "tombstones": 0, "oldest_tombstone_unix_ms": null,
              "longest_vector": 0, "in_sync": ["n2"], "wanted": 2, "compared_ms": 0 },
        ],
    });
    expected["data_format"] = json!(1);
    expected["newest_data_format"] = json!(4);
    expected["last_backup_unix_ms"] = json!(null);
    expected["region_lags_ms"] = json!({});
    expected["peer_lags_ms"] = json!({});
    assert_eq!(document, expected);
}

#[tokio::test]
async fn node_reports_lost_choices_and_clock_refusals() {
    let fake = fake_with_status();
    fake.set_view(|view| {
        let ring = view.ring.clone().expect("a ring");
        let bucket = BucketName::new("logins".into()).expect("a name");
        let at = (Stamp::default(), SECOND);
        let properties = BucketProperties::defaults(&bucket, 2);
        let mut fact = BucketFact::new(properties, &ring, at, LastChanges::all(at));
        fact.choices.n = Some(Choice { at, value: 2 });
        fact.choices.conflicts = Some(Choice { at, value: ConflictRule::LastWriteWins });
        view.buckets = Arc::new([(bucket, fact)].into());
        view.clock.origin = Some(ClockOrigin(1_790_000_000_000));
        view.has_reached_only_minority = true;
    });
    let document = Api::open(fake).await.get("/v1/node").await.json();
    let lost = json!({ "bucket": "logins", "property": "conflicts", "chosen": "lww", "actual": "siblings" });
    assert_eq!(document["lost_choices"], json!([lost]));
    assert_eq!(document["refuses_expired_keys"], false);
    assert_eq!(document["refuses_expired_strong_keys"], true);
}

#[tokio::test]
async fn lagging_peer_is_not_in_sync() {
    let fake = fake_with_status();
    let mut status = node_status();
    status.total.lagging_owners = BTreeMap::from([(Partition::new(0), BTreeSet::from([SECOND]))]);
    fake.set_status(status);
    let api = Api::open(fake).await;
    let document = api.get("/v1/node").await.json();
    let expected = json!({ "partition": 0, "in_sync": ["n1"], "wanted": 2 });
    assert_eq!(document["under_replicated"][0], expected);
    let metrics = api.get("/metrics").await;
    assert!(
        metrics.text().contains("\nstator_partitions_under_replicated 2"),
        "{}",
        metrics.text()
    );
    assert!(metrics.text().contains("\nstator_tolerable_node_losses{keeps=\"data\"} 0"));
}

#[tokio::test]
async fn node_keeps_name_during_replacement() {
    let fake = fake_with_status();
    fake.set_view(|view| {
        let to = view.ring.clone().expect("a ring");
        let mut from = Ring::clone(&to);
        from.version = RingVersion(0);
        from.members.insert(DEPARTED, member("n3"));
        from.table[0] = vec![DEPARTED];
        view.transition = Transition::new(Arc::new(from), to).map(Arc::new);
    });
    let api = Api::open(fake).await;
    assert_eq!(api.get("/v1/node").await.json()["hints"][1]["for"], "n3");
    let metrics = api.get("/metrics").await;
    assert!(metrics.text().contains("\nstator_hints{owner=\"n3\"} 1"), "{}", metrics.text());
}

#[tokio::test]
async fn partition_list_can_be_omitted() {
    let api = Api::open(fake_with_status()).await;
    assert_eq!(api.get("/v1/node?partitions=no").await.json()["partitions"], Value::Null);
    assert_eq!(api.get("/v1/node?partitions=some").await.status, 400);
    assert_eq!(api.get("/v1/node?roots=no").await.status, 400);
    assert_eq!(api.post("/v1/node", "").await.status, 405);
}

#[tokio::test]
async fn cluster_status_counts_only_local_hints() {
    let member_status = |id, name: &str| MemberStatus {
        id,
        name: name.to_owned(),
        zone: "z".to_owned(),
        weight: Weight::DEFAULT,
        addresses: Addresses::default(),
        state: MemberState::Up,
        phi: 0.0,
        share: 0.5,
        ring: RingVersion(1),
        silent_for: None,
        region: "default".to_owned(),
    };
    let members = vec![member_status(ME, "n1"), member_status(SECOND, "n2")];
    let fake = Fake::with_admin_handler(move |_| Ok(status(members.clone())));
    fake.set_status(node_status());
    let document = Api::open(fake).await.get("/v1/cluster").await.json();
    let hints: Vec<&Value> =
        document["members"].as_array().expect("members").iter().map(|m| &m["hints"]).collect();
    assert_eq!(hints, [&json!(4), &Value::Null]);
}
