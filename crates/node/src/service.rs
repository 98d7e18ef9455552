//! Tracks how well a shard can serve clients, so that they can be sent to another node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use stator_core::identity::NodeId;
use stator_core::shard::Shard;
use stator_core::time::Instant;

/// A quorum must be missing for this long, so that a peer's restart or a short pause moves no clients.
const QUORUM_GRACE: Duration = Duration::from_secs(3);
/// A check walks the shard's partitions, and ticks can be much more frequent than this.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How well a ready node can serve, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServiceLevel {
    Full,
    /// The node serves, but has joined or lost its store, and is still receiving its partitions.
    Filling,
    /// For some seconds, too few peers have responded for a put or a get with default settings.
    NoQuorum,
}

/// The flags that a shard publishes to other threads.
#[derive(Debug, Default)]
pub(crate) struct ServiceFlags {
    /// Whether the shard has ever been able to execute requests with default settings.
    pub(crate) has_served: AtomicBool,
    is_filling: AtomicBool,
    lacks_quorum: AtomicBool,
    pub(crate) silent_peers: Mutex<Vec<NodeId>>,
}

impl ServiceFlags {
    pub(crate) fn level(&self) -> ServiceLevel {
        if self.lacks_quorum.load(Ordering::Relaxed) {
            ServiceLevel::NoQuorum
        } else if self.is_filling.load(Ordering::Relaxed) {
            ServiceLevel::Filling
        } else {
            ServiceLevel::Full
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct ServiceMonitor {
    checked_at: Instant,
    quorum_lost_at: Option<Instant>,
}

impl ServiceMonitor {
    pub(crate) fn on_tick(&mut self, now: Instant, core: &Shard, flags: &ServiceFlags) {
        if now.since(self.checked_at) >= CHECK_INTERVAL {
            self.check(now, core, flags);
        }
    }

    pub(crate) fn check(&mut self, now: Instant, core: &Shard, flags: &ServiceFlags) {
        self.checked_at = now;
        self.quorum_lost_at = core.lacks_quorum().then(|| self.quorum_lost_at.unwrap_or(now));
        let lacks_quorum = self.quorum_lost_at.is_some_and(|at| now.since(at) >= QUORUM_GRACE);
        flags.lacks_quorum.store(lacks_quorum, Ordering::Relaxed);
        *flags.silent_peers.lock() = core.silent_peers().collect();
        flags.is_filling.store(core.is_being_filled(), Ordering::Relaxed);
    }
}
