//! The cluster of a run: its ring, its buckets and the keys that clients use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use stator_core::bucket::{
    BucketFact, BucketProperties, Choices, FixedProperties, LastChanges, MutableProperties,
};
use stator_core::identity::{ClusterId, NodeId};
use stator_core::lifecycle::Databases;
use stator_core::object::context::{ContextKey, Sealer};
use stator_core::object::{BucketName, ConflictRule, Key, ObjectKey};
use stator_core::quorum::{Level, QuorumMode, QuorumSettings};
use stator_core::ring::{Member, Region, RegionId, Ring, RingCache, RingVersion, Weight};
use stator_core::time::Stamp;
use stator_core::token::{Partition, PartitionCount};

use crate::history::KeyHistory;
use crate::network::{Site, ZONES};
use crate::rng::Rng;

/// The fixed configuration of a run.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The nodes' ids by index.
    pub nodes: Vec<NodeId>,
    /// Each node's number of shards.
    pub shards: Vec<u8>,
    /// Whether the nodes are configured with regions.
    pub has_regions: bool,
    /// Each node's site.
    pub sites: Vec<Site>,
    /// The number of sites in the first ring.
    pub initial_sites: usize,
    /// The ring that all nodes know.
    pub ring: Arc<Ring>,
    /// The buckets that exist from the start.
    pub buckets: Arc<BTreeMap<BucketName, BucketFact>>,
    /// Seals contexts, with the same key on all nodes.
    pub sealer: Sealer,
    /// The number of hot keys, which come first in `keys`.
    pub hot_keys: usize,
    pub keys: Vec<ObjectKey>,
}

impl Layout {
    /// Generates a random cluster of `nodes` nodes.
    pub fn random(nodes: usize, rng: &mut Rng) -> Self {
        Self::with_replicas(nodes, DEFAULT_REPLICAS, rng)
    }

    /// Like [`Self::random`], but with the given replica count, capped at the number of nodes.
    pub fn with_replicas(nodes: usize, replicas: u8, rng: &mut Rng) -> Self {
        let ids: Vec<NodeId> = (0..nodes).map(|_| NodeId::new(rng.bits())).collect();
        let shards = (0..nodes).map(|_| *rng.pick(&[1, 1, 2, 4])).collect();
        let ring = Arc::new(random_ring(&ids, replicas, rng));
        let sealer = Sealer::new(ContextKey::derive(b"simulated", ring.cluster), Vec::new());
        let buckets = Arc::new(buckets(ids[0], ring.replicas));
        let count = rng.between(8, 120) as usize;
        let keys = (0..count).map(|index| random_key(index, rng)).collect();
        Self {
            nodes: ids,
            shards,
            has_regions: false,
            sites: vec![0; nodes],
            initial_sites: 1,
            ring,
            buckets,
            sealer,
            hot_keys: rng.between(1, 4) as usize,
            keys,
        }
    }

    /// Generates a cluster with regions of these sizes.
    pub fn with_regions(sizes: &[usize], replicas: u8, rng: &mut Rng) -> Self {
        let base = Self::with_replicas(sizes.iter().sum(), replicas, rng);
        let sites: Vec<Site> =
            sizes.iter().enumerate().flat_map(|(site, &size)| vec![site; size]).collect();
        let mut ring = Ring::clone(&base.ring);
        let removals = (sizes.len() > 1).then_some(0);
        let region = |site| Region { id: RegionId(site as u32), name: site_name(site), removals };
        ring.regions = (0..sizes.len()).map(region).collect();
        for (id, member) in &mut ring.members {
            member.region = RegionId(sites[base.index_of(*id)] as u32);
        }
        for owners in &mut ring.table {
            let regions = sizes.iter().scan(0, |end, size| {
                *end += size;
                Some(&base.nodes[*end - size..*end])
            });
            *owners = regions.flat_map(|nodes| random_owners(nodes, replicas, rng)).collect();
        }
        Self { has_regions: true, sites, initial_sites: sizes.len(), ring: Arc::new(ring), ..base }
    }

    /// Adds a node at each of these sites that is not a member of the ring yet.
    #[must_use]
    pub fn with_spares(mut self, sites: impl IntoIterator<Item = Site>, rng: &mut Rng) -> Self {
        for site in sites {
            self.nodes.push(NodeId::new(rng.bits()));
            self.shards.push(*rng.pick(&[1, 1, 2, 4]));
            self.sites.push(site);
        }
        self
    }

    /// Generates a cluster of `nodes` nodes that stores shopping carts in a bucket with default properties.
    pub fn for_service(nodes: usize, rng: &mut Rng) -> Self {
        let base = Self::random(nodes, rng);
        let cart = |index| {
            let key = Key::new(Bytes::from(format!("cart {index}"))).expect("the key is short");
            ObjectKey::new(bucket_name("default"), key)
        };
        Self { shards: vec![1; nodes], keys: (0..CARTS).map(cart).collect(), ..base }
    }

    /// A deterministic cluster of `nodes` nodes: one shard per node, one partition replicated on all nodes in
    /// index order, one key, and no preconfigured buckets.
    pub fn minimal(nodes: usize) -> Self {
        let ids: Vec<NodeId> = (1..=nodes as u64).map(NodeId::new).collect();
        let partitions = PartitionCount::new(1).expect("1 is a power of two");
        let ring = Arc::new(build_ring(
            &ids,
            partitions,
            DEFAULT_REPLICAS,
            ClusterId::new(1),
            vec![ids.clone()],
        ));
        let sealer = Sealer::new(ContextKey::derive(b"simulated", ring.cluster), Vec::new());
        let key = Key::new(Bytes::from_static(b"k")).expect("the key is short");
        Self {
            shards: vec![1; nodes],
            has_regions: false,
            sites: vec![0; nodes],
            initial_sites: 1,
            ring,
            buckets: Arc::default(),
            sealer,
            hot_keys: 1,
            keys: vec![ObjectKey::new(bucket_name("default"), key)],
            nodes: ids,
        }
    }

    pub fn index_of(&self, node: NodeId) -> usize {
        self.nodes.iter().position(|&id| id == node).expect("the node is in the layout")
    }

    pub fn properties(&self, key: usize) -> BucketProperties {
        self.properties_in(&self.ring, key)
    }

    fn properties_in(&self, ring: &Ring, key: usize) -> BucketProperties {
        let bucket = self.keys[key].bucket();
        let defaults = || BucketProperties::defaults(bucket, ring.replicas);
        self.buckets.get(bucket).map_or_else(defaults, |fact| fact.properties(ring))
    }

    pub fn site_of(&self, node: NodeId) -> Site {
        self.sites[self.index_of(node)]
    }

    /// The last site. If the ring changes, it starts without members.
    pub fn spare_site(&self) -> Site {
        self.sites.iter().copied().max().unwrap_or_default()
    }

    /// The region in a node's configuration.
    pub fn region_name(&self, node: usize) -> Option<String> {
        self.has_regions.then(|| site_name(self.sites[node]))
    }

    /// A site's region in a ring, unless it has no members there.
    pub fn region_in(&self, ring: &Ring, site: Site) -> Option<RegionId> {
        if self.has_regions { ring.find_region(&site_name(site)) } else { Some(RegionId::FIRST) }
    }

    /// A key's primaries at a site.
    pub fn primaries_in<'a>(&self, ring: &'a Ring, site: Site, key: usize) -> &'a [NodeId] {
        let (partition, n) =
            (ring.partition_of(self.keys[key].token()), self.properties_in(ring, key).fixed.n);
        self.region_in(ring, site).map_or(&[], |region| ring.primaries(region, partition, n))
    }

    /// A key's replica count at each site that has replicas.
    pub fn replica_counts<'a>(
        &'a self,
        ring: &'a Ring,
        key: usize,
    ) -> impl Iterator<Item = u8> + 'a {
        let counts =
            (0..=self.spare_site()).map(move |site| self.primaries_in(ring, site, key).len() as u8);
        counts.filter(|&count| count > 0)
    }

    /// A key's lowest replica count at any site.
    pub fn replicas(&self, key: usize) -> u8 {
        self.replica_counts(&self.ring, key).min().unwrap_or_default()
    }

    /// Creates an empty history for each key.
    pub fn histories(&self) -> Vec<KeyHistory> {
        let keys = self.keys.iter().enumerate().map(|(index, name)| {
            let rule = self.properties(index).fixed.conflicts;
            KeyHistory::new(name.clone(), rule, self.replicas(index))
        });
        keys.collect()
    }

    /// Returns the shard that serves `key` on `node`.
    pub fn shard_of(&self, node: usize, key: &ObjectKey) -> u8 {
        self.shard_at(node, self.ring.partition_of(key.token()))
    }

    pub fn shard_at(&self, node: usize, partition: Partition) -> u8 {
        partition.shard(self.shards[node])
    }
}

/// The number of shopping carts in the `service` life.
const CARTS: usize = 200;

/// The initial N, if there are enough nodes.
pub const DEFAULT_REPLICAS: u8 = 3;

/// Builds a ring with a random preference list for each partition.
fn random_ring(ids: &[NodeId], replicas: u8, rng: &mut Rng) -> Ring {
    let partitions = PartitionCount::new(*rng.pick(&[1, 8, 16, 64])).expect("a power of two");
    let table = partitions.all().map(|_| random_owners(ids, replicas, rng)).collect();
    let cluster = ClusterId::new(u128::from(rng.bits()));
    build_ring(ids, partitions, replicas, cluster, table)
}

fn random_owners(ids: &[NodeId], replicas: u8, rng: &mut Rng) -> Vec<NodeId> {
    let mut order = ids.to_vec();
    for index in (1..order.len()).rev() {
        order.swap(index, rng.index(index + 1));
    }
    order.truncate(replicas.into());
    order
}

fn site_name(site: Site) -> String {
    format!("r{}", site + 1)
}

fn build_ring(
    ids: &[NodeId],
    partitions: PartitionCount,
    replicas: u8,
    cluster: ClusterId,
    table: Vec<Vec<NodeId>>,
) -> Ring {
    let member = |index: usize| Member {
        name: format!("n{}", index + 1),
        zone: format!("z{}", index % ZONES),
        region: RegionId::FIRST,
        weight: Weight::DEFAULT,
    };

    Ring {
        cache: RingCache::default(),
        table,
        cluster,
        version: RingVersion(1),
        replicas: replicas.min(ids.len() as u8),
        replica_history: None,
        partitions,
        regions: vec![Region::default()],
        members: ids.iter().enumerate().map(|(index, &id)| (id, member(index))).collect(),
        removed: BTreeSet::new(),
        dead: BTreeSet::new(),
        forced: BTreeSet::new(),
        cancellation: None,
        reinstated: 0,
        awaits_members: false,
        converted: Databases::default(),
        strong_databases: false,
    }
}

fn bucket_name(name: &'static str) -> BucketName {
    BucketName::new(Bytes::from_static(name.as_bytes())).expect("the name is short")
}

/// Quorums with which every read sees every acknowledged write, whatever `replicas` is.
pub fn overlapping_quorums() -> QuorumSettings {
    let (majority, mode) = (Some(Level::Quorum), Some(QuorumMode::Strict));
    QuorumSettings { r: majority, w: majority, mode, ..QuorumSettings::default() }
}

/// Returns the preconfigured buckets. `default` is left out, so that its first write creates it.
fn buckets(creator: NodeId, replicas: u8) -> BTreeMap<BucketName, BucketFact> {
    let strict = overlapping_quorums();
    let quick = QuorumSettings {
        r: Some(Level::One),
        w: Some(Level::Quorum),
        dw: Some(Level::One),
        ..QuorumSettings::default()
    };
    let rows = [
        ("strict", replicas, ConflictRule::Siblings, strict, 100),
        ("quick", replicas, ConflictRule::Siblings, quick, 5),
        ("redis.0", replicas, ConflictRule::LastWriteWins, QuorumSettings::default(), 100),
        ("redis.1", replicas, ConflictRule::LastWriteWins, strict, 100),
        ("pairs", replicas.min(2), ConflictRule::Siblings, QuorumSettings::default(), 100),
        ("single", 1, ConflictRule::Siblings, QuorumSettings::default(), 100),
    ];
    let created = (Stamp::default(), creator);
    let fact = |n, conflicts, quorum, max_siblings| BucketFact {
        fixed: FixedProperties { n, conflicts },
        cluster_replicas: None,
        created_at: created,
        mutable: MutableProperties { quorum, ttl: None, max_siblings },
        last_changes: LastChanges::all(created),
        choices: Choices::default(),
    };
    rows.into_iter()
        .map(|(name, n, rule, quorum, max)| (bucket_name(name), fact(n, rule, quorum, max)))
        .collect()
}

fn random_key(index: usize, rng: &mut Rng) -> ObjectKey {
    let bucket = *rng.pick(&[
        "default", "default", "strict", "strict", "quick", "redis.0", "redis.1", "pairs", "single",
    ]);
    let key = match rng.below(20) {
        0 => format!("{index}-{}", "long".repeat(600)),
        _ => format!("k{index}"),
    };
    ObjectKey::new(bucket_name(bucket), Key::new(Bytes::from(key)).expect("the key is short"))
}
