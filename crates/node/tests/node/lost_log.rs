//! A node whose log has lost a segment, with and without other replicas.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use stator_core::object::{Metadata, ObjectKey, Value, WriteId};
use stator_core::protocol::request::{
    Operation, RequestError, Response, StrongOutcome, StrongRequest,
};
use stator_core::quorum::QuorumOptions;
use stator_core::strong::{Change, Condition, Work, Write};
use stator_core::time::WallTime;
use stator_node::{Node, NodeConfig, NodeHandle, StartError, accept_loss};
use stator_store::{DiskSettings, open_on_disk};

use crate::rig::{
    TIMEOUT, commit, directory, get, joining, key, on_disk, put, put_with, serving, start, until,
    until_writes_reach, values, w,
};

/// A value that stays in the log, and is found there by its text. Its segment is so full that it is not cleaned.
fn large(text: &str) -> Vec<u8> {
    format!("<{text}>{:16000}", "").into_bytes()
}

/// Writes so much that what comes next is in a later segment.
async fn fill_segment(node: &NodeHandle, name: &str) {
    put(node, name, &vec![1; 2 << 20]).await.expect("acknowledged");
}

/// Removes the segments that have this value.
fn remove_segments_with(data: &Path, text: &str) {
    let (value, mut removed) = (format!("<{text}>"), 0);
    for entry in fs::read_dir(data.join("store/data")).expect("readable") {
        let path = entry.expect("readable").path();
        if String::from_utf8_lossy(&fs::read(&path).expect("readable")).contains(&value) {
            fs::remove_file(path).expect("removed");
            removed += 1;
        }
    }
    assert!(removed > 0, "no segment has {text}");
}

/// Waits until a stopped node's tables know all keys in its log.
async fn index(data: &Path) {
    let store = open_on_disk(&data.join("store"), &DiskSettings::default()).expect("opens").store;
    store.reclaim();
    // The state that names the first table replaces the first state.
    until("a table is written", async || (!data.join("store/data/1.state").exists()).then_some(()))
        .await;
}

/// Writes the strong key, and returns its new version.
async fn write_strong(
    node: &NodeHandle,
    condition: Condition,
    text: &str,
) -> Result<u64, RequestError> {
    let value = Value { bytes: Bytes::from(large(text)), metadata: Metadata::default() };
    let write = Write {
        id: WriteId::default(),
        has_client_id: false,
        requested_at: WallTime::from_millis(1),
        may_be_applied: false,
        condition,
        fence: None,
        change: Change::Put(value),
    };
    let key = ObjectKey::from_names("strong.locks", "job").expect("short names");
    let request = StrongRequest { key, work: Work::Write(write), context: None };
    match node.request(Operation::Strong(Box::new(request)), TIMEOUT).await? {
        Response::Strong(done) => match done.outcome {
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
async fn a_single_node_without_the_end_of_its_log_starts_only_once_the_loss_is_accepted() {
    let dir = directory();
    let config = || on_disk("n1", dir.path());
    let node = serving(config()).await;
    put(&node.handle(), "early", b"milk").await.expect("acknowledged");
    fill_segment(&node.handle(), "filler").await;
    node.stop().await;
    // The record of this start is lost too.
    let node = serving(config()).await;
    let version = write_strong(&node.handle(), Condition::None, "late").await.expect("agreed");
    node.stop().await;
    remove_segments_with(dir.path(), "late");

    for _ in 0..2 {
        let error = Node::start(config()).await.expect_err("any key may be lost");
        assert!(matches!(error, StartError::DataLost { .. }), "{error}");
    }
    assert!(accept_loss(dir.path()).expect("accepted").aside.is_some_and(|aside| aside.is_dir()));
    let node = serving(config()).await;
    assert_eq!(values(&node.handle(), "early").await, [b"milk"]);
    let next = write_strong(&node.handle(), Condition::absent(), "again").await.expect("agreed");
    assert!(next > version, "version {next} after {version}");
    node.stop().await;
}

#[tokio::test]
async fn a_single_node_without_an_old_segment_fails_only_for_the_values_in_it() {
    let dir = directory();
    let config = || on_disk("n1", dir.path());
    let node = serving(config()).await;
    let handle = node.handle();
    for name in ["replaced", "deleted", "dropped"] {
        put(&handle, name, &large("old")).await.expect("acknowledged");
    }
    let version = write_strong(&handle, Condition::None, "old").await.expect("agreed");
    fill_segment(&handle, "filler").await;
    let kept: Vec<String> = (0..50).map(|number| format!("kept{number}")).collect();
    for name in &kept {
        put(&handle, name, &large(name)).await.expect("acknowledged");
    }
    node.stop().await;
    index(dir.path()).await;
    remove_segments_with(dir.path(), "old");

    let node = serving(config()).await;
    let handle = node.handle();
    for name in &kept {
        assert_eq!(values(&handle, name).await, [large(name)]);
    }
    for name in ["replaced", "deleted", "dropped"] {
        assert_lost(get(&handle, name).await);
    }
    put(&handle, "replaced", b"new").await.expect("acknowledged");
    assert_eq!(values(&handle, "replaced").await, [b"new"]);
    let delete = Operation::Delete { key: key("deleted"), quorum: QuorumOptions::default() };
    handle.request(delete, TIMEOUT).await.expect("acknowledged");
    assert!(values(&handle, "deleted").await.is_empty());
    assert_lost(write_strong(&handle, Condition::absent(), "second holder").await);
    let next = write_strong(&handle, Condition::None, "new").await.expect("agreed");
    assert!(next > version, "version {next} after {version}");
    node.stop().await;

    assert_eq!(accept_loss(dir.path()).expect("accepted").dropped, [key("dropped").to_string()]);
    let node = serving(config()).await;
    assert!(values(&node.handle(), "dropped").await.is_empty());
    assert_eq!(values(&node.handle(), "replaced").await, [b"new"]);
    node.stop().await;
}

#[tokio::test]
async fn a_replica_without_the_end_of_its_log_starts_by_itself_and_is_refilled() {
    let dirs = [directory(), directory()];
    let n1 = serving(on_disk("n1", dirs[0].path())).await;
    let engine = on_disk("n2", dirs[1].path()).engine;
    let config = NodeConfig { engine, ..joining("n2", dirs[1].path(), &n1) };
    let nodes = [n1, start(config.clone()).await];
    commit(&nodes, 1).await;
    let [n1, n2] = nodes;
    until_writes_reach(&n1.handle(), 2).await;
    put_with(&n1.handle(), "cart", &large("late"), None, w(2)).await.expect("acknowledged");
    let peer_listen = n2.peer_address();
    n2.stop().await;
    remove_segments_with(dirs[1].path(), "late");
    accept_loss(dirs[1].path()).expect_err("the other replica has everything");

    let n2 = start(NodeConfig { peer_listen, ..config }).await;
    assert!(dirs[1].path().join("store.aside-1-0").is_dir());
    until("both replicas answer", async || get(&n2.handle(), "cart").await.ok()).await;
    assert_eq!(values(&n2.handle(), "cart").await, [large("late")]);
    n2.stop().await;
    n1.stop().await;
}
