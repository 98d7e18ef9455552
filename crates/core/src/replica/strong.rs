//! What a replica has of strong keys ([`crate::strong`]): the newest state of each, and the one that is on disk.

use std::collections::VecDeque;

use smallvec::{SmallVec, smallvec};

use super::{After, Cause, Replica, StoreKey, Unreadable};
use crate::collections::Table;
use crate::object::ObjectKey;
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::store::ReadStore;
use crate::strong::{EncodedStrong, Held};

/// The keys with a state that is not on disk yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Unsynced {
    keys: Table<StoreKey, Pending>,
    /// Which key each batch wrote, oldest first.
    written: VecDeque<(Ticket, StoreKey)>,
}

#[derive(Clone, Debug)]
struct Pending {
    durable: EncodedStrong,
    /// Oldest first, and never empty.
    newer: SmallVec<[(Ticket, EncodedStrong); 1]>,
}

impl Unsynced {
    /// All batches up to this ticket are on disk.
    pub(super) fn release(&mut self, synced: Ticket) {
        while let Some((_, at)) = self.written.pop_front_if(|(ticket, _)| *ticket <= synced) {
            let Some(pending) = self.keys.get_mut(&at) else { continue };
            if pending.newer.len() > 1 {
                pending.durable = pending.newer.remove(0).1;
            } else {
                self.keys.remove(&at);
            }
        }
    }
}

impl Replica {
    /// What this replica has of a strong key. An error if it can't tell, or can't tell yet.
    pub fn strong(
        &mut self,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Held, Unreadable> {
        let at = key.store_key();
        if let Some(Pending { durable, newer }) = self.unsynced_strong.keys.get(at)
            && let Some((_, newest)) = newer.last()
        {
            return Ok(Held { newest: newest.clone(), durable: durable.clone() });
        }
        if self.buffer.get(at.as_bytes()).is_some() {
            // It was refilled or collected a moment ago, and a crash may take that back.
            return Err(Unreadable("its newest state is not on disk yet".to_owned()));
        }
        let newest = match self.read(key, store, out)? {
            Some(state) => EncodedStrong::new(state).map_err(Unreadable::because)?,
            None => EncodedStrong::default(),
        };
        Ok(Held { durable: newest.clone(), newest })
    }

    /// Writes the state of a strong key. Returns the batch that contains it.
    pub fn write_strong(
        &mut self,
        key: &ObjectKey,
        (state, held): (&EncodedStrong, Held),
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Ticket, Unreadable> {
        let at = key.store_key();
        let encoded = state.encoded();
        let object = match encoded.manifest() {
            Some(_) => None,
            None => Some(Box::new(encoded.decode().map_err(Unreadable::because)?)),
        };
        let before = self.before_replacing(at, key, store, out)?;
        let cause = if held.newest.shows_the_same(state) { Cause::Upkeep } else { Cause::Changed };
        let ticket = self.write_state(
            key,
            &before,
            Some(After { encoded, decoded: object.as_deref() }),
            cause,
            out,
        );
        let written = (ticket, state.clone());
        if let Some(pending) = self.unsynced_strong.keys.get_mut(at) {
            pending.newer.push(written);
        } else {
            let first = Pending { durable: held.durable, newer: smallvec![written] };
            self.unsynced_strong.keys.insert(at.clone(), first);
        }
        self.unsynced_strong.written.push_back((ticket, at.clone()));
        Ok(ticket)
    }

    /// The batch that contains the newest state of a strong key; none if that is on disk.
    pub fn strong_ticket(&self, key: &ObjectKey) -> Option<Ticket> {
        let pending = self.unsynced_strong.keys.get(key.store_key())?;
        pending.newer.last().map(|(ticket, _)| *ticket)
    }
}
