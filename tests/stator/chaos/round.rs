//! One round: fresh keys, clients that run throughout the faults, and a final read of every key.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use stator_client::Client;
use stator_core::object::{Key, ObjectKey};
use stator_sim::client;
use stator_sim::layout::Layout;
use stator_sim::rng::Rng;
use tokio::time::Instant;

use super::cluster::ChaosCluster;
use super::liveness::Liveness;
use super::record::Recorder;
use super::{NODES, buckets};
use crate::harness::Node;

/// Four clients for each of the simulator's six client behaviours.
const CLIENTS: usize = 24;

/// State shared by the clients of a round.
pub(super) struct Round {
    pub(super) layout: Layout,
    pub(super) nodes: Vec<Client>,
    pub(super) liveness: Liveness,
    recorder: Mutex<Recorder>,
}

impl Round {
    /// Sets up round `number` on a running cluster, and creates its buckets.
    pub(super) async fn new(cluster: &ChaosCluster, number: usize, rng: &mut Rng) -> Arc<Self> {
        let mut layout = Layout::random(NODES, rng);
        for key in &mut layout.keys {
            let name = [format!("round {number}/").as_bytes(), key.key().as_bytes()].concat();
            let name = Key::new(Bytes::from(name)).expect("it is far from the limit");
            *key = ObjectKey::new(key.bucket().clone(), name);
        }
        let nodes: Vec<Client> = cluster.nodes().iter().map(Node::api).collect();
        buckets::create(&layout, &nodes).await;
        let recorder = Mutex::new(Recorder::new(layout.histories()));
        Arc::new(Self { layout, nodes, liveness: Liveness::new(NODES), recorder })
    }

    /// Locks the recorder.
    pub(super) fn recorder(&self) -> MutexGuard<'_, Recorder> {
        self.recorder.lock()
    }

    /// Runs the clients for `duration`, and waits for their last calls to finish.
    pub(super) async fn run_clients(self: Arc<Self>, duration: Duration, mut rng: Rng) {
        let end = Instant::now() + duration;
        let think_time = rng.duration(Duration::from_millis(10), Duration::from_millis(80));
        let workers = (0..CLIENTS).map(|number| {
            let client_rng = rng.child(&format!("client {number}"));
            let client = client::Client::new(number, think_time, client_rng);
            tokio::spawn(super::worker::run(Arc::clone(&self), number, client, end))
        });
        for worker in workers.collect::<Vec<_>>() {
            worker.await.expect("a client never panics");
        }
    }
}
