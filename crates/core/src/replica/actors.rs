//! The actor ids under which this shard mints, one for each partition and one for each hint (rule 1, actor ids).
//!
//! A partition gets a new id whenever a collection round drops one of its rows. A continuously written row is
//! never identical on all owners, so it is never pruned and would accumulate these ids forever. A row with a
//! long version vector is therefore *pinned* to its id, which is safe as long as that row is not dropped.

use std::collections::BTreeMap;

use crate::identity::ActorId;
use crate::random::Random;
use crate::token::Token;
use crate::version::Dot;

/// Maximum number of pinned rows per partition.
const MAX_PINS: usize = 256;

/// Generates an actor id for each scope (a partition or a hint) on its first write, and numbers its dots.
/// Nothing is persisted: all ids are new after a restart, so a dot lost in a crash is never minted again.
#[derive(Clone, Debug)]
pub(crate) struct Actors<Scope> {
    random: Random,
    scopes: BTreeMap<Scope, ActorState>,
}

#[derive(Clone, Debug, Default)]
struct ActorState {
    actor: Option<ActorId>,
    /// The counter of the last dot, shared by all of the scope's ids.
    counter: u64,
    pins: BTreeMap<Token, Pin>,
}

#[derive(Clone, Copy, Debug)]
struct Pin {
    actor: ActorId,
    /// Whether the row was written since the last rotation.
    is_used: bool,
}

impl<Scope: Clone + Ord> Actors<Scope> {
    pub(crate) fn new(random: Random) -> Self {
        Self { random, scopes: BTreeMap::new() }
    }

    pub(crate) fn mint(&mut self, scope: &Scope) -> Dot {
        self.mint_for(scope, None)
    }

    /// Mints a dot. If `long_row` identifies a row with a long version vector, pins that row to its actor id.
    pub(crate) fn mint_for(&mut self, scope: &Scope, long_row: Option<Token>) -> Dot {
        let ActorState { actor, counter, pins } = self.scopes.entry(scope.clone()).or_default();
        let mut actor = *actor.get_or_insert_with(|| ActorId::new(self.random.bits()));
        if let Some(row) = long_row.filter(|row| pins.len() < MAX_PINS || pins.contains_key(row)) {
            let pin = pins.entry(row).or_insert(Pin { actor, is_used: true });
            (actor, pin.is_used) = (pin.actor, true);
        }
        *counter += 1;
        Dot { actor, counter: *counter }
    }

    /// The current actor id of a scope; `None` if it has minted nothing yet.
    pub(crate) fn get(&self, scope: &Scope) -> Option<ActorId> {
        self.scopes.get(scope)?.actor
    }

    /// The earlier id to which this row is pinned, if any.
    pub(crate) fn pinned(&self, scope: &Scope, row: Token) -> Option<ActorId> {
        let state = self.scopes.get(scope)?;
        Some(state.pins.get(&row)?.actor).filter(|&actor| Some(actor) != state.actor)
    }

    /// Retires a scope's ids after a round has dropped rows. Surviving rows stay pinned as long as they keep
    /// being written.
    pub(crate) fn rotate(&mut self, scope: &Scope, dropped: &[Token]) {
        let Some(ActorState { actor, pins, .. }) = self.scopes.get_mut(scope) else { return };
        *actor = None;
        pins.retain(|row, pin| std::mem::take(&mut pin.is_used) && !dropped.contains(row));
        if pins.is_empty() {
            self.retire(scope);
        }
    }

    /// Permanently retires all of a scope's actor ids, because data minted under them was dropped, damaged or
    /// lost. The next write generates a new id.
    pub(crate) fn retire(&mut self, scope: &Scope) {
        self.scopes.remove(scope);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::token::Partition;

    #[test]
    fn actor_ids_are_unique_per_partition_and_boot() {
        let mut actors = Actors::new(Random::from_seed([1; 32]));
        let a = actors.mint(&Partition::new(0));
        let b = actors.mint(&Partition::new(0));
        let other = actors.mint(&Partition::new(1));
        assert_eq!((a.actor, a.counter + 1), (b.actor, b.counter));
        assert_ne!(a.actor, other.actor);
        let mut restarted = Actors::new(Random::from_seed([2; 32]));
        assert_ne!(restarted.mint(&Partition::new(0)).actor, a.actor);
    }

    #[test]
    fn pinned_row_keeps_id_until_dropped_or_idle() {
        let (mut actors, scope) = (Actors::new(Random::from_seed([4; 32])), Partition::new(0));
        let [hot, idle, dropped] = [1, 2, 3].map(Token::new);
        let first = [hot, idle, dropped].map(|row| actors.mint_for(&scope, Some(row)))[0];
        actors.rotate(&scope, &[dropped]);
        assert_eq!(actors.mint_for(&scope, Some(hot)), Dot { counter: 4, ..first });
        assert_ne!(actors.mint_for(&scope, Some(dropped)).actor, first.actor);
        actors.rotate(&scope, &[]);
        assert_eq!([hot, idle].map(|row| actors.pinned(&scope, row)), [Some(first.actor), None]);
        actors.retire(&scope);
        assert_ne!(actors.mint_for(&scope, Some(hot)).actor, first.actor);
    }

    #[test]
    fn retired_id_is_not_reused() {
        let mut actors = Actors::new(Random::from_seed([3; 32]));
        let before = actors.mint(&Partition::new(7));
        assert_eq!(actors.get(&Partition::new(7)), Some(before.actor));
        actors.retire(&Partition::new(7));
        let after = actors.mint(&Partition::new(7));
        assert_ne!(before.actor, after.actor);
        assert_eq!(after.counter, 1);
    }
}
