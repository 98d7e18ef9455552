//! Tracks both the newest and the durable state of the strong keys that have unsynced writes.

use std::collections::VecDeque;

use smallvec::{SmallVec, smallvec};

use crate::collections::{KeyHasher, Table};
use crate::protocol::effect::Ticket;
use crate::replica::StoreKey;
use crate::strong::{EncodedStrong, LocalState};

/// The keys with a state that is not on disk yet.
#[derive(Clone, Debug)]
pub(in crate::replica) struct Unsynced {
    keys: Table<StoreKey, PendingStates>,
    /// The key written by each batch, oldest first.
    writes: VecDeque<(Ticket, StoreKey)>,
}

#[derive(Clone, Debug)]
struct PendingStates {
    durable: EncodedStrong,
    /// Oldest first, and never empty.
    newer: SmallVec<[(Ticket, EncodedStrong); 1]>,
}

impl PendingStates {
    fn newest(&self) -> &(Ticket, EncodedStrong) {
        self.newer.last().expect("a key is removed with its last pending state")
    }
}

impl Unsynced {
    pub(in crate::replica) const fn new(hasher: KeyHasher) -> Self {
        Self { keys: Table::with_hasher(hasher), writes: VecDeque::new() }
    }

    /// Marks all batches up to this ticket as durable.
    pub(in crate::replica) fn release(&mut self, synced: Ticket) {
        while let Some((_, store_key)) = self.writes.pop_front_if(|(ticket, _)| *ticket <= synced) {
            let pending = self.keys.get_mut(&store_key).expect("each write has a pending state");
            if pending.newer.len() > 1 {
                pending.durable = pending.newer.remove(0).1;
            } else {
                self.keys.remove(&store_key);
            }
        }
    }

    /// The unsynced batches, each with the key that it writes.
    pub(in crate::replica) fn writes(&self) -> impl Iterator<Item = &(Ticket, StoreKey)> {
        self.writes.iter()
    }

    pub(super) fn get(&self, store_key: &StoreKey) -> Option<LocalState> {
        let pending = self.keys.get(store_key)?;
        Some(LocalState { newest: pending.newest().1.clone(), durable: pending.durable.clone() })
    }

    /// The ticket of the batch with a key's newest state.
    pub(super) fn ticket(&self, store_key: &StoreKey) -> Option<Ticket> {
        Some(self.keys.get(store_key)?.newest().0)
    }

    /// Records an unsynced write of `state`. `durable` is the key's current state on disk.
    pub(super) fn insert(
        &mut self,
        store_key: &StoreKey,
        ticket: Ticket,
        state: EncodedStrong,
        durable: EncodedStrong,
    ) {
        if let Some(pending) = self.keys.get_mut(store_key) {
            pending.newer.push((ticket, state));
        } else {
            let pending = PendingStates { durable, newer: smallvec![(ticket, state)] };
            self.keys.insert(store_key.clone(), pending);
        }
        self.writes.push_back((ticket, store_key.clone()));
    }

    pub(in crate::replica) fn check_invariants(&self) {
        let states = self.keys.sorted(|_| true).into_iter().map(|(_, pending)| pending.newer.len());
        assert_eq!(states.sum::<usize>(), self.writes.len(), "each write has a pending state");
    }
}
