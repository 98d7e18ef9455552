//! Mints a put into a hint, because no primary can be reached (rules 1 and 2).

use super::{Hint, HintKey, HintWriter, Hints};
use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::object::ObjectState;
use crate::protocol::effect::Effect;
use crate::protocol::observe::Observation;
use crate::replica::{MintError, Minted, Stamps, Unreadable, Waiter, Write};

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
    ) -> Result<Minted, MintError> {
        let at = HintKey::of(owner, write.key);
        let known = self.read(write.key, writer.store).map_err(MintError::Unreadable)?;
        let current = known.map_or_else(|| Ok(ObjectState::default()), |known| known.decode());
        let current = current.map_err(|error| MintError::Unreadable(Unreadable::because(error)))?;
        let held = self.stored.get(&at, writer.store).map_err(MintError::Unreadable)?;
        write.check_siblings(&current)?;
        if held.is_none() && self.is_full(&EncodedState::of(&current)) {
            return Err(MintError::HintsFull);
        }
        let (key, partition) = (write.key.clone(), write.partition);
        let (state, dot, context) =
            write.apply(current, &mut || self.actors.mint(&at), writer.wall, stamps)?;
        let siblings = state.siblings().len() as u32;
        let minted = Observation::Minted { key: key.clone(), dot, siblings };
        writer.out.push(Effect::Observe(minted));
        let encoded = EncodedState::of(&state);
        let versions = state.count_shown(writer.wall).several();
        let stored = held.as_ref().map_or(writer.wall, |held| held.stored);
        let hint = Hint { owner, key, state: encoded.clone(), stored };
        let ticket = self.put(at, partition, hint, held.as_ref(), writer);
        writer.commits.wait(ticket, waiter);
        Ok(Minted { dot, encoded, context, versions })
    }
}
