//! A small map keyed by node id, for per-message lookups.

use crate::identity::NodeId;

/// Up to this many nodes, a linear search is faster than a binary search.
const MAX_LINEAR: usize = 8;

/// A map backed by a vector sorted by node id.
#[derive(Clone, Debug)]
pub struct NodeMap<V>(Vec<(NodeId, V)>);

impl<V> Default for NodeMap<V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<V> NodeMap<V> {
    #[inline]
    pub fn get(&self, node: NodeId) -> Option<&V> {
        self.position(node).map(|index| &self.0[index].1)
    }

    #[inline]
    pub fn get_mut(&mut self, node: NodeId) -> Option<&mut V> {
        self.position(node).map(|index| &mut self.0[index].1)
    }

    #[inline]
    pub fn contains(&self, node: NodeId) -> bool {
        self.get(node).is_some()
    }

    pub fn insert(&mut self, node: NodeId, value: V) {
        match self.search(node) {
            Ok(index) => self.0[index].1 = value,
            Err(index) => self.0.insert(index, (node, value)),
        }
    }

    pub fn remove(&mut self, node: NodeId) -> Option<V> {
        self.search(node).ok().map(|index| self.0.remove(index).1)
    }

    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &V)> {
        self.0.iter().map(|(node, value)| (*node, value))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (NodeId, &mut V)> {
        self.0.iter_mut().map(|(node, value)| (*node, value))
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.0.iter_mut().map(|(_, value)| value)
    }

    /// Returns the node's value, inserting the default if there is none.
    #[inline]
    pub fn get_or_default(&mut self, node: NodeId) -> &mut V
    where
        V: Default,
    {
        let index = self.position(node).unwrap_or_else(|| {
            let index = self.0.partition_point(|entry| entry.0 < node);
            self.0.insert(index, (node, V::default()));
            index
        });
        &mut self.0[index].1
    }

    #[inline]
    fn position(&self, node: NodeId) -> Option<usize> {
        if self.0.len() <= MAX_LINEAR {
            self.0.iter().position(|entry| entry.0 == node)
        } else {
            self.search(node).ok()
        }
    }

    #[inline(never)]
    fn search(&self, node: NodeId) -> Result<usize, usize> {
        self.0.binary_search_by_key(&node, |entry| entry.0)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn matches_btree_map(
            steps in prop::collection::vec((0..4_u8, 0..20_u64, any::<u8>()), 0..80),
        ) {
            let (mut map, mut model) = (NodeMap::default(), BTreeMap::new());
            for (step, node, value) in steps {
                let node = NodeId::new(node);
                match step {
                    0 => prop_assert_eq!(map.remove(node), model.remove(&node)),
                    1 => prop_assert_eq!(map.get_or_default(node), model.entry(node).or_default()),
                    _ => {
                        map.insert(node, value);
                        model.insert(node, value);
                    }
                }
                for node in (0..20).map(NodeId::new) {
                    prop_assert_eq!(map.get(node), model.get(&node));
                    prop_assert_eq!(map.get_mut(node), model.get_mut(&node));
                }
            }
            prop_assert!(map.iter().eq(model.iter().map(|(node, value)| (*node, value))));
        }
    }
}
