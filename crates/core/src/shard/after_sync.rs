//! Holds back responses that promise durability until their batch is on disk.

use crate::protocol::effect::{Effect, Effects, Ticket};

/// Effects that each wait for a batch to sync.
#[derive(Clone, Debug, Default)]
pub(super) struct AfterSync {
    effects: Vec<(Ticket, Effect)>,
}

impl AfterSync {
    pub(super) fn push(&mut self, ticket: Ticket, effect: Effect) {
        self.effects.push((ticket, effect));
    }

    /// Emits the effects of all batches up to `synced`, in the order in which they were added.
    #[inline]
    pub(super) fn release(&mut self, synced: Ticket, out: &mut Effects) {
        for (_, effect) in self.effects.extract_if(.., |(ticket, _)| *ticket <= synced) {
            out.push(effect);
        }
    }
}
