//! Takes over incoming partitions by pulling their data from the old owners and then confirming them (safety
//! rule 17; section 4.9 of the paper).
//!
//! Like a replica that has lost its store, a new owner pulls data through exchanges. It doesn't serve reads
//! until it has confirmed the partition. A node that was already an owner stays readable.

use std::collections::{BTreeMap, BTreeSet};

use crate::identity::{BootNumber, NodeId};
use crate::protocol::effect::Ticket;
use crate::protocol::store::{Batch, ReadStore};
use crate::repair::exchange::{ExchangeOutcome, Pair};
use crate::replica::readable::live_co_owners;
use crate::ring::RingVersion;
use crate::ring::transfer::{MoveLevel, Transition};
use crate::shard::transfer::Milestone;
use crate::step::StepContext;
use crate::time::Instant;
use crate::token::Partition;

/// The smallest write quorum that any request may use, regardless of bucket settings. As a result, new owners
/// must pull from all live old owners. This adds no delay, since a ring change waits for every live owner
/// anyway.
const MIN_W: u8 = 1;

/// How many of the `old` owners a partition must be pulled from, given that at least `w` of them acknowledged
/// each write. With this many sources, every write quorum includes a source or a dead node.
pub fn sources_needed(old: &[NodeId], w: u8, dead: &BTreeSet<NodeId>) -> usize {
    let live = old.iter().filter(|owner| !dead.contains(owner)).count();
    (old.len() + 1).saturating_sub(usize::from(w)).min(live)
}

/// Tracks which old owners a new owner has fully pulled from during one ring change. A source counts only if
/// it was in sync and knew the new ring before the pull began.
#[derive(Clone, Debug, Default)]
pub struct Inbound {
    /// When this node learned of the new ring. Earlier exchanges don't count, since their source may not have
    /// known that ring.
    started_at: Instant,
    sources: BTreeMap<Partition, BTreeSet<NodeId>>,
    confirmed: Milestone,
}

impl Inbound {
    /// Starts tracking a ring change, loading any earlier confirmations for the same ring from the store.
    fn load(ring: RingVersion, now: Instant, store: &dyn ReadStore) -> Self {
        let confirmed = Milestone::load(b"confirmed/", ring, store);
        Self { started_at: now, sources: BTreeMap::new(), confirmed }
    }

    /// Records that this node has durably stored everything that `source` held at the time of the exchange.
    pub fn add_source(&mut self, partition: Partition, source: NodeId) {
        self.sources.entry(partition).or_default().insert(source);
    }

    /// Whether the partition has yet to be compared with this old owner.
    fn needs_exchange(&self, partition: Partition, source: NodeId) -> bool {
        !self.confirmed.contains(partition)
            && !self.sources.get(&partition).is_some_and(|sources| sources.contains(&source))
    }

    /// Whether a partition has been pulled from enough old owners to be confirmed, given a minimum write
    /// quorum of `w`.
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

    pub(super) const fn confirmed(&self) -> &Milestone {
        &self.confirmed
    }

    /// Returns whether the sync made any progress durable.
    pub(super) fn on_synced(&mut self, ticket: Ticket) -> bool {
        self.confirmed.on_synced(ticket)
    }

    /// Starts taking over the partitions that the view assigns to this node.
    pub(super) fn start(&mut self, transition: &Transition, cx: &mut StepContext<'_>) {
        let ring = transition.to().version;
        if self.confirmed.ring() != ring {
            *self = Self::load(ring, cx.now.instant, cx.store);
        }
        let me = cx.view.me;
        let incoming: Vec<Partition> = self.unconfirmed(cx).collect();
        for &partition in &incoming {
            // A first-time owner has neither the partition's data nor its round, and gets both from the old
            // owners.
            if !transition.old_owners(partition).contains(&me) && cx.readable.contains(partition) {
                let commits = &mut cx.replica.commits;
                cx.readable.mark_incoming(partition, commits, cx.out);
                cx.replica.rounds.mark_lost([partition], &mut cx.replica.commits, cx.out);
            }
        }
    }

    /// Marks the partitions as lost that a cancellation returns to this node too late, and confirms that. All
    /// their owners do so, and then merge their remaining data (rule 19). Returns the pairs to compare.
    pub(super) fn reclaim_lost(
        &mut self,
        transition: &Transition,
        boot: BootNumber,
        cx: &mut StepContext<'_>,
    ) -> Vec<Pair> {
        let mut pairs = Vec::new();
        for partition in
            cx.slot.partitions(cx.view).filter(|&partition| transition.returns_lost(partition))
        {
            let owners = transition.new_owners(partition);
            if transition.is_moving(partition)
                && owners.contains(&cx.view.me)
                && !self.confirmed.contains(partition)
            {
                cx.readable.on_store_lost(
                    cx.now.instant,
                    boot,
                    [partition],
                    &mut cx.replica.commits,
                    cx.out,
                );
                let mut batch = Batch::new();
                self.confirmed.record(&mut batch, partition);
                self.confirmed.insert(partition, cx.replica.commits.write(batch, cx.out));
                pairs.extend(live_co_owners(cx.view, owners).map(|&owner| (partition, owner)));
            }
        }
        pairs
    }

    /// This shard's unconfirmed incoming partitions at level `Both` or below, where the old owners are still
    /// guaranteed to have all data. At later levels, a lost store is refilled from the new owners instead
    /// (safety rule 19).
    fn unconfirmed(&self, cx: &StepContext<'_>) -> impl Iterator<Item = Partition> {
        let moving = cx.view.transition.iter().flat_map(|transition| transition.moving());
        moving
            .map(|(partition, _)| partition)
            .filter(|&partition| self.is_unconfirmed(partition, cx))
    }

    fn is_unconfirmed(&self, partition: Partition, cx: &StepContext<'_>) -> bool {
        cx.view.transition.as_ref().is_some_and(|transition| {
            transition.level(partition).is_some_and(|level| level <= MoveLevel::Both)
                && cx.slot.owns(partition)
                && transition.new_owners(partition).contains(&cx.view.me)
                && !self.confirmed.contains(partition)
        })
    }

    /// Whether the peer is an old owner that the partition has yet to be pulled from.
    pub(super) fn must_pull(
        &self,
        partition: Partition,
        peer: NodeId,
        cx: &StepContext<'_>,
    ) -> bool {
        let is_old_owner =
            |transition: &Transition| transition.old_owners(partition).contains(&peer);
        peer != cx.view.me
            && cx.view.transition.as_deref().is_some_and(is_old_owner)
            && self.is_unconfirmed(partition, cx)
            && self.needs_exchange(partition, peer)
    }

    /// The (partition, old owner) pairs that have yet to be compared.
    pub(super) fn pairs(&self, cx: &StepContext<'_>) -> Vec<Pair> {
        let Some(transition) = &cx.view.transition else { return Vec::new() };
        let pairs = |partition| {
            transition.old_owners(partition).iter().map(move |&owner| (partition, owner))
        };
        self.unconfirmed(cx)
            .flat_map(pairs)
            .filter(|&(partition, peer)| self.must_pull(partition, peer, cx))
            .collect()
    }

    /// Records a finished exchange. If the peer is an in-sync old owner that knew the new ring, it counts as
    /// a source for the writes that only old owners may have acknowledged.
    ///
    /// If this node lost its store, the exchange counts only if it started after every write acknowledged
    /// from that store had completed or timed out (safety rule 19).
    pub(super) fn record_pull(&mut self, outcome: &ExchangeOutcome, cx: &mut StepContext<'_>) {
        let Some(transition) = &cx.view.transition else { return };
        let is_source = transition.old_owners(outcome.partition).contains(&outcome.peer)
            && self.confirmed.ring() == transition.to().version
            && outcome.started_at >= self.started_at.max(cx.readable.recovery_starts_at);
        if is_source && outcome.pulled_all && outcome.is_authoritative {
            self.add_source(outcome.partition, outcome.peer);
            if self.is_unconfirmed(outcome.partition, cx) {
                self.confirm(vec![outcome.partition], cx);
            }
        }
    }

    /// Confirms the partitions that have been pulled from enough old owners. This node counts as a source if
    /// it is an old owner itself.
    pub(super) fn confirm_pulled(&mut self, cx: &mut StepContext<'_>) {
        let unconfirmed = self.unconfirmed(cx).collect();
        self.confirm(unconfirmed, cx);
    }

    fn confirm(&mut self, unconfirmed: Vec<Partition>, cx: &mut StepContext<'_>) {
        let Some(transition) = &cx.view.transition else { return };
        let me = cx.view.me;
        for partition in unconfirmed {
            let old = transition.old_owners(partition);
            let was_owner = old.contains(&me);
            if was_owner {
                if !cx.readable.contains(partition) {
                    continue;
                }
                self.add_source(partition, me);
            }
            if !self.has_enough_sources(transition, partition, MIN_W, &cx.view.dead) {
                continue;
            }
            let mut batch = Batch::new();
            self.confirmed.record(&mut batch, partition);
            if !was_owner {
                cx.readable.mark_confirmed(partition, &mut batch, cx.out);
            }
            let ticket = cx.replica.commits.write(batch, cx.out);
            self.sources.remove(&partition);
            self.confirmed.insert(partition, ticket);
        }
    }
}
