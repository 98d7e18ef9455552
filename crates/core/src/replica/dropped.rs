//! Rows of dropped buckets (rule 27). Requests can no longer address them, and the scrub deletes them.
//!
//! Before a bucket is dropped for being empty, an *inspection* searches each partition for live data, without
//! relying on an index (rule 28).

use std::sync::Arc;

use super::read::OldState;
use super::rows::wants_bucket;
use super::{Replica, Unreadable, WriteCause};
use crate::encoded::EncodedState;
use crate::lifecycle::Lifecycles;
use crate::object::{BucketName, Key, ObjectKey, ObjectState, StrongState};
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::Effects;
use crate::protocol::store::{KeyRange, Keyspace, PAGE_BYTES, ReadPriority, ReadStore, Warmup};
use crate::replica::StoreKey;
use crate::time::WallTime;
use crate::token::Partition;
use crate::types::{Head, member_value};

/// Maximum number of keys read per step of an inspection.
const MAX_PAGE_ROWS: usize = 1024;

/// The cost of a store lookup, relative to reading one key.
const LOOKUP_COST: usize = 8;

/// The result of one step of an inspection.
#[derive(Debug)]
pub struct InspectionStep {
    pub has_data: bool,
    /// The work done, in units of one key read.
    pub cost: usize,
    pub remaining: Option<KeyRange>,
}

impl Replica {
    /// Updates the bucket lifecycles and applies any new drops.
    pub fn set_lifecycles(&mut self, lifecycles: &Arc<Lifecycles>) {
        let previous = std::mem::replace(&mut self.lifecycles, Arc::clone(lifecycles));
        for bucket in lifecycles.dropped_since(&previous) {
            for partition in self.trees.owned().clone() {
                if !self.is_bucket_empty(partition, bucket) {
                    self.trees.mark_unswept(partition);
                }
                self.trees.clear_bucket(partition, bucket);
            }
            self.scrub.on_bucket_dropped(bucket, &self.trees);
            self.trees.release_bucket(bucket);
            self.key_indexes.invalidate(bucket);
            self.member_indexes.retain(|head| head.bucket() != bucket);
        }
        // The scrub may delete these states before their sync, so they must not be acknowledged.
        for (ticket, store_key) in self.unsynced_strong.writes() {
            if self
                .buffer
                .get(store_key.as_bytes())
                .is_some_and(|(key, _)| lifecycles.is_dropped(key))
            {
                self.commits.cancel_waiters(*ticket);
            }
        }
    }

    /// Requests a recount of all buckets, if drops have made room for those that were untracked.
    pub fn recount_if_fitting(&mut self, bucket_count: usize) {
        if self.trees.reset_counts_if_fitting(bucket_count) {
            self.scrub.forget_bucket_counts();
        }
    }

    /// The object's key in the bucket's current generation.
    pub(super) fn object_key(&self, bucket: &BucketName, key: Key) -> ObjectKey {
        ObjectKey::new(bucket.clone(), key).in_generation(self.lifecycles.generation(bucket))
    }

    /// If `key` is in a dropped strong bucket, advances the collection round so that future versions exceed
    /// the key's. This is needed because local ballots don't cover legacy objects, or rows from a peer that
    /// hasn't learned of the drop yet.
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
            self.quarantine.release(key.store_key(), &mut self.commits, out);
        }
    }

    /// The reads of [`Self::inspect`].
    pub(crate) fn warm_inspection(&self, bucket: &BucketName, range: &KeyRange) -> Warmup {
        let (bucket, range, limit) =
            (bucket.clone(), range.clone(), self.limits.inspected_rows.min(MAX_PAGE_ROWS));
        Warmup::new(ReadPriority::Repair, move |store| {
            store.scan_filtered(&range, limit, PAGE_BYTES, &wants_bucket(&bucket))
        })
    }

    /// Checks the next page of `range` for live data in `bucket`. Scans keys first, and loads only the rows
    /// that may belong to the bucket.
    pub fn inspect(
        &mut self,
        bucket: &BucketName,
        range: &KeyRange,
        now: WallTime,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<InspectionStep, Unreadable> {
        let limit = self.limits.inspected_rows.min(MAX_PAGE_ROWS);
        let (rows, has_more) =
            store.scan_keys(Keyspace::Objects, range, limit).map_err(Unreadable::from_error)?;
        let remaining = rows.last().filter(|_| has_more).map(|last| range.after(&last.key));
        let mut cost = LOOKUP_COST + rows.len();
        let mut keys: Vec<ObjectKey> =
            self.buffer.range(range).map(|(_, (key, _))| key.clone()).collect();
        for row in rows {
            if let Some(key) = ObjectKey::from_store_key(StoreKey::from_bytes(row.key.clone())) {
                keys.push(key);
                continue;
            }
            // A long key is stored in full only in its record.
            cost += LOOKUP_COST;
            for row in self
                .rows(store)
                .scan_rows(&KeyRange { from: row.key.clone(), to: row.key }, 1)?
                .rows
            {
                keys.push(row.object.map_err(|damaged| Unreadable(damaged.0))?.0);
            }
        }
        keys.retain(|key| key.bucket() == bucket && !self.lifecycles.is_dropped(key));
        cost += keys.len() * LOOKUP_COST;
        for key in keys {
            if self.has_data(&key, now, store, out)? {
                return Ok(InspectionStep { has_data: true, cost, remaining });
            }
        }
        Ok(InspectionStep { has_data: false, cost, remaining })
    }

    /// Whether a row holds live data. Members count even without their head, which other replicas may have.
    fn has_data(
        &mut self,
        key: &ObjectKey,
        now: WallTime,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<bool, Unreadable> {
        let mut read = |key: &ObjectKey| match self.read(key, store, out)? {
            Some(encoded) => encoded.decode().map_err(Unreadable::from_error),
            None => Ok(ObjectState::default()),
        };
        let state = read(key)?;
        if key.is_member() {
            // Ignore the head's expiry, since it may have been renewed on a replica that lacks this member.
            let head = Head::from_state(&read(&key.head())?);
            return Ok(member_value(&state, head.floor).is_some());
        }
        let head = Head::from_state(&state);
        Ok(state.count_visible(now).values > 0
            || head.live(now).is_some() && head.container(now).is_none())
    }
}
