//! Reads a page of keys from an index. The store only has synced rows, so the object buffer is overlaid on
//! them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::rows::{IndexEntry, IndexId, Order, row_token, sort_prefix};
use crate::object::{BucketName, Generation, Key, ObjectKey};
use crate::protocol::effect::Effects;
use crate::protocol::keys::{KeysPage, KeysRequest};
use crate::protocol::request::{ListEntry, ListPosition};
use crate::protocol::store::{KeyRange, Keyspace, PAGE_BYTES, ReadStore, scan_page};
use crate::replica::rows::{Row, RowPage};
use crate::replica::{Replica, StoreKey, Unreadable};
use crate::token::{Partition, PartitionCount, Token};

/// Extra keys that a shard returns beyond its share, since keys are not spread perfectly evenly.
const EXTRA_KEYS: u64 = 8;

/// A token-order listing uses an index if the partition is this many times larger than the bucket's share of
/// it.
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
        if !partitions.iter().all(|&partition| self.is_bucket_empty(partition, bucket)) {
            index = self.ensure_key_index(bucket, Order::Key, &partitions, store, out)?;
            if index.is_none() {
                return Ok(KeysPage { is_building: true, ..KeysPage::default() });
            }
        }
        // Check this after the build, which may have detected damage.
        partitions.retain(|&partition| !self.has_damaged_key(partition, bucket));
        let mut page =
            KeysPage { partitions: partitions.iter().copied().collect(), ..KeysPage::default() };
        let evidence = page.evidence.insert(self.evidence(&page.partitions));
        let Some(index) = index else { return Ok(page) };
        let share = u64::from(request.limit) * partitions.len() as u64 / u64::from(count.get());
        let limit = ((share + share / 8 + EXTRA_KEYS) as usize).min(self.limits.page_keys);
        let Some((keys, end_key)) = self.read_keys(index, request, limit, store)? else {
            self.key_indexes.invalidate(bucket);
            return Ok(KeysPage { is_building: true, ..KeysPage::default() });
        };
        page.end_key = end_key.and_then(|key| Key::new(key).ok());
        for (key, IndexEntry { outline, bytes }) in keys {
            let Ok(key) = Key::new(key).map(|key| self.object_key(bucket, key)) else {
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

    /// Returns about `limit` keys, plus the last key if there are more. Returns `None` if the index is
    /// damaged.
    fn read_keys(
        &self,
        index: IndexId,
        request: &KeysRequest,
        limit: usize,
        store: &dyn ReadStore,
    ) -> Result<Option<KeyBatch>, Unreadable> {
        let after = request.after.as_ref().map_or(&[][..], |after| after.as_bytes());
        let is_wanted = |key: &[u8]| key > after && key.starts_with(&request.prefix);
        let (mut range, mut keys) =
            (index.key_range(after.max(&request.prefix), &request.prefix), BTreeMap::new());
        let end_key = loop {
            let (rows, has_more) = scan_page(store, Keyspace::Meta, &range, limit + 1)
                .map_err(Unreadable::from_error)?;
            let Some(entries) = rows.iter().map(IndexEntry::decode).collect::<Option<Vec<_>>>()
            else {
                return Ok(None);
            };
            let last_prefix =
                entries.last().map(|(key, _)| Bytes::copy_from_slice(sort_prefix(key)));
            keys.extend(entries.into_iter().filter(|(key, _)| is_wanted(key)));
            let Some((last, last_prefix)) = rows.last().zip(last_prefix).filter(|_| has_more)
            else {
                break None;
            };
            // More long keys with the same sort prefix may follow, in any order.
            if let Some((last_complete, _)) = keys.range(..last_prefix.clone()).next_back() {
                let last_complete = last_complete.clone();
                keys.split_off(&last_prefix);
                break Some(last_complete);
            }
            range = range.after(&last.key);
        };
        for (_, (key, state)) in self.buffer.range(&KeyRange::for_prefix(b"")) {
            let name = key.key().as_bytes();
            if self.is_key_of(key, &request.bucket)
                && is_wanted(name)
                && end_key.as_ref().is_none_or(|last| name <= last)
            {
                match state
                    .as_ref()
                    .and_then(|encoded| Some(IndexEntry::new(encoded, &encoded.decode().ok()?)))
                {
                    Some(entry) => keys.insert(name.clone(), entry),
                    None => keys.remove(name),
                };
            }
        }
        Ok(Some((keys, end_key)))
    }

    /// Reads a bucket's next rows, including member rows, in a range of one partition. Returns `None` if the
    /// caller should scan all buckets instead, because there is little other data or the index is not built
    /// yet.
    pub(in crate::replica) fn sparse_rows(
        &mut self,
        bucket: &BucketName,
        ((count, partition), range): ((PartitionCount, Partition), &KeyRange),
        (max_keys, max_rows): (usize, usize),
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<RowPage>, Unreadable> {
        let bucket_bytes = self.bucket_usage(partition, bucket).map_or(0, |usage| usage.bytes);
        if self.bytes(partition)
            <= bucket_bytes.saturating_mul(SPARSE_RATIO).saturating_add(self.limits.sparse_bytes)
        {
            return Ok(None);
        }
        let Some(index) =
            self.ensure_key_index(bucket, Order::Token, &[partition].into(), store, out)?
        else {
            return Ok(None);
        };
        let start = ListPosition(range.from.clone()).token().unwrap_or(count.range_of(partition).0);
        let tokens = index.token_range(start.member_range().0, count.range_of(partition).1);
        // Read a few extra: the first object may be where the previous page ended, and the last only marks
        // where to resume.
        let limit = max_keys.min(max_rows) + 3;
        let rows = store.scan(Keyspace::Meta, &tokens, limit).map_err(Unreadable::from_error)?;
        let mut objects: BTreeSet<(Token, Token)> =
            rows.iter().filter_map(row_token).map(Token::member_range).collect();
        let end = objects.last().copied().filter(|_| rows.len() == limit);
        if end.is_some() && objects.len() == 1 {
            return Ok(None);
        }
        let buffered = self.buffer.range(range).filter(|(_, (key, _))| self.is_key_of(key, bucket));
        objects.extend(buffered.map(|(_, (key, _))| key.token().member_range()));
        let (mut result, mut bytes) = (RowPage { rows: Vec::new(), resume_after: None }, 0);
        for (first, last) in objects {
            let object = StoreKey::range(first, last);
            if end == Some((first, last)) || result.rows.len() >= max_rows || bytes >= PAGE_BYTES {
                result.resume_after = Some(StoreKey::from_bytes(object.from));
                break;
            }
            let object = KeyRange { from: object.from.max(range.from.clone()), ..object };
            let page = self.read_page_bounded(
                &object,
                max_rows - result.rows.len(),
                PAGE_BYTES - bytes,
                store,
            )?;
            bytes += page.rows.iter().map(Row::bytes).sum::<u64>() as usize;
            result.rows.extend(page.rows);
            if page.resume_after.is_some() {
                result.resume_after = page.resume_after;
                break;
            }
        }
        Ok(Some(result))
    }

    /// Whether a row is the head of one of a bucket's objects.
    pub(in crate::replica) fn is_key_of(&self, key: &ObjectKey, bucket: &BucketName) -> bool {
        key.bucket() == bucket && !key.is_member() && !self.lifecycles.is_dropped(key)
    }
}

/// Keys with their outlines, and the last one if there are more.
type KeyBatch = (BTreeMap<Bytes, IndexEntry>, Option<Bytes>);
