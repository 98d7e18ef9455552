//! Decides which data from a removed node can safely be restored, for `stator cluster rescue`.
//!
//! Invariant: deleted data is never resurrected. Replicas remember which writes they have seen, and forget
//! them only in collection rounds (safety rule 13, collection). An unseen write can therefore be restored if
//! its partition has had no round since the node was removed. Otherwise, it is doubtful.
//!
//! A row keeps its dots and stamps, as if the node had rejoined after a network partition ([`Db::rescue`]). As a
//! result, an increment counts only once even if it is rescued repeatedly, and a value that the cluster has deleted
//! stays deleted. Strong keys, and plain values for older nodes, are restored as new writes ([`classify_version`]).
//!
//! No vector links such a copy to its original. So the command keeps a receipt for it ([`EarlierCopy`]); otherwise a later
//! rescue would bring the value back after a client has deleted the copy.

use stator_core::object::{Cell, ConflictRule, ObjectKey, ObjectState, Sibling, Writer};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::request::GetResponse;
use stator_core::replica::may_have_collected;
use stator_core::time::{Stamp, WallTime};
use stator_core::types::{Change, Head, Seen, member_value};
use stator_core::version::VersionVector;

use crate::typed::{put, retry};
use crate::{Db, Error};

/// The outcome of rescuing a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RescueOutcome {
    /// The cluster already has all of the row's updates, or has superseded them.
    Known,
    /// The cluster may have deleted the row and since collected the tombstone.
    Doubtful,
    /// The row's increments may already have been folded into the counter's total for finished runs.
    MayBeCounted,
    Merged,
}

/// What to do with a row that the cluster may have deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DoubtfulPolicy {
    Skip,
    Merge,
}

/// What one of the cluster's replicas knows about an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaSummary {
    /// The collection round of the object's partition.
    pub round: CollectRound,
    /// The writes that the replica has seen.
    pub vector: VersionVector,
    /// When its newest version was written, if it has any.
    pub last_written_at: Option<WallTime>,
}

/// Whether an earlier rescue has copied a version under a new dot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlierCopy {
    None,
    /// That rescue was interrupted, or its receipts can't be read.
    Possible,
    Made,
}

/// Whether a plain object's version from a removed node can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionVerdict {
    /// The cluster has seen the version, or has superseded it.
    Known,
    /// The cluster may have deleted a copy of the version, or the version itself and then its tombstone.
    Doubtful,
    Restore,
}

/// Decides whether to restore a version of the removed node's `row`.
pub fn classify_version(
    version: &Sibling,
    row: &Seen,
    copy: EarlierCopy,
    replicas: &[ReplicaSummary],
) -> VersionVerdict {
    let is_seen = replicas.iter().any(|replica| replica.vector.covers(version.dot));
    let is_overwritten = row.state.rule() == ConflictRule::LastWriteWins
        && replicas.iter().any(|replica| replica.last_written_at >= Some(version.stamp.wall()));
    // A copy is a write that the removed node never saw.
    let may_have_deleted = |replica: &ReplicaSummary| {
        may_have_collected(CollectRound(row.round), replica.round)
            || copy == EarlierCopy::Possible && !row.state.vector().includes(&replica.vector)
    };
    if is_seen || is_overwritten || copy == EarlierCopy::Made {
        VersionVerdict::Known
    } else if replicas.iter().any(may_have_deleted) {
        VersionVerdict::Doubtful
    } else {
        VersionVerdict::Restore
    }
}

impl Db<'_> {
    /// Merges a rescued row into the cluster's copy. The head of a set or map must be rescued before its
    /// members.
    pub async fn rescue(
        &self,
        key: &ObjectKey,
        row: &Seen,
        policy: DoubtfulPolicy,
    ) -> Result<RescueOutcome, Error> {
        if !row.state.entries().is_empty() {
            self.enable_types().await?;
        }
        retry(|| self.try_rescue(key, row, policy)).await
    }

    async fn try_rescue(
        &self,
        key: &ObjectKey,
        row: &Seen,
        policy: DoubtfulPolicy,
    ) -> Result<RescueOutcome, Error> {
        let GetResponse { state: current, round, generation, .. } =
            self.get_row(key.clone()).await?;
        // The row's bucket was dropped.
        if generation.is_some_and(|current| current != key.generation()) {
            return Ok(RescueOutcome::Known);
        }
        let merged = current.clone().merge(row.state.clone());
        if !has_unseen_write(&merged, &current) {
            return Ok(RescueOutcome::Known);
        }
        let mut head_stamps = None;
        if let Some((container, _)) = key.member() {
            let head = Head::from_state(&self.get_row(key.head()).await?.state);
            let is_member = head.container(self.now()) == Some(container)
                && member_value(&merged, head.floor).is_some();
            if !is_member {
                return Ok(RescueOutcome::Known);
            }
            head_stamps = Some((head.floor, Stamp::default()));
        }
        if may_have_collected(CollectRound(row.round), round) {
            if has_folded_runs(&current) {
                return Ok(RescueOutcome::MayBeCounted);
            }
            if policy == DoubtfulPolicy::Skip {
                return Ok(RescueOutcome::Doubtful);
            }
        }
        // A replica at a later round refuses this put, and the checks above are then repeated.
        let seen =
            Some(Seen { round: round.0.max(row.round), generation, state: row.state.clone() });
        put(self, key.clone(), Change { seen, head_stamps, ..Change::default() }).await?;
        Ok(RescueOutcome::Merged)
    }
}

/// Whether `merged` contains a write that `current` hasn't seen, ignoring delete markers.
fn has_unseen_write(merged: &ObjectState, current: &ObjectState) -> bool {
    let entries = merged.entries().iter().filter(|entry| !entry.cell.is_marker());
    let siblings = merged.siblings().iter().map(|sibling| sibling.dot);
    entries.map(|entry| entry.dot).chain(siblings).any(|dot| !current.vector().covers(dot))
}

fn has_folded_runs(state: &ObjectState) -> bool {
    let is_folded =
        |cell: &Cell| matches!(cell, Cell::Count(step) if step.writer == Writer::Folded);
    state.entries().iter().any(|entry| is_folded(&entry.cell))
}

#[cfg(test)]
mod tests;
