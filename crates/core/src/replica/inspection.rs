//! Searches a partition for live data of a bucket, before that bucket is dropped for being empty (rule 28). The search
//! uses no index.

use super::{Replica, StoreKey, Unreadable};
use crate::object::{BucketName, ObjectKey, ObjectState};
use crate::protocol::effect::Effects;
use crate::protocol::store::{KeyRange, Keyspace, ReadStore};
use crate::time::WallTime;
use crate::types::{Head, member_value};

/// The result of one step.
#[derive(Debug)]
pub struct InspectionStep {
    pub has_data: bool,
    /// The work done, in units of one key read.
    pub cost: usize,
    pub remaining: Option<KeyRange>,
}

/// Maximum number of keys read per step.
const MAX_PAGE_ROWS: usize = 1024;

/// The cost of a store lookup, relative to reading one key.
const LOOKUP_COST: usize = 8;

impl Replica {
    /// Reads the keys of the next rows in a range, and the states of those that may belong to the bucket.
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
            for row in
                self.scan_rows(&KeyRange { from: row.key.clone(), to: row.key }, 1, store)?.rows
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
            // A head that has expired here may have been renewed on a replica without this member.
            let head = Head::from_state(&read(&key.head())?);
            return Ok(member_value(&state, head.floor).is_some());
        }
        let head = Head::from_state(&state);
        Ok(state.count_visible(now).values > 0
            || head.live(now).is_some() && head.container(now).is_none())
    }
}
