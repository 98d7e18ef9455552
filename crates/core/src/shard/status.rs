//! Shard introspection: its partitions, its status, the local copy of an object, and readiness for client
//! requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::partition_of;
use super::shared::Shared;
use crate::bucket::{BucketProperties, FixedProperties, MutableProperties};
use crate::identity::NodeId;
use crate::object::{BucketName, ConflictRule, ObjectKey};
use crate::protocol::effect::{DiskLevel, Effect};
use crate::protocol::query::{Query, QueryId, QueryResponse};
use crate::protocol::status::{
    Activity, BackgroundCounts, LastComparison, OwnCopy, PartitionStatus, RegionStatus, ShardStatus,
};
use crate::protocol::store::Batch;
use crate::protocol::stored::{BucketPart, PartialUsage};
use crate::quorum::QuorumSettings;
use crate::repair::exchange::{is_initiator, pairs};
use crate::replica::duty::Duty;
use crate::ring::{RegionId, Ring};
use crate::shard::Shard;
use crate::step::{Env, Phase};
use crate::time::{Now, WallTime};
use crate::token::Partition;

impl Shard {
    /// Serves one of this node's local queries ([`crate::protocol::query`]).
    pub(super) fn on_query(&mut self, id: QueryId, query: Query, env: &mut Env<'_>) {
        let response = match query {
            Query::Status => QueryResponse::Status(Box::new(self.status_with_lags(env.now))),
            Query::Activity => QueryResponse::Activity(Box::new(self.activity())),
            Query::OwnCopy(key) => QueryResponse::OwnCopy(self.own_copy(&key, env).map(Box::new)),
            Query::Stored { excluded } => QueryResponse::Stored(self.usage(&excluded)),
            Query::Copy(request) => QueryResponse::Copy(Box::new(super::copying::serve_copy(
                &mut self.shared,
                self.witness.is_open(),
                &request,
                env,
            ))),
            Query::RaiseRounds(to) => {
                let partitions: Vec<Partition> =
                    self.shared.slot.partitions(&self.shared.view).collect();
                let response = QueryResponse::RaiseRounds;
                if let Some(ticket) = self.shared.replica.rounds.raise(
                    partitions,
                    to,
                    &mut self.shared.replica.commits,
                    env.out,
                ) {
                    return self
                        .query_responses
                        .push(ticket, Effect::QueryResponse { id, response });
                }
                response
            }
            Query::PauseCollection => {
                self.tasks.collections.pause(env.now.instant);
                QueryResponse::PauseCollection
            }
            Query::AcknowledgeLoss => {
                let mut batch = Batch::new();
                let partitions = self.shared.readable.acknowledge_losses(&mut batch);
                let response = QueryResponse::AcknowledgeLoss(partitions);
                if !batch.is_empty() {
                    let ticket = self.shared.replica.commits.write(batch, env.out);
                    return self
                        .query_responses
                        .push(ticket, Effect::QueryResponse { id, response });
                }
                response
            }
        };
        env.out.push(Effect::QueryResponse { id, response });
    }

    /// The partitions stored on this shard, excluding those that it has handed over.
    pub(super) fn stored_partitions(&self) -> impl Iterator<Item = Partition> {
        let Shared { slot, view, .. } = &self.shared;
        slot.partitions_with_data(view)
            .filter(|&partition| !self.tasks.transfers.is_released(partition, view))
    }

    /// When this replica was last known to match the other owners' replicas.
    fn last_comparison(&self, partition: Partition) -> LastComparison {
        let me = self.config.me;
        let owners = self.shared.view.ring.iter().flat_map(|ring| &ring.table[partition.index()]);
        let pairs = owners.map(|&owner| (partition, owner)).filter(|pair| pair.1 != me);
        pairs.filter(|&pair| is_initiator(me, pair)).fold(
            LastComparison::ByPeers,
            |oldest, pair| match (oldest, self.tasks.schedule().last_in_sync(pair)) {
                (LastComparison::Pending, _) | (_, None) => LastComparison::Pending,
                (LastComparison::At(earlier), Some(at)) => LastComparison::At(earlier.min(at)),
                (LastComparison::ByPeers, Some(at)) => LastComparison::At(at),
            },
        )
    }

    /// The other owners of a partition that may be missing writes.
    fn lagging_owners(&self, partition: Partition) -> BTreeSet<NodeId> {
        let Some(ring) = &self.shared.view.ring else { return BTreeSet::new() };
        let owners =
            &self.shared.view.placement(ring, partition, None).read_ring.table[partition.index()];
        let may_lag = |&peer: &NodeId| {
            !self.shared.peers.is_connected(peer)
                || self.tasks.schedule().is_out_of_sync((partition, peer))
        };
        owners.iter().copied().filter(|&peer| peer != self.config.me).filter(may_lag).collect()
    }

    /// This node's copy of an object; `None` if it knows no ring.
    fn own_copy(&mut self, key: &ObjectKey, env: &mut Env<'_>) -> Option<OwnCopy> {
        let ring = self.shared.view.ring.clone()?;
        let key = &key.in_generation(self.shared.view.lifecycles.generation(key.bucket()));
        let partition = ring.partition_of(key.token());
        let state = self.shared.replica.read(key, env.store, env.out);
        Some(OwnCopy {
            partition,
            is_replica: self.shared.view.has_data(&ring, partition),
            is_readable: self.shared.may_serve(Duty::Reads, partition),
            round: self.shared.replica.rounds.get(partition),
            state: state.map_err(|unreadable| unreadable.0),
            hints: self.shared.hints.by_owner(key, env.store).map_err(|unreadable| unreadable.0),
        })
    }

    /// The response to [`Query::Status`].
    fn status_with_lags(&self, now: Now) -> ShardStatus {
        let mut status = self.status();
        // A hint from the future was stored before the clock was set back, so its age is unknown.
        let to_instant = |stored_at: WallTime| {
            let age = now.wall.as_millis().checked_sub(stored_at.as_millis());
            now.instant.before(age.map_or(Duration::MAX, Duration::from_millis))
        };
        let hints = self.shared.hints.index.by_owner().into_iter();
        let hinted = hints.filter_map(|(owner, hints)| Some((owner, to_instant(hints.oldest?))));
        let unanswered = self.shared.peers.probes.unanswered();
        for (peer, since) in
            self.shared.deliveries.unconfirmed_writes().chain(hinted).chain(unanswered)
        {
            if !self.shared.view.is_in_other_region(peer) {
                status.record_behind(peer, since);
            }
        }
        status
    }

    /// The status without [`ShardStatus::behind_since`], which depends on the time.
    pub fn status(&self) -> ShardStatus {
        let partitions = self.stored_partitions().map(|partition| {
            let scrub_stats = self.shared.replica.trees.scrub_stats(partition);
            let status = PartitionStatus {
                root: self.shared.replica.trees.merkle(partition).map(crate::merkle::Tree::root),
                is_readable: self.shared.may_serve(Duty::Reads, partition),
                actor: self.shared.replica.actor(partition),
                bytes: self.shared.replica.trees.bytes(partition),
                quarantined: self.shared.replica.quarantine.count(partition) as u32,
                round: self.shared.replica.rounds.get(partition),
                scrub_stats,
                scrubbed_at: self.shared.replica.scrub.finished_at(partition),
                last_comparison: self.last_comparison(partition),
            };
            (partition, status)
        });
        let lagging = self.stored_partitions().filter_map(|partition| {
            let owners = self.lagging_owners(partition);
            (!owners.is_empty()).then_some((partition, owners))
        });
        ShardStatus {
            partitions: partitions.collect(),
            lagging_owners: lagging.collect(),
            behind_since: BTreeMap::new(),
            lost_partitions: self.shared.readable.total_losses().clone(),
            regions: self.other_regions(),
            hints: self.shared.hints.index.by_owner(),
            counting_hints: !self.handoff.is_counted(),
            misplaced_hints: self.tasks.transfers.has_misplaced_hints(&self.shared.view),
            background: self.background_counts(),
            garbage: self
                .stored_partitions()
                .map(|partition| self.shared.replica.trees.garbage_count(partition))
                .sum(),
            budget: self.shared.budget.allowance().get(),
            disk_reserved: self.shared.disk >= DiskLevel::Reserve,
            writes: self.shared.sampler.delays().clone(),
            cache: self.shared.replica.cache_counts(),
            stored: self.limited_bucket_usage(),
        }
    }

    fn activity(&self) -> Activity {
        let hints = self.shared.hints.index.by_owner().into_iter();
        Activity {
            background: self.background_counts(),
            hints: hints.map(|(owner, stats)| (owner, stats.objects)).collect(),
            is_filling: !self.shared.readable.is_settled(),
        }
    }

    fn background_counts(&self) -> BackgroundCounts {
        let (damaged, refilled_objects) = self.shared.replica.quarantine.damage_counts();
        let budgeted_bytes = self.shared.budget.spent();
        BackgroundCounts { damaged, refilled_objects, budgeted_bytes, ..self.shared.counts }
    }

    /// The state of the replication to each other region.
    fn other_regions(&self) -> BTreeMap<RegionId, RegionStatus> {
        let Shared { view, deliveries, slot, .. } = &self.shared;
        let Some(ring) = view.ring.as_ref().filter(|ring| ring.has_several_regions()) else {
            return BTreeMap::new();
        };
        let others = ring.regions.iter().filter(|region| region.id != view.region);
        let mut regions: BTreeMap<_, _> =
            others.map(|region| (region.id, RegionStatus::default())).collect();
        let missed = deliveries.missed_counts().iter().map(|(&node, &undelivered)| {
            (node, RegionStatus { undelivered, ..RegionStatus::default() })
        });
        let initiated = pairs(ring, view.me, slot.index, slot.count)
            .filter(|&pair| is_initiator(view.me, pair));
        let compared = initiated.map(|pair| {
            let compared_at = Some(self.tasks.schedule().sync_time(pair));
            (pair.1, RegionStatus { compared_at, ..RegionStatus::default() })
        });
        // A restart forgets the backlogs, so a peer counts as behind until the first exchange.
        let returned = self.tasks.schedule().returned_peers();
        let behind = deliveries.unconfirmed_writes().chain(returned).map(|(node, time)| {
            (node, RegionStatus { behind_since: Some(time), ..RegionStatus::default() })
        });
        for (node, status) in missed.chain(compared).chain(behind) {
            if let Some(total) = ring.region_of(node).and_then(|region| regions.get_mut(&region)) {
                total.merge(status);
            }
        }
        regions
    }

    /// This shard's usage of each bucket that has a size limit.
    fn limited_bucket_usage(&self) -> BTreeMap<BucketName, BucketPart> {
        let Some(ring) = &self.shared.view.ring else { return BTreeMap::new() };
        let part = |bucket: &BucketName| {
            let n = self.shared.view.bucket(bucket).fixed.n;
            let is_primary = |p: &Partition| {
                ring.primaries(self.shared.view.region, *p, n).contains(&self.config.me)
            };
            let partitions = self.stored_partitions().filter(is_primary);
            let usages = partitions
                .filter_map(|partition| self.shared.replica.trees.bucket_usage(partition, bucket));
            usages.fold(BucketPart::default(), |part, usage| {
                part.plus(BucketPart { usage, partitions: 1 })
            })
        };
        self.shared
            .view
            .access
            .size_limited_buckets()
            .map(|bucket| (bucket.clone(), part(bucket)))
            .collect()
    }

    /// This shard's share of the bucket usage. Each partition is counted by its first primary that is not
    /// `excluded`, so the remaining nodes together count each object once.
    fn usage(&self, excluded: &BTreeSet<NodeId>) -> PartialUsage {
        let Some(ring) = &self.shared.view.ring else { return PartialUsage::default() };
        let replicas =
            |bucket: &BucketName| self.shared.view.bucket(bucket).fixed.n.min(ring.replicas);
        let partitions = |replicas| {
            let is_counted_here = |&partition: &Partition| {
                let mut primaries =
                    ring.primaries(self.shared.view.region, partition, replicas).iter();
                self.shared.may_serve(Duty::Reads, partition)
                    && primaries.find(|node| !excluded.contains(node)) == Some(&self.config.me)
            };
            self.stored_partitions().filter(is_counted_here).collect()
        };
        self.shared.replica.trees.usage(ring.replicas, replicas, partitions)
    }

    /// Whether a put or get with default settings would currently succeed for every key on this shard. This
    /// requires enough reachable replicas, in both rings if a partition is moving.
    pub fn is_ready(&self) -> bool {
        let Shared { phase, peers, view, .. } = &self.shared;
        *phase == Phase::Running
            && self.witness.is_open()
            && view.is_in_service(view.region)
            && view.ring_as_member().is_some_and(|ring| {
                self.reaches_quorums(ring, &|peer| peers.is_reachable(view, peer))
            })
    }

    /// Whether too few peers respond for a put or get with default settings. Unlike [`Self::is_ready`], this
    /// doesn't wait for the failure detector.
    pub fn lacks_quorum(&self) -> bool {
        let Shared { peers, view, .. } = &self.shared;
        let responds = |peer| peers.is_reachable(view, peer) && !peers.probes.is_silent(peer);
        view.ring_as_member().is_some_and(|ring| {
            ring.members.keys().any(|&node| node != view.me && !responds(node))
                && !self.reaches_quorums(ring, &responds)
        })
    }

    /// The members that have stopped responding to this shard, although the failure detector may still trust them.
    pub fn silent_peers(&self) -> impl Iterator<Item = NodeId> {
        let members = self.shared.view.ring.iter().flat_map(|ring| ring.members.keys().copied());
        members.filter(|&peer| self.shared.peers.probes.is_silent(peer))
    }

    /// Whether the node has lost its store or has just joined, and still lacks partitions of this shard.
    pub fn is_being_filled(&self) -> bool {
        let Shared { view, slot, readable, .. } = &self.shared;
        let Some(ring) = view.ring_as_member() else { return false };
        let is_new = view
            .transition
            .as_ref()
            .is_some_and(|change| !change.from().members.contains_key(&view.me));
        slot.partitions(view).any(|partition| {
            (readable.is_lost(partition) || is_new && view.is_moving(partition))
                && ring.owns(view.me, partition)
        })
    }

    fn reaches_quorums(&self, ring: &Ring, is_usable: &dyn Fn(NodeId) -> bool) -> bool {
        self.shared.slot.partitions(&self.shared.view).all(|partition| {
            let placement = self.shared.view.placement(ring, partition, None);
            let counts_self = self.shared.may_serve(Duty::Reads, partition)
                || !placement.read_ring.owns(self.config.me, partition);
            self.reaches_quorum(placement.read_ring, partition, counts_self, is_usable)
                && placement
                    .second_ring
                    .is_none_or(|second| self.reaches_quorum(second, partition, true, is_usable))
        })
    }

    fn reaches_quorum(
        &self,
        ring: &Ring,
        partition: Partition,
        counts_self: bool,
        is_usable: &dyn Fn(NodeId) -> bool,
    ) -> bool {
        let n = ring.replicas;
        let fixed = FixedProperties { n, conflicts: ConflictRule::Siblings };
        let defaults = BucketProperties { fixed, mutable: MutableProperties::default() };
        let options = QuorumSettings::default();
        let primaries = ring.primaries(self.shared.view.region, partition, n);
        let primary_count = primaries.len() as u8;
        let (Ok(read_quorum), Ok(write_quorum)) = (
            defaults.read_quorum(primary_count, &options),
            defaults.write_quorum(primary_count, &options),
        ) else {
            return false;
        };
        let is_available = |node: &&NodeId| {
            let is_self = **node == self.config.me;
            is_self && counts_self || !is_self && is_usable(**node)
        };
        let available = primaries
            .iter()
            .chain(ring.fallbacks(self.shared.view.region, partition, n))
            .filter(is_available)
            .count();
        available >= usize::from(read_quorum.r().max(write_quorum.w()))
    }

    /// Whether listings would skip this row because its bucket's count is zero. Used by the simulator's
    /// checkers.
    pub fn is_skipped_by_listings(&self, key: &ObjectKey) -> bool {
        self.shared.replica.is_bucket_empty(partition_of(&self.shared.view, key), key.bucket())
            && !self.shared.view.lifecycles.is_dropped(key)
    }

    /// The version that writes to a strong key must exceed on this owner, or `None` if it doesn't serve the
    /// key. Used by the simulator's checkers.
    pub fn version_floor(&self, key: &ObjectKey) -> Option<u64> {
        let partition = partition_of(&self.shared.view, key);
        let is_serving = self.shared.phase == Phase::Running
            && self.witness.is_open()
            && self.shared.view.is_replica(partition)
            && self.shared.view.lifecycles.check(key).is_ok()
            && self.shared.may_serve(Duty::Reads, partition)
            && self.shared.may_serve(Duty::Votes, partition);
        is_serving.then(|| self.shared.replica.rounds.get(partition).0)
    }
}
