//! A small ordered set of nodes.

use smallvec::SmallVec;

use crate::identity::NodeId;

/// A sorted set that stores up to five nodes inline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeSet(SmallVec<[NodeId; 5]>);

impl NodeSet {
    pub fn insert(&mut self, node: NodeId) {
        match self.0.iter().position(|&other| other >= node) {
            Some(index) if self.0[index] == node => {}
            Some(index) => self.0.insert(index, node),
            None => self.0.push(node),
        }
    }

    /// Returns whether the node was in the set.
    pub fn remove(&mut self, node: NodeId) -> bool {
        self.0.iter().position(|&other| other == node).map(|index| self.0.remove(index)).is_some()
    }
}

impl std::ops::Deref for NodeSet {
    type Target = [NodeId];

    fn deref(&self) -> &[NodeId] {
        &self.0
    }
}

impl Extend<NodeId> for NodeSet {
    fn extend<I: IntoIterator<Item = NodeId>>(&mut self, nodes: I) {
        nodes.into_iter().for_each(|node| self.insert(node));
    }
}

impl FromIterator<NodeId> for NodeSet {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        let mut set = Self::default();
        set.extend(nodes);
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_sorted_and_deduplicated() {
        let mut set: NodeSet = [3, 1, 3, 2, 7, 1, 5, 6].into_iter().map(NodeId::new).collect();
        assert!(set.remove(NodeId::new(5)) && !set.remove(NodeId::new(4)));
        assert_eq!(*set, [1, 2, 3, 6, 7].map(NodeId::new));
    }
}
