//! Tracks the versions that collection rounds have permanently removed. Once a round drops or prunes a state,
//! no version that the state supersedes may reappear on any disk (rule 13, collection).

use std::collections::{BTreeMap, BTreeSet};

use stator_core::object::ObjectState;
use stator_core::protocol::collect::CollectRound;
use stator_core::version::Dot;

#[derive(Clone, Debug, Default)]
pub(crate) struct PurgedVersions {
    minted: BTreeSet<Dot>,
    purged: BTreeMap<Dot, CollectRound>,
}

impl PurgedVersions {
    /// Records a minted version.
    pub(crate) fn record_mint(&mut self, dot: Dot) {
        self.minted.insert(dot);
    }

    /// Records that a round has dropped or pruned this state with the agreement of all owners. This purges
    /// every version that the state covers but doesn't contain. Returns the newly purged versions.
    pub(crate) fn record_collection(
        &mut self,
        state: &ObjectState,
        round: CollectRound,
    ) -> Vec<Dot> {
        let is_sibling = |dot: Dot| state.siblings().iter().any(|sibling| sibling.dot == dot);
        let covered = self.minted.iter().copied().filter(|&dot| state.vector().covers(dot));
        let newly_purged: Vec<Dot> = covered.filter(|&dot| !is_sibling(dot)).collect();
        for &dot in &newly_purged {
            self.minted.remove(&dot);
            self.purged.insert(dot, round);
        }
        newly_purged
    }

    /// Whether no version of the key has been purged.
    pub(crate) fn is_empty(&self) -> bool {
        self.purged.is_empty()
    }

    /// Finds a version in `state` that was purged in round `until` or earlier.
    pub(crate) fn find_in(
        &self,
        state: &ObjectState,
        until: CollectRound,
    ) -> Option<(Dot, CollectRound)> {
        let dots = state.siblings().iter().map(|sibling| sibling.dot);
        let purged = dots.filter_map(|dot| Some((dot, *self.purged.get(&dot)?)));
        purged.filter(|(_, round)| *round <= until).min_by_key(|(_, round)| *round)
    }
}

#[cfg(test)]
mod tests {
    use stator_core::identity::ActorId;
    use stator_core::object::context::Context;
    use stator_core::object::{ConflictRule, Content, Sibling};
    use stator_core::time::Stamp;

    use super::*;

    const fn dot(counter: u64) -> Dot {
        Dot { actor: ActorId::new(1), counter }
    }

    /// Applies a delete that supersedes all of `state`.
    fn with_tombstone(mut state: ObjectState, counter: u64) -> ObjectState {
        let (dot, content) = (dot(counter), Content::Tombstone);
        let sibling = Sibling::new(dot, Stamp::default(), content);
        state.write(ConflictRule::Siblings, &Context::from_state(&state), sibling);
        state
    }

    #[test]
    fn collection_purges_only_superseded_versions() {
        let mut purged = PurgedVersions::default();
        (1..=3).for_each(|counter| purged.record_mint(dot(counter)));
        let (first, second) = (
            with_tombstone(ObjectState::default(), 1),
            with_tombstone(with_tombstone(ObjectState::default(), 1), 2),
        );
        assert_eq!(purged.record_collection(&second, CollectRound(7)), [dot(1)]);
        assert_eq!(purged.record_collection(&second, CollectRound(8)), [], "it is gone already");
        assert_eq!(purged.find_in(&first, CollectRound(7)), Some((dot(1), CollectRound(7))));
        assert_eq!(purged.find_in(&first, CollectRound(6)), None, "it was not gone by then");
        assert_eq!(purged.find_in(&second, CollectRound(7)), None, "a tombstone may come back");
    }
}
