//! Takes over partitions that come to this node: pulls their data from the old owners, then confirms them.
//! Rule 17; the paper, 4.9.
//!
//! A new owner is like a replica that has lost its store: it pulls data by exchanges, and answers no reads
//! until it has confirmed. A node that was an owner before stays readable.

use std::collections::{BTreeMap, BTreeSet};

use crate::identity::NodeId;
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::store::{Batch, ReadStore, StoreError};
use crate::repair::exchange::{ExchangeEnded, Pair};
use crate::ring::RingVersion;
use crate::ring::transfer::{MoveLevel, Transition};
use crate::shard::transfer::Marks;
use crate::shard::{Phase, Shard};
use crate::time::Instant;
use crate::token::Partition;
use crate::turn::Env;

/// From how many of its `old` owners a partition must be pulled, if every write was acknowledged by at least
/// `w` of them. Any `w` owners then include one of these sources, unless that one is dead.
pub fn sources_needed(old: &[NodeId], w: u8, dead: &BTreeSet<NodeId>) -> usize {
    let living = old.iter().filter(|owner| !dead.contains(owner)).count();
    (old.len() + 1).saturating_sub(usize::from(w)).min(living)
}

/// The old owners from which a new owner has pulled everything, for one change of the ring. A source counts
/// if it was in sync, and had learned of the new ring before it was read.
#[derive(Clone, Debug, Default)]
pub struct Inbound {
    /// When this node learned of the ring. Earlier exchanges don't show whether the source knew it.
    pub since: Instant,
    agreed: BTreeMap<Partition, BTreeSet<NodeId>>,
    pub confirmed: Marks,
}

impl Inbound {
    /// Begins when this node learns of the change. Earlier confirmations for the same ring are read from the store.
    pub fn begin(
        ring: RingVersion,
        now: Instant,
        store: &dyn ReadStore,
    ) -> Result<Self, StoreError> {
        let confirmed = Marks::load(b"confirmed/", ring, store)?;
        Ok(Self { since: now, agreed: BTreeMap::new(), confirmed })
    }

    /// Everything that this old owner had when it was asked is on disk here.
    pub fn agrees(&mut self, partition: Partition, source: NodeId) {
        self.agreed.entry(partition).or_default().insert(source);
    }

    /// Whether the partition has yet to be compared with this old owner.
    pub fn wants(&self, partition: Partition, source: NodeId) -> bool {
        !self.confirmed.has(partition)
            && !self.agreed.get(&partition).is_some_and(|agreed| agreed.contains(&source))
    }

    /// Whether a partition was pulled from enough old owners to be confirmed, if its smallest write quorum is `w`.
    pub fn is_enough(
        &self,
        transition: &Transition,
        partition: Partition,
        w: u8,
        dead: &BTreeSet<NodeId>,
    ) -> bool {
        let old = transition.old_owners(partition);
        let agreed = self.agreed.get(&partition);
        let counted = old.iter().filter(|owner| agreed.is_some_and(|a| a.contains(owner))).count();
        counted >= sources_needed(old, w, dead)
    }

    /// Confirms a partition, with effect once this batch is on disk.
    pub fn confirm(&mut self, partition: Partition, ticket: Ticket) {
        self.agreed.remove(&partition);
        self.confirmed.reached(partition, ticket);
    }
}

/// The smallest write quorum that a request may have, whatever its bucket's settings. With it, data is pulled from
/// all living old owners. This costs no time, since a change of the ring waits for every living owner anyway.
const SMALLEST_W: u8 = 1;

impl Shard {
    /// Begins to take over the partitions that come to this node according to the view.
    pub(in crate::shard) fn begin_move(&mut self, env: &mut Env<'_>) {
        self.begin_outbound(env);
        self.keep_moving(env);
        let Some(transition) =
            self.view.transition.clone().filter(|_| self.phase == Phase::Running)
        else {
            return;
        };
        let ring = transition.to().version;
        if self.inbound.confirmed.ring != ring {
            // If this can't be read, everything is confirmed once more.
            let begun = Inbound::begin(ring, env.now.instant, env.store);
            self.inbound = begun.unwrap_or_default();
        }
        let me = self.config.me;
        let coming: Vec<Partition> = self.unconfirmed().collect();
        for &partition in &coming {
            // A node that was no owner before knows nothing of the partition. The old owners do.
            if !transition.old_owners(partition).contains(&me) && self.readable.contains(partition)
            {
                let commits = &mut self.replica.commits;
                self.readable.arrived(partition, commits, env.out);
                self.replica.lose_rounds([partition], env.out);
            }
        }
        for pair in self.wanted_pairs() {
            self.schedule.for_a_move(env.now.instant, pair);
        }
        self.ask_for_rounds(|_| true, env.out);
        self.confirm_what_agrees(env.out);
        self.report_progress(env.out);
    }

    /// Partitions that come to this shard and are not confirmed, while the old owners certainly have all
    /// their data. Later, a lost store is refilled from the new owners (rule 19, lost data).
    fn unconfirmed(&self) -> impl Iterator<Item = Partition> {
        let moving = self.view.transition.iter().flat_map(|transition| transition.moving());
        moving.map(|(partition, _)| partition).filter(|&partition| self.is_unconfirmed(partition))
    }

    fn is_unconfirmed(&self, partition: Partition) -> bool {
        self.view.transition.as_ref().is_some_and(|transition| {
            transition.level(partition).is_some_and(|level| level <= MoveLevel::Both)
                && self.config.is_mine(partition)
                && transition.new_owners(partition).contains(&self.config.me)
                && !self.inbound.confirmed.has(partition)
        })
    }

    /// Whether a pair is one of [`Self::wanted_pairs`].
    pub(in crate::shard) fn is_wanted(&self, (partition, peer): Pair) -> bool {
        let is_old_owner =
            |transition: &Transition| transition.old_owners(partition).contains(&peer);
        peer != self.config.me
            && self.view.transition.as_deref().is_some_and(is_old_owner)
            && self.is_unconfirmed(partition)
            && self.inbound.wants(partition, peer)
    }

    /// The old owners with which a partition has yet to be compared.
    pub(in crate::shard) fn wanted_pairs(&self) -> Vec<Pair> {
        let Some(transition) = &self.view.transition else { return Vec::new() };
        let pairs = |partition| {
            transition.old_owners(partition).iter().map(move |&owner| (partition, owner))
        };
        self.unconfirmed().flat_map(pairs).filter(|&pair| self.is_wanted(pair)).collect()
    }

    /// Whether this node and the peer are both old owners of a partition that moves. They continue to repair
    /// each other as long as they may be read, or new owners pull from them.
    pub(in crate::shard) fn is_old_pair(&self, (partition, peer): Pair) -> bool {
        let both = |transition: &Transition| {
            let old = transition.old_owners(partition);
            let is_read = transition.level(partition) < Some(MoveLevel::New);
            is_read && old.contains(&self.config.me) && old.contains(&peer)
        };
        peer != self.config.me && self.view.transition.as_deref().is_some_and(both)
    }

    /// All pairs of this shard for which [`Self::is_old_pair`] is true.
    pub(in crate::shard) fn old_pairs(&self) -> Vec<Pair> {
        let Some(transition) = &self.view.transition else { return Vec::new() };
        let here = transition.moving().filter(|(partition, _)| self.config.is_mine(*partition));
        here.flat_map(|(p, _)| transition.old_owners(p).iter().map(move |&owner| (p, owner)))
            .filter(|pair| self.is_old_pair(*pair))
            .collect()
    }

    /// An exchange has ended. If the peer is an old owner that is in sync and had learned of the new ring,
    /// this node now has every write that the old owners alone may have acknowledged. As in rule 19, the
    /// writes that this node acknowledged with a store that it has lost must have been decided before the
    /// exchange began.
    pub(in crate::shard) fn pulled_from(&mut self, ended: &ExchangeEnded, out: &mut Effects) {
        let Some(transition) = &self.view.transition else { return };
        let is_source = transition.old_owners(ended.partition).contains(&ended.peer)
            && self.inbound.confirmed.ring == transition.to().version
            && ended.began >= self.inbound.since.max(self.readable.counts_from);
        if is_source && ended.pulled && ended.counts {
            self.inbound.agrees(ended.partition, ended.peer);
            if self.is_unconfirmed(ended.partition) {
                self.confirm(vec![ended.partition], out);
            }
        }
    }

    /// Confirms the partitions that were pulled from enough old owners. This node may be one of them.
    pub(in crate::shard) fn confirm_what_agrees(&mut self, out: &mut Effects) {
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
                self.inbound.agrees(partition, me);
            }
            if !self.inbound.is_enough(&transition, partition, SMALLEST_W, &self.view.dead) {
                continue;
            }
            let mut batch = Batch::new();
            self.inbound.confirmed.record(&mut batch, partition);
            if !was_owner {
                self.readable.confirmed(partition, &mut batch, out);
            }
            let ticket = self.replica.commits.write(batch, out);
            self.inbound.confirm(partition, ticket);
        }
    }
}
