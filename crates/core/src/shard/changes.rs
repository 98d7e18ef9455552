//! Serves readers of the change feed, and maintains the shard's change logs (rule 23, the change feed).

use std::collections::BTreeSet;

use crate::access::Denied;
use crate::protocol::changes::{ChangesPage, ChangesRequest};
use crate::shard::{Phase, Shard};
use crate::token::Partition;
use crate::turn::Env;

impl Shard {
    /// The next page of a bucket's log; none if it can't be read now.
    pub(super) fn serve_changes(
        &mut self,
        request: &ChangesRequest,
        env: &mut Env<'_>,
    ) -> Result<Option<ChangesPage>, Denied> {
        let Some(ring) = self.view.ring.clone().filter(|_| self.phase == Phase::Running) else {
            return Ok(None);
        };
        if !self.replica.changes.is_watched(&request.bucket) {
            let (_, complete) = self.partitions_to_cover();
            self.replica.changes.start(
                &request.bucket,
                |bucket| self.view.buckets.contains_key(bucket),
                complete,
                (&mut self.replica.commits, env.out),
            )?;
        }
        let (view, n) = (&self.view, self.view.bucket(&request.bucket).fixed.n);
        let is_primary = |partition| {
            !view.is_moving(partition) && ring.primaries(partition, n).contains(&view.me)
        };
        Ok(self.replica.changes_page(request, is_primary, env.store, env.out))
    }

    /// Brings the logs up to date with the partitions that this node has.
    pub(super) fn cover_partitions(&mut self, env: &mut Env<'_>) {
        if !self.replica.changes.is_idle() {
            let (keeps, complete) = self.partitions_to_cover();
            self.replica.changes.cover((&keeps, &complete), (&mut self.replica.commits, env.out));
        }
    }

    /// The partitions that this node owns and has not lost, and those of them that don't move.
    fn partitions_to_cover(&self) -> (BTreeSet<Partition>, BTreeSet<Partition>) {
        let Some(ring) = &self.view.ring else { return Default::default() };
        // An owner that leaves may have been behind, and readers must scan once gets no longer ask it. Usually the log
        // of its successor tells them to. Without a successor, the remaining owners log the partition again.
        let lacks_successors = ring.members.len() < usize::from(ring.replicas);
        let keeps = self.partitions_here().filter(|&partition| {
            ring.owns(self.config.me, partition)
                && self.readable.contains(partition)
                && !(lacks_successors && self.view.is_moving(partition))
        });
        let keeps: BTreeSet<Partition> = keeps.collect();
        let complete = keeps.iter().copied().filter(|&it| !self.view.is_moving(it)).collect();
        (keeps, complete)
    }
}
