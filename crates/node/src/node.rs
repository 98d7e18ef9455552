//! A running node: the handle for requests, and an orderly stop.

mod start;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::clients::ClientConnection;
use crate::config::NodeConfig;
use crate::error::StartError;
use crate::handle::NodeHandle;
use crate::identity::DataDir;
use crate::shard::Shards;
use crate::store_writer::WriteQueue;

/// How long a stopping node lets requests finish.
const DRAIN: Duration = Duration::from_secs(10);

/// A running node. If it is dropped without [`Self::stop`], it ends in the background and doesn't wait
/// for requests.
pub struct Node {
    handle: NodeHandle,
    peer_address: SocketAddr,
    /// None once the node is stopping.
    threads: Option<Threads>,
}

impl Node {
    /// Starts a node. It serves once it is a member of a ring ([`NodeHandle::readiness`]).
    pub async fn start(config: NodeConfig) -> Result<Self, StartError> {
        // Opening a store may take long, and the caller's runtime has other work.
        match tokio::task::spawn_blocking(move || start::start(&config)).await {
            Ok(started) => started,
            Err(panicked) => Err(StartError::Config(format!("the start failed: {panicked}"))),
        }
    }

    /// The handle through which client APIs send requests.
    pub fn handle(&self) -> NodeHandle {
        self.handle.clone()
    }

    /// Starts to accept native clients and returns the receiver of their connections, or none if that
    /// was done before. Before this call, and once the receiver is dropped, native clients are refused.
    pub fn clients(&self) -> Option<mpsc::Receiver<ClientConnection>> {
        self.handle.shared().me.clients.open()
    }

    /// The address on which the node listens for peers and native clients.
    pub const fn peer_address(&self) -> SocketAddr {
        self.peer_address
    }

    /// Waits until the node must stop because it can't keep its promises: a write or a sync failed, or
    /// its identity is in use twice. Returns the reason, with advice.
    pub async fn failed(&self) -> String {
        self.handle.shared().me.failure.wait().await
    }

    /// Whether the node has failed because its store went back in time. It can start again after
    /// [`declare_restore`](crate::declare_restore).
    pub fn is_rolled_back(&self) -> bool {
        self.handle.shared().me.failure.is_rolled_back()
    }

    /// Reports the node as not ready from now on, while it goes on serving, so that clients and load
    /// balancers notice before [`Self::stop`].
    pub fn announce_stop(&self) {
        self.handle.shared().in_flight.announce();
    }

    /// Refuses new requests, lets those in progress finish (10 s at most), syncs and closes the store.
    pub async fn stop(mut self) {
        if timeout(DRAIN, self.handle.shared().in_flight.close()).await.is_err() {
            tracing::warn!("requests were still in progress after {} s: stopping", DRAIN.as_secs());
        }
        self.handle.shared().me.shutdown.begin();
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
        self.handle.shared().me.shutdown.begin();
        let Some(threads) = self.threads.take() else { return };
        // This thread only closes the store once nobody uses it; `drop` can't wait for that.
        let _ = std::thread::Builder::new()
            .name("stator-stop".to_owned())
            .spawn(move || threads.join());
    }
}

/// What must end, in this order, before the data directory is free.
struct Threads {
    pub(super) membership: JoinHandle<()>,
    pub(super) shards: Arc<Shards>,
    pub(super) writes: WriteQueue,
    pub(super) writer: JoinHandle<()>,
    pub(super) saver: JoinHandle<()>,
    pub(super) data: DataDir,
}

impl Threads {
    fn join(self) {
        let Self { membership, shards, writes, writer, saver, data } = self;
        let membership = membership.join();
        shards.join();
        writes.close();
        let ended = [membership, writer.join(), saver.join()];
        if ended.iter().any(Result::is_err) {
            tracing::error!("a thread of the node panicked");
        }
        drop(data);
    }
}
