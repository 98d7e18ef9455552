//! The client's view of the ring: each key's nodes and their addresses. A stale topology only costs an extra
//! hop, since any node can coordinate any request.

use std::collections::{BTreeMap, BTreeSet};

use stator_core::identity::NodeId;
use stator_core::object::{BucketName, ObjectKey};
use stator_core::ring::{Ring, RingVersion};
use stator_wire::client::{NodeAddresses, RingSnapshot};

/// A snapshot of the cluster, as reported by one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Topology {
    ring: Option<Ring>,
    nodes: BTreeMap<NodeId, NodeAddresses>,
    suspected: BTreeSet<NodeId>,
    replicas: BTreeMap<BucketName, u8>,
}

/// A key's preference list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Preference {
    /// The key's primaries, in order.
    pub(crate) primaries: Vec<NodeId>,
    /// The key's fallbacks, then all other nodes.
    pub(crate) others: Vec<NodeId>,
}

impl From<RingSnapshot> for Topology {
    fn from(snapshot: RingSnapshot) -> Self {
        let RingSnapshot { ring, nodes, suspected, replicas } = snapshot;
        Self { ring, nodes, suspected, replicas }
    }
}

impl Topology {
    /// The ring's version, or 0 without a ring.
    pub(crate) fn version(&self) -> RingVersion {
        self.ring.as_ref().map_or(RingVersion::NONE, |ring| ring.version)
    }

    /// The native address of a node.
    pub(crate) fn address(&self, node: NodeId) -> Option<&str> {
        self.nodes.get(&node).map(|addresses| addresses.native.as_str())
    }

    /// All nodes with their addresses.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (NodeId, &NodeAddresses)> {
        self.nodes.iter().map(|(node, addresses)| (*node, addresses))
    }

    /// Whether the reporting node suspects that `node` is down.
    pub(crate) fn suspects(&self, node: NodeId) -> bool {
        self.suspected.contains(&node)
    }

    /// Whether the reporting node suspects any of its peers.
    pub(crate) fn has_suspects(&self) -> bool {
        !self.suspected.is_empty()
    }

    /// Returns the preference list for `key`.
    pub(crate) fn preference(&self, key: &ObjectKey) -> Preference {
        let is_known = |node: &NodeId| self.nodes.contains_key(node);
        let Some(ring) = &self.ring else {
            return Preference {
                primaries: Vec::new(),
                others: self.nodes.keys().copied().collect(),
            };
        };
        let partition = ring.partition_of(key.token());
        let n = self.replicas.get(key.bucket()).copied().unwrap_or(ring.replicas);
        // A node sends only the part of the ring that lies in its region.
        let region = ring.regions[0].id;
        let primaries: Vec<NodeId> =
            ring.primaries(region, partition, n).iter().copied().filter(is_known).collect();
        let mut others = ring.fallbacks(region, partition, n).to_vec();
        others.extend(self.nodes.keys().copied());
        let mut seen: BTreeSet<NodeId> = primaries.iter().copied().collect();
        others.retain(|node| is_known(node) && seen.insert(*node));
        Preference { primaries, others }
    }
}

#[cfg(test)]
impl Topology {
    pub(crate) fn with_suspect(mut self, node: NodeId) -> Self {
        self.suspected.insert(node);
        self
    }
}

#[cfg(test)]
pub(crate) mod tests;
