//! The membership thread: a current-thread runtime for the actor, the listener and their sockets.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use stator_core::membership::{Membership, MembershipConfig, RestoredState};
use stator_core::random::Random;
use tokio::sync::mpsc;

use super::actor::Actor;
use super::gate::ReadinessGate;
use crate::identity::Saver;
use crate::mail::MembershipEvent;
use crate::me::Me;
use crate::pubsub_peers::PubSubPeers;
use crate::shard::Shards;
use crate::stats::Counters;
use crate::store_writer::WriteQueue;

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
    pub(crate) listener: std::net::TcpListener,
    pub(crate) pubsub_peers: Arc<PubSubPeers>,
    /// Dropped to signal that membership has restored and published its saved state.
    pub(crate) restored_signal: Option<std::sync::mpsc::Sender<()>>,
}

/// Starts the thread. It ends when the node stops or fails.
pub(crate) fn spawn(setup: Setup) -> io::Result<JoinHandle<()>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("stator-members".to_owned()).spawn(move || {
        let tasks = tokio::task::LocalSet::new();
        let (me, shards) = (Arc::clone(&setup.me), Arc::clone(&setup.shards));
        let _guard = me.failure.guard();
        runtime.block_on(tasks.run_until(async move {
            let machine =
                Membership::new(setup.config.clone(), setup.restored.clone(), setup.random.clone());
            tokio::select! {
                            biased;
                            () = me.shutdown.wait() => {}
                            _ = me.failure.wait() => shards.close_calls(),
                            () = me.watchdog.run() => {}
            () = shards.expire_calls() => {}
                            () = Actor::new(setup, machine).run() => {}
                        }
        }));
    })
}
