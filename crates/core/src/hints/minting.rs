//! Mints puts into hints when no primary is reachable (safety rules 1 and 2).

use super::{Hint, HintKey, HintWriter, Hints};
use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::object::ObjectState;
use crate::protocol::effect::Effect;
use crate::protocol::observe::Observation;
use crate::replica::{MintError, MintedWrite, Stamps, Unreadable, Waiter, Write};

impl Hints {
    /// Mints a put into the hint for `owner`, after reading all hints for the object. `waiter` is notified
    /// when the result is on disk.
    pub fn mint(
        &mut self,
        owner: NodeId,
        write: Write<'_>,
        waiter: Waiter,
        stamps: &mut Stamps,
        writer: &mut HintWriter<'_>,
    ) -> Result<MintedWrite, MintError> {
        let hint_key = HintKey::new(owner, write.key);
        let merged = self.read(write.key, writer.store).map_err(MintError::Unreadable)?;
        let current = merged.map_or_else(|| Ok(ObjectState::default()), |merged| merged.decode());
        let current =
            current.map_err(|error| MintError::Unreadable(Unreadable::from_error(error)))?;
        let existing = self.stored.get(&hint_key, writer.store).map_err(MintError::Unreadable)?;
        write.check_siblings(&current)?;
        if existing.is_none() && self.is_full(&EncodedState::from_state(&current)) {
            return Err(MintError::HintsFull);
        }
        let (key, partition) = (write.key.clone(), write.partition);
        let (state, dot, context) =
            write.apply(current, &mut || self.actors.mint(&hint_key), writer.wall, stamps)?;
        let siblings = state.siblings().len() as u32;
        let observation = Observation::Minted { key: key.clone(), dot, siblings };
        writer.out.push(Effect::Observe(observation));
        let encoded = EncodedState::from_state(&state);
        let versions = state.count_visible(writer.wall).if_multiple();
        let stored_at = existing.as_ref().map_or(writer.wall, |existing| existing.stored_at);
        let hint = Hint { owner, key, state: encoded.clone(), stored_at };
        let ticket = self.put(hint_key, partition, hint, existing.as_ref(), writer);
        writer.commits.wait(ticket, waiter);
        Ok(MintedWrite { dot: Some(dot), encoded, context, versions })
    }
}
