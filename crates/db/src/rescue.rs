//! Restores a removed node's rows, for `stator cluster rescue` (rule 33).
//!
//! A row keeps its dots and stamps, as if the node had rejoined after a network partition. Merging is idempotent and
//! commutative, so rescues may be repeated, interrupted or concurrent, and a write that their read has missed stays safe.
//! Strong keys can't merge; they are created only if the cluster has no state for them.

mod verdict;

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use stator_core::feature::DataFormat;
use stator_core::object::{Generation, ObjectKey, ObjectState, Value};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::request::{GetResponse, RequestError, StrongOutcome};
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::replica::may_have_collected;
use stator_core::strong::{self, Condition, Revision, Write};
use stator_core::time::{Stamp, WallTime};
use stator_core::types::{Change, Head, Seen, member_value};

use crate::typed::{TypedObject, put, retry};
use crate::{Db, Error};

/// A row from a removed node's objects or hints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own about the row")]
pub struct RescuedRow {
    pub state: ObjectState,
    /// The collection round of the row's partition on that node.
    pub round: CollectRound,
    /// How many other members that node's ring had removed. `None` if a member may have run a release before 0.3.0, whose
    /// rounds don't depend on removals.
    pub removals: Option<usize>,
    pub source: RowSource,
    /// A strong key's highest fencing token.
    pub fence: Option<u64>,
    /// For a strong key, the highest round of its present owners, which a strong read doesn't return.
    pub cluster_round: Option<CollectRound>,
    /// For a member, when its set or map expires on that node.
    pub head_expires_at: Option<WallTime>,
    /// Whether this is the head of a set or map of which that node has no member.
    pub is_empty: bool,
    /// For a removed member, whether its set or map was replaced: deleted, and given other members.
    pub is_replaced: bool,
    /// For the head of a set or map, whether [`Db::check_delete`] has found a removal in any member.
    pub has_ignored_removal: bool,
    /// Whether the cluster may have had no copy. A client's delete has found nothing then, and left no trace.
    pub is_orphaned: bool,
}

/// How a removed node's history relates to the cluster's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RowSource {
    /// The node was a member until its removal.
    #[default]
    Member,
    /// The node has forced a ring of its own, so its rounds and strong versions mean nothing here.
    Diverged,
    /// The node belonged to another cluster. This one may hold its data under new versions, from a backup.
    Foreign,
}

/// The outcome of rescuing a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RescueOutcome {
    /// The cluster has seen all of the row's updates.
    Known,
    /// The row loses to a write that may never have seen it. If only some fields of a nested map lose, the others are merged.
    Superseded,
    /// The cluster may have deleted the row and since collected the tombstone, or the row would prolong members that
    /// were removed or have expired.
    Doubtful,
    /// The row, or a part of it, is deleted or has expired, but the cluster keeps an earlier value: a rescue applies no deletes.
    DeleteIgnored,
    /// The cluster's total may already include the row's increments.
    MayBeCounted,
    Conflict(RescueConflict),
    Merged,
}

/// Why a row needs an operator's decision. The cluster's row is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RescueConflict {
    #[error("the cluster has another value, which may be older: check it by hand")]
    OtherValue,
    #[error("the cluster has another state of this strong key: check it by hand")]
    OtherStrongState,
    #[error("the node and the cluster have both changed its expiry: set the right one")]
    OtherExpiry,
    #[error(
        "the node emptied and refilled it, which ended its expiry: remove the old members and the expiry here"
    )]
    Refilled,
    #[error(
        "its expired counter, set or map would expire the cluster's value too: check it by hand"
    )]
    ExpiredValue,
    #[error("it would hide the cluster's value, which has another type: check it by hand")]
    OtherType,
    #[error("its value depends on last-write-wins: rescue it into a bucket with conflicts=lww")]
    OtherRule,
    #[error(
        "older members can't merge a renewed value, or one beside an expired counter, set or map: upgrade them"
    )]
    OldMembers,
    #[error(
        "its bucket's drop count is {theirs} there and {ours} here: rescue it into a new cluster, after creating and dropping the bucket until the counts match"
    )]
    ForeignDrop { theirs: u64, ours: u64 },
    #[error(
        "the cluster has missed a drop of its bucket: export anything that you still need from it, and drop it"
    )]
    MissedDrop,
    #[error("its database is strong: rescue it into a new cluster, and export it from there")]
    MadeStrong,
    #[error("the cluster has had a forced recovery or a restore since the node's removal")]
    NewHistory,
}

/// What to do with a row that the cluster may have deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DoubtfulPolicy {
    Skip,
    Merge,
}

/// Whether a row has a value, even an expired one: only the cluster's clock decides that. `head` is a member's head, if the
/// removed node has it.
pub fn has_value(key: &ObjectKey, state: &ObjectState, head: Option<&Head>) -> bool {
    verdict::is_visible(key, state, head, WallTime::default())
}

impl RescuedRow {
    /// The row's round, or zero if a cluster with this many removals may have used the number again. For example, the drop
    /// of a strong bucket can raise one node's round into the block of the next removal.
    fn comparable_round(&self, removals: usize) -> CollectRound {
        let Some(known_removals) = self.removals else { return CollectRound(0) };
        // A cancellation reinstates members, so the count may not have risen.
        let first = known_removals.min(removals.saturating_sub(1)) + 1;
        let is_reused = (first..=removals).any(|count| self.round.is_in_block_of(count));
        if self.source == RowSource::Member && !is_reused { self.round } else { CollectRound(0) }
    }

    /// Whether a cluster at this round may have collected the row's tombstone.
    fn may_be_collected(&self, cluster: CollectRound) -> bool {
        may_have_collected(self.round, cluster)
    }

    /// Whether a cluster at this round may have deleted the row without remembering it.
    fn is_doubtful(&self, cluster: CollectRound) -> bool {
        self.is_orphaned || self.may_be_collected(cluster)
    }

    fn newest_value(&self, now: WallTime) -> Option<&Value> {
        let live = self.state.siblings().iter().filter(|sibling| sibling.live(now).is_some());
        live.max_by_key(|sibling| (sibling.stamp, sibling.dot))?.live(now)
    }
}

impl Db<'_> {
    /// Restores a rescued row. The head of a set or map must be rescued after its replaced members, and before the others.
    pub async fn rescue(
        &self,
        key: &ObjectKey,
        row: &RescuedRow,
        policy: DoubtfulPolicy,
    ) -> Result<RescueOutcome, Error> {
        let (view, now) = (self.node.view(), self.now());
        if !verdict::is_visible(key, &row.state, None, now)
            && row.fence.is_none()
            && !self.applies_removal(key, row)
        {
            return self.check_delete(key, &row.state).await;
        }
        // A member that has expired with its collection is reported through the head.
        if row.head_expires_at.is_some_and(|at| at <= now) {
            return Ok(RescueOutcome::Known);
        }
        let round = row.comparable_round(view.ring.as_ref().map_or(0, |ring| ring.removed.len()));
        let row = &RescuedRow { round, ..row.clone() };
        let generation = view.lifecycles.generation(key.bucket());
        // Making a database strong counts as its last drop.
        let is_converted = view.lifecycles.replacement(key.bucket()).is_some()
            && generation.0.checked_sub(1) == Some(key.generation().0);
        let is_foreign = row.source == RowSource::Foreign && key.generation() == Generation::FIRST;
        if let Some(database) = key.bucket().redis_database()
            && (is_converted || is_foreign && view.is_strong_database(database))
        {
            return self.rescue_converted(database, key, row, policy).await;
        }
        if generation != key.generation() {
            return Ok(match row.source {
                RowSource::Foreign => RescueOutcome::Conflict(RescueConflict::ForeignDrop {
                    theirs: key.generation().0,
                    ours: generation.0,
                }),
                _ if generation > key.generation() => RescueOutcome::Known,
                _ => RescueOutcome::Conflict(RescueConflict::MissedDrop),
            });
        }
        if key.bucket().is_strong() {
            return self.rescue_strong(key, row, policy).await;
        }
        if !row.state.entries().is_empty() {
            self.enable_types().await?;
        }
        // A get reports its replicas' earliest round, and an idle replica may stay behind the one that refused the put.
        let refused_at = &AtomicU64::new(0);
        retry(|| async move {
            let (scope, min_round) = (self.budget.scope(), CollectRound(refused_at.load(Relaxed)));
            let result = self.with_budget(&scope).merge_row(key, row, policy, min_round).await;
            if let Err(Error::Request(RequestError::LaterRound(round))) = result {
                refused_at.fetch_max(round.0, Relaxed);
            }
            result
        })
        .await
    }

    /// Checks whether a row has a delete that the cluster lacks and a rescue wouldn't apply. Writes nothing.
    pub async fn check_delete(
        &self,
        key: &ObjectKey,
        state: &ObjectState,
    ) -> Result<RescueOutcome, Error> {
        if !self.can_merge(key) {
            return Ok(RescueOutcome::Known);
        }
        let reply = self.get_row(key.clone()).await?;
        // A new write is merged together with the removals in its row.
        if verdict::is_visible(key, state, None, self.now())
            && verdict::has_unseen_write(state, &reply.state)
        {
            return Ok(RescueOutcome::Known);
        }
        self.judge_unmerged(key, state, reply).await
    }

    /// Whether a row's bucket still exists, and isn't strong.
    fn can_merge(&self, key: &ObjectKey) -> bool {
        let view = self.node.view();
        let bucket = key.bucket();
        let is_strong = bucket.is_strong()
            || bucket.redis_database().is_some_and(|database| view.is_strong_database(database));
        !is_strong && view.lifecycles.generation(bucket) == key.generation()
    }

    /// Whether the row is a removed member of a replacement whose new members can be restored.
    fn applies_removal(&self, key: &ObjectKey, row: &RescuedRow) -> bool {
        row.is_replaced
            && key.is_member()
            && !has_value(key, &row.state, None)
            && row.head_expires_at.is_none_or(|at| at > self.now())
            && self.has_format(DataFormat::THIRD)
            && self.can_merge(key)
    }

    /// The outcome for a row that has nothing to restore: whether merging it would remove anything from the cluster's row.
    async fn judge_unmerged(
        &self,
        key: &ObjectKey,
        state: &ObjectState,
        reply: GetResponse,
    ) -> Result<RescueOutcome, Error> {
        let (now, current) = (self.now(), &reply.state);
        let merged = current.clone().merge(state.clone());
        let is_ignored = if merged == *current || !current.has_values() {
            false
        } else if key.is_member() {
            let head = self.read_head(key, current).await?;
            verdict::is_visible(key, current, Some(&head), now)
                && member_value(current, head.floor) != member_value(&merged, head.floor)
        } else if verdict::removes_value(current, &merged, now) {
            true
        } else if let Some(floor) = verdict::raised_floor(current, &merged, now) {
            TypedObject::new(self, key, reply).has_member_up_to(floor).await?
        } else {
            false
        };
        Ok(if is_ignored { RescueOutcome::DeleteIgnored } else { RescueOutcome::Known })
    }

    async fn merge_row(
        &self,
        key: &ObjectKey,
        row: &RescuedRow,
        policy: DoubtfulPolicy,
        min_round: CollectRound,
    ) -> Result<RescueOutcome, Error> {
        let reply = self.get_row(key.clone()).await?;
        let (current, round, generation) =
            (&reply.state, reply.round.max(min_round), reply.generation);
        // The row's bucket was dropped meanwhile.
        if generation.is_some_and(|current| current != key.generation()) {
            return Ok(RescueOutcome::Known);
        }
        if self.applies_removal(key, row) {
            return self.merge_removal(key, row, policy, GetResponse { round, ..reply }).await;
        }
        if !verdict::has_unseen_write(&row.state, current) {
            return self.judge_unmerged(key, &row.state, reply).await;
        }
        if row.state.needs_third_format() && !self.has_format(DataFormat::THIRD) {
            return Ok(RescueOutcome::Conflict(RescueConflict::OldMembers));
        }
        let rule = self.node.view().bucket(key.bucket()).fixed.conflicts.max(current.rule());
        let Some(state) = verdict::with_rule(&row.state, rule) else {
            return Ok(RescueOutcome::Conflict(RescueConflict::OtherRule));
        };
        let row = &RescuedRow { state, ..*row };
        let (now, merged) = (self.now(), current.clone().merge(row.state.clone()));
        let may_skip = policy == DoubtfulPolicy::Skip;
        let is_skipped = may_skip
            && (row.is_doubtful(round)
                || verdict::prolongs_dead_members(row, current, &merged, now));
        let (mut head_stamps, mut outcome) = (None, RescueOutcome::Merged);
        if key.is_member() {
            let head = self.read_head(key, &merged).await?;
            if let Some(outcome) = verdict::judge_member(key, row, current, &merged, &head, now) {
                // Its head may have been skipped too.
                let is_skipped = is_skipped || may_skip && head.has_expired(now);
                return Ok(if is_skipped { RescueOutcome::Doubtful } else { outcome });
            }
            if verdict::is_member_superseded(row, current, &merged, &head) {
                outcome = RescueOutcome::Superseded;
            }
            head_stamps = Some((head.floor, Stamp::default()));
        } else if row.is_empty && verdict::acts_as_delete(&row.state, current, now) {
            return self.judge_unmerged(key, &row.state, reply).await;
        } else if let Some(outcome) = verdict::judge_head(row, current, &merged, now) {
            return Ok(outcome);
        } else if verdict::hides_other_type(&row.state, current, &merged, now)
            && !TypedObject::read(self, key).await?.is_empty_collection().await?
        {
            return Ok(RescueOutcome::Conflict(RescueConflict::OtherType));
        } else if Head::from_state(&merged).has_expired(now) && !self.has_format(DataFormat::SECOND)
        {
            // They would delete the plain values together with the typed one.
            return Ok(RescueOutcome::Conflict(RescueConflict::OldMembers));
        }
        if verdict::may_count_twice(row, current, &merged, round) {
            return Ok(RescueOutcome::MayBeCounted);
        }
        if is_skipped {
            return Ok(RescueOutcome::Doubtful);
        }
        // A replica at a later round refuses this put, and the checks above are then repeated.
        let seen = Some(Seen { round: round.0, generation, state: row.state.clone() });
        put(self, key.clone(), Change { seen, head_stamps, ..Change::default() }).await?;
        Ok(outcome)
    }

    /// Removes a member that a replacement has dropped. Otherwise `{role: admin}`, replaced by `{name: ann}`, would end
    /// with both fields. The cluster may not have the member yet: another node's rescue could bring it.
    async fn merge_removal(
        &self,
        key: &ObjectKey,
        row: &RescuedRow,
        policy: DoubtfulPolicy,
        reply: GetResponse,
    ) -> Result<RescueOutcome, Error> {
        let state = row.state.clone().with_rule(reply.state.rule());
        if reply.state.supersedes(&state) {
            return Ok(RescueOutcome::Known);
        }
        // The new members are skipped then too.
        if policy == DoubtfulPolicy::Skip && row.is_doubtful(reply.round) {
            let is_known = self.judge_unmerged(key, &state, reply).await? == RescueOutcome::Known;
            return Ok(if is_known { RescueOutcome::Known } else { RescueOutcome::Doubtful });
        }
        let head_stamps = Some((self.read_head(key, &reply.state).await?.floor, Stamp::default()));
        let seen = Some(Seen { state, ..reply.into_seen() });
        put(self, key.clone(), Change { seen, head_stamps, ..Change::default() }).await?;
        Ok(RescueOutcome::Merged)
    }

    /// Reads a member's head. If that hides the member, it asks all replicas, since a weak quorum may miss the head that was
    /// rescued just before.
    async fn read_head(&self, member: &ObjectKey, state: &ObjectState) -> Result<Head, Error> {
        let head = Head::from_state(&self.get_row(member.head()).await?.state);
        if verdict::is_visible(member, state, Some(&head), self.now()) {
            return Ok(head);
        }
        let db = self.clone().with_quorum(QuorumSettings { r: Some(Level::All), ..self.quorum });
        match db.get_row(member.head()).await {
            Err(error) if error.is_unavailable() => Ok(head),
            result => Ok(Head::from_state(&result?.state)),
        }
    }

    /// Rescues a row of a Redis database that was made strong. That dropped its tombstones, so all rows are doubtful.
    async fn rescue_converted(
        &self,
        database: u8,
        key: &ObjectKey,
        row: &RescuedRow,
        policy: DoubtfulPolicy,
    ) -> Result<RescueOutcome, Error> {
        if policy == DoubtfulPolicy::Skip {
            return Ok(RescueOutcome::Doubtful);
        }
        if key.is_member() || Head::from_state(&row.state).value.is_some() {
            return Ok(RescueOutcome::Conflict(RescueConflict::MadeStrong));
        }
        let key =
            ObjectKey::from_names(format!("strong.redis.{database}"), key.key().as_bytes().clone())
                .expect("both names are valid");
        let source = if row.source == RowSource::Member { RowSource::Diverged } else { row.source };
        self.rescue_strong(&key, &RescuedRow { source, ..row.clone() }, policy).await
    }

    /// Creates a strong key. Without a value, it restores only the fence, so that the key still refuses stale writers.
    async fn rescue_strong(
        &self,
        key: &ObjectKey,
        row: &RescuedRow,
        policy: DoubtfulPolicy,
    ) -> Result<RescueOutcome, Error> {
        let (now, current) = (self.now(), self.read_strong(key).await?);
        if current.version > 0 {
            return Ok(verdict::judge_strong(row, &current, now));
        }
        let is_doubtful = row.cluster_round.is_none_or(|round| row.is_doubtful(round));
        let change = match row.newest_value(now) {
            Some(_) if is_doubtful && policy == DoubtfulPolicy::Skip => {
                return Ok(RescueOutcome::Doubtful);
            }
            Some(value) => {
                self.check_size(value.bytes.len())?;
                strong::Change::Put(value.clone())
            }
            None if row.fence.is_some() => strong::Change::Delete,
            None => return Ok(RescueOutcome::Known),
        };
        // Unlike "has no value", this also fails if the key was created and deleted since the read.
        let condition = Condition::Unchanged(Revision::from_state(&current));
        let id = verdict::write_id(row);
        let write = Write { id, fence: row.fence, ..Write::new(now, condition, change) };
        Ok(match self.write_strong(key, write, None).await?.outcome {
            StrongOutcome::Refused(..) | StrongOutcome::Duplicate { .. } => {
                verdict::judge_strong(row, &self.read_strong(key).await?, now)
            }
            // An object from before strong keys existed may have had further siblings.
            StrongOutcome::State(_) if row.state.count_visible(now).values > 1 => {
                RescueOutcome::Superseded
            }
            StrongOutcome::State(_) => RescueOutcome::Merged,
        })
    }
}
