//! A node with a damaged disk block, from detection to recovery.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use stator_core::random::Random;
use stator_node::{Engine, Node, NodeConfig, OfflineStore, StartError, accept_loss};
use stator_store::DiskSettings;
use tokio::time::timeout;

use crate::rig::{disk_config, put, start_ready, temp_dir, values, wait_until};

/// Enough objects that most are flushed to tables, about 30 per block.
const OBJECTS: usize = 4000;
/// The object to damage. It is among the first to be flushed.
const DAMAGED_OBJECT: usize = 40;
const CONCURRENT_PUTS: usize = 200;
const FAILURE_TIMEOUT: Duration = Duration::from_mins(1);

/// Configures a node to flush tables early and to scrub all objects soon after starting.
fn config(data_dir: &Path) -> NodeConfig {
    NodeConfig {
        engine: Engine::Disk(DiskSettings { memtable_bytes: Some(64 << 10) }),
        scrub_interval: Duration::from_secs(1),
        ..disk_config("n1", data_dir)
    }
}

fn name(number: usize) -> String {
    format!("object{number}")
}

/// Random bytes, which a table's compression leaves as they are.
fn value(number: usize) -> Vec<u8> {
    let mut seed = [0; 32];
    seed[..8].copy_from_slice(&(number as u64).to_le_bytes());
    let mut random = Random::from_seed(seed);
    (0..96).map(|_| random.bits() as u8).collect()
}

/// Returns the tables under `dir` that contain `value`, each with the value's offset.
fn tables_containing(dir: &Path, value: &[u8]) -> Vec<(PathBuf, usize)> {
    let entries = fs::read_dir(dir).expect("readable").map(|entry| entry.expect("readable").path());
    let tables = entries.flat_map(|path| {
        if path.is_dir() {
            return tables_containing(&path, value);
        }
        let is_table = path.extension().is_some_and(|extension| extension == "table");
        // A compaction may have just deleted the table.
        let content = is_table.then(|| fs::read(&path).ok()).flatten().unwrap_or_default();
        let offset = content.windows(value.len()).position(|window| window == value);
        offset.map(|offset| (path, offset)).into_iter().collect()
    });
    tables.collect()
}

fn assert_rescue_reads_past_damage(data_dir: &Path) {
    let mut store = OfflineStore::open(data_dir).expect("a stopped node");
    let sizes =
        std::iter::repeat_with(|| store.rows.next_batch().expect("damage is skipped").len());
    let lost_count = OBJECTS - sizes.take_while(|size| *size > 0).sum::<usize>();
    assert!((1..OBJECTS / 4).contains(&lost_count), "{lost_count} of {OBJECTS} are lost");
    assert!(store.rows.damage.is_some());
}

#[tokio::test]
async fn damaged_block_stops_node_until_loss_is_accepted() {
    let dir = temp_dir();
    let node = start_ready(config(dir.path())).await;
    for first in (0..OBJECTS).step_by(CONCURRENT_PUTS) {
        let puts = (first..first + CONCURRENT_PUTS).map(|number| {
            let handle = node.handle();
            tokio::spawn(async move { put(&handle, &name(number), &value(number)).await })
        });
        for put in puts.collect::<Vec<_>>() {
            put.await.expect("no panic").expect("acknowledged");
        }
    }
    wait_until("the value is in a table", async || {
        (!tables_containing(&dir.path().join("store"), &value(DAMAGED_OBJECT)).is_empty())
            .then_some(())
    })
    .await;
    node.stop().await;
    for (table, offset) in tables_containing(&dir.path().join("store"), &value(DAMAGED_OBJECT)) {
        let mut content = fs::read(&table).expect("readable");
        content[offset] ^= 0x10;
        fs::write(&table, content).expect("written");
    }

    let node = start_ready(config(dir.path())).await;
    let reason = timeout(FAILURE_TIMEOUT, node.failed()).await.expect("even an idle node stops");
    assert!(reason.contains(".table is damaged"), "{reason}");
    assert!(reason.contains("start the node again"), "{reason}");
    node.stop().await;

    let error = Node::start(config(dir.path())).await.expect_err("the lost keys are unknown");
    assert!(matches!(error, StartError::DataLost { .. }), "{error}");
    assert_rescue_reads_past_damage(dir.path());
    accept_loss(dir.path()).and_then(|mut loss| loss.drop_objects()).expect("accepted");

    let node = start_ready(config(dir.path())).await;
    let mut lost_count = 0;
    for number in 0..OBJECTS {
        match &values(&node.handle(), &name(number)).await[..] {
            [] => lost_count += 1,
            [actual] => assert!(*actual == value(number), "{number}"),
            siblings => panic!("{} versions of {number}", siblings.len()),
        }
    }
    // The loss covers the objects in the damaged block, plus objects in other tables within its key range.
    assert!((1..OBJECTS / 4).contains(&lost_count), "{lost_count} of {OBJECTS} are lost");
    node.stop().await;
}
