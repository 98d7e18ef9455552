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
pub struct Inspected {
    pub has_data: bool,
    /// The work, in names of rows.
    pub cost: usize,
    pub unread: Option<KeyRange>,
}

/// The most names that are read at once.
const PAGE_ROWS: usize = 1024;

/// A lookup in the store costs about as much as reading this many names.
const LOOKUP_COST: usize = 8;

impl Replica {
    /// Reads the names of the next rows in a range, and the states of those that may belong to the bucket.
    pub fn inspect(
        &mut self,
        bucket: &BucketName,
        range: &KeyRange,
        now: WallTime,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Inspected, Unreadable> {
        let limit = self.limits.inspected_rows.min(PAGE_ROWS);
        let (stored, has_more) =
            store.scan_keys(Keyspace::Objects, range, limit).map_err(Unreadable::because)?;
        let unread = stored.last().filter(|_| has_more).map(|last| range.after(&last.key));
        let mut cost = LOOKUP_COST + stored.len();
        let mut keys: Vec<ObjectKey> =
            self.buffer.range(range).map(|(_, (key, _))| key.clone()).collect();
        for row in stored {
            if let Some(key) = ObjectKey::from_store_key(StoreKey::from_bytes(row.key.clone())) {
                keys.push(key);
                continue;
            }
            // A long name is stored only with the state.
            cost += LOOKUP_COST;
            for row in self.rows(&KeyRange { from: row.key.clone(), to: row.key }, 1, store)?.rows {
                keys.push(row.object.map_err(|damaged| Unreadable(damaged.0))?.0);
            }
        }
        keys.retain(|key| key.bucket() == bucket && !self.lifecycles.is_dropped(key));
        cost += keys.len() * LOOKUP_COST;
        for key in keys {
            if self.has_data(&key, now, store, out)? {
                return Ok(Inspected { has_data: true, cost, unread });
            }
        }
        Ok(Inspected { has_data: false, cost, unread })
    }

    /// A collection counts by its members, even without its head, which other replicas may have.
    fn has_data(
        &mut self,
        key: &ObjectKey,
        now: WallTime,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<bool, Unreadable> {
        let mut read = |key: &ObjectKey| match self.read(key, store, out)? {
            Some(encoded) => encoded.decode().map_err(Unreadable::because),
            None => Ok(ObjectState::default()),
        };
        let state = read(key)?;
        if key.is_member() {
            // A head that has expired here may have been renewed on a replica without this member.
            let head = Head::of(&read(&key.head())?);
            return Ok(member_value(&state, head.floor).is_some());
        }
        let head = Head::of(&state);
        Ok(state.count_shown(now).values > 0
            || head.live(now).is_some() && head.container(now).is_none())
    }
}
