//! The rows of dropped buckets (rule 27). No request names them any more, and the scrub deletes them.

use std::sync::Arc;

use super::trees::Before;
use super::{Cause, Replica};
use crate::encoded::EncodedState;
use crate::lifecycle::Lifecycles;
use crate::object::{BucketName, Key, ObjectKey, StrongState};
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

    /// If this is a strong key of a dropped bucket, makes later versions continue above its own. This node's ballots don't
    /// cover the version of a legacy object, or of a row from a peer that has yet to learn of the drop.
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
        (key, state): (&ObjectKey, EncodedState),
        partition: Partition,
        out: &mut Effects,
    ) {
        self.retire_dropped_version(key, &state, partition, out);
        self.write_state(key, &Before::State(state), None, Cause::Upkeep, out);
        if self.quarantine.holds(key.store_key()) {
            self.release(key.store_key(), out);
        }
    }
}
