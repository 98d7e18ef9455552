//! Serves a replica's paged reads: key listings in token or key order, member listings, member index queries
//! and change logs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::changes::fingerprint;
use super::key_index::{IndexEntry, IndexReader, Order, is_key_of};
use super::lost::{may_be_key_of, member_range};
use super::rows::{Row, RowPage, Rows, wants_bucket};
use super::{Replica, ReplicaLimits, StoreKey, Unreadable};
use crate::encoded::EncodedState;
use crate::object::{BucketName, Generation, Key, ObjectKey};
use crate::protocol::changes::{ChangeEntry, ChangesPage, ChangesRequest, Fingerprint};
use crate::protocol::effect::Effects;
use crate::protocol::keys::{KeysPage, KeysRequest};
use crate::protocol::members::{IndexQuery, IndexResponse};
use crate::protocol::request::{
    Evidence, ListEntry, ListPage, ListPosition, ListRequest, MemberListing,
};
use crate::protocol::snapshot::{EncodedRow, MAX_SNAPSHOT_BYTES, MAX_SNAPSHOT_ROWS};
use crate::protocol::store::{KeyRange, PAGE_BYTES, ReadStore};
use crate::token::{Partition, PartitionCount, Token};
use crate::types::Head;

/// Extra keys that a shard returns beyond its share, since keys are not spread perfectly evenly.
const EXTRA_KEYS: u64 = 8;

/// A token-order listing uses an index if the partition is this many times larger than the bucket's share of
/// it.
const SPARSE_RATIO: u64 = 8;

/// Maximum total size of the objects read per page of a change log.
const MAX_CHANGES_BYTES: usize = 4 << 20;

/// The rows and bytes that a snapshot scans. The head is among them, and one more row shows whether they are too many.
pub(super) const SNAPSHOT_PAGE: (usize, usize) = (MAX_SNAPSHOT_ROWS + 2, MAX_SNAPSHOT_BYTES);

impl Replica {
    /// Serves a listing in one partition, starting after the requested position.
    pub fn list(
        &mut self,
        partitions: PartitionCount,
        request: &ListRequest,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<ListPage, Unreadable> {
        self.quarantine.check_listing(request)?;
        let range = listed_range(partitions, request);
        let generation = self.lifecycles.generation(&request.bucket);
        let Some(MemberListing { key, query, .. }) = &request.members else {
            let page = self.list_objects(partitions, request, &range, store, out)?;
            return Ok(ListPage { generation, ..page });
        };
        let page = match query {
            Some(query) => {
                let head = self.object_key(&request.bucket, key.clone());
                self.query_members(&head, query, &range, store)?
            }
            None => self.list_members(request, key, &range, store, out)?,
        };
        Ok(ListPage { generation, round: self.rounds.get(request.partition), ..page })
    }

    /// Lists the outlines of a bucket's objects, in token order.
    fn list_objects(
        &mut self,
        partitions: PartitionCount,
        request: &ListRequest,
        range: &KeyRange,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<ListPage, Unreadable> {
        let mut evidence = Box::new(self.evidence(&[request.partition]));
        if self.is_bucket_empty(request.partition, &request.bucket) {
            return Ok(ListPage { evidence: Some(evidence), ..ListPage::default() });
        }
        let wants_value = wants_bucket(&request.bucket);
        let scan = match self.sparse_rows(partitions, request, range, store, out)? {
            Some(scan) => scan,
            None => self.rows(store).read_filtered(
                range,
                self.limits.page_rows,
                PAGE_BYTES,
                &wants_value,
            )?,
        };
        self.check_undamaged(request, range, &scan, out)?;
        let mut member_bytes = BTreeMap::<_, u64>::new();
        let is_listed = |key: &ObjectKey, encoded: &EncodedState| {
            if key.is_member() {
                let bytes = key.counted_bytes() + encoded.as_bytes().len() as u64;
                *member_bytes.entry(key.token().member_range()).or_default() += bytes;
            }
            !key.is_member()
        };
        let members = self.members(store);
        let mut page = self.paginate(request, scan, is_listed, |mut entry| {
            entry.is_emptied = members.check_emptied(&entry.key, &entry.outline, &mut evidence);
            ListEntry { outline: entry.outline.outline(), ..entry }
        })?;
        for entry in &mut page.entries {
            if let Some(bytes) = member_bytes.get(&entry.key.token().member_range())
                && !request.after.iter().chain(&page.next).any(|end| end.splits(&entry.key))
            {
                entry.bytes += bytes;
            }
        }
        Ok(ListPage { evidence: Some(evidence), ..page })
    }

    /// Lists the whole states of a collection's members.
    fn list_members(
        &mut self,
        request: &ListRequest,
        collection: &Key,
        range: &KeyRange,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<ListPage, Unreadable> {
        let max_rows = self.limits.page_rows.min(max_entries(request) + 1);
        let scan = self.rows(store).read_page(range, max_rows)?;
        self.check_undamaged(request, range, &scan, out)?;
        self.paginate(
            request,
            scan,
            |key, _| key.is_member() && key.key() == collection,
            |entry| entry,
        )
    }

    /// All member rows of a collection, or `None` if they don't fit into a snapshot or one of them is damaged.
    pub(crate) fn all_members(
        &self,
        head: &ObjectKey,
        store: &dyn ReadStore,
    ) -> Option<Vec<EncodedRow>> {
        let range = member_range(head.token());
        if self.quarantine.contains_any_in(&range) {
            return None;
        }
        let (limit, bytes) = SNAPSHOT_PAGE;
        let page = self.rows(store).read_page_bounded(&range, limit, bytes).ok()?;
        if page.resume_after.is_some() {
            return None;
        }
        let mut rows: Vec<EncodedRow> =
            page.rows.into_iter().map(|row| row.object.ok()).collect::<Option<_>>()?;
        rows.retain(|(key, _)| key.is_member_of(head));
        (rows.len() <= MAX_SNAPSHOT_ROWS).then_some(rows)
    }

    /// Queries a collection's member index.
    fn query_members(
        &mut self,
        head: &ObjectKey,
        query: &IndexQuery,
        range: &KeyRange,
        store: &dyn ReadStore,
    ) -> Result<ListPage, Unreadable> {
        if self.quarantine.contains_any_in(range) {
            return Err(Unreadable("a member is damaged".to_owned()));
        }
        let response = if self.trees.locate(head).is_some() {
            let (rows, now) = (Rows::new(&self.buffer, &self.quarantine, store), self.now.instant);
            let response = self.member_indexes.query(head, query, &rows, &self.limits, now)?;
            self.cache.lend(self.member_indexes.bytes());
            response
        } else {
            IndexResponse::Unavailable
        };
        Ok(ListPage { index_responses: vec![response], ..ListPage::default() })
    }

    /// Fills a page with the bucket's rows that match `is_listed`. The predicate is also called for rows of
    /// other buckets. `finish` post-processes each entry, which still holds its full state.
    fn paginate(
        &self,
        request: &ListRequest,
        scan: RowPage,
        mut is_listed: impl FnMut(&ObjectKey, &EncodedState) -> bool,
        mut finish: impl FnMut(ListEntry) -> ListEntry,
    ) -> Result<ListPage, Unreadable> {
        let next = scan.resume_after.map(|store_key| ListPosition(store_key.as_bytes().clone()));
        let (mut page, mut last) = (ListPage { next, ..ListPage::default() }, None);
        let is_dropped =
            |row: &Row| row.object.as_ref().is_ok_and(|(key, _)| self.lifecycles.is_dropped(key));
        for row in scan.rows.into_iter().filter(|row| !is_dropped(row)) {
            let position = ListPosition(row.store_key.as_bytes().clone());
            if let Ok((key, encoded)) = row.object
                && is_listed(&key, &encoded)
                && key.bucket() == &request.bucket
            {
                if page.entries.len() == max_entries(request) {
                    page.next = last;
                    break;
                }
                let entry = finish(ListEntry {
                    position: position.clone(),
                    key,
                    outline: encoded.decode().map_err(Unreadable::from_error)?,
                    bytes: encoded.as_bytes().len() as u64,
                    is_emptied: false,
                });
                page.entries
                    .push(ListEntry { key: entry.key.in_generation(Generation::FIRST), ..entry });
            }
            last = Some(position);
        }
        Ok(page)
    }

    /// Whether a token-order listing of a bucket uses an index.
    pub(super) fn is_sparse(&self, partition: Partition, bucket: &BucketName) -> bool {
        let bytes = self.trees.bucket_usage(partition, bucket).map_or(0, |usage| usage.bytes);
        self.trees.bytes(partition)
            > bytes.saturating_mul(SPARSE_RATIO).saturating_add(self.limits.sparse_bytes)
    }

    /// Reads a bucket's next rows, including member rows, in a range of one partition. Returns `None` if the
    /// caller should scan all buckets instead, because there is little other data or the index is not built
    /// yet.
    fn sparse_rows(
        &mut self,
        partitions: PartitionCount,
        request: &ListRequest,
        range: &KeyRange,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<RowPage>, Unreadable> {
        let (bucket, partition) = (&request.bucket, request.partition);
        if !self.is_sparse(partition, bucket) {
            return Ok(None);
        }
        let Some(index) =
            self.ensure_key_index(bucket, Order::Token, &[partition].into(), store, out)?
        else {
            return Ok(None);
        };
        let (tokens, rows) = (partitions.range_of(partition), self.rows(store));
        index.read_rows(
            tokens,
            range,
            max_entries(request),
            self.limits.page_rows,
            &rows,
            &self.lifecycles,
        )
    }

    /// The initial evidence for a page, before any keys are added.
    fn evidence(&self, partitions: &[Partition]) -> Evidence {
        let rounds = partitions.iter().map(|&partition| (partition, self.rounds.get(partition)));
        Evidence { rounds: rounds.collect(), ..Evidence::default() }
    }

    /// Fails if a listed row may be damaged. As in a get, this replica must then not count towards the quorum
    /// (safety rule 19), because the other replicas may have missed the damaged write. Damaged rows are
    /// quarantined immediately so that they get healed.
    fn check_undamaged(
        &mut self,
        request: &ListRequest,
        range: &KeyRange,
        scan: &RowPage,
        out: &mut Effects,
    ) -> Result<(), Unreadable> {
        for row in &scan.rows {
            if let Err(damaged) = &row.object
                && !self.quarantine.contains(&row.store_key)
            {
                self.quarantine_unnamed(&row.store_key, request.partition, damaged, out);
            }
        }
        let is_damaged = self
            .quarantine
            .keys_in(range)
            .take_while(|store_key| {
                scan.resume_after.as_ref().is_none_or(|last| *store_key <= last)
            })
            .any(|store_key| {
                request.members.is_some() || may_be_key_of(store_key, &request.bucket)
            });
        if is_damaged { Err(Unreadable("a row is damaged".to_owned())) } else { Ok(()) }
    }

    /// Lists the next page of a bucket's keys in these partitions, in key order.
    pub fn list_keys(
        &mut self,
        request: &KeysRequest,
        mut partitions: BTreeSet<Partition>,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<KeysPage, Unreadable> {
        let (bucket, Some(count)) = (&request.bucket, self.trees.partitions()) else {
            return Ok(KeysPage::default());
        };
        partitions.retain(|partition| self.trees.owned().contains(partition));
        let mut index = None;
        if !partitions.iter().all(|&partition| self.is_bucket_empty(partition, bucket)) {
            index = self.ensure_key_index(bucket, Order::Key, &partitions, store, out)?;
            if index.is_none() {
                return Ok(KeysPage { is_building: true, ..KeysPage::default() });
            }
        }
        // Check this after the build, which may have detected damage.
        partitions.retain(|&partition| !self.quarantine.has_damaged_key(partition, bucket));
        let mut page =
            KeysPage { partitions: partitions.iter().copied().collect(), ..KeysPage::default() };
        let evidence = page.evidence.insert(self.evidence(&page.partitions));
        let Some(index) = index else { return Ok(page) };
        let limit = keys_limit(request, partitions.len(), count, &self.limits);
        let Some((keys, end_key)) =
            index.read_keys(request, limit, &self.rows(store), &self.lifecycles)?
        else {
            self.key_indexes.invalidate(bucket);
            return Ok(KeysPage { is_building: true, ..KeysPage::default() });
        };
        page.end_key = end_key.and_then(|key| Key::new(key).ok());
        for (key, IndexEntry { outline, bytes }) in keys {
            let Ok(key) = Key::new(key).map(|key| self.object_key(bucket, key)) else {
                continue;
            };
            if partitions.contains(&count.partition_of(key.token())) {
                let is_emptied = self.members(store).check_emptied(&key, &outline, evidence);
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

    /// Returns the bucket's index if it durably covers these partitions. Otherwise advances the build by one
    /// step.
    fn ensure_key_index(
        &mut self,
        bucket: &BucketName,
        order: Order,
        partitions: &BTreeSet<Partition>,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<IndexReader>, Unreadable> {
        let (generation, now) = (self.lifecycles.generation(bucket), self.now.wall);
        let count =
            self.trees.partitions().expect("only a replica with partitions has rows to index");
        let (empty, uncovered): (Vec<_>, Vec<_>) = self
            .key_indexes
            .uncovered(bucket, order, partitions)
            .into_iter()
            .partition(|(partition, _)| self.is_bucket_empty(*partition, bucket));
        let mut pages =
            read_unindexed(&self.rows(store), bucket, count, &uncovered, self.limits.index_rows)?;
        self.key_indexes.pages += pages.len() as u64;
        pages.extend(empty.into_iter().map(|(partition, _)| (partition, RowPage::default())));
        let mut step = self.key_indexes.start_build(bucket, generation, order, partitions, now);
        for (partition, page) in pages {
            let mut objects = Vec::new();
            for row in page.rows {
                match row.object {
                    // The object is indexed when it is healed.
                    Err(damaged) => {
                        self.quarantine_unnamed(&row.store_key, partition, &damaged, out);
                    }
                    Ok(object) if is_key_of(&object.0, bucket, &self.lifecycles) => {
                        objects.push(object);
                    }
                    Ok(_) => {}
                }
            }
            self.key_indexes.extend(&mut step, partition, objects, page.resume_after);
        }
        Ok(self.key_indexes.finish_build(step, now, &mut self.commits, out))
    }

    /// Returns the next page of a bucket's log, or `None` if the log is missing or unreadable. `is_primary`
    /// identifies the partitions for which this node serves gets.
    pub fn changes_page(
        &mut self,
        request: &ChangesRequest,
        is_primary: impl Fn(Partition) -> bool,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Option<ChangesPage> {
        let mut page = self.changes.read_page(self.now, request, store, &mut self.commits, out)?;
        self.check_entries(&mut page, request, is_primary, store, out);
        Some(page)
    }

    /// Compares a page's entries with their objects, and removes those superseded by a later durable entry.
    fn check_entries(
        &mut self,
        page: &mut ChangesPage,
        request: &ChangesRequest,

        is_primary: impl Fn(Partition) -> bool,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) {
        let mut bytes = 0;
        for mut entry in std::mem::take(&mut page.entries) {
            if bytes >= MAX_CHANGES_BYTES {
                (page.end_offset, page.has_more) = (entry.offset.previous(), true);
                return;
            }
            let key = self.object_key(&request.bucket, entry.key.clone());
            let location = self
                .trees
                .locate(&key)
                .filter(|(partition, _)| self.changes.covers(&request.bucket, *partition));
            if let Some((partition, _)) = location
                && entry.fingerprint != Fingerprint::MEMBER
                && let Some((newest, size, is_collection)) = self.fingerprint_of(&key, store, out)
            {
                bytes += size;
                let is_on_disk = || self.rows(store).is_synced(&key);
                if newest != entry.fingerprint && is_on_disk() {
                    // The later entry may only list members, so still report the whole collection.
                    if is_collection && entry.members.is_none() {
                        page.entries
                            .push(ChangeEntry { fingerprint: Fingerprint::MEMBER, ..entry });
                    }
                    continue;
                }
                // Strong keys are excluded, because Paxos may never choose the state that one owner holds.
                entry.is_current = is_primary(partition) && !request.bucket.is_strong();
            }
            page.entries.push(entry);
        }
    }

    /// Returns an object's fingerprint, its size and whether it is a collection, or `None` if it is
    /// unreadable.
    fn fingerprint_of(
        &mut self,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Option<(Fingerprint, usize, bool)> {
        Some(match self.read(key, store, out).ok()? {
            Some(encoded) => {
                let state = encoded.decode().ok()?;
                let is_collection = Head::from_state(&state)
                    .value
                    .is_some_and(|value| value.kind().container().is_some());
                (fingerprint(&encoded, &state), encoded.as_bytes().len(), is_collection)
            }
            None => (Fingerprint::ABSENT, 0, false),
        })
    }
}

/// The rows that a listing covers: the rest of its partition, or of its collection.
pub(super) fn listed_range(partitions: PartitionCount, request: &ListRequest) -> KeyRange {
    let after = request.after.as_ref().map(|ListPosition(after)| after);
    let range = StoreKey::range_after(partitions, request.partition, after);
    let Some(MemberListing { key, .. }) = &request.members else { return range };
    let members = member_range(Token::for_key(request.bucket.as_bytes(), key.as_bytes()));
    KeyRange { from: range.from.max(members.from), to: members.to }
}

/// Each large value costs a disk read, and all shards build their indexes at once. A step must still end within a request's timeout.
const INDEX_STEP_BYTES: usize = 256 << 10;

/// Reads up to `max_rows` rows for a bucket's index, from the given position in each partition.
pub(super) fn read_unindexed(
    rows: &Rows<'_>,
    bucket: &BucketName,
    count: PartitionCount,
    uncovered: &[(Partition, Option<StoreKey>)],
    max_rows: usize,
) -> Result<Vec<(Partition, RowPage)>, Unreadable> {
    let (mut pages, mut rows_left, mut bytes_left) = (Vec::new(), max_rows, INDEX_STEP_BYTES);
    for (partition, after) in uncovered {
        if rows_left == 0 || bytes_left == 0 {
            break;
        }
        let range =
            StoreKey::range_after(count, *partition, after.as_ref().map(StoreKey::as_bytes));
        let page = rows.read_filtered(&range, rows_left, bytes_left, &wants_bucket(bucket))?;
        rows_left = rows_left.saturating_sub(page.len().max(1));
        bytes_left = bytes_left.saturating_sub(page.bytes() as usize);
        pages.push((*partition, page));
    }
    Ok(pages)
}

/// The number of keys that a shard with this many of the partitions returns.
pub(super) fn keys_limit(
    request: &KeysRequest,
    partitions: usize,
    count: PartitionCount,
    limits: &ReplicaLimits,
) -> usize {
    let share = u64::from(request.limit) * partitions as u64 / u64::from(count.get());
    ((share + share / 8 + EXTRA_KEYS) as usize).min(limits.page_keys)
}

pub(super) fn max_entries(request: &ListRequest) -> usize {
    request.limit.max(1) as usize
}
