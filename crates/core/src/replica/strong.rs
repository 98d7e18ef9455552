//! What a replica has of strong keys ([`crate::strong`]): the newest state of each, and the one that is on disk.

use std::collections::{BTreeMap, VecDeque};

use super::{Cause, Replica, StoreKey, Unreadable};
use crate::object::{ObjectKey, StrongState};
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::message::EncodedState;
use crate::protocol::store::ReadStore;
use crate::strong::Held;

/// The keys with a state that is not on disk yet.
#[derive(Clone, Debug, Default)]
pub(super) struct Unsynced {
    keys: BTreeMap<StoreKey, Pending>,
    /// Which key each batch wrote, oldest first.
    written: VecDeque<(Ticket, StoreKey)>,
}

#[derive(Clone, Debug)]
struct Pending {
    durable: StrongState,
    newer: VecDeque<(Ticket, StrongState)>,
}

impl Unsynced {
    /// All batches up to this ticket are on disk.
    pub(super) fn release(&mut self, synced: Ticket) {
        while let Some((_, at)) = self.written.pop_front_if(|(ticket, _)| *ticket <= synced) {
            let Some(pending) = self.keys.get_mut(&at) else { continue };
            while let Some((_, state)) = pending.newer.pop_front_if(|(of, _)| *of <= synced) {
                pending.durable = state;
            }
            if pending.newer.is_empty() {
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
        let at = StoreKey::of(key);
        if let Some(Pending { durable, newer }) = self.unsynced_strong.keys.get(&at)
            && let Some((_, newest)) = newer.back()
        {
            return Ok(Held { newest: newest.clone(), durable: durable.clone() });
        }
        if self.buffer.get(at.as_bytes()).is_some() {
            // It was refilled or collected a moment ago, and a crash may take that back.
            return Err(Unreadable("its newest state is not on disk yet".to_owned()));
        }
        let newest = match self.read(key, store, out)? {
            Some(state) => strong_state(&state)?,
            None => StrongState::default(),
        };
        Ok(Held { durable: newest.clone(), newest })
    }

    /// Writes the state of a strong key. Returns the batch that contains it.
    pub fn write_strong(
        &mut self,
        key: &ObjectKey,
        (state, held): (&StrongState, Held),
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Ticket, Unreadable> {
        let at = StoreKey::of(key);
        let before = self.before_replacing(&at, key, store, out)?;
        let encoded = EncodedState::from_bytes(state.encode());
        let after = Some((&encoded, &state.as_object()));
        let is_same = held.newest.version == state.version && held.newest.content == state.content;
        let cause = if is_same { Cause::Upkeep } else { Cause::Changed };
        let ticket = self.write_state(at.clone(), key, &before, after, cause, out);
        let first = Pending { durable: held.durable, newer: VecDeque::new() };
        let pending = self.unsynced_strong.keys.entry(at.clone()).or_insert(first);
        pending.newer.push_back((ticket, state.clone()));
        self.unsynced_strong.written.push_back((ticket, at));
        Ok(ticket)
    }

    /// The batch that contains the newest state of a strong key; none if that is on disk.
    pub fn strong_ticket(&self, key: &ObjectKey) -> Option<Ticket> {
        let pending = self.unsynced_strong.keys.get(&StoreKey::of(key))?;
        pending.newer.back().map(|(ticket, _)| *ticket)
    }
}

/// The state of a strong key. A legacy object is the first state of its key.
fn strong_state(encoded: &EncodedState) -> Result<StrongState, Unreadable> {
    if encoded.is_strong() {
        return StrongState::decode(encoded.as_bytes()).map_err(Unreadable::because);
    }
    encoded.decode().map(StrongState::of_legacy).map_err(Unreadable::because)
}
