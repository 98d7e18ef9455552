//! Versions that collection rounds have superseded for good. A state that a round drops or prunes stands
//! for everything that its vector covers, and no disk may have any of that again (rule 13, collection).

use std::collections::{BTreeMap, BTreeSet};

use stator_core::object::ObjectState;
use stator_core::protocol::collect::CollectRound;
use stator_core::version::Dot;

#[derive(Clone, Debug, Default)]
pub(crate) struct Gone {
    minted: BTreeSet<Dot>,
    gone: BTreeMap<Dot, CollectRound>,
}

impl Gone {
    /// Records a minted version.
    pub(crate) fn minted(&mut self, dot: Dot) {
        self.minted.insert(dot);
    }

    /// Records that a round has dropped or pruned this state, to which all owners had agreed: everything
    /// that it has seen and does not have is gone. Returns the versions that were not gone before.
    pub(crate) fn collected(&mut self, state: &ObjectState, round: CollectRound) -> Vec<Dot> {
        let holds = |dot: Dot| state.siblings().iter().any(|sibling| sibling.dot == dot);
        let seen = self.minted.iter().copied().filter(|&dot| state.vector().covers(dot));
        let new: Vec<Dot> = seen.filter(|&dot| !holds(dot)).collect();
        for &dot in &new {
            self.minted.remove(&dot);
            self.gone.insert(dot, round);
        }
        new
    }

    /// Whether no version of the key is gone.
    pub(crate) fn is_empty(&self) -> bool {
        self.gone.is_empty()
    }

    /// A version in this state that a round up to `until` had removed.
    pub(crate) fn held_by(
        &self,
        state: &ObjectState,
        until: CollectRound,
    ) -> Option<(Dot, CollectRound)> {
        let dots = state.siblings().iter().map(|sibling| sibling.dot);
        let gone = dots.filter_map(|dot| Some((dot, *self.gone.get(&dot)?)));
        gone.filter(|(_, round)| *round <= until).min_by_key(|(_, round)| *round)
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

    /// `before` with a delete that covers all of it.
    fn deleted(mut before: ObjectState, counter: u64) -> ObjectState {
        let (dot, content) = (dot(counter), Content::Tombstone);
        let sibling = Sibling { dot, stamp: Stamp::default(), content };
        before.write(ConflictRule::Siblings, &Context::from_state(&before), sibling);
        before
    }

    #[test]
    fn what_a_collected_state_had_seen_is_gone_and_what_it_held_is_not() {
        let mut gone = Gone::default();
        (1..=3).for_each(|counter| gone.minted(dot(counter)));
        let (first, both) =
            (deleted(ObjectState::default(), 1), deleted(deleted(ObjectState::default(), 1), 2));
        assert_eq!(gone.collected(&both, CollectRound(7)), [dot(1)]);
        assert_eq!(gone.collected(&both, CollectRound(8)), [], "it is gone already");
        assert_eq!(gone.held_by(&first, CollectRound(7)), Some((dot(1), CollectRound(7))));
        assert_eq!(gone.held_by(&first, CollectRound(6)), None, "it was not gone by then");
        assert_eq!(gone.held_by(&both, CollectRound(7)), None, "a tombstone may come back");
    }
}
