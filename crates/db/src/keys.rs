//! A scan of a bucket's keys in key order, with a prefix (rule 26, indexes).
//!
//! Each page asks all shards of all nodes at once for their share of the next keys. It is complete when every partition has
//! a read quorum of answers, and ends where the shortest answer does.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use stator_core::coordinator::list::{MergedEntry, PageMerge, ReadPlan};
use stator_core::coordinator::tally::{Role, Tally, Verdict};
use stator_core::identity::NodeId;
use stator_core::object::{BucketName, Key};
use stator_core::protocol::keys::{KeysPage, KeysRequest};
use stator_core::protocol::request::{ListEntry, Operation, RequestError, Response};
use stator_core::ring::transfer::MoveLevel;
use stator_core::time::Instant;
use stator_core::types::TypeError;

use crate::scan::resolve;
use crate::{Db, Error};

/// The pause before a shard that builds its index is asked again, which leaves time for other requests.
const BUILD_PAUSE: Duration = Duration::from_millis(2);

/// The pause before a page is tried again, since a ring or a connection may be about to arrive.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub struct KeyScan {
    bucket: BucketName,
    prefix: Bytes,
    after: Option<Key>,
    is_done: bool,
    /// How many shards each node has, as far as its answers have told.
    shards: BTreeMap<NodeId, u8>,
}

impl KeyScan {
    pub fn new(bucket: BucketName, prefix: Bytes, after: Option<Key>) -> Self {
        Self { bucket, prefix, after, is_done: false, shards: BTreeMap::new() }
    }

    pub const fn is_done(&self) -> bool {
        self.is_done
    }

    /// The next keys, including deleted ones: about `limit` of them, but perhaps none before the end.
    pub async fn page(&mut self, db: &Db<'_>, limit: u32) -> Result<Vec<ListEntry>, Error> {
        // The caller drops each page before it asks for the next.
        let scope = db.budget.scope();
        let db = &db.with_budget(&scope);
        let until = db.node.instant().after(db.remaining());
        let pages = loop {
            match self.ask_quorum(db, limit, until).await {
                Err(error)
                    if error.is_unavailable() && db.node.instant().after(RETRY_PAUSE) < until =>
                {
                    db.node.sleep(RETRY_PAUSE).await;
                }
                pages => break pages?,
            }
        };
        let reached = pages.iter().filter_map(|page| page.end_key.clone()).min();
        let mut merge = PageMerge::new(db.partitions()?, |entry| entry.key.key().clone());
        for page in pages {
            merge.add(&page.partitions, page.entries, page.evidence.as_ref());
        }
        let (mut entries, mut disputed) = (Vec::new(), BTreeSet::new());
        for MergedEntry { entry, is_disputed } in merge.finish(reached.clone()) {
            disputed.extend(is_disputed.then(|| entry.key.key().clone()));
            entries.push(entry);
        }
        resolve(db, &mut entries, &disputed).await?;
        (self.is_done, self.after) = (reached.is_none(), reached);
        Ok(entries)
    }

    /// Pages that cover each partition as often as the read quorum requires.
    async fn ask_quorum(
        &mut self,
        db: &Db<'_>,
        limit: u32,
        until: Instant,
    ) -> Result<Vec<KeysPage>, Error> {
        let generation = db.node.view().lifecycles.generation(&self.bucket);
        let (requests, mut tallies) = self.plan(db, limit)?;
        let ask = |node: NodeId, shard: u8, pause: Option<Duration>| {
            let request = KeysRequest { shard, ..requests[&node].clone() };
            async move {
                if let Some(pause) = pause {
                    db.node.sleep(pause).await;
                }
                (node, shard, db.read(|| Operation::Keys(Box::new(request.clone()))).await)
            }
        };
        let mut in_flight = FuturesUnordered::new();
        for &node in requests.keys() {
            in_flight.extend(
                (0..*self.shards.entry(node).or_insert(1)).map(|shard| ask(node, shard, None)),
            );
        }
        let mut pages = Vec::new();
        while let Some((node, shard, answer)) = in_flight.next().await {
            let page = match answer {
                Ok(Response::Keys(page)) if page.generation != generation => continue,
                Ok(Response::Keys(page)) => *page,
                Ok(_) => return Err(Error::Mismatched),
                // The page's other requests may have taken all places at this node.
                Err(Error::Request(RequestError::Overloaded)) if db.node.instant() < until => {
                    in_flight.push(ask(node, shard, Some(RETRY_PAUSE)));
                    continue;
                }
                Err(error) if error.is_unavailable() => continue,
                Err(error) => return Err(error),
            };
            let known = self.shards.insert(node, page.shards).unwrap_or(1);
            if page.shards < known || page.shards > known && known > 1 {
                // The node has restarted with other shards, so its answers may overlap.
                break;
            }
            in_flight.extend((known..page.shards).map(|shard| ask(node, shard, None)));
            if page.is_building {
                in_flight.push(ask(node, shard, Some(BUILD_PAUSE)));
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
        if !db.node.view().outdated.is_empty() {
            let why = "some members run a version that can't list by prefix or in key order: upgrade all nodes first";
            return Err(TypeError::Unsupported(why.to_owned()).into());
        }
        let unmet = tallies.iter().filter(|tally| tally.verdict() != Verdict::Met);
        let (reachable, needed) = unmet
            .map(|tally| (tally.response_count(), tally.thresholds().total))
            .min()
            .unwrap_or_default();
        Err(RequestError::NotEnoughReplicas { needed, reachable }.into())
    }

    /// The request for each node, and a tally for each partition.
    fn plan(
        &self,
        db: &Db<'_>,
        limit: u32,
    ) -> Result<(BTreeMap<NodeId, KeysRequest>, Vec<Tally>), Error> {
        let view = db.node.view();
        let ring = view.ring_as_coordinator().ok_or(RequestError::NotMember)?;
        let (mut requests, mut tallies) = (BTreeMap::new(), Vec::new());
        for partition in ring.partitions.all() {
            let plan = ReadPlan::for_listing(&view, ring, &self.bucket, partition, &db.quorum)?;
            let mut tally = Tally::new(plan.thresholds);
            let nodes = plan.primaries.iter().chain(plan.fallbacks);
            for &node in nodes.filter(|node| !view.outdated.contains(node)) {
                tally.expect(node, Role::from_primaries(plan.primaries, node));
                let request = requests.entry(node).or_insert_with(|| KeysRequest {
                    node,
                    shard: 0,
                    bucket: self.bucket.clone(),
                    prefix: self.prefix.clone(),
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
