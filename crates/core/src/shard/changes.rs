//! Serves readers of the change feed, and maintains the shard's change logs (rule 23, the change feed).

use std::collections::BTreeSet;

use crate::access::Denied;
use crate::protocol::changes::{ChangesPage, ChangesRequest};
use crate::shard::Shard;
use crate::step::{Env, Phase};
use crate::token::Partition;

impl Shard {
    /// Returns the next page of a bucket's log; `None` if it is currently unreadable.
    pub(super) fn serve_changes(
        &mut self,
        request: &ChangesRequest,
        env: &mut Env<'_>,
    ) -> Result<Option<ChangesPage>, Denied> {
        let Some(ring) =
            self.shared.view.ring.clone().filter(|_| self.shared.phase == Phase::Running)
        else {
            return Ok(None);
        };
        if !self.shared.replica.changes.is_watched(&request.bucket) {
            let (_, complete) = self.partitions_to_cover();
            self.shared.replica.changes.start(
                env.now,
                &request.bucket,
                |bucket| self.shared.view.buckets.contains_key(bucket),
                complete,
                &mut self.shared.replica.commits,
                env.out,
            )?;
        }
        let (view, n) = (&self.shared.view, self.shared.view.bucket(&request.bucket).fixed.n);
        let is_primary = |partition| {
            !view.is_moving(partition)
                && ring.primaries(view.region, partition, n).contains(&view.me)
        };
        Ok(self.shared.replica.changes_page(request, is_primary, env.store, env.out))
    }

    /// Updates the set of partitions that the change logs cover.
    pub(super) fn update_log_coverage(&mut self, env: &mut Env<'_>) {
        if !self.shared.replica.changes.is_idle() {
            let (owned, complete) = self.partitions_to_cover();
            self.shared.replica.changes.update_coverage(
                env.now,
                &owned,
                &complete,
                &mut self.shared.replica.commits,
                env.out,
            );
        }
    }

    /// Returns the readable partitions that this node owns, and the subset that isn't moving.
    fn partitions_to_cover(&self) -> (BTreeSet<Partition>, BTreeSet<Partition>) {
        let Some(ring) = &self.shared.view.ring else { return Default::default() };
        // A departing owner may have been behind, so readers must scan once it no longer serves gets. Usually
        // its successor's log triggers that scan. Without a successor, the remaining owners log the partition
        // again.
        let members = self.shared.view.local_ring().map_or(0, |local| local.members.len());
        let has_no_successors = members < usize::from(ring.replicas) || ring.cancellation.is_some();
        let owned = self.shared.slot.partitions(&self.shared.view).filter(|&partition| {
            ring.owns(self.config.me, partition)
                && self.shared.readable.contains(partition)
                && !(has_no_successors && self.shared.view.is_moving(partition))
        });
        let owned: BTreeSet<Partition> = owned.collect();
        let complete = owned
            .iter()
            .copied()
            .filter(|&partition| !self.shared.view.is_moving(partition))
            .collect();
        (owned, complete)
    }
}
