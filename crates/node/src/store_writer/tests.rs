mod cost;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use stator_core::protocol::store::{KeyRange, Keyspace, ReadStore, ScanItem, StoreStats};

use super::*;

/// A store whose syncs wait for a signal and can be made to fail. It records events in order.
struct ScriptedStore {
    events: Mutex<Vec<String>>,
    sync_permits: Mutex<mpsc::Receiver<()>>,
    should_fail: AtomicBool,
}

impl ScriptedStore {
    fn new() -> (Arc<Self>, mpsc::Sender<()>) {
        let (allow_sync, permits) = mpsc::channel();
        let store = Self {
            events: Mutex::default(),
            sync_permits: Mutex::new(permits),
            should_fail: AtomicBool::new(false),
        };
        (Arc::new(store), allow_sync)
    }

    fn events(&self) -> Vec<String> {
        self.events.lock().clone()
    }
}

impl ReadStore for ScriptedStore {
    fn get(&self, _: Keyspace, _: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(None)
    }

    fn scan_backward(
        &self,
        _: Keyspace,
        _: &Range<Bytes>,
        _: usize,
    ) -> Result<Vec<ScanItem>, StoreError> {
        Ok(Vec::new())
    }

    fn scan(&self, _: Keyspace, _: &KeyRange, _: usize) -> Result<Vec<ScanItem>, StoreError> {
        Ok(Vec::new())
    }
}

impl Store for ScriptedStore {
    fn write(&self, batches: &[Batch]) -> Result<(), StoreError> {
        self.events.lock().push(format!("write {}", batches.len()));
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        let _ = self.sync_permits.lock().recv();
        if self.should_fail.load(Ordering::SeqCst) {
            return Err(StoreError::Engine("scripted".to_owned()));
        }
        self.events.lock().push("sync".to_owned());
        Ok(())
    }

    fn drop_range(&self, _: Keyspace, _: &KeyRange) -> Result<(), StoreError> {
        Ok(())
    }

    fn health(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn stats(&self) -> StoreStats {
        StoreStats::default()
    }
}

fn job(shard: u8, ticket: u64) -> Job {
    Job { waiter: Some((ShardIndex(shard), Ticket(ticket))), batches: vec![Batch::new()] }
}

const TEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts a writer. The returned receiver yields the shard and ticket of each sync notification.
fn spawn_writer(
    queue: &WriteQueue,
    store: &Arc<ScriptedStore>,
    failure: Failure,
) -> (JoinHandle<()>, mpsc::Receiver<(u8, u64)>) {
    let (synced_tx, synced_rx) = mpsc::channel();
    let on_synced: OnSynced =
        Box::new(move |shard, ticket, _| synced_tx.send((shard.0, ticket.0)).expect("open"));
    let (counters, pulse, mark) = Default::default();
    // These tests write no round, so they need no directory.
    let highest_round = HighestRound::load("/nonexistent".into());
    let writer = Writer {
        queue: queue.clone(),
        store: store.clone(),
        mark,
        saved_mark: SavedMark::load("/nonexistent".into()),
        highest_round,
        counters,
        pulse,
        on_synced,
    };
    let thread = writer.spawn(failure);
    (thread.expect("a thread"), synced_rx)
}

#[test]
fn queued_jobs_share_one_sync_and_are_acked_after_it() {
    let (store, allow_sync) = ScriptedStore::new();
    let queue = WriteQueue::default();
    queue.push(job(0, 1));
    let (thread, synced_rx) = spawn_writer(&queue, &store, Failure::new());
    // The first round may include any job pushed before it starts, so wait until it is syncing.
    while store.events().is_empty() {
        std::thread::yield_now();
    }
    queue.push(job(0, 2));
    queue.push(job(1, 1));
    queue.push(job(0, 3));
    assert!(synced_rx.try_recv().is_err(), "nothing is synced yet");
    allow_sync.send(()).expect("open");
    assert_eq!(synced_rx.recv_timeout(TEST_TIMEOUT), Ok((0, 1)));
    allow_sync.send(()).expect("open");
    assert_eq!(synced_rx.recv_timeout(TEST_TIMEOUT), Ok((0, 3)));
    assert_eq!(synced_rx.recv_timeout(TEST_TIMEOUT), Ok((1, 1)));
    queue.close();
    thread.join().expect("ended");
    assert_eq!(store.events(), ["write 1", "sync", "write 3", "sync"]);
}

#[test]
fn failed_sync_fails_node_and_stops_acks() {
    let (store, allow_sync) = ScriptedStore::new();
    store.should_fail.store(true, Ordering::SeqCst);
    let (queue, failure) = (WriteQueue::default(), Failure::new());
    queue.push(job(0, 1));
    let (thread, synced_rx) = spawn_writer(&queue, &store, failure.clone());
    allow_sync.send(()).expect("open");
    thread.join().expect("ended");
    assert!(failure.has_failed());
    store.should_fail.store(false, Ordering::SeqCst);
    queue.push(job(0, 2));
    assert!(synced_rx.recv_timeout(TEST_TIMEOUT).is_err(), "nothing is reported as synced");
}

#[test]
fn close_flushes_queued_jobs() {
    let (store, allow_sync) = ScriptedStore::new();
    allow_sync.send(()).expect("open");
    let queue = WriteQueue::default();
    queue.push(job(0, 1));
    queue.close();
    queue.push(job(0, 2));
    let (thread, _synced_rx) = spawn_writer(&queue, &store, Failure::new());
    thread.join().expect("ended");
    assert_eq!(store.events(), ["write 1", "sync"]);
}
