//! The rows of dropped buckets (rule 27). No request names them any more, and the scrub deletes them.

use std::sync::Arc;

use super::trees::Before;
use super::{Cause, Replica};
use crate::encoded::EncodedState;
use crate::lifecycle::Lifecycles;
use crate::object::{BucketName, Key, ObjectKey};
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::Effects;
use crate::token::Partition;

impl Replica {
    /// Follows the drops that this node has learnt of.
    pub fn follow(&mut self, lifecycles: &Arc<Lifecycles>) {
        let earlier = std::mem::replace(&mut self.lifecycles, Arc::clone(lifecycles));
        for bucket in lifecycles.dropped_since(&earlier) {
            for partition in self.trees.owned.clone() {
                if !self.lacks_bucket(partition, bucket) {
                    self.trees.unswept.insert(partition);
                }
                if let Some(kept) = self.trees.kept.get_mut(&partition) {
                    self.trees.buckets.clear(bucket, &mut kept.buckets);
                }
            }
            self.scrub.forget(bucket);
            self.key_indexes.void(bucket);
            self.member_indexes.retain(|head| head.bucket() != bucket);
        }
    }

    /// Whether the node has known a ring since its start.
    pub const fn has_partitions(&self) -> bool {
        self.trees.partitions.is_some()
    }

    /// The name under which an object is stored now.
    pub(super) fn name(&self, bucket: &BucketName, key: Key) -> ObjectKey {
        ObjectKey::new(bucket.clone(), key).in_generation(self.lifecycles.generation(bucket))
    }

    pub(super) fn delete_dropped(
        &mut self,
        (key, state): (&ObjectKey, EncodedState),
        partition: Partition,
        out: &mut Effects,
    ) {
        if key.bucket().is_strong()
            && !state.is_strong()
            && let Ok(legacy) = state.decode()
        {
            // Its version is below no ballot.
            self.advance_round(partition, CollectRound(legacy.legacy_version()), out);
        }
        self.write_state(key, &Before::State(state), None, Cause::Upkeep, out);
        if self.quarantine.holds(key.store_key()) {
            self.release(key.store_key(), out);
        }
    }
}
