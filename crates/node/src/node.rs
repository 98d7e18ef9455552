//! A running node: its request handle and graceful shutdown.

mod start;

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::clients::ClientConnection;
use crate::config::NodeConfig;
use crate::error::StartError;
use crate::handle::NodeHandle;
use crate::identity::DataDir;
use crate::offline::OwnStore;
use crate::scrubber::Scrubber;
use crate::shard::Shards;
use crate::store_writer::WriteQueue;

/// How long a stopping node lets requests finish.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A running node. If dropped without [`Self::stop`], it shuts down in the background without draining
/// requests.
pub struct Node {
    handle: NodeHandle,
    peer_address: SocketAddr,
    /// None once the node is stopping.
    threads: Option<Threads>,
}

impl Node {
    /// Starts a node. It serves once it is a member of a ring ([`NodeHandle::readiness`]).
    pub async fn start(config: NodeConfig) -> Result<Self, StartError> {
        // Opening a store can be slow, so don't block the caller's runtime.
        match tokio::task::spawn_blocking(move || start::start(&config)).await {
            Ok(result) => result,
            Err(error) => Err(StartError::Config(format!("the start failed: {error}"))),
        }
    }

    /// The handle through which client APIs send requests.
    pub fn handle(&self) -> NodeHandle {
        self.handle.clone()
    }

    /// Starts accepting native clients and returns the receiver for their connections, or `None` if called
    /// again. Native clients are refused before this call and after the receiver is dropped.
    pub fn clients(&self) -> Option<mpsc::Receiver<ClientConnection>> {
        self.handle.shared().me.clients.open()
    }

    /// The store, for the handover of a removed node.
    pub fn own_store(&self) -> OwnStore {
        let threads = self.threads.as_ref().expect("only stopping takes the threads");
        OwnStore::new(threads.data_dir.identity(), Weak::clone(&self.handle.shared().store))
    }

    /// The address on which the node listens for peers and native clients.
    pub const fn peer_address(&self) -> SocketAddr {
        self.peer_address
    }

    /// Waits for a fatal error, such as a failed write or sync, or a duplicated identity. Returns the reason,
    /// with advice.
    pub async fn failed(&self) -> String {
        self.handle.shared().me.failure.wait().await
    }

    /// Whether the node has failed because its store was rolled back. It can start again after
    /// [`declare_restore`](crate::declare_restore).
    pub fn is_rolled_back(&self) -> bool {
        self.handle.shared().me.failure.is_rolled_back()
    }

    /// Makes the node report not ready while it keeps serving, so that clients and load balancers can move
    /// away before [`Self::stop`].
    pub fn announce_stop(&self) {
        self.handle.shared().in_flight.start_draining();
    }

    /// Stops the node gracefully: refuses new requests, waits up to 10 s for in-flight requests, then syncs
    /// and closes the store.
    pub async fn stop(mut self) {
        if timeout(DRAIN_TIMEOUT, self.handle.shared().in_flight.close()).await.is_err() {
            tracing::warn!(
                "requests were still in progress after {} s: stopping",
                DRAIN_TIMEOUT.as_secs()
            );
        }
        self.handle.shared().me.shutdown.trigger();
        let Some(threads) = self.threads.take() else { return };
        if tokio::task::spawn_blocking(move || threads.join()).await.is_err() {
            tracing::error!("a thread of the node panicked while it stopped");
        }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Node");
        debug.field("me", &self.handle.me()).field("peer_address", &self.peer_address);
        debug.finish_non_exhaustive()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.handle.shared().me.shutdown.trigger();
        let Some(threads) = self.threads.take() else { return };
        // `drop` must not block, so another thread joins the rest and closes the store.
        let _ = std::thread::Builder::new()
            .name("stator-stop".to_owned())
            .spawn(move || threads.join());
    }
}

/// The threads and resources to shut down, in this order, before the data directory is released.
struct Threads {
    pub(super) membership: JoinHandle<()>,
    pub(super) scrubber: Scrubber,
    pub(super) shards: Arc<Shards>,
    pub(super) writes: WriteQueue,
    pub(super) writer: JoinHandle<()>,
    pub(super) saver: JoinHandle<()>,
    pub(super) data_dir: DataDir,
}

impl Threads {
    fn join(self) {
        let Self { membership, scrubber, shards, writes, writer, saver, data_dir } = self;
        let membership = membership.join();
        let scrubber = scrubber.stop();
        shards.join();
        writes.close();
        let results = [membership, scrubber, writer.join(), saver.join()];
        if results.iter().any(Result::is_err) {
            tracing::error!("a thread of the node panicked");
        }
        drop(data_dir);
    }
}
