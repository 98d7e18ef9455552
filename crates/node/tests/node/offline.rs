//! Reading the surviving objects from a stopped node's data directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use stator_core::object::{Cell, Container};
use stator_core::protocol::request::{NewValue, Operation, Precedence, PutRequest};
use stator_core::quorum::QuorumSettings;
use stator_core::types::{Change, Edit};
use stator_node::{Engine, NodeConfig, OfflineStore};
use stator_store::DiskSettings;

use crate::rig::{disk_config, key, put, start_ready, temp_dir};

/// The number of objects whose names will be lost: more than fit in one read batch.
const LONG_KEY_COUNT: usize = 100;
const DAMAGED_VALUE: &[u8] = b"a value that the disk will damage";
/// Limits the search: log files are zero-padded, and all values lie within this prefix.
const MAX_SEARCH_BYTES: usize = 1 << 20;

/// Damages each copy of the value in the store's log.
fn damage(store: &Path) {
    for entry in fs::read_dir(store.join("data")).expect("readable") {
        let path = entry.expect("readable").path();
        let mut content = fs::read(&path).expect("readable");
        let windows = content.windows(DAMAGED_VALUE.len()).take(MAX_SEARCH_BYTES).enumerate();
        let offsets: Vec<usize> = windows
            .filter(|(_, window)| *window == DAMAGED_VALUE)
            .map(|(offset, _)| offset)
            .collect();
        for offset in offsets {
            content[offset] ^= 0x10;
        }
        fs::write(&path, content).expect("written");
    }
}

#[tokio::test]
async fn unreadable_objects_are_reported_without_hiding_others() {
    let dir = temp_dir();
    let engine = Engine::Disk(DiskSettings::default());
    let node = start_ready(NodeConfig { engine, ..disk_config("n1", dir.path()) }).await;
    // A name that is too long for a store key is kept in the value, so it is lost when the value is damaged.
    let long_names: Vec<String> =
        (0..LONG_KEY_COUNT).map(|number| format!("{number:02048}")).collect();
    let max_token = long_names.iter().map(|name| key(name).token()).max().expect("there are some");
    // These two are read after all others.
    let mut later_names = (0..)
        .map(|number: u32| format!("object{number}"))
        .filter(|name| key(name).token() > max_token);
    let [damaged_name, intact_name] = [(); 2].map(|()| later_names.next().expect("there are more"));
    for name in long_names.iter().chain([&damaged_name]) {
        put(&node.handle(), name, DAMAGED_VALUE).await.expect("acknowledged");
    }
    put(&node.handle(), &intact_name, b"milk").await.expect("acknowledged");
    node.stop().await;
    damage(&dir.path().join("store"));

    let mut remains = OfflineStore::open(dir.path()).expect("a stopped node");
    let batch = remains.rows.next_batch().expect("readable").into_iter();
    let readable_by_key: BTreeMap<_, _> =
        batch.map(|object| (object.key, object.state.is_ok())).collect();
    assert_eq!(
        readable_by_key,
        BTreeMap::from([(key(&damaged_name), false), (key(&intact_name), true)])
    );
    assert!(remains.rows.next_batch().expect("readable").is_empty());
    assert_eq!(remains.rows.unreadable, LONG_KEY_COUNT as u64);
    assert!(remains.rows.has_missed_rows());
}

/// The head may have held an expiry or a delete.
#[tokio::test]
async fn member_of_damaged_head_is_not_restored() {
    let dir = temp_dir();
    let engine = Engine::Disk(DiskSettings::default());
    let node = start_ready(NodeConfig { engine, ..disk_config("n1", dir.path()) }).await;
    put(&node.handle(), "set", DAMAGED_VALUE).await.expect("acknowledged");
    let member = key("set").member_key(Container::Set, b"a");
    let change = Change { edits: vec![Edit::Write(None, Cell::Member)], ..Change::default() };
    let insert = Operation::Put(Box::new(PutRequest {
        key: member.clone(),
        context: None,
        value: NewValue::Typed(Box::new(change)),
        quorum: QuorumSettings::default(),
        precedence: Precedence::Newest,
    }));
    node.handle().request(insert, Duration::from_mins(1)).await.expect("acknowledged");
    node.stop().await;
    damage(&dir.path().join("store"));

    let mut store = OfflineStore::open(dir.path()).expect("a stopped node");
    let [_heads, members] = [(); 2].map(|()| store.rows.next_batch().expect("readable"));
    assert_eq!(members[0].key, member);
    assert!(members[0].state.as_ref().is_err_and(|reason| reason.contains("its set or map")));
}
