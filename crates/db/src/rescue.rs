//! Merges a row of a typed object that only a removed node has, for `stator cluster rescue`.
//!
//! The row keeps its dots, as if the node had returned from a network partition. So an increment counts once however
//! often it is rescued, and a member that the cluster has removed stays removed. The cluster forgets dots only in
//! collection rounds (rule 13, collection), which makes a row from an earlier round doubtful.

use stator_core::object::{Cell, ObjectKey, ObjectState, Writer};
use stator_core::protocol::request::GetResponse;
use stator_core::time::Stamp;
use stator_core::types::{Change, Head, Seen, member_value};

use crate::typed::{put, retry};
use crate::{Db, Error};

/// What became of a rescued row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rescued {
    /// The cluster has every update in it, or has replaced or deleted them.
    Known,
    /// The cluster may have deleted it and forgotten that since.
    Doubtful,
    /// A counter may already include its increments, in a sum of runs that have ended.
    MayBeCounted,
    Merged,
}

/// What to do with a row that the cluster may have deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfDoubtful {
    Skip,
    Merge,
}

impl Db<'_> {
    /// Merges a row into the cluster's. The head of a set or a map must be rescued before its members.
    pub async fn rescue(
        &self,
        key: &ObjectKey,
        row: &Seen,
        if_doubtful: IfDoubtful,
    ) -> Result<Rescued, Error> {
        self.enable_types().await?;
        retry(|| self.try_rescue(key, row, if_doubtful)).await
    }

    async fn try_rescue(
        &self,
        key: &ObjectKey,
        row: &Seen,
        if_doubtful: IfDoubtful,
    ) -> Result<Rescued, Error> {
        let GetResponse { state: current, round, generation, .. } =
            self.get_row(key.clone()).await?;
        // Its bucket was dropped.
        if generation.is_some_and(|current| current != key.generation()) {
            return Ok(Rescued::Known);
        }
        let merged = current.clone().merge(row.state.clone());
        if !has_unseen_write(&merged, &current) {
            return Ok(Rescued::Known);
        }
        let mut within = None;
        if let Some((container, _)) = key.member() {
            let head = Head::from_state(&self.get_row(key.head()).await?.state);
            let is_member = head.container(self.now()) == Some(container)
                && member_value(&merged, head.floor).is_some();
            if !is_member {
                return Ok(Rescued::Known);
            }
            within = Some((head.floor, Stamp::default()));
        }
        if round.0 > row.round {
            if has_folded_runs(&current) {
                return Ok(Rescued::MayBeCounted);
            }
            if if_doubtful == IfDoubtful::Skip {
                return Ok(Rescued::Doubtful);
            }
        }
        // A replica at a later round than this refuses the put, and the row is judged again.
        let seen =
            Some(Seen { round: round.0.max(row.round), generation, state: row.state.clone() });
        put(self, key.clone(), Change { seen, head_stamps: within, ..Change::default() }).await?;
        Ok(Rescued::Merged)
    }
}

/// Whether a merge has added a write to the current state, apart from the markers of deletes.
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
