//! Assigns fallbacks to the primaries of one put that can't take it (the paper, 4.6; rule 8, quorums).

use std::collections::BTreeMap;

use crate::collections::Nodes;
use crate::identity::NodeId;

/// A fallback, and the primary for which it stores the put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fallback {
    pub(super) node: NodeId,
    pub(super) owner: NodeId,
}

/// How well a fallback suits its task, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    Healthy,
    Doubted,
    Unsuitable,
}

/// Rates a fallback, given the primaries of its ring.
pub(super) trait Rate: Fn(Fallback, &[NodeId]) -> Fit {}

impl<F: Fn(Fallback, &[NodeId]) -> Fit> Rate for F {}

/// The fallbacks of one put in one ring. Each is used once, and each primary has one at a time.
#[derive(Clone, Debug)]
pub(super) struct Fallbacks {
    primaries: Nodes,
    /// Fallbacks that have not been asked, best first.
    left: Vec<NodeId>,
    /// The owner for which each fallback that was asked stores the put, if it ever accepts it.
    owners: BTreeMap<NodeId, NodeId>,
    /// For each owner, the fallback that was asked last.
    current: BTreeMap<NodeId, NodeId>,
}

impl Fallbacks {
    /// No fallback stands in yet, except the node that mints the put if it is one.
    pub(super) fn new(
        primaries: &[NodeId],
        fallbacks: Vec<NodeId>,
        minter: Option<Fallback>,
    ) -> Self {
        let mut fallbacks = Self {
            primaries: Nodes::from_slice(primaries),
            left: fallbacks,
            owners: BTreeMap::new(),
            current: BTreeMap::new(),
        };
        if let Some(minter) = minter {
            fallbacks.appoint(minter);
        }
        fallbacks
    }

    fn appoint(&mut self, Fallback { node, owner }: Fallback) {
        self.owners.insert(node, owner);
        self.current.insert(owner, node);
    }

    /// The next fallback for `node`, which is a primary or stands in for one, and the owner for which it is
    /// to store the state. `None` if another fallback stands in already, or no suitable one is left.
    pub(super) fn next_for(&mut self, node: NodeId, rate: impl Rate) -> Option<Fallback> {
        if self.left.is_empty() {
            return None;
        }
        let is_primary = self.primaries.contains(&node);
        let owner = if is_primary { node } else { self.owner_of(node)? };
        if self.current.get(&owner).is_some_and(|&current| current != node) {
            return None;
        }
        let rated = self.left.iter().map(|&node| rate(Fallback { node, owner }, &self.primaries));
        let (_, next) = rated.zip(0..).filter(|(fit, _)| *fit != Fit::Unsuitable).min()?;
        let next = Fallback { node: self.left.remove(next), owner };
        self.appoint(next);
        Some(next)
    }

    /// The primary for which a node was asked to stand in, even if another fallback has taken its place.
    /// `None` for primaries.
    pub(super) fn owner_of(&self, fallback: NodeId) -> Option<NodeId> {
        self.owners.get(&fallback).copied()
    }

    pub(super) fn primaries(&self) -> &[NodeId] {
        &self.primaries
    }

    /// Whether there are fallbacks that have not been asked.
    pub(super) fn any_left(&self) -> bool {
        !self.left.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes<const N: usize>(ids: [u64; N]) -> [NodeId; N] {
        ids.map(NodeId::new)
    }

    fn all(_: Fallback, _: &[NodeId]) -> Fit {
        Fit::Healthy
    }

    fn doubting(node: NodeId) -> impl Rate {
        move |fallback: Fallback, _: &[NodeId]| {
            if fallback.node == node { Fit::Doubted } else { Fit::Healthy }
        }
    }

    #[test]
    fn an_unsuitable_fallback_is_kept_for_later() {
        let [p1, p2, f1] = nodes([1, 2, 11]);
        let mut fallbacks = Fallbacks::new(&[p1, p2], vec![f1], None);
        assert_eq!(fallbacks.next_for(p2, |_: Fallback, _: &[NodeId]| Fit::Unsuitable), None);
        assert_eq!(fallbacks.next_for(p2, all), Some(Fallback { node: f1, owner: p2 }));
    }

    #[test]
    fn each_primary_has_one_fallback_and_each_fallback_one_owner() {
        let [p1, p2, p3, f1, f2, f3] = nodes([1, 2, 3, 11, 12, 13]);
        let mut fallbacks = Fallbacks::new(&[p1, p2, p3], vec![f1, f2, f3], None);
        assert_eq!(fallbacks.next_for(p3, all), Some(Fallback { node: f1, owner: p3 }));
        assert_eq!(fallbacks.next_for(p3, all), None, "it has one");
        assert_eq!(fallbacks.next_for(p2, all), Some(Fallback { node: f2, owner: p2 }));
        assert_eq!(
            fallbacks.next_for(f1, all),
            Some(Fallback { node: f3, owner: p3 }),
            "its fallback has failed too"
        );
        assert_eq!(fallbacks.next_for(f2, all), None, "none is left");
        assert!(!fallbacks.any_left());
    }

    #[test]
    fn a_fallback_keeps_its_owner_when_another_one_takes_its_place() {
        let [p1, p2, f1, f2, f3] = nodes([1, 2, 11, 12, 13]);
        let mut fallbacks = Fallbacks::new(&[p1, p2], vec![f1, f2, f3], None);
        assert_eq!(fallbacks.next_for(p2, all), Some(Fallback { node: f1, owner: p2 }));
        assert_eq!(fallbacks.next_for(f1, all), Some(Fallback { node: f2, owner: p2 }));
        assert_eq!(fallbacks.owner_of(f1), Some(p2), "it may take the hint yet");
        assert_eq!(fallbacks.next_for(f1, all), None, "f2 is asked already");
        assert_eq!(fallbacks.next_for(p2, all), None, "and so for the primary itself");
        assert_eq!(fallbacks.next_for(f3, all), None, "nobody has asked it");
    }

    #[test]
    fn one_that_is_not_healthy_is_used_last() {
        let [p1, p2, f1, f2] = nodes([1, 2, 11, 12]);
        let mut fallbacks = Fallbacks::new(&[p1, p2], vec![f1, f2], None);
        assert_eq!(fallbacks.next_for(p2, doubting(f1)), Some(Fallback { node: f2, owner: p2 }));
        assert_eq!(fallbacks.next_for(f2, doubting(f1)), Some(Fallback { node: f1, owner: p2 }));
        assert!(!fallbacks.any_left());
    }

    #[test]
    fn the_minting_node_stands_in_for_its_owner_from_the_start() {
        let [p1, p2, f1, f2] = nodes([1, 2, 11, 12]);
        let mut fallbacks =
            Fallbacks::new(&[p1, p2], vec![f2], Some(Fallback { node: f1, owner: p1 }));
        assert_eq!(fallbacks.next_for(p1, all), None);
        assert_eq!(fallbacks.next_for(p2, all), Some(Fallback { node: f2, owner: p2 }));
    }
}
