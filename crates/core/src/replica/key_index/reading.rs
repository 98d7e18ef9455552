//! Reads a page of keys by an index. The store shows only synced rows, so the object buffer corrects them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::rows::{IndexId, Listed, Order, sorted_part, token_in};
use crate::object::{BucketName, Generation, Key, ObjectKey};
use crate::protocol::effect::Effects;
use crate::protocol::keys::{KeysPage, KeysRequest};
use crate::protocol::request::{ListEntry, ListPosition};
use crate::protocol::store::{KeyRange, Keyspace, PAGE_BYTES, ReadStore, scan_page};
use crate::replica::rows::{Row, Rows};
use crate::replica::{Replica, StoreKey, Unreadable};
use crate::token::{Partition, PartitionCount, Token};

/// A shard returns so many keys beyond its share, since keys are spread only about evenly.
const SPARE_KEYS: u64 = 8;

/// A listing in token order uses an index if its partition is this many times as large as its bucket's part.
const SPARSE_RATIO: u64 = 8;

impl Replica {
    /// The next keys of a bucket in these partitions, in key order.
    pub fn list_keys(
        &mut self,
        request: &KeysRequest,
        mut partitions: BTreeSet<Partition>,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<KeysPage, Unreadable> {
        let (bucket, Some(count)) = (&request.bucket, self.trees.partitions) else {
            return Ok(KeysPage::default());
        };
        partitions.retain(|partition| self.trees.owned.contains(partition));
        let mut index = None;
        if !partitions.iter().all(|&partition| self.lacks_bucket(partition, bucket)) {
            index = self.key_index((bucket, Order::Key), &partitions, store, out)?;
            if index.is_none() {
                return Ok(KeysPage { is_building: true, ..KeysPage::default() });
            }
        }
        // After the build, which may have found damage.
        partitions.retain(|&partition| !self.has_damaged_key(partition, bucket));
        let mut page =
            KeysPage { partitions: partitions.iter().copied().collect(), ..KeysPage::default() };
        let evidence = page.evidence.insert(self.evidence(&page.partitions));
        let Some(index) = index else { return Ok(page) };
        let share = u64::from(request.limit) * partitions.len() as u64 / u64::from(count.get());
        let limit = ((share + share / 8 + SPARE_KEYS) as usize).min(self.limits.page_keys);
        let Some((keys, reached)) = self.read_keys(index, request, limit, store)? else {
            self.key_indexes.void(bucket);
            return Ok(KeysPage { is_building: true, ..KeysPage::default() });
        };
        page.reached = reached.and_then(|key| Key::new(key).ok());
        for (key, Listed { outline, bytes }) in keys {
            let Ok(key) = Key::new(key).map(|key| self.name(bucket, key)) else {
                continue;
            };
            if partitions.contains(&count.partition_of(key.token())) {
                let is_emptied = self.examine_members(&key, &outline, evidence, store);
                let key = key.in_generation(Generation::FIRST);
                page.entries.push(ListEntry {
                    position: ListPosition(Bytes::new()),
                    key,
                    outline,
                    bytes,
                    is_emptied,
                });
            }
        }
        Ok(page)
    }

    /// About `limit` keys, and the last one if there are more. None if the index is damaged.
    fn read_keys(
        &self,
        index: IndexId,
        request: &KeysRequest,
        limit: usize,
        store: &dyn ReadStore,
    ) -> Result<Option<KeysFound>, Unreadable> {
        let after = request.after.as_ref().map_or(&[][..], |after| after.as_bytes());
        let is_wanted = |key: &[u8]| key > after && key.starts_with(&request.prefix);
        let (mut range, mut keys) =
            (index.keys(after.max(&request.prefix), &request.prefix), BTreeMap::new());
        let reached = loop {
            let (rows, has_more) =
                scan_page(store, Keyspace::Meta, &range, limit + 1).map_err(Unreadable::because)?;
            let Some(found) = rows.iter().map(Listed::decode).collect::<Option<Vec<_>>>() else {
                return Ok(None);
            };
            let group = found.last().map(|(key, _)| Bytes::copy_from_slice(sorted_part(key)));
            keys.extend(found.into_iter().filter(|(key, _)| is_wanted(key)));
            let Some((last, group)) = rows.last().zip(group).filter(|_| has_more) else {
                break None;
            };
            // Long keys that begin like the last one may still follow, in any order.
            if let Some((complete, _)) = keys.range(..group.clone()).next_back() {
                let complete = complete.clone();
                keys.split_off(&group);
                break Some(complete);
            }
            range = range.after(&last.key);
        };
        for (_, (key, state)) in self.buffer.range(&KeyRange::of_prefix(b"")) {
            let name = key.key().as_bytes();
            if self.is_key_of(key, &request.bucket)
                && is_wanted(name)
                && reached.as_ref().is_none_or(|last| name <= last)
            {
                match state
                    .as_ref()
                    .and_then(|encoded| Some(Listed::of(encoded, &encoded.decode().ok()?)))
                {
                    Some(listed) => keys.insert(name.clone(), listed),
                    None => keys.remove(name),
                };
            }
        }
        Ok(Some((keys, reached)))
    }

    /// The next rows of a bucket in a range of one partition, with those of its members. None if the caller should read
    /// the rows of all buckets: there are few others, or the index is not built yet.
    pub(in crate::replica) fn sparse_rows(
        &mut self,
        bucket: &BucketName,
        ((count, partition), range): ((PartitionCount, Partition), &KeyRange),
        (keys, max_rows): (usize, usize),
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<Rows>, Unreadable> {
        let own = self.stored_of(partition, bucket).map_or(0, |stored| stored.bytes);
        if self.bytes(partition)
            <= own.saturating_mul(SPARSE_RATIO).saturating_add(self.limits.sparse_bytes)
        {
            return Ok(None);
        }
        let Some(index) =
            self.key_index((bucket, Order::Token), &[partition].into(), store, out)?
        else {
            return Ok(None);
        };
        let start = ListPosition(range.from.clone()).token().unwrap_or(count.range_of(partition).0);
        let tokens = index.tokens(start.members().0, count.range_of(partition).1);
        // The first object may be the one at which the last page has ended, and the last one only tells where to go on.
        let wanted = keys.min(max_rows) + 3;
        let rows = store.scan(Keyspace::Meta, &tokens, wanted).map_err(Unreadable::because)?;
        let mut objects: BTreeSet<(Token, Token)> =
            rows.iter().filter_map(token_in).map(Token::members).collect();
        let end = objects.last().copied().filter(|_| rows.len() == wanted);
        if end.is_some() && objects.len() == 1 {
            return Ok(None);
        }
        let buffered = self.buffer.range(range).filter(|(_, (key, _))| self.is_key_of(key, bucket));
        objects.extend(buffered.map(|(_, (key, _))| key.token().members()));
        let (mut found, mut bytes) = (Rows { rows: Vec::new(), more_after: None }, 0);
        for (first, last) in objects {
            let object = StoreKey::range(first, last);
            if end == Some((first, last)) || found.rows.len() >= max_rows || bytes >= PAGE_BYTES {
                found.more_after = Some(StoreKey::from_bytes(object.from));
                break;
            }
            let object = KeyRange { from: object.from.max(range.from.clone()), ..object };
            let page = self.page_within(
                &object,
                (max_rows - found.rows.len(), PAGE_BYTES - bytes),
                store,
            )?;
            bytes += page.rows.iter().map(Row::bytes).sum::<u64>() as usize;
            found.rows.extend(page.rows);
            if page.more_after.is_some() {
                found.more_after = page.more_after;
                break;
            }
        }
        Ok(Some(found))
    }

    /// Whether a row is the head of one of a bucket's objects.
    pub(in crate::replica) fn is_key_of(&self, key: &ObjectKey, bucket: &BucketName) -> bool {
        key.bucket() == bucket && !key.is_member() && !self.lifecycles.is_dropped(key)
    }
}

/// Keys with their outlines, and the last one if there are more.
type KeysFound = (BTreeMap<Bytes, Listed>, Option<Bytes>);
