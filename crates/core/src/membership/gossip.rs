//! What a node knows about its cluster, and how two nodes bring each other up to date.
//!
//! The paper, 4.8.1 and 4.8.2: every second, each node reconciles its view with a random peer. A round begins
//! with a probe: one number that shows whether both nodes know the same. Mostly they do, and the round ends
//! there, with as few bytes in a large cluster as in a small one. Otherwise they exchange their differences
//! in three messages: a digest; what the sender of the digest lacks, with a request for what the other node
//! lacks; and the answer to that request. (Nodes of versions without probes ignore them. Their own rounds
//! begin with a digest.)
//!
//! The invariant: facts only grow. Merging any facts in any order, however often, gives the same result, so
//! nodes that can reach each other converge. A node that was removed from the ring stays removed: the ring
//! lists it, and from the next ring on, all facts about it are dropped. (In the paper, nodes come back by
//! gossip.) Until then a node that has just left still hands over partitions (rule 17, moving partitions),
//! and continues to coordinate requests.

use std::cell::OnceCell;
use std::sync::Arc;

use crate::bucket::BucketFact;
use crate::identity::{ClusterId, NodeId};
use crate::membership::facts::{FactVersion, Facts, FactsDigest, NodeFact, StagedFact, first_bits};
use crate::object::BucketName;
use crate::ring::{Ring, RingVersion, StageSlot};
use crate::time::Stamp;

/// Everything that a node knows about its cluster.
#[derive(Clone, Debug, Default)]
pub struct FactBase {
    facts: Facts,
    /// Kept until a bucket changes, since every probe needs it and clients decide how many buckets there are.
    buckets_hash: OnceCell<u64>,
}

impl PartialEq for FactBase {
    fn eq(&self, other: &Self) -> bool {
        self.facts == other.facts
    }
}

/// Why a merge was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RefusedFacts {
    /// The facts belong to another cluster.
    #[error("these facts are of cluster {0}, to which this node does not belong")]
    Foreign(ClusterId),
    /// The ring contradicts itself.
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

    /// Merges facts of `cluster`: the newer ring wins, and so does the later version of every other fact. The
    /// operation is commutative, associative and idempotent. Returns whether anything was new. Facts that are
    /// refused change nothing.
    pub fn merge(&mut self, cluster: ClusterId, other: &Facts) -> Result<bool, RefusedFacts> {
        let mut changed = false;
        if let Some(ring) = &other.ring {
            check_ring(cluster, ring)?;
            if let Some(left) = &other.change.previous {
                check_ring(cluster, left)?;
            }
            changed |= self.adopt(ring, other.change.previous.as_ref());
        }
        changed |= self.facts.change.merge(&other.change);
        self.forget_the_gone();
        for (&node, fact) in &other.nodes {
            changed |= self.note(node, fact);
        }
        for (&(node, slot), fact) in &other.staged {
            changed |= self.stage(node, slot, fact);
        }
        changed |= self.merge_lifecycles(other);
        for (bucket, fact) in &other.buckets {
            changed |= other.generation(bucket) == self.facts.generation(bucket)
                && self.bucket(bucket, fact);
        }
        changed |= self.facts.access.merge(&other.access);
        changed |= other.uses_types && !std::mem::replace(&mut self.facts.uses_types, true);
        Ok(changed)
    }

    /// Adopts a ring if it is newer, together with the ring before it if that is known.
    fn adopt(&mut self, ring: &Arc<Ring>, left: Option<&Arc<Ring>>) -> bool {
        let known = self.facts.ring.as_ref();
        if known.is_some_and(|known| known.version > ring.version) {
            return false;
        }
        let before = |left: &&Arc<Ring>| left.version.next() == ring.version;
        if known.is_some_and(|known| known.version == ring.version) {
            let news = left.filter(before).filter(|_| self.facts.change.previous.is_none());
            self.facts.change.previous = news.or(self.facts.change.previous.as_ref()).cloned();
            return news.is_some();
        }
        self.facts.change.previous = left.filter(before).or_else(|| known.filter(before)).cloned();
        self.facts.staged.retain(|(node, _), _| !ring.removed.contains(node));
        self.facts.ring = Some(Arc::clone(ring));
        true
    }

    fn is_removed(&self, node: NodeId) -> bool {
        self.facts.ring.as_ref().is_some_and(|ring| ring.removed.contains(&node))
    }

    /// Whether facts about a node are dropped: it was removed from the ring, unless it has only just
    /// left and is alive.
    fn is_gone(&self, node: NodeId) -> bool {
        self.is_removed(node) && !self.facts.has_just_left(node)
    }

    fn forget_the_gone(&mut self) {
        let gone: Vec<NodeId> =
            self.facts.nodes.keys().copied().filter(|&node| self.is_gone(node)).collect();
        for node in gone {
            self.facts.nodes.remove(&node);
        }
    }

    /// Merges what a node says about itself.
    pub fn note(&mut self, node: NodeId, fact: &NodeFact) -> bool {
        let known = self.facts.nodes.get(&node).map(|known| known.version);
        if self.is_gone(node) || known >= Some(fact.version) {
            return false;
        }
        self.facts.nodes.insert(node, fact.clone());
        true
    }

    /// Merges what is staged for a node.
    pub fn stage(&mut self, node: NodeId, slot: StageSlot, fact: &StagedFact) -> bool {
        let known = self.facts.staged.get(&(node, slot)).map(|known| known.at);
        if self.is_removed(node) || known >= Some(fact.at) {
            return false;
        }
        self.facts.staged.insert((node, slot), fact.clone());
        true
    }

    /// Merges drops, each of which takes its bucket's properties with it, and strong databases.
    fn merge_lifecycles(&mut self, other: &Facts) -> bool {
        let mut is_news = other.strong_databases.0 & !self.facts.strong_databases.0 != 0;
        self.facts.strong_databases.0 |= other.strong_databases.0;
        for (bucket, &generation) in &other.generations {
            if generation > self.facts.generation(bucket) {
                self.facts.generations.insert(bucket.detached(), generation);
                self.facts.buckets.remove(bucket);
                is_news = true;
            }
        }
        if is_news {
            self.buckets_hash.take();
        }
        is_news
    }

    /// Merges the properties of a bucket.
    pub fn bucket(&mut self, bucket: &BucketName, fact: &BucketFact) -> bool {
        let is_news = match self.facts.buckets.get_mut(bucket) {
            Some(known) => known.merge(fact),
            None => self.facts.buckets.insert(bucket.detached(), *fact).is_none(),
        };
        if is_news {
            self.buckets_hash.take();
        }
        is_news
    }

    /// All stamps that were seen. A new stamp must be above them.
    pub fn stamps(&self) -> impl Iterator<Item = Stamp> {
        let staged = self.facts.staged.values().map(|fact| fact.at.0);
        let buckets =
            self.facts.buckets.values().map(|fact| fact.made.0.max(fact.changed.latest().0));
        staged.chain(buckets).chain(self.facts.access.stamps())
    }

    /// A summary of what is known.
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

    /// A hash of what is known. It is equal for two nodes that know the same, and differs (except in one case
    /// of 2^64) if one node could send the other something new.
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
        let mut hash = blake3::Hasher::new();
        for number in numbers {
            hash.update(&number.to_be_bytes());
        }
        // Nodes of versions without users leave it out.
        if access != 0 {
            hash.update(&access.to_be_bytes());
        }
        if uses_types {
            hash.update(&[1]);
        }
        for (node, FactVersion { boot, sequence }) in nodes {
            for number in [node.get(), boot.0, sequence] {
                hash.update(&number.to_be_bytes());
            }
        }
        first_bits(&hash)
    }

    /// The facts that the sender of a digest lacks.
    pub fn delta_for(&self, digest: &FactsDigest) -> Facts {
        let mine = self.facts.change.digest();
        let known = |ring: &Arc<Ring>| {
            // The previous ring tells nothing by itself, so the newest ring is sent along with it.
            let lacks_previous = mine.previous.is_some() && digest.change.previous.is_none();
            Some(ring.version) > digest.ring || Some(ring.version) == digest.ring && lacks_previous
        };
        let ring = self.facts.ring.clone().filter(known);
        let uses_types = self.facts.uses_types && !digest.uses_types;
        let mut delta = Facts { ring, uses_types, ..Facts::default() };
        if delta.ring.is_some() {
            delta.change.previous.clone_from(&self.facts.change.previous);
        }
        if (mine.settled, mine.dead) != (digest.change.settled, digest.change.dead) {
            delta.change.settled = self.facts.change.settled;
            delta.change.dead.clone_from(&self.facts.change.dead);
        }
        let newer = |(node, fact): &(&NodeId, &NodeFact)| {
            digest.nodes.get(*node).is_none_or(|known| fact.version > *known)
        };
        let nodes = self.facts.nodes.iter().filter(newer);
        delta.nodes = nodes.map(|(&node, fact)| (node, fact.clone())).collect();
        if digest.staged != self.staged_hash() {
            delta.staged = self.facts.staged.clone();
        }
        if digest.buckets != self.buckets_hash() {
            delta.buckets = self.facts.buckets.clone();
            delta.generations = self.facts.generations.clone();
            delta.strong_databases = self.facts.strong_databases;
        }
        if digest.access != self.facts.access.digest() {
            delta.access = self.facts.access.clone();
        }
        delta
    }

    /// Whether the sender of a digest may know something that this node doesn't.
    pub fn lacks(&self, digest: &FactsDigest) -> bool {
        let newer = |(node, version): (&NodeId, &FactVersion)| {
            let known = self.facts.nodes.get(node).map(|fact| fact.version);
            !self.is_gone(*node) && known < Some(*version)
        };
        let ring = self.facts.ring.as_ref().map(|ring| ring.version);
        let (mine, theirs) = (self.facts.change.digest(), digest.change);
        digest.ring > ring
            || digest.ring == ring && mine.previous.is_none() && theirs.previous.is_some()
            || theirs.settled > mine.settled
            || theirs.dead != mine.dead
            || digest.nodes.iter().any(newer)
            || digest.staged != self.staged_hash()
            || digest.buckets != self.buckets_hash()
            || digest.access != self.facts.access.digest()
            || digest.uses_types && !self.facts.uses_types
    }

    /// The stamp identifies a staged fact, so its content need not be hashed.
    fn staged_hash(&self) -> u64 {
        let mut hash = blake3::Hasher::new();
        for ((node, slot), fact) in &self.facts.staged {
            hash.update(&node.get().to_be_bytes());
            hash.update(&[*slot as u8]);
            hash_stamp(&mut hash, fact.at);
        }
        first_bits(&hash)
    }

    fn buckets_hash(&self) -> u64 {
        *self.buckets_hash.get_or_init(|| self.hash_buckets())
    }

    /// The stamps of its creation and last changes identify a bucket's properties.
    fn hash_buckets(&self) -> u64 {
        let mut hash = blake3::Hasher::new();
        for (bucket, fact) in &self.facts.buckets {
            let name = bucket.as_bytes();
            hash.update(&(name.len() as u64).to_be_bytes());
            hash.update(name);
            hash_stamp(&mut hash, fact.made);
            match fact.changed.common() {
                Some(changed) => hash_stamp(&mut hash, changed),
                None => fact.changed.0.iter().for_each(|&changed| hash_stamp(&mut hash, changed)),
            }
        }
        for (bucket, generation) in &self.facts.generations {
            let name = bucket.as_bytes();
            hash.update(&(name.len() as u64).to_be_bytes())
                .update(name)
                .update(&generation.0.to_be_bytes());
        }
        // Older releases leave it out.
        if self.facts.strong_databases.0 != 0 {
            hash.update(&self.facts.strong_databases.0.to_be_bytes());
        }
        first_bits(&hash)
    }
}

fn hash_stamp(hash: &mut blake3::Hasher, (stamp, node): (Stamp, NodeId)) {
    hash.update(&stamp.to_bits().to_be_bytes());
    hash.update(&node.get().to_be_bytes());
}

/// A ring from outside must belong to this cluster and must not contradict itself.
pub(super) fn check_ring(cluster: ClusterId, ring: &Ring) -> Result<(), RefusedFacts> {
    if ring.cluster != cluster {
        return Err(RefusedFacts::Foreign(ring.cluster));
    }
    let owned = |replicas: &Vec<NodeId>| {
        !replicas.is_empty() && replicas.iter().all(|node| ring.members.contains_key(node))
    };
    let complete = ring.table.len() == ring.partitions.get() as usize;
    if !complete || !ring.table.iter().all(owned) {
        return Err(RefusedFacts::BrokenRing(ring.version));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
