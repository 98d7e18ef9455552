//! The membership thread: a current-thread runtime for the actor, the listener and their sockets.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use stator_core::membership::{Membership, MembershipConfig, RestoredState};
use stator_core::random::Random;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::actor::Actor;
use super::gate::ReadinessGate;
use crate::identity::Saver;
use crate::listener::{LaneConnection, Listener, PeerConnection};
use crate::mail::MembershipEvent;
use crate::me::Me;
use crate::pubsub_peers::PubSubPeers;
use crate::shard::Shards;
use crate::stats::Counters;
use crate::store_writer::WriteQueue;

/// How long a stopping node waits for the handshakes in progress.
const LAST_HANDSHAKES_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Setup {
    pub(crate) me: Arc<Me>,
    /// The state machine's settings.
    pub(crate) config: MembershipConfig,
    /// The contents of `identity/`.
    pub(crate) restored: RestoredState,
    pub(crate) random: Random,
    pub(crate) events: mpsc::Receiver<MembershipEvent>,
    /// Writes membership's promises to disk.
    pub(crate) saver: Saver,
    /// The shards, which receive each new view.
    pub(crate) shards: Arc<Shards>,
    /// Used to write the store's owner record.
    pub(crate) writes: WriteQueue,
    pub(crate) gate: ReadinessGate,
    pub(crate) counters: Arc<Counters>,
    pub(crate) pubsub_peers: Arc<PubSubPeers>,
    /// Dropped to signal that membership has restored and published its saved state.
    pub(crate) restored_signal: Option<std::sync::mpsc::Sender<()>>,
}

/// Starts the thread. It ends when the node stops or fails.
pub(crate) fn spawn(setup: Setup, port: TcpListener) -> io::Result<JoinHandle<()>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("stator-members".to_owned()).spawn(move || {
        let tasks = tokio::task::LocalSet::new();
        let failure = setup.me.failure.clone();
        let _guard = failure.guard();
        runtime.block_on(tasks.run_until(run(setup, port)));
    })
}

/// `port` stays open until the shards have stopped. A peer that is refused there gives up on the writes that it
/// has forwarded.
async fn run(setup: Setup, port: TcpListener) {
    let me = Arc::clone(&setup.me);
    let shards = Arc::clone(&setup.shards);
    let mut connections = match port.try_clone().and_then(tokio::net::TcpListener::from_std) {
        Ok(socket) => Listener::new(Arc::clone(&me), socket).run(),
        Err(error) => return me.failure.fail(format!("can't listen on the peer port: {error}")),
    };
    let machine =
        Membership::new(setup.config.clone(), setup.restored.clone(), setup.random.clone());
    tokio::select! {
        biased;
        () = me.shutdown.wait() => {}
        _ = me.failure.wait() => return shards.close_calls(),
        () = me.watchdog.run() => return,
        () = shards.expire_calls() => return,
        () = Actor::new(setup, machine).run(&mut connections) => return,
    }
    let _ = timeout(LAST_HANDSHAKES_TIMEOUT, finish_handshakes(connections, &shards)).await;
    shards.stop().await;
}

/// Hands the shards their last connections, on which peers may already have sent requests.
async fn finish_handshakes(mut connections: mpsc::Receiver<PeerConnection>, shards: &Shards) {
    while let Some(connection) = connections.recv().await {
        if let Ok(LaneConnection::Shard(stream)) = connection.into_lane() {
            shards.accept(stream).await;
        }
    }
}
