//! Storage of strong keys ([`crate::strong`]).

mod unsynced;

pub(super) use unsynced::Unsynced;

use super::{NewState, Replica, Unreadable, WriteCause};
use crate::object::ObjectKey;
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::store::ReadStore;
use crate::strong::{EncodedStrong, LocalState};

impl Replica {
    /// Reads a strong key's newest and durable states. Fails if they are temporarily or permanently unknown.
    pub fn read_strong(
        &mut self,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<LocalState, Unreadable> {
        let store_key = key.store_key();
        if let Some(state) = self.unsynced_strong.get(store_key) {
            return Ok(state);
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
        self.unsynced_strong.insert(store_key, ticket, state.clone(), current.durable);
        Ok(ticket)
    }

    /// The ticket of the batch with a strong key's newest state; `None` if that state is on disk.
    pub fn strong_ticket(&self, key: &ObjectKey) -> Option<Ticket> {
        self.unsynced_strong.ticket(key.store_key())
    }
}
