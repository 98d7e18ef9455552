//! Counts hints by owner and partition, to avoid reading them from disk.

use std::collections::{BTreeMap, BTreeSet};

use super::record::{Hint, HintKey};
use super::store::HintPage;
use crate::identity::NodeId;
use crate::protocol::status::HintStats;
use crate::token::Partition;

/// Hints that existed at startup are counted incrementally, in key order. Until that is done, changes to
/// hints beyond the last counted key are ignored.
#[derive(Clone, Debug, Default)]
pub(crate) struct HintIndex {
    counted: BTreeSet<Partition>,
    /// The last counted hint of each partially counted partition.
    cursors: BTreeMap<Partition, HintKey>,
    counts: BTreeMap<(Partition, NodeId), HintStats>,
    total: HintStats,
}

impl HintIndex {
    /// Records that a hint was added (`before` is `None`), deleted (`after` is `None`) or changed.
    pub(crate) fn update(
        &mut self,
        partition: Partition,
        hint_key: &HintKey,
        before: Option<&Hint>,
        after: Option<&Hint>,
    ) {
        let reached = self.cursors.get(&partition).is_some_and(|reached| hint_key <= reached);
        if !reached && !self.is_counted(partition) {
            return;
        }
        if let Some(hint) = before {
            let entry = (partition, hint.owner);
            let is_empty = self.counts.get_mut(&entry).is_some_and(|count| subtract(count, hint));
            subtract(&mut self.total, hint);
            if is_empty {
                self.counts.remove(&entry);
            }
        }
        if let Some(hint) = after {
            self.add(partition, hint);
        }
    }

    fn add(&mut self, partition: Partition, hint: &Hint) {
        let bytes = hint.state.as_bytes().len() as u64;
        let delta = HintStats { objects: 1, bytes, oldest: Some(hint.stored_at) };
        self.counts.entry((partition, hint.owner)).or_default().merge(delta);
        self.total.merge(delta);
    }

    /// Counts the next hints of a partition.
    pub(crate) fn count(&mut self, partition: Partition, page: &HintPage) {
        if self.is_counted(partition) {
            return;
        }
        for (_, hint) in &page.hints {
            self.add(partition, hint);
        }
        // An I/O error looks like damage, and may pass.
        for owner in page.damaged.iter().filter_map(HintKey::owner) {
            self.counts.entry((partition, owner)).or_default().objects += 1;
            self.total.objects += 1;
        }
        if let Some(next) = &page.next {
            self.cursors.insert(partition, next.clone());
        } else {
            self.cursors.remove(&partition);
            self.counted.insert(partition);
        }
    }

    /// Marks a partition as not counted.
    pub(crate) fn reset(&mut self, partition: Partition) {
        self.counted.remove(&partition);
        self.cursors.remove(&partition);
        self.counts.retain(|(counted, _), _| *counted != partition);
        self.total = HintStats::default();
        self.counts.values().for_each(|count| self.total.merge(*count));
    }

    /// The last counted hint of a partition. `None` if counting has not started or has finished.
    pub(crate) fn cursor(&self, partition: Partition) -> Option<&HintKey> {
        self.cursors.get(&partition)
    }

    /// Whether all hints that the partition had when the node started are counted.
    pub(crate) fn is_counted(&self, partition: Partition) -> bool {
        self.counted.contains(&partition)
    }

    pub(crate) fn holds(&self, partition: Partition) -> bool {
        let range = (partition, NodeId::new(0))..=(partition, NodeId::new(u64::MAX));
        self.counts.range(range).next().is_some()
    }

    pub(crate) fn total(&self) -> HintStats {
        self.total
    }

    pub(crate) fn partitions_for(&self, owner: NodeId) -> Vec<Partition> {
        self.counts
            .keys()
            .filter(|(_, node)| *node == owner)
            .map(|(partition, _)| *partition)
            .collect()
    }

    pub(crate) fn by_owner(&self) -> BTreeMap<NodeId, HintStats> {
        let mut owners: BTreeMap<NodeId, HintStats> = BTreeMap::new();
        for ((_, owner), count) in &self.counts {
            owners.entry(*owner).or_default().merge(*count);
        }
        owners
    }
}

/// Subtracts a hint, and returns whether the count is now zero. `oldest` is not recomputed, so it is only a
/// lower bound while other hints remain.
fn subtract(count: &mut HintStats, hint: &Hint) -> bool {
    count.objects = count.objects.saturating_sub(1);
    count.bytes = count.bytes.saturating_sub(hint.state.as_bytes().len() as u64);
    if count.objects == 0 {
        *count = HintStats::default();
    }
    count.objects == 0
}
