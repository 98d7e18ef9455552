//! State shared by all parts of a shard. It is kept in a separate struct so that each part can borrow it
//! while mutating its own state.

use std::sync::Arc;

use super::ShardConfig;
use crate::hints::Hints;
use crate::object::context::Sealer;
use crate::peers::budget::BackgroundBudget;
use crate::peers::delivery::Deliveries;
use crate::peers::{DelaySampler, Peers};
use crate::protocol::effect::DiskLevel;
use crate::protocol::message::RequestIds;
use crate::protocol::status::BackgroundCounts;
use crate::random::Random;
use crate::replica::duty::Duty;
use crate::replica::readable::ReadablePartitions;
use crate::replica::{ChangeLogs, LogSettings, Replica};
use crate::ring::view::View;
use crate::routes::Routes;
use crate::step::{Env, Phase, ReadAhead, StepContext, StrongRepair};
use crate::token::{Partition, ShardSlot};

/// Owns the state that a [`StepContext`] borrows. See that type for field documentation.
#[derive(Clone, Debug)]
pub(super) struct Shared {
    pub(super) slot: ShardSlot,
    pub(super) phase: Phase,
    pub(super) view: Arc<View>,
    pub(super) replica: Replica,
    pub(super) peers: Peers,
    pub(super) routes: Routes,
    pub(super) sampler: DelaySampler,
    pub(super) hints: Hints,
    pub(super) deliveries: Deliveries,
    pub(super) budget: BackgroundBudget,
    pub(super) read_ahead: ReadAhead,
    pub(super) readable: ReadablePartitions,
    pub(super) counts: BackgroundCounts,
    pub(super) undecided: Vec<StrongRepair>,
    pub(super) ids: RequestIds,
    pub(super) disk: DiskLevel,
    sealer: Sealer,
}

impl Shared {
    pub(super) fn new(config: &ShardConfig, random: &Random, view: Arc<View>) -> Self {
        let ShardConfig { shard, shards, boot, change_retention: retention, .. } = *config;
        let mut replica = Replica::new(random.child("actor ids"), config.cache_bytes);
        replica.changes = ChangeLogs::new(LogSettings { shard, shards, boot, retention });
        replica.set_lifecycles(&view.lifecycles);
        Self {
            slot: ShardSlot { index: shard, count: shards },
            phase: Phase::Starting,
            view,
            replica,
            peers: Peers::default(),
            routes: Routes::default(),
            sampler: DelaySampler::default(),
            hints: Hints::new(random.child("hints"), config.hint_limits),
            deliveries: Deliveries::default(),
            budget: BackgroundBudget::new(config.max_background_rate),
            read_ahead: ReadAhead::new(config.read_ahead),
            readable: ReadablePartitions::default(),
            counts: BackgroundCounts::default(),
            undecided: Vec::new(),
            ids: RequestIds::new(shard, random.child("request ids").bits()),
            disk: DiskLevel::default(),
            sealer: config.sealer.clone(),
        }
    }

    #[inline]
    pub(super) fn context<'a>(&'a mut self, env: &'a mut Env<'_>) -> StepContext<'a> {
        StepContext {
            now: env.now,
            view: &self.view,
            replica: &mut self.replica,
            peers: &mut self.peers,
            routes: &mut self.routes,
            sampler: &mut self.sampler,
            hints: &mut self.hints,
            deliveries: &mut self.deliveries,
            budget: &mut self.budget,
            ids: &mut self.ids,
            disk: self.disk,
            slot: self.slot,
            phase: self.phase,
            read_ahead: &mut self.read_ahead,
            readable: &mut self.readable,
            counts: &mut self.counts,
            undecided: &mut self.undecided,
            sealer: &self.sealer,
            store: env.store,
            out: env.out,
        }
    }

    /// See [`StepContext::may_serve`].
    pub(super) fn may_serve(&self, duty: Duty, partition: Partition) -> bool {
        duty.is_possible(partition, &self.readable, &self.replica)
    }

    pub(super) fn check_invariants(&self) {
        self.replica.check_invariants();
        self.hints.stored.unsynced.check_invariants(&self.replica.commits);
        self.deliveries.check_invariants();
        self.routes.check_invariants(&self.view, &self.peers, self.replica.now().instant);
    }
}

impl ShardSlot {
    /// All partitions of this shard, including those for which this node may only have hints.
    pub(super) fn partitions(self, view: &View) -> impl Iterator<Item = Partition> {
        let all = view.ring.iter().flat_map(|ring| ring.partitions.all());
        all.filter(move |&partition| self.owns(partition))
    }

    /// This shard's partitions for which the node has data, including those awaiting handover.
    pub(super) fn partitions_with_data(self, view: &View) -> impl Iterator<Item = Partition> {
        let ring = view.ring.as_ref();
        self.partitions(view)
            .filter(move |&partition| ring.is_some_and(|ring| view.has_data(ring, partition)))
    }
}
