//! Scans a bucket in key order, up or down, within a prefix and bounds (safety rule 26, indexes).
//!
//! For each page, every shard of every node is queried concurrently for its next keys. The page is complete
//! once every partition has a read quorum. It is cut off at the earliest end key among the responses.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use stator_core::coordinator::list::{MergedEntry, PageMerge, ReadPlan};
use stator_core::coordinator::tally::{Role, Tally, Verdict};
use stator_core::feature::Feature;
use stator_core::identity::NodeId;
use stator_core::object::{BucketName, Key};
use stator_core::protocol::keys::{KeyBounds, KeysPage, KeysRequest};
use stator_core::protocol::request::{ListEntry, Operation, RequestError, Response};
use stator_core::ring::transfer::MoveLevel;
use stator_core::types::TypeError;

use crate::scan::resolve;
use crate::{Db, Error};

/// The polling interval for a shard that is building its index. The pause lets the shard serve other
/// requests.
const BUILD_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The delay before retrying a page, which gives a ring change or a reconnect time to complete.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A key that sorts in the listing's order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Position {
    Ascending(Key),
    Descending(Reverse<Key>),
}

impl Position {
    fn new(key: &Key, is_descending: bool) -> Self {
        if is_descending {
            Self::Descending(Reverse(key.clone()))
        } else {
            Self::Ascending(key.clone())
        }
    }
}

#[derive(Clone, Debug)]
pub struct KeyScan {
    bucket: BucketName,
    prefix: Bytes,
    bounds: KeyBounds,
    /// The prefixes to scan after `prefix`, with the next one last.
    later_prefixes: Vec<Bytes>,
    after: Option<Key>,
    is_done: bool,
    /// Each node's shard count, as learned from its responses.
    shard_counts: BTreeMap<NodeId, u8>,
}

impl KeyScan {
    pub fn new(bucket: BucketName, prefix: Bytes, after: Option<Key>) -> Self {
        Self {
            bucket,
            prefix,
            bounds: KeyBounds::default(),
            later_prefixes: Vec::new(),
            after,
            is_done: false,
            shard_counts: BTreeMap::new(),
        }
    }

    /// Must precede [`Self::restrict_to`].
    #[must_use]
    pub fn within(self, bounds: KeyBounds) -> Self {
        Self { bounds, ..self }
    }

    /// Skips all keys that have none of `prefixes`, without reading them. The scan must not have begun.
    pub fn restrict_to(&mut self, mut prefixes: Vec<Bytes>) {
        if prefixes.iter().any(|prefix| self.prefix.starts_with(prefix)) {
            return;
        }
        let is_ahead = |prefix: &Bytes| {
            self.after.as_ref().map(Key::as_bytes).is_none_or(|after| {
                self.bounds.precedes(after, prefix) || after.starts_with(prefix)
            })
        };
        prefixes.retain(|prefix| prefix.starts_with(&self.prefix) && is_ahead(prefix));
        prefixes.sort();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        if !self.bounds.is_descending {
            prefixes.reverse();
        }
        match prefixes.pop() {
            Some(first) => (self.prefix, self.later_prefixes) = (first, prefixes),
            None => self.is_done = true,
        }
    }

    pub const fn is_done(&self) -> bool {
        self.is_done
    }

    /// Makes the next page start just past `after`.
    pub fn rewind(&mut self, after: Option<Key>) {
        (self.after, self.is_done) = (after, false);
    }

    /// Returns about `limit` further keys, including deleted ones. A page may be empty even if the scan is
    /// not done.
    pub async fn next_page(&mut self, db: &Db<'_>, limit: u32) -> Result<Vec<ListEntry>, Error> {
        // Use a scoped budget, since the caller drops each page before requesting the next.
        let scope = db.budget.scope();
        let db = &db.with_budget(&scope);
        let deadline = db.node.instant().after(db.remaining());
        let pages = loop {
            match self.query_quorum(db, limit).await {
                Err(error)
                    if error.is_unavailable()
                        && db.node.instant().after(RETRY_DELAY) < deadline =>
                {
                    db.node.sleep(RETRY_DELAY).await;
                }
                pages => break pages?,
            }
        };
        let is_descending = self.bounds.is_descending;
        let end_keys = pages.iter().filter_map(|page| page.end_key.clone());
        let end_key = end_keys.min_by_key(|key| Position::new(key, is_descending));
        let position: fn(&ListEntry) -> Position = if is_descending {
            |entry| Position::new(entry.key.key(), true)
        } else {
            |entry| Position::new(entry.key.key(), false)
        };
        let mut merge = PageMerge::new(db.partitions()?, position);
        for page in pages {
            merge.add(&page.partitions, page.entries, page.evidence.as_ref());
        }
        let (mut entries, mut disputed) = (Vec::new(), BTreeSet::new());
        for MergedEntry { entry, is_disputed } in
            merge.finish(end_key.as_ref().map(|key| Position::new(key, is_descending)))
        {
            disputed.extend(is_disputed.then(|| entry.key.key().clone()));
            entries.push(entry);
        }
        resolve(db, &mut entries, &disputed).await?;
        (self.is_done, self.after) = (end_key.is_none(), end_key);
        if let Some(prefix) = self.later_prefixes.pop_if(|_| self.is_done) {
            (self.prefix, self.is_done) = (prefix, false);
        }
        Ok(entries)
    }

    /// Collects pages until every partition has a read quorum.
    async fn query_quorum(&mut self, db: &Db<'_>, limit: u32) -> Result<Vec<KeysPage>, Error> {
        let generation = db.node.view().lifecycles.generation(&self.bucket);
        let (requests, mut tallies) = self.plan(db, limit)?;
        let query_shard = |node: NodeId, shard: u8, delay: Option<Duration>| {
            let request = KeysRequest { shard, ..requests[&node].clone() };
            async move {
                if let Some(delay) = delay {
                    db.node.sleep(delay).await;
                }
                (node, shard, db.read(|| Operation::Keys(Box::new(request.clone()))).await)
            }
        };
        let mut in_flight = FuturesUnordered::new();
        for &node in requests.keys() {
            in_flight.extend(
                (0..*self.shard_counts.entry(node).or_insert(1))
                    .map(|shard| query_shard(node, shard, None)),
            );
        }
        let mut pages = Vec::new();
        while let Some((node, shard, response)) = in_flight.next().await {
            let page = match response {
                Ok(Response::Keys(page)) if page.generation != generation => continue,
                Ok(Response::Keys(page)) => *page,
                Ok(_) => return Err(Error::UnexpectedResponse),
                Err(error) if error.is_unavailable() => continue,
                Err(error) => return Err(error),
            };
            let known_shards = self.shard_counts.insert(node, page.shards).unwrap_or(1);
            if page.shards < known_shards || page.shards > known_shards && known_shards > 1 {
                // The node restarted with a different shard count, so its responses may overlap.
                break;
            }
            in_flight
                .extend((known_shards..page.shards).map(|shard| query_shard(node, shard, None)));
            if page.is_building {
                in_flight.push(query_shard(node, shard, Some(BUILD_POLL_INTERVAL)));
                continue;
            }
            for partition in &page.partitions {
                if let Some(tally) = tallies.get_mut(partition.index()) {
                    tally.mark_received(node);
                }
            }
            pages.push(page);
            if tallies.iter().all(|tally| tally.verdict() == Verdict::Met) {
                return Ok(pages);
            }
        }
        if !db.node.view().all_support(Feature::KeyRanges) && self.has_bounds() {
            let reason = "some members run a version that can't list between two keys or in descending order: upgrade all nodes first";
            return Err(TypeError::Unsupported(reason.to_owned()).into());
        }
        let unmet_tallies = tallies.iter().filter(|tally| tally.verdict() != Verdict::Met);
        let (reachable, needed) = unmet_tallies
            .map(|tally| (tally.response_count(), tally.thresholds().total))
            .min()
            .unwrap_or_default();
        Err(RequestError::NotEnoughReplicas { needed, reachable }.into())
    }

    fn has_bounds(&self) -> bool {
        self.bounds != KeyBounds::default()
    }

    /// Builds a request for each node and a tally for each partition.
    fn plan(
        &self,
        db: &Db<'_>,
        limit: u32,
    ) -> Result<(BTreeMap<NodeId, KeysRequest>, Vec<Tally>), Error> {
        let view = db.node.view();
        let ring = view.ring_as_coordinator().ok_or(RequestError::NotMember)?;
        let (mut requests, mut tallies) = (BTreeMap::new(), Vec::new());
        for partition in ring.partitions.all() {
            let plan = ReadPlan::for_listing(
                &view,
                ring,
                view.region,
                &self.bucket,
                partition,
                &db.quorum,
            )?;
            let mut tally = Tally::new(plan.thresholds);
            let nodes = plan.primaries.iter().chain(plan.fallbacks);
            let can_list = |node| !self.has_bounds() || view.supports(node, Feature::KeyRanges);
            for &node in nodes.filter(|&&node| can_list(node)) {
                tally.expect(node, Role::from_primaries(plan.primaries, node));
                let request = requests.entry(node).or_insert_with(|| KeysRequest {
                    node,
                    shard: 0,
                    bucket: self.bucket.clone(),
                    prefix: self.prefix.clone(),
                    bounds: self.bounds.clone(),
                    after: self.after.clone(),
                    limit,
                    ring: ring.version,
                    partitions: Vec::new(),
                    unmoved: Vec::new(),
                });
                request.partitions.push(partition);
                request
                    .unmoved
                    .extend((plan.epoch.level < MoveLevel::ReadNew).then_some(partition));
            }
            tallies.push(tally);
        }
        Ok((requests, tallies))
    }
}
