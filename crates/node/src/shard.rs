//! Shard threads. Each reads and writes its own sockets and steps its own [`stator_core::shard::Shard`]
//! (section 5 of the paper; ARCHITECTURE.md, "How a node runs").
//!
//! Invariant: only a shard's own thread touches its state. Other threads communicate with it only through its
//! [`ShardMailbox`].

mod alarm;
mod core_loop;
mod deferred;
mod headroom;
mod reader;
mod route;
mod stop;
mod thread;
mod timers;
mod traffic;
mod unsynced;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use stator_core::admission::AdmissionLimits;
use stator_core::identity::ClusterId;
use stator_core::object::context::{ContextKey, Sealer};
use stator_core::protocol::store::Store;
use stator_core::random::Random;
use stator_core::shard::StoreCondition;
use stator_core::time::Instant;
use stator_wire::secret::Keyring;
use tokio::runtime::Handle;

use self::stop::StopSender;
use crate::config::NodeConfig;
use crate::links::Trunks;
use crate::mail::{AcceptedStream, MembershipMailbox, ShardEvent, ShardMailbox, mailbox};
use crate::me::Me;
use crate::stats::Counters;
use crate::store_writer::{ShardIndex, WriteQueue};
use crate::wakeups::Wakeups;

pub(crate) use route::{RouteTarget, resolve_route, shard_for_partition};

/// How long after its deadline a call is abandoned. Adding `EXPIRY_INTERVAL`, a caller waits at most one
/// extra second.
const EXPIRY_GRACE_MICROS: u64 = 750_000;
const EXPIRY_INTERVAL: Duration = Duration::from_millis(250);

/// The size of the large operations that all shards together have in flight.
const MAX_IN_FLIGHT_BYTES: usize = 64 << 20;

/// The resources shared by all shards of a node.
pub(crate) struct ShardParts {
    pub(crate) trunks: Arc<Trunks>,
    pub(crate) me: Arc<Me>,
    pub(crate) config: NodeConfig,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) writes: WriteQueue,
    pub(crate) membership: MembershipMailbox,
    /// One for each shard.
    pub(crate) counters: Arc<[Arc<Counters>]>,
    /// The generator from which each shard's random generator is derived.
    pub(crate) random: Random,
    pub(crate) store_dir: PathBuf,
    /// Whether the store has survived since the node last ran.
    pub(crate) store_condition: StoreCondition,
}

impl ShardParts {
    fn admission_limits(&self) -> AdmissionLimits {
        let max_bytes = self.me.per_shard_limit(MAX_IN_FLIGHT_BYTES);
        AdmissionLimits { max_requests: self.config.max_requests, max_bytes }
    }
}

/// All shards of a node. They don't start until the cluster id is known, because they need it to seal
/// contexts.
pub(crate) struct Shards {
    /// Taken when the shards start or the node stops, so that it doesn't keep the store open.
    parts: Mutex<Option<ShardParts>>,
    me: Arc<Me>,
    mailboxes: OnceLock<Arc<[ShardMailbox]>>,
    runtimes: OnceLock<Box<[Handle]>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    stop: StopSender,
}

impl Shards {
    pub(crate) fn new(parts: ShardParts) -> Self {
        let me = Arc::clone(&parts.me);
        let (mailboxes, runtimes, threads) = Default::default();
        let stop = StopSender::new(me.shards);
        Self { parts: Mutex::new(Some(parts)), me, mailboxes, runtimes, threads, stop }
    }

    /// Starts the shards, unless they are already running.
    pub(crate) fn start(&self, cluster: ClusterId) {
        let Some(parts) = self.parts.lock().take().map(Arc::new) else { return };
        let wakeups = Wakeups::new(parts.me.shards);
        let new_mailbox = |shard| mailbox(ShardIndex(shard), parts.admission_limits(), &wakeups);
        let (mailboxes, receivers): (Vec<_>, Vec<_>) =
            (0..parts.me.shards).map(new_mailbox).unzip();
        let mailboxes: Arc<[ShardMailbox]> = mailboxes.into();
        let sealer = sealer(&parts.me.keyring, cluster);
        let mut runtimes = Vec::with_capacity(receivers.len());
        for (index, receiver) in (0..parts.me.shards).map(ShardIndex).zip(receivers) {
            let stop = self.stop.subscribe();
            let setup =
                thread::Setup::new(&parts, index, sealer.clone(), Arc::clone(&mailboxes), stop);
            match thread::spawn(setup, receiver) {
                Ok((thread, runtime)) => {
                    self.threads.lock().push(thread);
                    runtimes.push(runtime);
                }
                Err(error) => {
                    self.me.failure.fail(format!("can't start a shard's thread: {error}"));
                }
            }
        }
        // `parts` was taken, so this is the first call and the cells are empty.
        let _ = self.mailboxes.set(mailboxes);
        let _ = self.runtimes.set(runtimes.into());
    }

    /// The shards' mailboxes. Empty until the shards have started.
    pub(crate) fn mailboxes(&self) -> &[ShardMailbox] {
        self.mailboxes.get().map_or(&[], |mailboxes| mailboxes)
    }

    /// The shard threads' runtimes. Empty until the shards have started. Tasks spawned on a runtime end when
    /// its shard does.
    pub(crate) fn runtimes(&self) -> &[Handle] {
        self.runtimes.get().map_or(&[], |runtimes| runtimes)
    }

    /// Periodically abandons overdue requests. The core always responds by the deadline, so requests become
    /// overdue only if a shard hangs. Never returns, and runs on a thread that does no disk I/O.
    pub(crate) async fn expire_calls(&self) {
        loop {
            tokio::time::sleep(EXPIRY_INTERVAL).await;
            let micros = self.me.clock.instant().as_micros().saturating_sub(EXPIRY_GRACE_MICROS);
            for mailbox in self.mailboxes() {
                mailbox.calls.expire(Instant::from_micros(micros));
            }
        }
    }

    /// Abandons all pending requests, even on hung shards.
    pub(crate) fn close_calls(&self) {
        self.mailboxes().iter().for_each(|mailbox| mailbox.calls.close());
    }

    /// Hands a peer's connection to the shard that reads its lane.
    pub(crate) async fn accept(&self, stream: AcceptedStream) {
        let mailboxes = self.mailboxes();
        if let Some(shard) = mailboxes.get(usize::from(stream.lane) % mailboxes.len().max(1)) {
            let _ = shard.events.send(ShardEvent::Accepted(Box::new(stream))).await;
        }
    }

    /// Stops the shards gracefully, and waits until they have sent their last responses.
    pub(crate) async fn stop(&self) {
        self.stop.stop().await;
    }

    /// Waits for all shard threads to exit, and prevents shards from starting later.
    pub(crate) fn join(&self) {
        drop(self.parts.lock().take());
        for thread in std::mem::take(&mut *self.threads.lock()) {
            // A panic has already failed the node.
            let _ = thread.join();
        }
    }
}

/// Builds a sealer that seals contexts with the current secret, and can also open contexts sealed with older
/// secrets.
pub(crate) fn sealer(keyring: &Keyring, cluster: ClusterId) -> Sealer {
    let mut keys = keyring.secrets().map(|secret| ContextKey::derive(secret.expose(), cluster));
    let current = keys.next().expect("a keyring has a current secret");
    Sealer::new(current, keys.collect())
}

#[cfg(test)]
mod tests;
