//! Removes garbage from a replica (rule 13, collection; rule 25, garbage). Writes mark the rows that will
//! become garbage. [`super::expiry`] and [`super::collecting`] decide which rows are due, and this module
//! rewrites them.

use std::collections::{BTreeMap, BTreeSet};

use super::changes::WriteCause;
use super::collecting::{Candidates, Search, has_expired_head, is_compactable, load_candidate};
use super::expiry::{DueTimes, ExpiryOutcome, ExpiryStep, extent_of};
use super::marks::{Extent, PassStep};
use super::members::Members;
use super::read::OldState;
use super::rows::Rows;
use super::summary::permanent_vector_len;
use super::{NewState, Replica};
use crate::encoded::EncodedState;
use crate::identity::ActorId;
use crate::object::{Content, ObjectKey, ObjectState};
use crate::protocol::collect::{Candidate, CollectRound, DropCounts};
use crate::protocol::effect::{DiskLevel, Effects, Ticket};
use crate::protocol::store::{Due, ReadStore, RowSummary};
use crate::time::{Stamp, WallTime};
use crate::token::Partition;
use crate::types::{Head, compact_row, without_expired};

/// Maximum number of pinned ids per agreement, since a round's message holds only 256 live ids. Further rows
/// wait for the next round.
const MAX_PINNED_IDS: usize = 8;

/// This replica's response when it agrees to a round.
#[derive(Clone, Debug)]
pub struct Agreement {
    /// For each candidate, whether this replica has the same state on disk.
    pub matches: Vec<bool>,
    /// The actor id under which this replica mints.
    pub live: Option<ActorId>,
    /// Earlier actor ids under which the replica still mints some matching candidates, by candidate index.
    pub pinned: BTreeMap<u32, ActorId>,
    /// The ticket of the batch that persists the agreement.
    pub ticket: Ticket,
}

/// The result of a round that all owners agreed to.
#[derive(Clone, Copy, Debug)]
pub struct Decision<'a> {
    pub partition: Partition,
    /// Whether this node led the round, and no later one has begun.
    pub is_leader: bool,
    pub candidates: &'a [Candidate],
    /// The actor ids under which some owner still mints.
    pub live: &'a BTreeSet<ActorId>,
}

impl Replica {
    /// Schedules expiry and collection for a state that is being written.
    #[inline]
    pub(super) fn mark_written(
        &mut self,
        key: &ObjectKey,
        before: &OldState,
        after: NewState<'_>,
        summary: Option<&RowSummary>,
    ) {
        let was_typed =
            matches!(before, OldState::State(old) if ObjectState::is_typed(old.as_bytes()));
        let is_permanent = || {
            summary.is_some_and(|summary| summary.due() == Due::Never)
                || permanent_vector_len(after.encoded).is_some()
        };
        if was_typed || !is_permanent() {
            self.mark_decoded(key, before, after);
        }
    }

    #[inline(never)]
    fn mark_decoded(&mut self, key: &ObjectKey, before: &OldState, after: NewState<'_>) {
        let lazily_decoded = after.decoded.is_none().then(|| after.encoded.decode().ok()).flatten();
        let Some(state) = after.decoded.or(lazily_decoded.as_ref()) else { return };
        let now = self.now.wall;
        self.mark_row(key, after.encoded, state, now);
        if let OldState::State(old) = before
            && !key.is_member()
            && deletes_members(old, state)
        {
            self.expiry.mark(key, Extent::Members, now);
        }
    }

    pub(super) fn mark_row(
        &mut self,
        key: &ObjectKey,
        encoded: &EncodedState,
        state: &ObjectState,
        now: WallTime,
    ) {
        let DueTimes { expire, collect } = DueTimes::for_row(key, encoded, state, now);
        let collect = if is_compactable(state) { Some(now) } else { collect };
        if let Some(due) = expire {
            self.expiry.mark(key, extent_of(key, state), due);
        }
        if let Some(due) = collect {
            self.collector.mark(key, extent_of(key, state), due);
        }
    }

    /// Like [`Self::mark_row`], for a row whose value was not read.
    pub(super) fn mark_summarized(&mut self, key: &ObjectKey, summary: &RowSummary, now: WallTime) {
        match summary.due() {
            Due::Never => {}
            Due::Expiry(at) => {
                self.expiry.mark(key, Extent::Leaf, at);
                if at <= now {
                    self.collector.mark(key, Extent::Leaf, now);
                }
            }
            Due::Collection(at) => self.collector.mark(key, Extent::Leaf, at.max(now)),
            // Only a pass looks at the head.
            Due::Floor(_) => self.collector.mark(key, Extent::Leaf, now),
        }
    }

    /// Runs one step of the expiry passes.
    pub fn expire(
        &mut self,
        safe_time: impl Fn(&ObjectKey) -> WallTime,
        disk: DiskLevel,
        partitions: &[Partition],
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> ExpiryOutcome {
        let mut step =
            ExpiryStep::new(PassStep::new(partitions, &self.limits, self.now.wall), disk);
        while let Some((key, encoded)) =
            self.expiry.next_row(&mut step, &Rows::new(&self.buffer, &self.quarantine, store))
        {
            if self.lifecycles.check(&key).is_ok()
                && let Some(state) = self.expiry.strip(
                    &mut step,
                    &key,
                    &encoded,
                    safe_time(&key),
                    &mut self.collector,
                    store,
                )
                && !self.quarantine.contains(key.store_key())
            {
                let cause =
                    if key.is_member() { WriteCause::Maintenance } else { WriteCause::Changed };
                let stripped = EncodedState::from_state(&state);
                let after = NewState::new(&stripped, &state);
                self.write_state(&key, &OldState::State(encoded), Some(after), cause, out);
            }
        }
        self.expiry.finish(step)
    }

    /// Runs one step of a partition's pass. Returns the rows that consist only of tombstones and expired
    /// values, or that can be compacted.
    pub fn find_candidates(
        &mut self,
        wall: WallTime,
        partition: Partition,
        store: &dyn ReadStore,
    ) -> Candidates {
        let search = Search {
            partition,
            safe_time: wall,
            live: self.actors.get(&partition),
            lifecycles: &self.lifecycles,
            limits: &self.limits,
        };
        let members = Members::new(
            Rows::new(&self.buffer, &self.quarantine, store),
            &self.quarantine,
            &self.limits,
        );
        self.collector.find_candidates(&search, &members, &mut self.expiry)
    }

    /// Advances to a round, and reports which candidates are on disk here in the same state. Returns `None`
    /// if this replica can't agree.
    pub fn agree(
        &mut self,
        wall: WallTime,
        partition: Partition,
        round: CollectRound,
        candidates: &[Candidate],
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Option<Agreement> {
        let can_agree = self.rounds.is_known(partition)
            && round > self.rounds.get(partition)
            && self.quarantine.count(partition) == 0;
        if !can_agree {
            return None;
        }
        let partitions = self.trees.partitions()?;
        let is_match = |candidate: &Candidate| {
            partitions.partition_of(candidate.token) == partition
                && load_candidate(candidate, wall, &self.members(store))
                    .is_some_and(|(key, ..)| self.rows(store).is_synced(&key))
        };
        let mut matches: Vec<bool> = candidates.iter().map(is_match).collect();
        self.quarantine_suspects(store, out);
        if self.quarantine.count(partition) > 0 {
            return None;
        }
        let mut pinned = BTreeMap::new();
        for ((index, candidate), is_same) in (0..).zip(candidates).zip(&mut matches) {
            if let Some(actor) = self.actors.pinned(&partition, candidate.token) {
                *is_same &=
                    pinned.values().any(|other| *other == actor) || pinned.len() < MAX_PINNED_IDS;
                pinned.extend(is_same.then_some((index, actor)));
            }
        }
        let live = self.actors.get(&partition);
        let ticket = self.rounds.agree(partition, round, &mut self.commits, out);
        Some(Agreement { matches, live, pinned, ticket })
    }

    /// Drops or prunes the agreed objects whose state is unchanged. A value that has not expired at this
    /// replica's safe time is kept. It then replicates back to the other owners, where it is still expired,
    /// and a later round drops it everywhere. The round's leader also compacts typed rows and deletes their
    /// expired values.
    pub fn drop_collected(
        &mut self,
        wall: WallTime,
        decision: Decision<'_>,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> DropCounts {
        let Decision { partition, is_leader, candidates, live } = decision;
        let (mut dropped, mut tokens) = (DropCounts::default(), Vec::new());
        for candidate in candidates {
            let Some((key, encoded, state)) = load_candidate(candidate, wall, &self.members(store))
            else {
                continue;
            };
            let before = OldState::State(encoded.clone());
            if encoded.is_strong()
                && state.siblings().iter().any(|sibling| sibling.content != Content::Tombstone)
            {
                // Only the local clock considers the value expired.
                continue;
            }
            // A head must outlive its members, so an expired head is first given a floor that deletes them.
            let has_expired = has_expired_head(&key, &state, wall);
            if !has_expired && self.members(store).is_garbage(&key, &state, wall) {
                self.write_state(&key, &before, None, WriteCause::Changed, out);
                dropped.tombstones += 1;
                tokens.push(candidate.token);
                if key.is_member() {
                    // The head may be collectable now that this member is gone.
                    self.collector.mark(&key.head(), Extent::Row, wall);
                }
                self.recent_deletes.record(key.token(), state.newest_stamp(), wall);
                continue;
            }
            let (state, floor) = (state.pruned(live), self.members(store).floor_of(&key));
            let mint = || self.actors.mint(&partition);
            let compacted = match (is_leader, has_expired) {
                (false, _) => None,
                (true, false) => compact_row(&state, floor, wall, live, mint),
                (true, true) => Some(without_expired(state.clone(), wall, mint)),
            };
            let (state, cause) = compacted.map_or((state, WriteCause::Maintenance), |compacted| {
                (compacted, WriteCause::Changed)
            });
            let pruned = EncodedState::from_state(&state);
            if pruned != encoded {
                self.write_state(&key, &before, Some(NewState::new(&pruned, &state)), cause, out);
                dropped.pruned += 1;
            }
        }
        if dropped.tombstones > 0 {
            if let Some(tree) = self.trees.get_mut(partition) {
                tree.on_tombstones_dropped(wall);
            }
            // Some of the dropped writes may have been minted here (rule 1).
            self.actors.rotate(&partition, &tokens);
        }
        dropped
    }
}

/// Whether a write has raised the floor of a collection.
fn deletes_members(old: &EncodedState, new: &ObjectState) -> bool {
    let floor = Head::floor_of(new);
    let had_lower_floor = |old: ObjectState| {
        floor > Head::floor_of(&old)
            && Head::from_state(&old).container(WallTime::default()).is_some()
    };
    floor > Stamp::default()
        && ObjectState::is_typed(old.as_bytes())
        && old.decode().is_ok_and(had_lower_floor)
}
