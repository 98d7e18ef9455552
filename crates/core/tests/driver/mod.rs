//! Builds and steps shards, for the core's unit tests, its cost tests and the benchmarks.
//!
//! A [`Driver`] is the shell of one shard: it keeps the disk and the timers, and checks the invariants. Each test
//! decides when messages arrive, disks sync and time passes.

mod disk;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stator_core::identity::{ClusterId, NodeId};
use stator_core::object::context::{ContextKey, Sealer};
use stator_core::protocol::effect::{Effect, Effects, Input, Timer};
use stator_core::random::Random;
use stator_core::ring::view::View;
use stator_core::shard::{Shard, ShardConfig, StoreCondition};
use stator_core::time::{Instant, Now};

pub(crate) use self::disk::Disk;

/// Invariants are checked on each of the first `CHECK_INTERVAL` steps, and then only every `CHECK_INTERVAL`
/// steps, to keep long tests fast.
const CHECK_INTERVAL: u64 = 256;

pub(crate) struct Driver {
    pub(crate) shard: Shard,
    pub(crate) disk: Disk,
    config: ShardConfig,
    timers: BTreeSet<(Instant, Timer)>,
    steps: u64,
}

impl Driver {
    /// Creates the only shard of the node `view.me`, with an empty disk. It has not started yet.
    pub(crate) fn new(view: View, configure: impl FnOnce(&mut ShardConfig)) -> Self {
        let sealer = Sealer::new(ContextKey::derive(b"secret", ClusterId::new(1)), Vec::new());
        let mut config = ShardConfig::new(view.me, sealer);
        configure(&mut config);
        Self::boot(config, view, Disk::default())
    }

    fn boot(config: ShardConfig, view: View, disk: Disk) -> Self {
        let mut seed = [config.boot.0 as u8; 32];
        seed[0] = config.me.get() as u8;
        let shard = Shard::new(config.clone(), Random::from_seed(seed), Arc::new(view));
        Self { shard, disk, config, timers: BTreeSet::new(), steps: 0 }
    }

    /// Simulates a crash and restart. Discards unsynced writes, or all data if the store is configured as
    /// lost.
    pub(crate) fn restart(&mut self, view: View, configure: impl FnOnce(&mut ShardConfig)) {
        let mut config = ShardConfig { store: StoreCondition::Intact, ..self.config.clone() };
        config.boot.0 += 1;
        configure(&mut config);
        self.disk.unsynced.clear();
        let disk = match config.store {
            StoreCondition::Intact => std::mem::take(&mut self.disk),
            StoreCondition::Lost => Disk::default(),
        };
        *self = Self::boot(config, view, disk);
    }

    /// Steps the shard, queues its writes and timers, and returns its other effects.
    pub(crate) fn step(&mut self, now: Now, input: Input) -> Vec<Effect> {
        let mut out = Effects::new();
        self.bare_step(now, input, &mut out);
        self.check_invariants();
        out.drain().filter_map(|effect| self.execute(effect)).collect()
    }

    /// Steps the shard without checking invariants or executing effects, so that callers can measure the step
    /// alone.
    pub(crate) fn bare_step(&mut self, now: Now, input: Input, out: &mut Effects) {
        self.steps += 1;
        self.shard.step(now, input, &self.disk, out);
    }

    pub(crate) fn check_invariants(&self) {
        if self.steps < CHECK_INTERVAL || self.steps.is_multiple_of(CHECK_INTERVAL) {
            self.shard.check_invariants();
        }
    }

    /// Queues a write or a timer. Returns any other effect.
    pub(crate) fn execute(&mut self, effect: Effect) -> Option<Effect> {
        match effect {
            Effect::Write { batch, ticket } => self.disk.unsynced.push_back((ticket, batch)),
            Effect::SetTimer { at, timer } => {
                self.timers.insert((at, timer));
            }
            other => return Some(other),
        }
        None
    }

    /// Removes the earliest timer, and returns it with its due time.
    pub(crate) fn pop_timer(&mut self) -> (Instant, Timer) {
        self.timers.pop_first().expect("a timer is set")
    }
}

/// When the cluster's earliest timer is due, and on which node.
pub(crate) fn next_timer(nodes: &BTreeMap<NodeId, Driver>) -> Option<(Instant, NodeId)> {
    nodes.iter().filter_map(|(&id, node)| Some((node.timers.first()?.0, id))).min()
}
