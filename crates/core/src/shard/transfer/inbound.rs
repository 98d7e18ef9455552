//! Takes over incoming partitions: pulls their data from the old owners, then confirms them. Rule 17; the
//! paper, 4.9.
//!
//! A new owner is like a replica that has lost its store: it pulls data through exchanges, and serves no
//! reads until it has confirmed. A node that was already an owner stays readable.

use std::collections::{BTreeMap, BTreeSet};

use crate::identity::NodeId;
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::store::{Batch, ReadStore, StoreError};
use crate::repair::exchange::{ExchangeOutcome, Pair};
use crate::ring::RingVersion;
use crate::ring::transfer::{MoveLevel, Transition};
use crate::shard::transfer::Milestone;
use crate::shard::{Phase, Shard};
use crate::step::Env;
use crate::time::Instant;
use crate::token::Partition;

/// The number of `old` owners that a partition must be pulled from, if every write was acknowledged by at
/// least `w` of them. Any `w` owners then include a source or a dead node.
pub fn sources_needed(old: &[NodeId], w: u8, dead: &BTreeSet<NodeId>) -> usize {
    let live = old.iter().filter(|owner| !dead.contains(owner)).count();
    (old.len() + 1).saturating_sub(usize::from(w)).min(live)
}

/// Tracks which old owners a new owner has fully pulled from, for one ring change. A source counts if it was
/// in sync and knew the new ring before it was read.
#[derive(Clone, Debug, Default)]
pub struct Inbound {
    /// When this node learned of the ring. Earlier exchanges don't show whether the source knew it.
    pub started_at: Instant,
    sources: BTreeMap<Partition, BTreeSet<NodeId>>,
    pub confirmed: Milestone,
}

impl Inbound {
    /// Starts tracking a ring change, loading any earlier confirmations for the same ring from the store.
    pub fn load(
        ring: RingVersion,
        now: Instant,
        store: &dyn ReadStore,
    ) -> Result<Self, StoreError> {
        let confirmed = Milestone::load(b"confirmed/", ring, store)?;
        Ok(Self { started_at: now, sources: BTreeMap::new(), confirmed })
    }

    /// Records that all data that `source` had at the time of the exchange is on disk here.
    pub fn add_source(&mut self, partition: Partition, source: NodeId) {
        self.sources.entry(partition).or_default().insert(source);
    }

    /// Whether the partition has yet to be compared with this old owner.
    pub fn needs_exchange(&self, partition: Partition, source: NodeId) -> bool {
        !self.confirmed.contains(partition)
            && !self.sources.get(&partition).is_some_and(|sources| sources.contains(&source))
    }

    /// Whether a partition was pulled from enough old owners to be confirmed, if its smallest write quorum is `w`.
    pub fn has_enough_sources(
        &self,
        transition: &Transition,
        partition: Partition,
        w: u8,
        dead: &BTreeSet<NodeId>,
    ) -> bool {
        let old = transition.old_owners(partition);
        let sources = self.sources.get(&partition);
        let count = old
            .iter()
            .filter(|owner| sources.is_some_and(|sources| sources.contains(owner)))
            .count();
        count >= sources_needed(old, w, dead)
    }

    /// Confirms a partition, effective once `ticket` is on disk.
    pub fn confirm(&mut self, partition: Partition, ticket: Ticket) {
        self.sources.remove(&partition);
        self.confirmed.insert(partition, ticket);
    }
}

/// The smallest write quorum that any request may use, regardless of bucket settings. It makes new owners
/// pull from all live old owners, which costs no time, since a ring change waits for every live owner anyway.
const MIN_W: u8 = 1;

impl Shard {
    /// Starts taking over the partitions that the view assigns to this node.
    pub(in crate::shard) fn start_move(&mut self, env: &mut Env<'_>) {
        self.start_outbound(env);
        self.start_move_timer(env);
        let Some(transition) =
            self.view.transition.clone().filter(|_| self.phase == Phase::Running)
        else {
            return;
        };
        let ring = transition.to().version;
        if self.inbound.confirmed.ring != ring {
            // On a read error, all partitions are confirmed again.
            let loaded = Inbound::load(ring, env.now.instant, env.store);
            self.inbound = loaded.unwrap_or_default();
        }
        let me = self.config.me;
        let incoming: Vec<Partition> = self.unconfirmed().collect();
        for &partition in &incoming {
            // A first-time owner has neither the partition's data nor its round, and gets both from the old
            // owners.
            if !transition.old_owners(partition).contains(&me) && self.readable.contains(partition)
            {
                let commits = &mut self.replica.commits;
                self.readable.mark_incoming(partition, commits, env.out);
                self.replica.rounds.mark_lost([partition], &mut self.replica.commits, env.out);
            }
        }
        for pair in self.inbound_pairs() {
            self.schedule.schedule_for_move(env.now.instant, pair);
        }
        self.request_rounds(|_| true, env);
        self.confirm_pulled(env.out);
        self.report_progress(env.out);
    }

    /// This shard's unconfirmed incoming partitions whose old owners are still guaranteed to have all data.
    /// At later levels, a lost store is refilled from the new owners (rule 19, lost data).
    fn unconfirmed(&self) -> impl Iterator<Item = Partition> {
        let moving = self.view.transition.iter().flat_map(|transition| transition.moving());
        moving.map(|(partition, _)| partition).filter(|&partition| self.is_unconfirmed(partition))
    }

    fn is_unconfirmed(&self, partition: Partition) -> bool {
        self.view.transition.as_ref().is_some_and(|transition| {
            transition.level(partition).is_some_and(|level| level <= MoveLevel::Both)
                && self.config.owns(partition)
                && transition.new_owners(partition).contains(&self.config.me)
                && !self.inbound.confirmed.contains(partition)
        })
    }

    /// Whether a pair is one of [`Self::inbound_pairs`].
    pub(in crate::shard) fn is_inbound_pair(&self, (partition, peer): Pair) -> bool {
        let is_old_owner =
            |transition: &Transition| transition.old_owners(partition).contains(&peer);
        peer != self.config.me
            && self.view.transition.as_deref().is_some_and(is_old_owner)
            && self.is_unconfirmed(partition)
            && self.inbound.needs_exchange(partition, peer)
    }

    /// The (partition, old owner) pairs that have yet to be compared.
    pub(in crate::shard) fn inbound_pairs(&self) -> Vec<Pair> {
        let Some(transition) = &self.view.transition else { return Vec::new() };
        let pairs = |partition| {
            transition.old_owners(partition).iter().map(move |&owner| (partition, owner))
        };
        self.unconfirmed().flat_map(pairs).filter(|&pair| self.is_inbound_pair(pair)).collect()
    }

    /// Whether this node and the peer are both old owners of a partition that moves. They continue to repair
    /// each other as long as they may be read, or new owners pull from them.
    pub(in crate::shard) fn is_old_pair(&self, (partition, peer): Pair) -> bool {
        let are_old_owners = |transition: &Transition| {
            let old = transition.old_owners(partition);
            let serves_reads = transition.level(partition) < Some(MoveLevel::New);
            serves_reads && old.contains(&self.config.me) && old.contains(&peer)
        };
        peer != self.config.me && self.view.transition.as_deref().is_some_and(are_old_owners)
    }

    /// All pairs of this shard for which [`Self::is_old_pair`] is true.
    pub(in crate::shard) fn old_pairs(&self) -> Vec<Pair> {
        let Some(transition) = &self.view.transition else { return Vec::new() };
        let local = transition.moving().filter(|(partition, _)| self.config.owns(*partition));
        local
            .flat_map(|(p, _)| transition.old_owners(p).iter().map(move |&owner| (p, owner)))
            .filter(|pair| self.is_old_pair(*pair))
            .collect()
    }

    /// Records a finished exchange. If the peer is an in-sync old owner that knew the new ring, this node now
    /// has every write that only the old owners may have acknowledged. As in rule 19, any writes that this
    /// node acknowledged with a since-lost store must have been decided before the exchange started.
    pub(in crate::shard) fn record_pull(&mut self, outcome: &ExchangeOutcome, out: &mut Effects) {
        let Some(transition) = &self.view.transition else { return };
        let is_source = transition.old_owners(outcome.partition).contains(&outcome.peer)
            && self.inbound.confirmed.ring == transition.to().version
            && outcome.started_at >= self.inbound.started_at.max(self.readable.recovery_starts_at);
        if is_source && outcome.pulled_all && outcome.is_authoritative {
            self.inbound.add_source(outcome.partition, outcome.peer);
            if self.is_unconfirmed(outcome.partition) {
                self.confirm(vec![outcome.partition], out);
            }
        }
    }

    /// Confirms the partitions that were pulled from enough old owners. This node may be one of them.
    pub(in crate::shard) fn confirm_pulled(&mut self, out: &mut Effects) {
        self.confirm(self.unconfirmed().collect(), out);
    }

    fn confirm(&mut self, unconfirmed: Vec<Partition>, out: &mut Effects) {
        let Some(transition) = self.view.transition.clone() else { return };
        let me = self.config.me;
        for partition in unconfirmed {
            let old = transition.old_owners(partition);
            let was_owner = old.contains(&me);
            if was_owner {
                if !self.readable.contains(partition) {
                    continue;
                }
                self.inbound.add_source(partition, me);
            }
            if !self.inbound.has_enough_sources(&transition, partition, MIN_W, &self.view.dead) {
                continue;
            }
            let mut batch = Batch::new();
            self.inbound.confirmed.record(&mut batch, partition);
            if !was_owner {
                self.readable.mark_confirmed(partition, &mut batch, out);
            }
            let ticket = self.replica.commits.write(batch, out);
            self.inbound.confirm(partition, ticket);
        }
    }
}
