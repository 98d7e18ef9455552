//! Pure functions that compare two trees from the root down, and determine which objects to transfer.

use std::collections::BTreeMap;

use crate::merkle::{BranchSet, FAN_OUT, LeafIndex, Tree, TreeSum};
use crate::protocol::message::LeafItem;
use crate::token::Token;

/// The branches whose sums differ. `None` if the peer did not send one sum for each.
pub(super) fn differing_branches(ours: &Tree, theirs: &[TreeSum]) -> Option<BranchSet> {
    if theirs.len() != FAN_OUT {
        return None;
    }
    let mut differing = BranchSet::default();
    for (branch, ours) in ours.branches().iter().enumerate() {
        if *ours != theirs[branch] {
            differing.insert(branch);
        }
    }
    Some(differing)
}

/// The leaves of these branches whose sums differ. `None` if the peer did not send one sum for each.
pub(super) fn differing_leaves(
    ours: &Tree,
    branches: BranchSet,
    theirs: &[TreeSum],
) -> Option<Vec<LeafIndex>> {
    if theirs.len() != branches.iter().count() * FAN_OUT {
        return None;
    }
    let leaves = branches.iter().flat_map(|branch| branch * FAN_OUT..(branch + 1) * FAN_OUT);
    let leaves = leaves.filter_map(|leaf| LeafIndex::new(leaf as u16));
    Some(
        leaves
            .zip(theirs)
            .filter(|(leaf, theirs)| ours.leaf(*leaf) != **theirs)
            .map(|(leaf, _)| leaf)
            .collect(),
    )
}

/// A token whose objects must be pulled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pull {
    /// The peer's sum for these objects.
    pub(super) their_sum: u64,
    /// Whether this node has any object with that token.
    pub(super) exists_locally: bool,
}

/// The differences found in a batch of leaves.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Differences {
    /// Tokens whose objects are missing or different locally.
    pub(super) pull: BTreeMap<Token, Pull>,
    /// Tokens whose objects the peer is missing.
    pub(super) push: Vec<Token>,
}

impl Differences {
    /// Converts the differences for a handover: pushes every local object that differs, and pulls nothing.
    pub(super) fn into_push_only(mut self) -> Self {
        let on_both_sides =
            self.pull.iter().filter(|(_, pull)| pull.exists_locally).map(|(token, _)| *token);
        self.push.extend(on_both_sides);
        Self { pull: BTreeMap::new(), push: self.push }
    }
}

pub(super) fn differences(ours: &[LeafItem], theirs: &[LeafItem]) -> Differences {
    let ours: BTreeMap<Token, u64> = ours.iter().map(|item| (item.token, item.sum)).collect();
    let theirs: BTreeMap<Token, u64> = theirs.iter().map(|item| (item.token, item.sum)).collect();
    let push = ours.keys().copied().filter(|token| !theirs.contains_key(token)).collect();
    let differing = theirs.into_iter().filter(|(token, sum)| ours.get(token) != Some(sum));
    let pull = differing.map(|(token, their_sum)| {
        let exists_locally = ours.contains_key(&token);
        (token, Pull { their_sum, exists_locally })
    });
    Differences { pull: pull.collect(), push }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(token: u128, sum: u64) -> LeafItem {
        LeafItem { token: Token::new(token), sum }
    }

    fn leaf(index: u16) -> LeafIndex {
        LeafIndex::new(index).expect("a leaf")
    }

    #[test]
    fn pushes_local_only_items_and_pulls_others() {
        let diff = differences(
            &[item(1, 1), item(2, 2), item(3, 3)],
            &[item(2, 2), item(3, 33), item(4, 4)],
        );
        let divergent = Pull { their_sum: 33, exists_locally: true };
        let remote_only = Pull { their_sum: 4, exists_locally: false };
        let pull = BTreeMap::from([(Token::new(3), divergent), (Token::new(4), remote_only)]);
        assert_eq!(diff.pull, pull);
        assert_eq!(diff.push, [Token::new(1)]);
    }

    #[test]
    fn finds_changed_leaf_via_branch() {
        let (mut ours, theirs) = (Tree::empty(), Tree::empty());
        ours.replace(leaf(70), TreeSum::default(), TreeSum::from_bits(7));
        let branches = differing_branches(&ours, &theirs.branches()).expect("one for each");
        assert_eq!(branches.iter().collect::<Vec<_>>(), [1]);
        let leaves = differing_leaves(&ours, branches, &theirs.leaves_of(1));
        assert_eq!(leaves, Some(vec![leaf(70)]));
    }

    #[test]
    fn rejects_responses_of_wrong_length() {
        let ours = Tree::empty();
        assert_eq!(differing_branches(&ours, &[TreeSum::default(); 63]), None);
        assert_eq!(differing_leaves(&ours, BranchSet(0b11), &[TreeSum::default(); 64]), None);
    }
}
