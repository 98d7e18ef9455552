//! Restores a removed node's rows, for `stator cluster rescue` (rule 33).
//!
//! A row keeps its dots and stamps, as if the node had rejoined after a network partition. Merging is idempotent and
//! commutative, so rescues may be repeated, interrupted or concurrent, and a write that their read has missed stays safe.
//! Strong keys can't merge; they are created only if the cluster has no state for them.

mod verdict;

use stator_core::feature::Feature;
use stator_core::object::{ObjectKey, ObjectState, Value};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::request::{GetResponse, StrongOutcome};
use stator_core::replica::may_have_collected;
use stator_core::strong::{self, Condition, Revision, Write};
use stator_core::time::{Stamp, WallTime};
use stator_core::types::{Change, Head, Seen, member_value};

use crate::typed::{put, retry};
use crate::{Db, Error};

/// A row from a removed node's objects or hints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RescuedRow {
    pub state: ObjectState,
    /// The collection round of the row's partition on that node.
    pub round: CollectRound,
    pub source: RowSource,
    /// A strong key's highest fencing token.
    pub fence: Option<u64>,
    /// For a strong key, the highest round of its present owners, which a strong read doesn't return.
    pub cluster_round: Option<CollectRound>,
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
    /// The row loses to a write that may never have seen it.
    Superseded,
    /// The cluster may have deleted the row and since collected the tombstone.
    Doubtful,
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
        "its expired counter, set or map would expire the cluster's value too: check it by hand"
    )]
    ExpiredValue,
    #[error("it uses last-write-wins, which would drop the cluster's siblings: check it by hand")]
    OtherRule,
    #[error("older members can't merge it beside an expired counter, set or map: upgrade them")]
    OldMembers,
    #[error("its bucket was dropped in one of the two clusters")]
    ForeignDrop,
    #[error(
        "the cluster has missed a drop of its bucket: export anything that you still need from it, and drop it"
    )]
    MissedDrop,
    #[error("its database was made strong: rescue it into a new cluster, and export it from there")]
    MadeStrong,
}

/// What to do with a row that the cluster may have deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DoubtfulPolicy {
    Skip,
    Merge,
}

/// Whether the removed node's readers would see a value in this row. `head` is a member's head, if that node has it.
pub fn has_live_value(
    key: &ObjectKey,
    state: &ObjectState,
    head: Option<&Head>,
    now: WallTime,
) -> bool {
    let Some((container, _)) = key.member() else { return verdict::is_live(state, now) };
    head.is_none_or(|head| head.container(now) == Some(container))
        && member_value(state, head.map(|head| head.floor).unwrap_or_default()).is_some()
}

impl RescuedRow {
    /// Whether a cluster at this round may have collected the row's tombstone.
    fn may_be_collected(&self, cluster: CollectRound) -> bool {
        let is_comparable = self.source == RowSource::Member;
        may_have_collected(if is_comparable { self.round } else { CollectRound(0) }, cluster)
    }

    fn newest_value(&self, now: WallTime) -> Option<&Value> {
        let live = self.state.siblings().iter().filter(|sibling| sibling.live(now).is_some());
        live.max_by_key(|sibling| (sibling.stamp, sibling.dot))?.live(now)
    }
}

impl Db<'_> {
    /// Restores a rescued row. The head of a set or map must be rescued before its members.
    pub async fn rescue(
        &self,
        key: &ObjectKey,
        row: &RescuedRow,
        policy: DoubtfulPolicy,
    ) -> Result<RescueOutcome, Error> {
        let view = self.node.view();
        let generation = view.lifecycles.generation(key.bucket());
        // Making a database strong counts as its last drop.
        if let Some(bucket) = view.lifecycles.replacement(key.bucket())
            && generation.0.checked_sub(1) == Some(key.generation().0)
        {
            return self.rescue_converted(bucket, key, row, policy).await;
        }
        if generation != key.generation() {
            return Ok(match row.source {
                RowSource::Foreign => RescueOutcome::Conflict(RescueConflict::ForeignDrop),
                _ if generation > key.generation() => RescueOutcome::Known,
                _ => RescueOutcome::Conflict(RescueConflict::MissedDrop),
            });
        }
        if key.bucket().is_strong() {
            return self.rescue_strong(key, row, policy).await;
        }
        // Even a plain row travels as a typed change.
        if !row.state.entries().is_empty() || !view.all_support(Feature::Types) {
            self.enable_types().await?;
        }
        let state = verdict::with_rule(&row.state, view.bucket(key.bucket()).fixed.conflicts);
        let row = &RescuedRow { state, ..*row };
        retry(|| async move {
            let scope = self.budget.scope();
            self.with_budget(&scope).merge_row(key, row, policy).await
        })
        .await
    }

    async fn merge_row(
        &self,
        key: &ObjectKey,
        row: &RescuedRow,
        policy: DoubtfulPolicy,
    ) -> Result<RescueOutcome, Error> {
        let GetResponse { state: current, round, generation, .. } =
            self.get_row(key.clone()).await?;
        // The row's bucket was dropped meanwhile.
        if generation.is_some_and(|current| current != key.generation()) {
            return Ok(RescueOutcome::Known);
        }
        if !verdict::has_unseen_write(&row.state, &current) {
            return Ok(RescueOutcome::Known);
        }
        let (now, merged) = (self.now(), current.clone().merge(row.state.clone()));
        let mut head_stamps = None;
        if key.is_member() {
            let head = Head::from_state(&self.get_row(key.head()).await?.state);
            if !has_live_value(key, &merged, Some(&head), now) {
                return Ok(RescueOutcome::Known);
            }
            head_stamps = Some((head.floor, Stamp::default()));
        } else if let Some(outcome) = verdict::judge_head(row, &current, &merged, now) {
            return Ok(outcome);
        } else if Head::from_state(&merged).has_expired(now) && !self.node.view().all_upgraded {
            // They would delete the plain values together with the typed one.
            return Ok(RescueOutcome::Conflict(RescueConflict::OldMembers));
        }
        if verdict::may_count_twice(row, &current, &merged, round) {
            return Ok(RescueOutcome::MayBeCounted);
        }
        if row.may_be_collected(round) && policy == DoubtfulPolicy::Skip {
            return Ok(RescueOutcome::Doubtful);
        }
        // A replica at a later round refuses this put, and the checks above are then repeated.
        let own_round = if row.source == RowSource::Member { row.round } else { round };
        let seen =
            Some(Seen { round: round.max(own_round).0, generation, state: row.state.clone() });
        put(self, key.clone(), Change { seen, head_stamps, ..Change::default() }).await?;
        Ok(RescueOutcome::Merged)
    }

    /// Rescues a row of a Redis database that was made strong. That dropped its tombstones, so all rows are doubtful.
    async fn rescue_converted(
        &self,
        strong_bucket: String,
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
        let key = ObjectKey::from_names(strong_bucket, key.key().as_bytes().clone())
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
        let is_doubtful = row.cluster_round.is_none_or(|round| row.may_be_collected(round));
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
