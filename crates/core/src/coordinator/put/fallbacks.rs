//! Assigns fallbacks to the unavailable primaries of a put (the paper, 4.6; rule 8, quorums).

use crate::collections::Nodes;
use crate::identity::NodeId;

/// A fallback, and the primary for which it stores the put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fallback {
    pub(super) node: NodeId,
    pub(super) owner: NodeId,
}

/// A fallback's suitability, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Suitability {
    Healthy,
    Suspected,
    Unsuitable,
}

/// Rates a fallback, given the primaries of its ring.
pub(super) trait RateFallback: Fn(Fallback, &[NodeId]) -> Suitability {}

impl<F: Fn(Fallback, &[NodeId]) -> Suitability> RateFallback for F {}

/// A put's fallbacks in one ring. Each fallback is assigned at most once, and a primary has at most one
/// fallback at a time.
#[derive(Clone, Debug)]
pub(super) struct Fallbacks {
    primaries: Nodes,
    /// Unassigned fallbacks, in order of preference.
    unassigned: Vec<NodeId>,
    /// The contacted fallbacks, oldest first, whether or not they have accepted the hint.
    assigned: Vec<Fallback>,
}

impl Fallbacks {
    /// Starts with no assignments, except for the minting node if it is a fallback.
    pub(super) fn new(
        primaries: &[NodeId],
        fallbacks: Vec<NodeId>,
        minter: Option<Fallback>,
    ) -> Self {
        let assigned = minter.map_or_else(Vec::new, |minter| vec![minter]);
        Self { primaries: Nodes::from_slice(primaries), unassigned: fallbacks, assigned }
    }

    /// Assigns the next fallback for `node`, which is a primary or a primary's fallback. Returns `None` if
    /// another fallback is already assigned, or no suitable one remains.
    pub(super) fn assign_next(
        &mut self,
        node: NodeId,
        rate: impl RateFallback,
    ) -> Option<Fallback> {
        if self.unassigned.is_empty() {
            return None;
        }
        let is_primary = self.primaries.contains(&node);
        let owner = if is_primary { node } else { self.owner_of(node)? };
        let current = self.assigned.iter().rfind(|assigned| assigned.owner == owner);
        if current.is_some_and(|current| current.node != node) {
            return None;
        }
        let ratings =
            self.unassigned.iter().map(|&node| rate(Fallback { node, owner }, &self.primaries));
        let (_, index) =
            ratings.zip(0..).filter(|(rating, _)| *rating != Suitability::Unsuitable).min()?;
        let next = Fallback { node: self.unassigned.remove(index), owner };
        self.assigned.push(next);
        Some(next)
    }

    /// The primary to which a fallback was assigned, even if it has since been replaced. `None` for
    /// primaries.
    pub(super) fn owner_of(&self, fallback: NodeId) -> Option<NodeId> {
        Some(self.assigned.iter().rfind(|assigned| assigned.node == fallback)?.owner)
    }

    pub(super) fn primaries(&self) -> &[NodeId] {
        &self.primaries
    }

    /// Whether any fallback is still unassigned.
    pub(super) fn has_unassigned(&self) -> bool {
        !self.unassigned.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes<const N: usize>(ids: [u64; N]) -> [NodeId; N] {
        ids.map(NodeId::new)
    }

    fn all_healthy(_: Fallback, _: &[NodeId]) -> Suitability {
        Suitability::Healthy
    }

    fn suspecting(node: NodeId) -> impl RateFallback {
        move |fallback: Fallback, _: &[NodeId]| {
            if fallback.node == node { Suitability::Suspected } else { Suitability::Healthy }
        }
    }

    #[test]
    fn unsuitable_fallback_stays_available() {
        let [p1, p2, f1] = nodes([1, 2, 11]);
        let mut fallbacks = Fallbacks::new(&[p1, p2], vec![f1], None);
        assert_eq!(
            fallbacks.assign_next(p2, |_: Fallback, _: &[NodeId]| Suitability::Unsuitable),
            None
        );
        assert_eq!(fallbacks.assign_next(p2, all_healthy), Some(Fallback { node: f1, owner: p2 }));
    }

    #[test]
    fn fallbacks_are_assigned_one_to_one() {
        let [p1, p2, p3, f1, f2, f3] = nodes([1, 2, 3, 11, 12, 13]);
        let mut fallbacks = Fallbacks::new(&[p1, p2, p3], vec![f1, f2, f3], None);
        assert_eq!(fallbacks.assign_next(p3, all_healthy), Some(Fallback { node: f1, owner: p3 }));
        assert_eq!(fallbacks.assign_next(p3, all_healthy), None, "p3 already has a fallback");
        assert_eq!(fallbacks.assign_next(p2, all_healthy), Some(Fallback { node: f2, owner: p2 }));
        assert_eq!(
            fallbacks.assign_next(f1, all_healthy),
            Some(Fallback { node: f3, owner: p3 }),
            "its fallback has failed too"
        );
        assert_eq!(fallbacks.assign_next(f2, all_healthy), None, "none is left");
        assert!(!fallbacks.has_unassigned());
    }

    #[test]
    fn replaced_fallback_keeps_its_owner() {
        let [p1, p2, f1, f2, f3] = nodes([1, 2, 11, 12, 13]);
        let mut fallbacks = Fallbacks::new(&[p1, p2], vec![f1, f2, f3], None);
        assert_eq!(fallbacks.assign_next(p2, all_healthy), Some(Fallback { node: f1, owner: p2 }));
        assert_eq!(fallbacks.assign_next(f1, all_healthy), Some(Fallback { node: f2, owner: p2 }));
        assert_eq!(fallbacks.owner_of(f1), Some(p2), "f1 may still accept the hint");
        assert_eq!(fallbacks.assign_next(f1, all_healthy), None, "f2 is already assigned");
        assert_eq!(fallbacks.assign_next(p2, all_healthy), None, "p2 already has a fallback");
        assert_eq!(fallbacks.assign_next(f3, all_healthy), None, "f3 was never assigned");
    }

    #[test]
    fn suspected_fallback_is_used_last() {
        let [p1, p2, f1, f2] = nodes([1, 2, 11, 12]);
        let mut fallbacks = Fallbacks::new(&[p1, p2], vec![f1, f2], None);
        assert_eq!(
            fallbacks.assign_next(p2, suspecting(f1)),
            Some(Fallback { node: f2, owner: p2 })
        );
        assert_eq!(
            fallbacks.assign_next(f2, suspecting(f1)),
            Some(Fallback { node: f1, owner: p2 })
        );
        assert!(!fallbacks.has_unassigned());
    }

    #[test]
    fn minting_fallback_is_preassigned() {
        let [p1, p2, f1, f2] = nodes([1, 2, 11, 12]);
        let mut fallbacks =
            Fallbacks::new(&[p1, p2], vec![f2], Some(Fallback { node: f1, owner: p1 }));
        assert_eq!(fallbacks.assign_next(p1, all_healthy), None);
        assert_eq!(fallbacks.assign_next(p2, all_healthy), Some(Fallback { node: f2, owner: p2 }));
    }
}
