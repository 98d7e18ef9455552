//! Mints puts and commands into hints when no primary is reachable (safety rules 1 and 2).

use super::{Hint, HintKey, HintWriter, Hints};
use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::object::{ObjectKey, ObjectState};
use crate::protocol::effect::Effect;
use crate::protocol::observe::Observation;
use crate::replica::{
    CommandWrite, CommandWrites, MintError, MintedCommands, MintedWrite, OpenRow, RowStore, Stamps,
    Unreadable, Waiter, Write,
};
use crate::time::Stamp;
use crate::token::Partition;
use crate::version::Dot;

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
        let key = write.key;
        let wall = writer.wall;
        let mut rows = HintRows { hints: self, owner, partition: write.partition, writer };
        let (existing, current) = rows.load(key)?;
        write.check_siblings(&current)?;
        let next_dot = &mut || rows.next_dot(key, false);
        let (state, dot, context) = write.apply(current, next_dot, wall, stamps)?;
        let encoded = rows.put(key, existing.as_ref(), &state, Some(dot));
        writer.commits.wait(writer.commits.last(), waiter);
        let versions = state.count_visible(wall).if_multiple();
        Ok(MintedWrite { dot: Some(dot), encoded, context, versions })
    }

    /// Mints commands into the hints for `owner`, one for each row. The caller joins the writes into one batch.
    pub(crate) fn mint_commands(
        &mut self,
        owner: NodeId,
        writes: &CommandWrites<'_>,
        commands: Vec<CommandWrite>,
        stamps: &mut Stamps,
        writer: &mut HintWriter<'_>,
    ) -> MintedCommands {
        let mut rows = HintRows { hints: self, owner, partition: writes.partition, writer };
        writes.mint(commands, &mut rows, stamps)
    }
}

/// The hints for one owner.
struct HintRows<'a, 'w> {
    hints: &'a mut Hints,
    owner: NodeId,
    partition: Partition,
    writer: &'a mut HintWriter<'w>,
}

impl HintRows<'_, '_> {
    fn put(
        &mut self,
        key: &ObjectKey,
        existing: Option<&Hint>,
        state: &ObjectState,
        dot: Option<Dot>,
    ) -> EncodedState {
        if let Some(dot) = dot {
            let siblings = state.siblings().len() as u32;
            let observation = Observation::Minted { key: key.clone(), dot, siblings };
            self.writer.out.push(Effect::Observe(observation));
        }
        let encoded = EncodedState::from_state(state);
        let stored_at = existing.map_or(self.writer.wall, |existing| existing.stored_at);
        let hint = Hint { owner: self.owner, key: key.clone(), state: encoded.clone(), stored_at };
        self.hints.put(HintKey::new(self.owner, key), self.partition, hint, existing, self.writer);
        encoded
    }
}

impl RowStore for HintRows<'_, '_> {
    type Stored = Option<Hint>;

    /// Returns the owner's hint, and the merge of all hints for the row.
    fn load(&mut self, key: &ObjectKey) -> Result<(Option<Hint>, ObjectState), MintError> {
        let store = self.writer.store;
        let merged = self.hints.read(key, store).map_err(MintError::Unreadable)?;
        let current = merged.map_or_else(|| Ok(ObjectState::default()), |merged| merged.decode());
        let current =
            current.map_err(|error| MintError::Unreadable(Unreadable::from_error(error)))?;
        let existing = self.hints.stored.get(&HintKey::new(self.owner, key), store);
        let existing = existing.map_err(MintError::Unreadable)?;
        if existing.is_none() && self.hints.is_full(&EncodedState::from_state(&current)) {
            return Err(MintError::HintsFull);
        }
        Ok((existing, current))
    }

    fn next_dot(&mut self, key: &ObjectKey, _is_long: bool) -> Dot {
        self.hints.actors.mint(&HintKey::new(self.owner, key))
    }

    /// A fallback takes no part in collection rounds.
    fn was_removed_after(&self, _key: &ObjectKey, _stamp: Stamp) -> bool {
        false
    }

    fn store(&mut self, key: &ObjectKey, row: OpenRow<Option<Hint>>) -> EncodedState {
        self.put(key, row.stored.as_ref(), &row.state, row.dot)
    }
}
