//! The reads that a replica's operations will make, for another thread to run first.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::key_index::Order;
use super::listing::{SNAPSHOT_PAGE, keys_limit, listed_range, max_entries, read_unindexed};
use super::lost::member_range;
use super::rows::{Rows, wants_bucket};
use super::{Replica, StoreKey};
use crate::object::{BucketName, ObjectDigest, ObjectKey, ObjectState};
use crate::protocol::changes::ChangesRequest;
use crate::protocol::keys::KeysRequest;
use crate::protocol::request::ListRequest;
use crate::protocol::store::{
    Keyspace, PAGE_BYTES, ReadPriority, ReadStore, StoreError, Summarized, Warmup,
};
use crate::token::{Partition, Token};

/// How much of an object an operation reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    Digest,
    Versions,
    /// The versions, unless the object has this digest.
    VersionsUnless(ObjectDigest),
    State,
}

impl Need {
    /// Reads that much from the store, which keeps the versions only with the value.
    pub(crate) fn read(
        self,
        key: &StoreKey,
        store: &dyn ReadStore,
    ) -> Result<Option<Summarized>, StoreError> {
        if matches!(self, Self::Digest | Self::VersionsUnless(_)) {
            match store.get_summarized(key.as_bytes())? {
                Some(Summarized::Summary(summary))
                    if self != Self::Digest && self != Self::VersionsUnless(summary.digest) => {}
                found => return Ok(found),
            }
        }
        Ok(store.get(Keyspace::Objects, key.as_bytes())?.map(Summarized::Value))
    }
}

/// The reads of a repair that merges these objects.
pub fn warm_objects(keys: Vec<StoreKey>) -> Warmup {
    Warmup::new(ReadPriority::Repair, move |store| {
        keys.iter().try_for_each(|key| store.get(Keyspace::Objects, key.as_bytes()).map(drop))
    })
}

/// Reads the objects with these tokens, up to about `max_bytes`.
pub fn warm_tokens(priority: ReadPriority, tokens: Vec<Token>, max_bytes: usize) -> Warmup {
    Rows::warmup(priority, move |rows| {
        tokens.iter().try_fold(max_bytes, |remaining, token| {
            let states = rows.states_at(*token).ok()?;
            remaining.checked_sub(states.iter().map(|(_, state)| state.as_bytes().len()).sum())
        })
    })
}

/// How much of an object the buffer or the cache has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InMemory {
    Nothing,
    Versions,
    State,
}

#[inline]
pub(crate) fn in_memory(replica: &Replica, key: &ObjectKey) -> InMemory {
    match replica.cache.in_memory(key.store_key()) {
        InMemory::State => InMemory::State,
        _ if replica.buffer.get(key.store_key().as_bytes()).is_some() => InMemory::State,
        cached => cached,
    }
}

/// The digest and the versions of a cached object.
pub(crate) fn cached_versions(
    replica: &mut Replica,
    key: &ObjectKey,
) -> Option<(ObjectDigest, ObjectState)> {
    replica.cache.versions(key.store_key()).map(|cached| (cached.summary.digest, cached.versions))
}

/// Changes whenever the build of an index advances, and with it the reads of a listing.
pub(crate) const fn index_progress(replica: &Replica) -> u64 {
    replica.key_indexes.pages + replica.member_indexes.pages
}

/// The reads of these rows of one object, and of all its members if `head` is set. `None` if the replica has them in
/// memory.
pub(crate) fn warm_members<'a>(
    replica: &Replica,
    rows: impl Iterator<Item = &'a ObjectKey>,
    head: Option<&ObjectKey>,
) -> Option<Warmup> {
    let cold = rows.filter(|key| in_memory(replica, key) != InMemory::State);
    let keys: Vec<StoreKey> = cold.map(|key| key.store_key().clone()).collect();
    let range = head.map(|head| member_range(head.token()));
    if keys.is_empty() && range.is_none() {
        return None;
    }
    Some(Warmup::new(ReadPriority::Client, move |store| {
        keys.iter()
            .try_for_each(|key| store.get(Keyspace::Objects, key.as_bytes()).map(drop))
            .ok()?;
        let (limit, bytes) = SNAPSHOT_PAGE;
        store.scan_filtered(range.as_ref()?, limit, bytes, &|_, _| true).ok()
    }))
}

/// The reads of [`Replica::list`].
pub(crate) fn warm_list(replica: &Replica, request: &ListRequest) -> Option<Warmup> {
    let (partitions, partition) = (replica.trees.partitions()?, request.partition);
    replica.trees.owned().get(&partition)?;
    let (range, limits) = (listed_range(partitions, request), replica.limits);
    let (range, limit) = match &request.members {
        Some(members) if let Some(query) = &members.query => {
            let head = replica.object_key(&request.bucket, members.key.clone());
            (replica.member_indexes.unindexed(&head, query)?, limits.index_rows)
        }
        Some(_) => (range, limits.page_rows.min(max_entries(request) + 1)),
        None if replica.is_bucket_empty(partition, &request.bucket) => return None,
        None if replica.is_sparse(partition, &request.bucket) => {
            let Some(index) =
                replica.key_indexes.reader(&request.bucket, Order::Token, &[partition].into())
            else {
                return warm_index_build(
                    replica,
                    &request.bucket,
                    Order::Token,
                    &[partition].into(),
                );
            };
            let (tokens, max_keys) = (partitions.range_of(partition), max_entries(request));
            let lifecycles = Arc::clone(&replica.lifecycles);
            return Some(Rows::warmup(ReadPriority::Client, move |rows| {
                index.read_rows(tokens, &range, max_keys, limits.page_rows, rows, &lifecycles)
            }));
        }
        None => (range, limits.page_rows),
    };
    let bucket = request.bucket.clone();
    Some(Warmup::new(ReadPriority::Client, move |store| {
        store.scan_filtered(&range, limit, PAGE_BYTES, &wants_bucket(&bucket))
    }))
}

/// The reads of [`Replica::list_keys`].
pub(crate) fn warm_keys(replica: &Replica, request: &KeysRequest) -> Option<Warmup> {
    let is_owned = |partition: &Partition| replica.trees.owned().contains(partition);
    let partitions: BTreeSet<_> = request.partitions.iter().copied().filter(is_owned).collect();
    let Some(index) = replica.key_indexes.reader(&request.bucket, Order::Key, &partitions) else {
        return warm_index_build(replica, &request.bucket, Order::Key, &partitions);
    };
    let limit = keys_limit(request, partitions.len(), replica.trees.partitions()?, &replica.limits);
    let (request, lifecycles) = (request.clone(), Arc::clone(&replica.lifecycles));
    Some(Rows::warmup(ReadPriority::Client, move |rows| {
        index.read_keys(&request, limit, rows, &lifecycles)
    }))
}

fn warm_index_build(
    replica: &Replica,
    bucket: &BucketName,
    order: Order,
    partitions: &BTreeSet<Partition>,
) -> Option<Warmup> {
    let (count, max_rows) = (replica.trees.partitions()?, replica.limits.index_rows);
    let mut uncovered = replica.key_indexes.uncovered(bucket, order, partitions);
    uncovered.retain(|(partition, _)| !replica.is_bucket_empty(*partition, bucket));
    let bucket = bucket.clone();
    Some(Rows::warmup(ReadPriority::Client, move |rows| {
        read_unindexed(rows, &bucket, count, &uncovered, max_rows)
    }))
}

/// The reads of [`Replica::changes_page`]. A reader that keeps up finds the objects in the cache, so they are optional.
pub(crate) fn warm_changes(
    replica: &Replica,
    request: &ChangesRequest,
    with_objects: bool,
) -> Option<Warmup> {
    let read_keys = replica.changes.page_keys(request)?;
    let (bucket, generation) =
        (request.bucket.clone(), replica.lifecycles.generation(&request.bucket));
    Some(Warmup::new(ReadPriority::Client, move |store| {
        read_keys(store).into_iter().filter(|_| with_objects).try_fold(
            PAGE_BYTES,
            |remaining, key| {
                let key = ObjectKey::new(bucket.clone(), key).in_generation(generation);
                let record = store.get(Keyspace::Objects, key.store_key().as_bytes()).ok()?;
                remaining.checked_sub(record.map_or(0, |record| record.len()))
            },
        )
    }))
}
