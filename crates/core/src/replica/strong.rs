//! Storage of strong keys ([`crate::strong`]). Tracks both the newest and the durable state of each key.

use std::collections::VecDeque;

use smallvec::{SmallVec, smallvec};

use super::{NewState, Replica, StoreKey, Unreadable, WriteCause};
use crate::collections::Table;
use crate::object::ObjectKey;
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::store::ReadStore;
use crate::strong::{EncodedStrong, LocalState};

/// The keys with a state that is not on disk yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Unsynced {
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

impl Unsynced {
    /// Marks all batches up to this ticket as durable.
    pub(super) fn release(&mut self, synced: Ticket) {
        while let Some((_, store_key)) = self.writes.pop_front_if(|(ticket, _)| *ticket <= synced) {
            let Some(pending) = self.keys.get_mut(&store_key) else { continue };
            if pending.newer.len() > 1 {
                pending.durable = pending.newer.remove(0).1;
            } else {
                self.keys.remove(&store_key);
            }
        }
    }
}

impl Replica {
    /// Reads a strong key's newest and durable states. Fails if they are unknown, permanently or for now.
    pub fn read_strong(
        &mut self,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<LocalState, Unreadable> {
        let store_key = key.store_key();
        if let Some(PendingStates { durable, newer }) = self.unsynced_strong.keys.get(store_key)
            && let Some((_, newest)) = newer.last()
        {
            return Ok(LocalState { newest: newest.clone(), durable: durable.clone() });
        }
        if self.buffer.get(store_key.as_bytes()).is_some() {
            // The key was just refilled or collected, which a crash could still undo.
            return Err(Unreadable("its newest state is not on disk yet".to_owned()));
        }
        let newest = match self.read(key, store, out)? {
            Some(state) => EncodedStrong::new(state).map_err(Unreadable::from_error)?,
            None => EncodedStrong::default(),
        };
        Ok(LocalState { durable: newest.clone(), newest })
    }

    /// Writes the state of a strong key, and returns the batch's ticket.
    pub fn write_strong(
        &mut self,
        key: &ObjectKey,
        state: &EncodedStrong,
        current: LocalState,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Ticket, Unreadable> {
        let store_key = key.store_key();
        let encoded = state.encoded();
        let object = match encoded.manifest() {
            Some(_) => None,
            None => Some(Box::new(encoded.decode().map_err(Unreadable::from_error)?)),
        };
        let before = self.load_for_replace(store_key, key, store, out)?;
        let cause = if current.newest.is_visibly_equal(state) {
            WriteCause::Maintenance
        } else {
            WriteCause::Changed
        };
        let ticket = self.write_state(
            key,
            &before,
            Some(NewState { encoded, decoded: object.as_deref() }),
            cause,
            out,
        );
        let entry = (ticket, state.clone());
        if let Some(pending) = self.unsynced_strong.keys.get_mut(store_key) {
            pending.newer.push(entry);
        } else {
            let pending = PendingStates { durable: current.durable, newer: smallvec![entry] };
            self.unsynced_strong.keys.insert(store_key.clone(), pending);
        }
        self.unsynced_strong.writes.push_back((ticket, store_key.clone()));
        Ok(ticket)
    }

    /// The ticket of the batch with a strong key's newest state; `None` if that state is on disk.
    pub fn strong_ticket(&self, key: &ObjectKey) -> Option<Ticket> {
        let pending = self.unsynced_strong.keys.get(key.store_key())?;
        pending.newer.last().map(|(ticket, _)| *ticket)
    }
}
