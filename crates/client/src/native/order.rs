//! Ranks the nodes for a key: primaries before all others, and fast nodes before slow ones. Writes prefer the
//! node that served the key's last read, because it has the version that was read and the next read is then
//! likely to see the write (section 5 of the paper).

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;

use parking_lot::Mutex;
use stator_core::identity::NodeId;
use stator_core::token::Token;

use super::latency::Latencies;
use super::pool::Pool;
use super::topology::{Preference, Topology};

/// The number of keys whose last reader is cached. On a collision, the new key wins.
const READER_SLOTS: usize = 4096;

/// Which nodes coordinate requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Coordinators {
    /// The key's replicas, fastest first.
    #[default]
    Replicas,
    /// A random node, like a load balancer that is unaware of the ring would pick.
    Anyone,
}

/// The token of a key, and the node that answered the key's last read.
type ReaderSlot = Option<(Token, NodeId)>;

/// A cache of the node that served each key's last read.
#[derive(Debug)]
pub(crate) struct Readers(Mutex<Box<[ReaderSlot]>>);

impl Default for Readers {
    fn default() -> Self {
        Self(Mutex::new(vec![None; READER_SLOTS].into()))
    }
}

impl Readers {
    /// Records which node was the first to answer a read.
    pub(crate) fn record(&self, token: Token, node: NodeId) {
        self.0.lock()[slot_index(token)] = Some((token, node));
    }

    /// The node that answered the last read of a key.
    pub(crate) fn get(&self, token: Token) -> Option<NodeId> {
        self.0.lock()[slot_index(token)]
            .filter(|(cached, _)| *cached == token)
            .map(|(_, node)| node)
    }
}

fn slot_index(token: Token) -> usize {
    token.get() as usize % READER_SLOTS
}

/// Ranks nodes by health and latency.
pub(crate) struct Ranker<'a> {
    pub(crate) topology: &'a Topology,
    pub(crate) pool: &'a Pool,
    pub(crate) latencies: &'a Latencies,
}

impl Ranker<'_> {
    /// Ranks a key's nodes, best first. `first` moves to the front if it is a primary and isn't suspect.
    pub(crate) fn order(&self, preference: Preference, first: Option<NodeId>) -> Vec<NodeId> {
        let Preference { mut primaries, mut others } = preference;
        primaries.sort_by(|a, b| self.cost(*a).total_cmp(&self.cost(*b)));
        let first = first.and_then(|first| primaries.iter().position(|node| *node == first));
        if let Some(index) = first
            && !self.is_suspect(primaries[index])
        {
            primaries[..=index].rotate_right(1);
        }
        others.sort_by_key(|node| self.is_suspect(*node));
        primaries.extend(others);
        primaries
    }

    /// All nodes in random order, with suspect ones last.
    pub(crate) fn shuffled(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.topology.nodes().map(|(node, _)| node).collect();
        let hasher = RandomState::new();
        nodes.sort_by_cached_key(|node| (self.is_suspect(*node), hasher.hash_one(node.get())));
        nodes
    }

    fn is_suspect(&self, node: NodeId) -> bool {
        self.topology.suspects(node) || self.pool.is_backing_off(node)
    }

    /// The node's latency cost, plus a penalty that ranks suspect nodes last.
    fn cost(&self, node: NodeId) -> f64 {
        let penalty = if self.is_suspect(node) { 1e6 } else { 0.0 };
        penalty + self.latencies.cost(node)
    }
}

#[cfg(test)]
mod tests;
