//! A node whose log has lost a segment, with and without other replicas.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use stator_core::object::{Metadata, ObjectKey, Value, WriteId};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::query::Query;
use stator_core::protocol::request::{
    Operation, RequestError, Response, StrongOutcome, StrongRequest,
};
use stator_core::quorum::QuorumSettings;
use stator_core::ring::Weight;
use stator_core::strong::{Change, Condition, Work, Write};
use stator_core::time::WallTime;
use stator_node::{Node, NodeConfig, NodeHandle, StartError, accept_loss};
use stator_store::{DiskSettings, open_on_disk};

use crate::rig::{
    TIMEOUT, commit, disk_config, get, join_config, key, put, put_with, start, start_ready,
    temp_dir, values, w, wait_for_replicas, wait_until,
};

/// Returns a value that contains `text` and is large enough to stay in the log.
fn large_value(text: &str) -> Vec<u8> {
    format!("<{text}>{:16000}", "").into_bytes()
}

/// Fills the current segment, so that the next write goes to a later one. The values don't compress, which keeps the
/// segment too full to be cleaned.
async fn fill_segment(node: &NodeHandle, data_dir: &Path, name: &str) {
    for number in 0.. {
        let noise = rand::random_iter::<u128>().take(1 << 15).flat_map(u128::to_le_bytes);
        let value: Vec<u8> = format!("<{name}>").bytes().chain(noise).collect();
        put(node, &format!("{name}{number}"), &value).await.expect("acknowledged");
        if segments_with(data_dir, name).len() > 1 {
            return;
        }
    }
}

fn files(data_dir: &Path, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(data_dir.join("store/data")).expect("readable");
    let paths = entries.map(|entry| entry.expect("readable").path());
    paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
}

/// The segments that contain the value built from `text`.
fn segments_with(data_dir: &Path, text: &str) -> Vec<PathBuf> {
    let value = format!("<{text}>");
    let has_value = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).contains(&value);
    files(data_dir, "log").into_iter().filter(|path| fs::read(path).is_ok_and(has_value)).collect()
}

fn remove_segments_with(data_dir: &Path, text: &str) {
    let segments = segments_with(data_dir, text);
    assert!(!segments.is_empty(), "no segment has {text}");
    for path in segments {
        fs::remove_file(path).expect("removed");
    }
}

/// Waits until all keys in a stopped node's log are indexed in tables.
async fn flush_index(data_dir: &Path) {
    let old_states = files(data_dir, "state");
    let store =
        open_on_disk(&data_dir.join("store"), &DiskSettings::default()).expect("opens").store;
    store.upgrade_format().expect("writable");
    store.set_disk_level(stator_core::protocol::effect::DiskLevel::Reserve);
    // Writing a table replaces the state file.
    wait_until("a table is written", async || {
        old_states.iter().all(|path| !path.exists()).then_some(())
    })
    .await;
}

/// Writes the strong key, and returns its new version.
async fn write_strong(
    node: &NodeHandle,
    condition: Condition,
    text: &str,
) -> Result<u64, RequestError> {
    let value = Value { bytes: Bytes::from(large_value(text)), metadata: Metadata::default() };
    let write = Write {
        id: WriteId::default(),
        has_client_id: false,
        keeps_expiry: false,
        requested_at: WallTime::from_millis(1),
        may_be_applied: false,
        condition,
        fence: None,
        change: Change::Put(value),
    };
    let key = ObjectKey::from_names("strong.locks", "job").expect("short names");
    let request = StrongRequest { key, work: Work::Write(write), context: None };
    match node.request(Operation::Strong(Box::new(request)), TIMEOUT).await? {
        Response::Strong(response) => match response.outcome {
            StrongOutcome::State(state) => Ok(state.version),
            other => panic!("the write was answered with {other:?}"),
        },
        other => panic!("the write was answered with {other:?}"),
    }
}

fn assert_lost<T: std::fmt::Debug>(outcome: Result<T, RequestError>) {
    let error = outcome.expect_err("the value is lost").to_string();
    assert!(error.contains("lost on disk") && error.contains("stator accept-loss"), "{error}");
}

#[tokio::test]
async fn single_node_with_lost_log_tail_requires_accept_loss() {
    let dir = temp_dir();
    let config = || disk_config("n1", dir.path());
    let node = start_ready(config()).await;
    put(&node.handle(), "early", b"milk").await.expect("acknowledged");
    fill_segment(&node.handle(), dir.path(), "filler").await;
    node.stop().await;
    // The record of this restart will be lost along with the log's tail.
    let node = start_ready(config()).await;
    let version = write_strong(&node.handle(), Condition::None, "late").await.expect("agreed");
    node.stop().await;
    remove_segments_with(dir.path(), "late");

    for _ in 0..2 {
        let error = Node::start(config()).await.expect_err("any key may be lost");
        assert!(matches!(error, StartError::DataLost { .. }), "{error}");
    }
    // The second run may follow one that was killed before its report.
    for _ in 0..2 {
        let aside = accept_loss(dir.path()).expect("accepted").quarantine_path;
        assert!(aside.is_some_and(|aside| aside.is_dir()));
    }
    let node = start_ready(config()).await;
    assert_eq!(values(&node.handle(), "early").await, [b"milk"]);
    let next_version =
        write_strong(&node.handle(), Condition::absent(), "again").await.expect("agreed");
    assert!(next_version > version, "version {next_version} after {version}");
    node.stop().await;
}

#[tokio::test]
async fn version_rises_although_a_restored_round_is_lost() {
    let dir = temp_dir();
    let config = || disk_config("n1", dir.path());
    let node = start_ready(config()).await;
    fill_segment(&node.handle(), dir.path(), "filler").await;
    let ahead_of_the_clock = CollectRound(1 << 52);
    assert!(node.handle().query(Query::RaiseRounds(ahead_of_the_clock)).await.is_complete());
    let version = write_strong(&node.handle(), Condition::None, "late").await.expect("agreed");
    node.stop().await;
    remove_segments_with(dir.path(), "late");

    accept_loss(dir.path()).and_then(|mut loss| loss.drop_objects()).expect("accepted");
    let node = start_ready(config()).await;
    let next_version = write_strong(&node.handle(), Condition::None, "new").await.expect("agreed");
    assert!(next_version > version, "version {next_version} after {version}");
    node.stop().await;
}

#[tokio::test]
async fn version_rises_although_a_round_from_a_move_is_lost() {
    let dirs = [temp_dir(), temp_dir()];
    let n1 = start_ready(NodeConfig { replicas: 1, ..disk_config("n1", dirs[0].path()) }).await;
    let ahead_of_the_clock = CollectRound(1 << 52);
    assert!(n1.handle().query(Query::RaiseRounds(ahead_of_the_clock)).await.is_complete());
    let engine = disk_config("n2", dirs[1].path()).engine;
    // With this weight, it gets all partitions.
    let weight = Weight::new(Weight::MAX).expect("valid");
    let config = NodeConfig { engine, weight, ..join_config("n2", dirs[1].path(), &n1) };
    let nodes = [n1, start(config.clone()).await];
    commit(&nodes, 1).await;
    let [n1, n2] = nodes;
    let version = write_strong(&n2.handle(), Condition::None, "late").await.expect("agreed");
    let peer_listen = n2.peer_address();
    n2.stop().await;
    remove_segments_with(dirs[1].path(), "late");

    accept_loss(dirs[1].path()).and_then(|mut loss| loss.drop_objects()).expect("accepted");
    let n2 = start_ready(NodeConfig { peer_listen, ..config }).await;
    let next_version = write_strong(&n2.handle(), Condition::None, "new").await.expect("agreed");
    assert!(next_version > version, "version {next_version} after {version}");
    n2.stop().await;
    n1.stop().await;
}

#[tokio::test]
async fn lost_old_segment_affects_only_its_values() {
    let dir = temp_dir();
    let config = || disk_config("n1", dir.path());
    // The conversion to the newest format rewrites two segments, and would move their values to the log's tail.
    let node = start_ready(config()).await;
    put(&node.handle(), "early", b"milk").await.expect("acknowledged");
    node.stop().await;
    flush_index(dir.path()).await;
    let node = start_ready(config()).await;
    let handle = node.handle();
    for name in ["first", "second"] {
        fill_segment(&handle, dir.path(), name).await;
    }
    for name in ["replaced", "deleted", "dropped"] {
        put(&handle, name, &large_value("old")).await.expect("acknowledged");
    }
    let version = write_strong(&handle, Condition::None, "old").await.expect("agreed");
    fill_segment(&handle, dir.path(), "filler").await;
    let intact_keys: Vec<String> = (0..50).map(|number| format!("kept{number}")).collect();
    for name in &intact_keys {
        put(&handle, name, &large_value(name)).await.expect("acknowledged");
    }
    node.stop().await;
    flush_index(dir.path()).await;
    remove_segments_with(dir.path(), "old");

    let node = start_ready(config()).await;
    let handle = node.handle();
    for name in &intact_keys {
        assert_eq!(values(&handle, name).await, [large_value(name)]);
    }
    for name in ["replaced", "deleted", "dropped"] {
        assert_lost(get(&handle, name).await);
    }
    put(&handle, "replaced", b"new").await.expect("acknowledged");
    assert_eq!(values(&handle, "replaced").await, [b"new"]);
    let delete = Operation::Delete {
        key: key("deleted"),
        quorum: QuorumSettings::default(),
        is_bulk: false,
        reports_stall: false,
    };
    handle.request(delete, TIMEOUT).await.expect("acknowledged");
    assert!(values(&handle, "deleted").await.is_empty());
    assert_lost(write_strong(&handle, Condition::absent(), "second holder").await);
    let next_version = write_strong(&handle, Condition::None, "new").await.expect("agreed");
    assert!(next_version > version, "version {next_version} after {version}");
    node.stop().await;

    let mut dropped = accept_loss(dir.path()).expect("accepted").lost;
    let mut repeated = accept_loss(dir.path()).expect("accepted");
    assert_eq!(repeated.lost, dropped, "an interrupted run has kept the names");
    repeated.drop_objects().expect("dropped");
    drop(repeated);
    // Some fillers were in the same segment.
    dropped.retain(|name| !name.contains("second") && !name.contains("filler"));
    assert_eq!(dropped, [key("dropped").to_string()]);
    let node = start_ready(config()).await;
    assert!(values(&node.handle(), "dropped").await.is_empty());
    assert_eq!(values(&node.handle(), "replaced").await, [b"new"]);
    node.stop().await;
}

#[tokio::test]
async fn replica_with_lost_log_tail_starts_and_is_refilled() {
    let dirs = [temp_dir(), temp_dir()];
    let n1 = start_ready(disk_config("n1", dirs[0].path())).await;
    let engine = disk_config("n2", dirs[1].path()).engine;
    let config = NodeConfig { engine, ..join_config("n2", dirs[1].path(), &n1) };
    let nodes = [n1, start(config.clone()).await];
    commit(&nodes, 1).await;
    let [n1, n2] = nodes;
    wait_for_replicas(&n1.handle(), 2).await;
    put_with(&n1.handle(), "cart", &large_value("late"), None, w(2)).await.expect("acknowledged");
    let peer_listen = n2.peer_address();
    n2.stop().await;
    remove_segments_with(dirs[1].path(), "late");
    accept_loss(dirs[1].path()).expect_err("the other replica has everything");

    let n2 = start(NodeConfig { peer_listen, ..config }).await;
    assert!(dirs[1].path().join("store.aside-1-0").is_dir());
    wait_until("both replicas answer", async || get(&n2.handle(), "cart").await.ok()).await;
    assert_eq!(values(&n2.handle(), "cart").await, [large_value("late")]);
    n2.stop().await;
    n1.stop().await;
}
