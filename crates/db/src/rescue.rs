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
//! No vector links such a copy to its original. So the command keeps a receipt for it ([`Receipt`]); otherwise a later
//! rescue would bring the value back after a client has deleted the copy.

use stator_core::object::{Cell, ConflictRule, ObjectKey, ObjectState, Sibling, Writer};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::request::GetResponse;
use stator_core::replica::may_have_collected;
use stator_core::time::{Stamp, WallTime};
use stator_core::types::{Change, Head, Seen, member_value};
use stator_core::version::{Dot, VersionVector};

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
    /// Its values and tombstones, each with the time of its write.
    pub versions: Vec<(Dot, WallTime)>,
}

impl ReplicaSummary {
    /// The writes that any of the replicas has seen.
    pub fn joined_vector(replicas: &[Self]) -> VersionVector {
        let entries = replicas.iter().flat_map(|replica| replica.vector.entries());
        VersionVector::from_entries(entries.copied())
    }
}

/// The record that a rescue has copied a row's values under new dots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The row's vector, so that the copies also stand for the versions that the row had replaced.
    pub vector: VersionVector,
    /// The row's versions that weren't copied.
    pub skipped: Vec<Dot>,
    /// When the row's newest version was written.
    pub written_at: WallTime,
    /// The cluster's vector after the copies if the receipt is finished, and otherwise before them.
    pub cluster: VersionVector,
    /// A rescue that fails or is interrupted leaves its receipt unfinished.
    pub is_finished: bool,
    /// With last-write-wins, the dot and the time of the finished copy.
    pub copy: Option<(Dot, WallTime)>,
}

impl Receipt {
    pub fn covers(&self, dot: Dot) -> bool {
        self.vector.covers(dot) && !self.skipped.contains(&dot)
    }
}

/// Whether a plain object's version from a removed node can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionVerdict {
    /// The cluster has seen the version, or has superseded it.
    Known,
    /// The cluster may have deleted a copy of the version, or the version itself and then its tombstone.
    Doubtful,
    /// The cluster's last write is either a client's, which must stay, or stems from the copy of an older version.
    Ambiguous,
    Restore,
}

/// Decides whether to restore a version of the removed node's `row`. `rule` is last-write-wins if the row or its
/// bucket is. `receipts` is `None` if they can't be read.
pub fn classify_version(
    version: &Sibling,
    row: &Seen,
    rule: ConflictRule,
    receipts: Option<&[Receipt]>,
    replicas: &[ReplicaSummary],
) -> VersionVerdict {
    let (cluster, row_vector) = (ReplicaSummary::joined_vector(replicas), row.state.vector());
    let (is_readable, receipts) = (receipts.is_some(), receipts.unwrap_or_default());
    let covering = || receipts.iter().filter(|receipt| receipt.covers(version.dot));
    let finished = || covering().filter(|receipt| receipt.is_finished);
    let may_have_copied =
        |receipt: &Receipt| !receipt.is_finished && !receipt.cluster.includes(&cluster);
    if cluster.covers(version.dot) || finished().any(|receipt| cluster.includes(&receipt.cluster)) {
        return VersionVerdict::Known;
    }
    if rule == ConflictRule::LastWriteWins {
        // A copy ranks as its original, in the cluster and on the removed node.
        let original =
            |dot| receipts.iter().find(|receipt| receipt.copy.is_some_and(|(copy, _)| copy == dot));
        let written_at =
            original(version.dot).map_or(version.stamp.wall(), |receipt| receipt.written_at);
        // A renewal has the time of the version that it replaces, so times decide only between concurrent writes.
        let is_later = |receipt: &Receipt| {
            !row_vector.includes(&receipt.vector) && receipt.written_at >= written_at
        };
        let outranks = |&&(dot, time): &&(Dot, WallTime)| {
            !row_vector.covers(dot) && original(dot).map_or(time >= written_at, is_later)
        };
        let versions = replicas.iter().flat_map(|replica| &replica.versions);
        if let Some(last) = versions.filter(outranks).map(|(_, time)| *time).max() {
            // A write with the copy's time may be its renewal, or a new value from a node with a slower clock.
            let may_stem_from = |receipt: &Receipt| {
                may_have_copied(receipt) || receipt.copy.is_some_and(|(_, time)| time == last)
            };
            let is_ambiguous = receipts.iter().any(|receipt| {
                may_stem_from(receipt) && !receipt.covers(version.dot) && !is_later(receipt)
            });
            return if is_ambiguous { VersionVerdict::Ambiguous } else { VersionVerdict::Known };
        }
    }
    // The cluster forgets a copy by collecting its tombstone, but also by losing the partition.
    let is_forgotten = finished().next().is_some();
    // A copy is a write that the removed node never saw.
    let may_have_copy =
        (!is_readable || covering().any(may_have_copied)) && !row_vector.includes(&cluster);
    let has_collected =
        replicas.iter().any(|replica| may_have_collected(CollectRound(row.round), replica.round));
    if is_forgotten || may_have_copy || has_collected {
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
