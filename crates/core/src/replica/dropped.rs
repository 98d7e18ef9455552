//! Rows of dropped buckets (rule 27). Requests can no longer address them, and the scrub deletes them.

use std::sync::Arc;

use super::trees::OldState;
use super::{Replica, WriteCause};
use crate::encoded::EncodedState;
use crate::lifecycle::Lifecycles;
use crate::object::{BucketName, Key, ObjectKey, StrongState};
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::Effects;
use crate::token::Partition;

impl Replica {
    /// Updates the bucket lifecycles and applies any new drops.
    pub fn set_lifecycles(&mut self, lifecycles: &Arc<Lifecycles>) {
        let previous = std::mem::replace(&mut self.lifecycles, Arc::clone(lifecycles));
        for bucket in lifecycles.dropped_since(&previous) {
            for partition in self.trees.owned.clone() {
                if !self.is_bucket_empty(partition, bucket) {
                    self.trees.unswept.insert(partition);
                }
                if let Some(tree) = self.trees.by_partition.get_mut(&partition) {
                    self.trees.buckets.clear(bucket, &mut tree.buckets);
                }
            }
            self.scrub.on_bucket_dropped(bucket);
            self.key_indexes.invalidate(bucket);
            self.member_indexes.retain(|head| head.bucket() != bucket);
        }
    }

    /// Whether the node has received a ring since startup.
    pub const fn has_partitions(&self) -> bool {
        self.trees.partitions.is_some()
    }

    /// The object's key in the bucket's current generation.
    pub(super) fn object_key(&self, bucket: &BucketName, key: Key) -> ObjectKey {
        ObjectKey::new(bucket.clone(), key).in_generation(self.lifecycles.generation(bucket))
    }

    /// For a strong key of a dropped bucket, ensures that later versions are higher than its own. This node's
    /// ballots don't cover the version of a legacy object, or of a row from a peer that has yet to learn of
    /// the drop.
    pub fn retire_dropped_version(
        &mut self,
        key: &ObjectKey,
        state: &EncodedState,
        partition: Partition,
        out: &mut Effects,
    ) {
        if !self.lifecycles.is_dropped(key) || !key.bucket().is_strong() {
            return;
        }
        let version = if state.is_strong() {
            StrongState::ballot_and_version(state.as_bytes()).map(|(_, version)| version)
        } else {
            state.decode().map(|legacy| legacy.legacy_version())
        };
        if let Ok(version) = version {
            self.advance_round(partition, CollectRound(version), out);
        }
    }

    pub(super) fn delete_dropped(
        &mut self,
        key: &ObjectKey,
        state: EncodedState,
        partition: Partition,
        out: &mut Effects,
    ) {
        self.retire_dropped_version(key, &state, partition, out);
        self.write_state(key, &OldState::State(state), None, WriteCause::Maintenance, out);
        if self.quarantine.contains(key.store_key()) {
            self.release(key.store_key(), out);
        }
    }
}
