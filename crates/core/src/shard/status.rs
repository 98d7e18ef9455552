//! What a shard has and says of itself: its partitions, its status, this node's copy of an object, and whether it can
//! carry out clients' requests.

use std::collections::{BTreeMap, BTreeSet};

use crate::bucket::{BucketProperties, FixedProperties, MutableProperties};
use crate::identity::NodeId;
use crate::object::{BucketName, ConflictRule, ObjectKey};
use crate::protocol::effect::DiskRoom;
use crate::protocol::status::{BackgroundCounts, Compared, OwnCopy, PartitionStatus, ShardStatus};
use crate::protocol::stored::{BucketPart, StoredPart};
use crate::quorum::QuorumOptions;
use crate::repair::exchange::begins;
use crate::ring::Ring;
use crate::shard::{Phase, Shard};
use crate::token::Partition;
use crate::turn::Env;

impl Shard {
    /// The partitions of which this shard has a copy, without those that it has handed over.
    pub(super) fn kept_partitions(&self) -> impl Iterator<Item = Partition> {
        let ring = self.view.ring.as_ref().map(|ring| ring.version);
        let given_up = move |p: &Partition| {
            Some(self.outbound.handed_over.ring) == ring && self.outbound.has_given_up(*p)
        };
        self.partitions_with_data().filter(move |partition| !given_up(partition))
    }

    /// When this replica was last found to be equal to those of the other owners.
    fn compared(&self, partition: Partition) -> Compared {
        let me = self.config.me;
        let owners = self.view.ring.iter().flat_map(|ring| &ring.table[partition.index()]);
        let own = owners.map(|&owner| (partition, owner)).filter(|pair| pair.1 != me);
        own.filter(|&pair| begins(me, pair)).fold(Compared::ByOthers, |so_far, pair| {
            match (so_far, self.schedule.last_alike(pair)) {
                (Compared::NotYet, _) | (_, None) => Compared::NotYet,
                (Compared::Last(earlier), Some(at)) => Compared::Last(earlier.min(at)),
                (Compared::ByOthers, Some(at)) => Compared::Last(at),
            }
        })
    }

    /// The other owners of a partition that may lack writes.
    fn behind(&self, partition: Partition) -> BTreeSet<NodeId> {
        let Some(ring) = &self.view.ring else { return BTreeSet::new() };
        let owners = &self.view.placement(ring, partition, None).reads.table[partition.index()];
        let may_lack = |&peer: &NodeId| {
            !self.peers.connected(peer) || self.schedule.is_apart((partition, peer))
        };
        owners.iter().copied().filter(|&peer| peer != self.config.me).filter(may_lack).collect()
    }

    /// This node's copy of an object; `None` if it knows no ring.
    pub(super) fn own_copy(&mut self, key: &ObjectKey, env: &mut Env<'_>) -> Option<OwnCopy> {
        let ring = self.view.ring.clone()?;
        let key = &key.in_generation(self.view.lifecycles.generation(key.bucket()));
        let partition = ring.partition_of(key.token());
        let state = self.replica.read(key, env.store, env.out);
        Some(OwnCopy {
            partition,
            is_replica: self.view.keeps(&ring, partition),
            is_readable: self.readable.contains(partition),
            round: self.replica.rounds.of(partition),
            state: state.map_err(|unreadable| unreadable.0),
            hints: self.hints.by_owner(key, env.store).map_err(|unreadable| unreadable.0),
        })
    }

    /// The status that [`Query::Status`](crate::protocol::query::Query::Status) asks for.
    pub fn status(&self) -> ShardStatus {
        let partitions = self.kept_partitions().map(|partition| {
            let found = self.replica.found(partition);
            let status = PartitionStatus {
                root: self.replica.tree(partition).map(crate::merkle::Tree::root),
                is_readable: self.readable.contains(partition),
                actor: self.replica.actor(partition),
                bytes: self.replica.bytes(partition),
                quarantined: self.replica.quarantined_count(partition) as u32,
                round: self.replica.rounds.of(partition),
                found,
                scrubbed: self.replica.scrubbed_at(partition),
                compared: self.compared(partition),
            };
            (partition, status)
        });
        let behind = self.kept_partitions().filter_map(|partition| {
            let behind = self.behind(partition);
            (!behind.is_empty()).then_some((partition, behind))
        });
        let (damaged, refilled_objects) = self.replica.damage();
        ShardStatus {
            partitions: partitions.collect(),
            behind: behind.collect(),
            hints: self.hints.index.by_owner(),
            counting_hints: !self.hints_counted,
            misplaced_hints: self.in_place_for != self.view.ring.as_ref().map(|ring| ring.version),
            upkeep: BackgroundCounts {
                damaged,
                refilled_objects,
                budgeted_bytes: self.budget.spent(),
                ..self.counts
            },
            garbage: self.kept_partitions().map(|partition| self.replica.garbage(partition)).sum(),
            budget: self.budget.allowance().get(),
            disk_reserved: self.disk != DiskRoom::Enough,
            writes: self.sampler.seen().clone(),
            cache: self.replica.cache_counts(),
            stored: self.stored(),
        }
    }

    /// This shard's part of each bucket whose size is limited.
    fn stored(&self) -> BTreeMap<BucketName, BucketPart> {
        let Some(ring) = &self.view.ring else { return BTreeMap::new() };
        let part = |bucket: &BucketName| {
            let n = self.view.bucket(bucket).fixed.n;
            let is_here = |p: &Partition| ring.primaries(*p, n).contains(&self.config.me);
            let counted = self.kept_partitions().filter(is_here);
            let stored = counted.filter_map(|partition| self.replica.stored_of(partition, bucket));
            stored.fold(BucketPart::default(), |part, stored| {
                part.plus(BucketPart { stored, partitions: 1 })
            })
        };
        self.view.access.limited_in_size().map(|bucket| (bucket.clone(), part(bucket))).collect()
    }

    /// This shard's part in what is stored. A partition counts at the first of its primaries that is not in `without`:
    /// so all other nodes together count each object once.
    pub(super) fn stored_part(&self, without: &BTreeSet<NodeId>) -> StoredPart {
        let Some(ring) = &self.view.ring else { return StoredPart::default() };
        let replicas = |bucket: &BucketName| self.view.bucket(bucket).fixed.n.min(ring.replicas);
        let partitions = |replicas| {
            let counts_here = |&partition: &Partition| {
                let mut primaries = ring.primaries(partition, replicas).iter();
                self.readable.contains(partition)
                    && primaries.find(|node| !without.contains(node)) == Some(&self.config.me)
            };
            self.kept_partitions().filter(counts_here).collect()
        };
        self.replica.stored_part(ring.replicas, replicas, partitions)
    }
}

impl Shard {
    /// Whether a put and a get of any key of this shard would succeed now with default settings: enough
    /// replicas can be reached, in both rings while a partition moves.
    pub fn serves(&self) -> bool {
        let is_running = self.phase == Phase::Running && self.witness.is_open();
        let Some(ring) = self.view.ring_as_member().filter(|_| is_running) else {
            return false;
        };
        self.partitions_here().all(|partition| {
            let place = self.view.placement(ring, partition, None);
            let counts =
                self.readable.contains(partition) || !place.reads.owns(self.config.me, partition);
            self.reaches_quorum(place.reads, partition, counts)
                && place.second.is_none_or(|second| self.reaches_quorum(second, partition, true))
        })
    }

    fn reaches_quorum(&self, ring: &Ring, partition: Partition, counts_here: bool) -> bool {
        let n = ring.replicas;
        let fixed = FixedProperties { n, conflicts: ConflictRule::Siblings };
        let defaults = BucketProperties { fixed, mutable: MutableProperties::default() };
        let asked = QuorumOptions::default();
        let primaries = ring.primaries(partition, n);
        let existing = primaries.len() as u8;
        let (Ok(reads), Ok(writes)) =
            (defaults.read_quorum(existing, &asked), defaults.write_quorum(existing, &asked))
        else {
            return false;
        };
        let answers = |node: &&NodeId| {
            let is_here = **node == self.config.me;
            is_here && counts_here || !is_here && self.peers.reachable(&self.view, **node)
        };
        let reached = primaries.iter().chain(ring.fallbacks(partition, n)).filter(answers).count();
        reached >= usize::from(reads.r().max(writes.w()))
    }
}
