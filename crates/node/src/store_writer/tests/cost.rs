//! Measures the cost of one group commit.

use super::*;

const SHARDS: u8 = 4;
const JOBS: u64 = 100;

/// Everything that arrives during a sync becomes one write and one sync, and each waiting shard is
/// notified once, of its last ticket. A sync is by far the most expensive part of a put, and each
/// notification wakes a thread, so their number must not grow with the number of jobs.
#[test]
fn group_commit_syncs_once_and_notifies_each_shard_once() {
    let (store, allow_sync) = ScriptedStore::new();
    let queue = WriteQueue::default();
    queue.push(job(0, 0));
    let (thread, synced_rx) = spawn_writer(&queue, &store, Failure::new());
    while store.events().is_empty() {
        std::thread::yield_now();
    }
    for ticket in 1..=JOBS {
        for shard in 0..SHARDS {
            queue.push(job(shard, ticket));
        }
    }
    // Unblock all further syncs.
    drop(allow_sync);
    queue.close();
    thread.join().expect("ended");
    let batches = u64::from(SHARDS) * JOBS;
    let group_write = format!("write {batches}");
    assert_eq!(store.events(), ["write 1", "sync", group_write.as_str(), "sync"]);
    let mut notifications: Vec<(u8, u64)> = synced_rx.iter().collect();
    notifications.sort_unstable();
    assert_eq!(notifications, [(0, 0), (0, JOBS), (1, JOBS), (2, JOBS), (3, JOBS)]);
}
