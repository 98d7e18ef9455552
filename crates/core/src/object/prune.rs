//! Pruning of version vectors: removes entries of actors that no longer mint (rule 13, collection).

use std::collections::BTreeSet;

use super::state::ObjectState;
use crate::identity::ActorId;

impl ObjectState {
    /// Whether pruning would remove anything if only `live` may still mint.
    pub fn has_prunable(&self, live: Option<ActorId>) -> bool {
        let is_needed = |actor| live == Some(actor) || self.actors().any(|other| other == actor);
        self.vector.entries().iter().any(|&(actor, _)| !is_needed(actor))
    }

    /// Removes the vector entries of actors that are not `live` and minted none of the siblings. Only safe
    /// when every replica has exactly this state and no older one is in flight (rule 13).
    #[must_use]
    pub fn pruned(mut self, live: &BTreeSet<ActorId>) -> Self {
        let sibling_actors: BTreeSet<ActorId> = self.actors().collect();
        self.vector.retain(|actor| live.contains(&actor) || sibling_actors.contains(&actor));
        self
    }

    /// The actors that minted the siblings and entries.
    fn actors(&self) -> impl Iterator<Item = ActorId> {
        let entries = self.entries.iter().map(|entry| entry.dot.actor);
        self.siblings.iter().map(|sibling| sibling.dot.actor).chain(entries)
    }
}
