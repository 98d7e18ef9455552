//! The tour's background writer. During the ring change, it puts objects through all nodes round-robin and
//! counts the outcomes. Afterwards, every acknowledged put is read back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use stator_client::{Client, Fetched, NewObject, ObjectName, Outcome};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::demo::cart::options;
use crate::failure::Failure;

const BUCKET: &[u8] = b"counted";
/// The number of concurrent puts.
const WRITE_CONCURRENCY: u64 = 2;
/// The number of concurrent gets when reading back.
const READ_CONCURRENCY: usize = 16;

/// Writes continuously until stopped or dropped.
pub(super) struct Writer {
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<WriteStats>>,
}

struct Shared {
    clients: Vec<Client>,
    /// Writes go through `clients[..active_clients]`.
    active_clients: AtomicUsize,
    acknowledged: AtomicU64,
    is_stopped: AtomicBool,
}

/// The outcomes of the puts.
#[derive(Default)]
pub(super) struct WriteStats {
    acknowledged: Vec<AckedPut>,
    pub(super) refused: u64,
    pub(super) indeterminate: u64,
    pub(super) first_error: Option<String>,
    pub(super) max_latency: Duration,
}

struct AckedPut {
    key: String,
    /// The index of the node that the put was sent to.
    node: usize,
}

impl Writer {
    /// Starts writing through every client except the last, whose node is not a member yet.
    pub(super) fn start(clients: Vec<Client>) -> Self {
        let active_clients = AtomicUsize::new(clients.len() - 1);
        let (acknowledged, is_stopped) = (AtomicU64::new(0), AtomicBool::new(false));
        let shared = Arc::new(Shared { clients, active_clients, acknowledged, is_stopped });
        // A timestamp prefix keeps these keys distinct from those of an earlier demo in the same directory.
        let run_id = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let tasks = (0..WRITE_CONCURRENCY).map(|task| {
            let shared = Arc::clone(&shared);
            tokio::spawn(async move { shared.write(&format!("{run_id}/{task}")).await })
        });
        Self { tasks: tasks.collect(), shared }
    }

    /// Adds the last node to the rotation.
    pub(super) fn enable_last_node(&self) {
        self.shared.active_clients.store(self.shared.clients.len(), Ordering::Relaxed);
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// Stops writing and returns the outcomes.
    pub(super) async fn stop(mut self) -> Result<WriteStats, Failure> {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        let mut total = WriteStats::default();
        for task in std::mem::take(&mut self.tasks) {
            let stats =
                task.await.map_err(|error| Failure::new(format!("the writer failed: {error}")))?;
            total.merge(stats);
        }
        Ok(total)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    /// Sends puts sequentially, rotating through the nodes.
    async fn write(&self, prefix: &str) -> WriteStats {
        let mut stats = WriteStats::default();
        for number in 0.. {
            if self.is_stopped.load(Ordering::Relaxed) {
                break;
            }
            let node = number % self.active_clients.load(Ordering::Relaxed);
            let key = format!("{prefix}/{number}");
            let name = ObjectName { bucket: BUCKET, key: key.as_bytes() };
            let object = NewObject { value: key.clone().into(), ..NewObject::default() };
            let started_at = Instant::now();
            match self.clients[node].put(name, object, None, &options()).await {
                Ok(_) => {
                    stats.max_latency = stats.max_latency.max(started_at.elapsed());
                    stats.acknowledged.push(AckedPut { key, node });
                    self.acknowledged.fetch_add(1, Ordering::Relaxed);
                }
                Err(error) => {
                    match error.outcome() {
                        Outcome::Refused => stats.refused += 1,
                        Outcome::Indeterminate => stats.indeterminate += 1,
                    }
                    stats.first_error.get_or_insert_with(|| error.to_string());
                }
            }
        }
        stats
    }
}

impl WriteStats {
    pub(super) fn acknowledged(&self) -> usize {
        self.acknowledged.len()
    }

    /// Reads back each acknowledged put through a different node than it was sent to. Returns how many are
    /// missing.
    pub(super) async fn count_lost(&self, clients: &[Client]) -> Result<usize, Failure> {
        let others = clients.len() - 1;
        let checks = stream::iter(self.acknowledged.iter().enumerate())
            .map(async |(number, put)| {
                let reader = (put.node + 1 + number % others) % clients.len();
                put.exists(&clients[reader]).await
            })
            .buffer_unordered(READ_CONCURRENCY);
        checks.try_fold(0, async |lost, exists| Ok(lost + usize::from(!exists))).await
    }

    fn merge(&mut self, other: Self) {
        self.acknowledged.extend(other.acknowledged);
        self.refused += other.refused;
        self.indeterminate += other.indeterminate;
        self.first_error = self.first_error.take().or(other.first_error);
        self.max_latency = self.max_latency.max(other.max_latency);
    }
}

impl AckedPut {
    async fn exists(&self, client: &Client) -> Result<bool, Failure> {
        let name = ObjectName { bucket: BUCKET, key: self.key.as_bytes() };
        Ok(match client.get(name, &options()).await? {
            Fetched::Object(object) => object.value == self.key,
            Fetched::Siblings(_) | Fetched::NotFound { .. } => false,
        })
    }
}
