//! The actor ids under which this shard mints, one for each partition and one for each hint (rule 1, actor ids).
//!
//! Each round that drops a row gives its partition a new id. A row that is written without pause is never the same on all
//! owners, so no round prunes it, and it would gain these ids for ever. Therefore a row with a long vector is *pinned* to
//! its id, which stays safe for every row that was not dropped.

use std::collections::BTreeMap;

use crate::identity::ActorId;
use crate::random::Random;
use crate::token::Token;
use crate::version::Dot;

/// The most pinned rows of a partition.
const MAX_PINS: usize = 256;

/// Draws an actor id for a place (a partition or a hint) when it is first minted there, and counts the dots. None
/// of this is stored. After a restart all ids are new, so no dot that a crash has lost is minted again.
#[derive(Clone, Debug)]
pub(crate) struct Actors<Place> {
    random: Random,
    minting: BTreeMap<Place, Minting>,
}

#[derive(Clone, Debug, Default)]
struct Minting {
    actor: Option<ActorId>,
    /// The counter of the last dot, under whichever id.
    counter: u64,
    pins: BTreeMap<Token, Pin>,
}

#[derive(Clone, Copy, Debug)]
struct Pin {
    actor: ActorId,
    /// Whether the row was written since the last rotation.
    is_used: bool,
}

impl<Place: Clone + Ord> Actors<Place> {
    pub(crate) fn new(random: Random) -> Self {
        Self { random, minting: BTreeMap::new() }
    }

    pub(crate) fn mint(&mut self, place: &Place) -> Dot {
        self.mint_for(place, None)
    }

    /// Mints a dot. A `long_row` is pinned to its id.
    pub(crate) fn mint_for(&mut self, place: &Place, long_row: Option<Token>) -> Dot {
        let Minting { actor, counter, pins } = self.minting.entry(place.clone()).or_default();
        let mut actor = *actor.get_or_insert_with(|| ActorId::new(self.random.bits()));
        if let Some(row) = long_row.filter(|row| pins.len() < MAX_PINS || pins.contains_key(row)) {
            let pin = pins.entry(row).or_insert(Pin { actor, is_used: true });
            (actor, pin.is_used) = (pin.actor, true);
        }
        *counter += 1;
        Dot { actor, counter: *counter }
    }

    /// The present actor id of a place; none if nothing was minted there yet.
    pub(crate) fn of(&self, place: &Place) -> Option<ActorId> {
        self.minting.get(place)?.actor
    }

    /// The earlier id of a place under which this row is still minted, if any.
    pub(crate) fn pinned(&self, place: &Place, row: Token) -> Option<ActorId> {
        let minting = self.minting.get(place)?;
        Some(minting.pins.get(&row)?.actor).filter(|&actor| Some(actor) != minting.actor)
    }

    /// Retires the ids of a place after a round has dropped rows. Other pinned rows keep theirs while they are written.
    pub(crate) fn rotate(&mut self, place: &Place, dropped: &[Token]) {
        let Some(Minting { actor, pins, .. }) = self.minting.get_mut(place) else { return };
        *actor = None;
        pins.retain(|row, pin| std::mem::take(&mut pin.is_used) && !dropped.contains(row));
        if pins.is_empty() {
            self.retire(place);
        }
    }

    /// Retires all actor ids of a place for good, because something minted under them was dropped, damaged or
    /// lost. The next write draws a new id.
    pub(crate) fn retire(&mut self, place: &Place) {
        self.minting.remove(place);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::token::Partition;

    #[test]
    fn dots_of_one_partition_count_up_and_ids_differ_between_partitions_and_starts() {
        let mut first = Actors::new(Random::from_seed([1; 32]));
        let a = first.mint(&Partition::new(0));
        let b = first.mint(&Partition::new(0));
        let other = first.mint(&Partition::new(1));
        assert_eq!((a.actor, a.counter + 1), (b.actor, b.counter));
        assert_ne!(a.actor, other.actor);
        let mut next_start = Actors::new(Random::from_seed([2; 32]));
        assert_ne!(next_start.mint(&Partition::new(0)).actor, a.actor);
    }

    #[test]
    fn a_long_row_keeps_its_id_until_it_is_dropped_or_idle() {
        let (mut actors, place) = (Actors::new(Random::from_seed([4; 32])), Partition::new(0));
        let [hot, idle, dropped] = [1, 2, 3].map(Token::new);
        let first = [hot, idle, dropped].map(|row| actors.mint_for(&place, Some(row)))[0];
        actors.rotate(&place, &[dropped]);
        assert_eq!(actors.mint_for(&place, Some(hot)), Dot { counter: 4, ..first });
        assert_ne!(actors.mint_for(&place, Some(dropped)).actor, first.actor);
        actors.rotate(&place, &[]);
        assert_eq!([hot, idle].map(|row| actors.pinned(&place, row)), [Some(first.actor), None]);
        actors.retire(&place);
        assert_ne!(actors.mint_for(&place, Some(hot)).actor, first.actor);
    }

    #[test]
    fn a_retired_id_never_mints_again() {
        let mut actors = Actors::new(Random::from_seed([3; 32]));
        let before = actors.mint(&Partition::new(7));
        assert_eq!(actors.of(&Partition::new(7)), Some(before.actor));
        actors.retire(&Partition::new(7));
        let after = actors.mint(&Partition::new(7));
        assert_ne!(before.actor, after.actor);
        assert_eq!(after.counter, 1);
    }
}
