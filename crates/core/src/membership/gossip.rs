//! A node's facts about its cluster, and how two nodes reconcile them.
//!
//! Every second, each node reconciles its view with a random peer (sections 4.8.1 and 4.8.2 of the paper). A
//! round starts with a probe, a single hash of all facts. Usually the hashes match and the round ends, so its
//! cost doesn't depend on the cluster's size. Otherwise three messages follow: A sends a digest, B replies
//! with the facts that A lacks and requests those that it lacks itself, and A sends them. (Older versions
//! ignore probes, and start their own rounds with a digest.)
//!
//! Invariant: facts only grow. Merging them in any order, any number of times, gives the same result, so
//! nodes that can reach each other converge.
//!
//! Unlike in the paper, gossip can't bring back a removed node: the ring records the removal, and all facts
//! about the node are dropped with the next ring. Until then, the departing node still hands over partitions
//! (safety rule 17, moving partitions) and coordinates requests.

use std::cell::OnceCell;
use std::sync::Arc;

use crate::bucket::{BucketFact, Moment};
use crate::identity::{ClusterId, NodeId};
use crate::lifecycle::Converting;
use crate::membership::facts::{
    FactVersion, Facts, FactsDigest, NodeFact, StagedFact, finalize_u64,
};
use crate::object::BucketName;
use crate::ring::{Ring, RingVersion, StageSlot};
use crate::time::Stamp;

/// Everything that a node knows about its cluster.
#[derive(Clone, Debug, Default)]
pub struct FactBase {
    facts: Facts,
    /// Cached until a bucket changes, because every probe needs it and clients can create many buckets.
    buckets_hash: OnceCell<u64>,
}

impl PartialEq for FactBase {
    fn eq(&self, other: &Self) -> bool {
        self.facts == other.facts
    }
}

/// Why a merge was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidFacts {
    /// The facts belong to another cluster.
    #[error("these facts are from cluster {0}, to which this node does not belong")]
    Foreign(ClusterId),
    /// The ring is inconsistent.
    #[error("ring {} does not give each partition replicas among its members", .0.0)]
    BrokenRing(RingVersion),
}

impl FactBase {
    pub const fn new(facts: Facts) -> Self {
        Self { facts, buckets_hash: OnceCell::new() }
    }

    pub const fn facts(&self) -> &Facts {
        &self.facts
    }

    pub const fn ring(&self) -> Option<&Arc<Ring>> {
        self.facts.ring.as_ref()
    }

    /// Merges facts from `cluster`, keeping the newer ring and the later version of every other fact.
    /// Commutative, associative and idempotent. Returns whether anything changed. On error, nothing is
    /// merged.
    pub fn merge(&mut self, cluster: ClusterId, other: &Facts) -> Result<bool, InvalidFacts> {
        let mut changed = false;
        if let Some(ring) = &other.ring {
            check_ring(cluster, ring)?;
            if let Some(previous) = &other.change.previous {
                check_ring(cluster, previous)?;
            }
            changed |= self.adopt(ring, other.change.previous.as_ref());
        }
        changed |= self.facts.change.merge(&other.change);
        self.prune_removed_nodes();
        for (&node, fact) in &other.nodes {
            changed |= self.merge_node(node, fact);
        }
        for (&(node, slot), fact) in &other.staged {
            changed |= self.merge_staged(node, slot, fact);
        }
        changed |= self.merge_lifecycles(other);
        for (bucket, fact) in &other.buckets {
            changed |= other.generation(bucket) == self.facts.generation(bucket)
                && self.merge_bucket(bucket, fact);
        }
        changed |= self.facts.access.merge(&other.access);
        changed |= other.uses_types && !std::mem::replace(&mut self.facts.uses_types, true);
        Ok(changed)
    }

    /// Adopts a ring if it is newer, along with its predecessor if known.
    fn adopt(&mut self, ring: &Arc<Ring>, previous: Option<&Arc<Ring>>) -> bool {
        let current = self.facts.ring.as_ref();
        if current.is_some_and(|current| current.version > ring.version) {
            return false;
        }
        let is_predecessor = |previous: &&Arc<Ring>| previous.version.next() == ring.version;
        if current.is_some_and(|current| current.version == ring.version) {
            let new_previous =
                previous.filter(is_predecessor).filter(|_| self.facts.change.previous.is_none());
            self.facts.change.previous =
                new_previous.or(self.facts.change.previous.as_ref()).cloned();
            return new_previous.is_some();
        }
        self.facts.change.previous =
            previous.filter(is_predecessor).or_else(|| current.filter(is_predecessor)).cloned();
        self.facts.staged.retain(|(node, _), _| !ring.removed.contains(node));
        self.facts.ring = Some(Arc::clone(ring));
        true
    }

    fn is_removed(&self, node: NodeId) -> bool {
        self.facts.ring.as_ref().is_some_and(|ring| ring.removed.contains(&node))
    }

    /// Whether facts about `node` should be dropped. True for removed nodes, except live ones that left in
    /// the latest change.
    fn is_gone(&self, node: NodeId) -> bool {
        self.is_removed(node) && !self.facts.has_just_left(node)
    }

    fn prune_removed_nodes(&mut self) {
        let removed: Vec<NodeId> =
            self.facts.nodes.keys().copied().filter(|&node| self.is_gone(node)).collect();
        for node in removed {
            self.facts.nodes.remove(&node);
        }
    }

    /// Merges the fact that a node has published about itself.
    pub fn merge_node(&mut self, node: NodeId, fact: &NodeFact) -> bool {
        if self.is_gone(node) {
            return false;
        }
        // Older releases omit the format when they relay a fact.
        let format = self.facts.format_of(node).max(fact.format);
        if let Some(current) =
            self.facts.nodes.get_mut(&node).filter(|current| current.version >= fact.version)
        {
            return std::mem::replace(&mut current.format, format) != format;
        }
        self.facts.nodes.insert(node, NodeFact { format, ..fact.clone() });
        true
    }

    /// Merges a staged change for a node.
    pub fn merge_staged(&mut self, node: NodeId, slot: StageSlot, fact: &StagedFact) -> bool {
        let current = self.facts.staged.get(&(node, slot)).map(|current| current.at);
        if self.is_removed(node) || current >= Some(fact.at) {
            return false;
        }
        self.facts.staged.insert((node, slot), fact.clone());
        true
    }

    /// Merges bucket drops and strong databases. A drop also removes the bucket's properties.
    fn merge_lifecycles(&mut self, other: &Facts) -> bool {
        let mut changed = self.facts.strong_databases.merge(other.strong_databases);
        let (ring, converting) = (self.ring().map(|ring| ring.version), &mut self.facts.converting);
        if Some(converting.ring) != ring {
            changed |= std::mem::take(converting) != Converting::default();
        }
        if Some(other.converting.ring) == ring
            && converting.databases.merge(other.converting.databases)
        {
            (converting.ring, changed) = (other.converting.ring, true);
        }
        for (bucket, &generation) in &other.generations {
            if generation > self.facts.generation(bucket) {
                self.facts.generations.insert(bucket.detached(), generation);
                self.facts.buckets.remove(bucket);
                self.facts.drop_times.remove(bucket);
                changed = true;
            }
            if let Some(time) = other.drop_times.get(bucket)
                && generation == self.facts.generation(bucket)
                && self.facts.drop_times.get(bucket).is_none_or(|known| time < known)
            {
                self.facts.drop_times.insert(bucket.detached(), *time);
                changed = true;
            }
        }
        if changed {
            self.buckets_hash.take();
        }
        changed
    }

    /// Merges the properties of a bucket.
    pub fn merge_bucket(&mut self, bucket: &BucketName, fact: &BucketFact) -> bool {
        let changed = match self.facts.buckets.get_mut(bucket) {
            Some(current) => current.merge(fact),
            None => self.facts.buckets.insert(bucket.detached(), *fact).is_none(),
        };
        if changed {
            self.buckets_hash.take();
        }
        changed
    }

    /// All stamps in these facts. A new stamp must exceed them.
    pub fn stamps(&self) -> impl Iterator<Item = Stamp> {
        let staged = self.facts.staged.values().map(|fact| fact.at.0);
        let buckets = self
            .facts
            .buckets
            .values()
            .map(|fact| fact.created_at.0.max(fact.last_changes.latest().0));
        let choices = self.facts.buckets.values().filter_map(|fact| fact.choices.latest());
        staged.chain(buckets).chain(choices).chain(self.facts.access.stamps())
    }

    /// Summarises the facts.
    pub fn digest(&self) -> FactsDigest {
        FactsDigest {
            ring: self.facts.ring.as_ref().map(|ring| ring.version),
            change: self.facts.change.digest(),
            nodes: self.facts.nodes.iter().map(|(&node, fact)| (node, fact.version)).collect(),
            staged: self.staged_hash(),
            buckets: self.buckets_hash(),
            access: self.facts.access.digest(),
            uses_types: self.facts.uses_types,
        }
    }

    /// A hash of all facts, for comparing two nodes. The collision probability is 2^-64.
    pub fn fingerprint(&self) -> u64 {
        let FactsDigest { ring, change, nodes, staged, buckets, access, uses_types } =
            self.digest();
        // Ring versions begin at 1, so 0 stands for none.
        let version = |ring: Option<RingVersion>| ring.unwrap_or_default().0;
        let numbers = [
            version(ring),
            version(change.previous),
            change.settled.0,
            change.dead,
            staged,
            buckets,
        ];
        let mut hasher = blake3::Hasher::new();
        for number in numbers {
            hasher.update(&number.to_be_bytes());
        }
        // Omitted when empty, to match versions without users.
        if access != 0 {
            hasher.update(&access.to_be_bytes());
        }
        if uses_types {
            hasher.update(&[1]);
        }
        if change.halted != RingVersion::NONE {
            hasher.update(&change.halted.0.to_be_bytes());
        }
        if change.restored != RingVersion::NONE {
            hasher.update(b"restored").update(&change.restored.0.to_be_bytes());
        }
        for (node, FactVersion { boot, sequence }) in nodes {
            for number in [node.get(), boot.0, sequence] {
                hasher.update(&number.to_be_bytes());
            }
        }
        finalize_u64(&hasher)
    }

    /// The facts that the sender of `digest` is missing.
    pub fn delta_for(&self, digest: &FactsDigest) -> Facts {
        let ours = self.facts.change.digest();
        let needs_ring = |ring: &Arc<Ring>| {
            // The previous ring is meaningless on its own, so the newest ring is sent with it.
            let needs_previous = ours.previous.is_some() && digest.change.previous.is_none();
            Some(ring.version) > digest.ring || Some(ring.version) == digest.ring && needs_previous
        };
        let ring = self.facts.ring.clone().filter(needs_ring);
        let uses_types = self.facts.uses_types && !digest.uses_types;
        let mut delta = Facts { ring, uses_types, ..Facts::default() };
        if delta.ring.is_some() {
            delta.change.previous.clone_from(&self.facts.change.previous);
        }
        let theirs = digest.change;
        if (ours.settled, ours.halted, ours.dead) != (theirs.settled, theirs.halted, theirs.dead) {
            delta.change.halted = self.facts.change.halted;
            delta.change.settled = self.facts.change.settled;
            delta.change.dead.clone_from(&self.facts.change.dead);
        }
        if ours.restored > theirs.restored {
            delta.change.restored = ours.restored;
        }
        let is_newer = |(node, fact): &(&NodeId, &NodeFact)| {
            digest.nodes.get(*node).is_none_or(|theirs| fact.version > *theirs)
        };
        let nodes = self.facts.nodes.iter().filter(is_newer);
        delta.nodes = nodes.map(|(&node, fact)| (node, fact.clone())).collect();
        if digest.staged != self.staged_hash() {
            delta.staged = self.facts.staged.clone();
        }
        if digest.buckets != self.buckets_hash() {
            delta.buckets = self.facts.buckets.clone();
            delta.generations = self.facts.generations.clone();
            delta.drop_times = self.facts.drop_times.clone();
            delta.strong_databases = self.facts.strong_databases;
            delta.converting = self.facts.converting;
        }
        if digest.access != self.facts.access.digest() {
            delta.access = self.facts.access.clone();
        }
        delta
    }

    /// Whether the sender of a digest may know something that this node doesn't.
    pub fn is_behind(&self, digest: &FactsDigest) -> bool {
        let is_newer = |(node, version): (&NodeId, &FactVersion)| {
            let current = self.facts.nodes.get(node).map(|fact| fact.version);
            !self.is_gone(*node) && current < Some(*version)
        };
        let ring = self.facts.ring.as_ref().map(|ring| ring.version);
        let (ours, theirs) = (self.facts.change.digest(), digest.change);
        digest.ring > ring
            || digest.ring == ring && ours.previous.is_none() && theirs.previous.is_some()
            || theirs.settled > ours.settled
            || theirs.halted > ours.halted.max(ours.settled)
            || theirs.dead != ours.dead
            || theirs.restored > ours.restored
            || digest.nodes.iter().any(is_newer)
            || digest.staged != self.staged_hash()
            || digest.buckets != self.buckets_hash()
            || digest.access != self.facts.access.digest()
            || digest.uses_types && !self.facts.uses_types
    }

    /// Hashes the staged facts. A stamp identifies its fact, so the contents are skipped.
    fn staged_hash(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        for ((node, slot), fact) in &self.facts.staged {
            hasher.update(&node.get().to_be_bytes());
            hasher.update(&[*slot as u8]);
            hash_stamp(&mut hasher, fact.at);
        }
        finalize_u64(&hasher)
    }

    fn buckets_hash(&self) -> u64 {
        *self.buckets_hash.get_or_init(|| self.hash_buckets())
    }

    /// Hashes the buckets. Their creation and change stamps identify their properties, so the values are
    /// skipped.
    fn hash_buckets(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        for (bucket, fact) in &self.facts.buckets {
            let name = bucket.as_bytes();
            hasher.update(&(name.len() as u64).to_be_bytes());
            hasher.update(name);
            hash_stamp(&mut hasher, fact.created_at);
            // The shortest form that keeps all stamps, which is also the one that older releases hash.
            let changes = &fact.last_changes;
            let stamps: &[Moment] = match changes.common() {
                Some(common) => &[common],
                None if changes.grouped() == *changes => &changes.groups(),
                None => &changes.0,
            };
            for &changed_at in stamps {
                hash_stamp(&mut hasher, changed_at);
            }
        }
        for (bucket, generation) in &self.facts.generations {
            let name = bucket.as_bytes();
            hasher
                .update(&(name.len() as u64).to_be_bytes())
                .update(name)
                .update(&generation.0.to_be_bytes());
        }
        // Omitted when empty, to match older releases.
        if self.facts.strong_databases.0 != 0 {
            hasher.update(&self.facts.strong_databases.0.to_be_bytes());
        }
        for conversion in self.facts.converting.conversions() {
            hasher.update(&conversion.id.to_be_bytes());
        }
        finalize_u64(&hasher)
    }
}

fn hash_stamp(hasher: &mut blake3::Hasher, moment: Moment) {
    let (stamp, node) = moment;
    hasher.update(&stamp.to_bits().to_be_bytes());
    hasher.update(&node.get().to_be_bytes());
}

/// Checks that a received ring belongs to this cluster and is consistent.
pub(super) fn check_ring(cluster: ClusterId, ring: &Ring) -> Result<(), InvalidFacts> {
    if ring.cluster != cluster {
        return Err(InvalidFacts::Foreign(ring.cluster));
    }
    let has_valid_owners = |replicas: &Vec<NodeId>| {
        !replicas.is_empty() && replicas.iter().all(|node| ring.members.contains_key(node))
    };
    let is_complete = ring.table.len() == ring.partitions.get() as usize;
    if !is_complete || !ring.table.iter().all(has_valid_owners) {
        return Err(InvalidFacts::BrokenRing(ring.version));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
