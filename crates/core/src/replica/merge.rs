//! Merges a state that another replica has sent (rule 5, merging).

use super::read::decoded;
use super::trees::Before;
use super::{After, Cause, Replica, Unreadable, Waiter};
use crate::encoded::EncodedState;
use crate::lifecycle::Inactive;
use crate::object::{ObjectKey, ObjectState};
use crate::protocol::effect::{Effect, Effects, Ticket};
use crate::protocol::observe::Observation;
use crate::protocol::store::ReadStore;

impl Replica {
    /// Merges a state that another replica has sent (rule 5), and writes the result. Returns whether the
    /// result is already on disk. If not, `waiter` is notified when it is.
    pub fn merge(
        &mut self,
        key: &ObjectKey,
        theirs: &EncodedState,
        waiter: Waiter,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Durability, MergeError> {
        let Some(ticket) = self.merge_in(key, theirs, store, out)? else {
            return Ok(Durability::OnDisk);
        };
        self.commits.wait(ticket, waiter);
        Ok(Durability::Pending)
    }

    /// Merges a state. Returns the batch that writes the result; none if it is already on disk.
    pub(super) fn merge_in(
        &mut self,
        key: &ObjectKey,
        theirs: &EncodedState,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<Ticket>, MergeError> {
        match self.lifecycles.check(key) {
            Ok(()) => {}
            Err(Inactive::Dropped) => return Ok(None),
            Err(_) => {
                return Err(MergeError::Unreadable(Unreadable(
                    "its bucket is closed here".to_owned(),
                )));
            }
        }
        let at = key.store_key();
        let supersedes = theirs.manifest().and_then(|manifest| manifest.supersedes);
        let mut known = None;
        if supersedes.is_some() && !key.bucket().is_strong() {
            let before =
                self.before_replacing(at, key, store, out).map_err(MergeError::Unreadable)?;
            if before.known_digest() == supersedes {
                // This replica has what the writer had, as is usual, so the result is the writer's state.
                out.push(Effect::Observe(Observation::Merged { key: key.clone(), siblings: 1 }));
                let after = Some(After { encoded: theirs, decoded: None });
                return Ok(Some(self.write_state(key, &before, after, Cause::Changed, out)));
            }
            known = Some(before).filter(|before| !matches!(before, Before::Replaced(_)));
        }
        self.merge_decoded(key, theirs, known, store, out)
    }

    /// `known` is this replica's state, if that was read already.
    fn merge_decoded(
        &mut self,
        key: &ObjectKey,
        theirs: &EncodedState,
        known: Option<Before>,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<Ticket>, MergeError> {
        let their_state = theirs.decode().map_err(|_| MergeError::Undecodable)?;
        let at = key.store_key();
        if key.bucket().is_strong() {
            return self.replace_older(key, (theirs, &their_state), store, out);
        }
        let mut before = match known {
            Some(before) => before,
            None => self.before_write(at, key, store, out).map_err(MergeError::Unreadable)?,
        };
        let mut merged = merged(&before, theirs, &their_state)?;
        if merged == Merged::Unclear {
            before =
                self.whole_before_write(at, key, store, out).map_err(MergeError::Unreadable)?;
            merged = self::merged(&before, theirs, &their_state)?;
        }
        let (encoded, state) = match merged {
            Merged::Ours | Merged::Unclear => return Ok(self.buffer.ticket(at.as_bytes())),
            Merged::Theirs => (theirs.clone(), their_state),
            Merged::Both(encoded, state) => (encoded, state),
        };
        let siblings = state.siblings().len() as u32;
        out.push(Effect::Observe(Observation::Merged { key: key.clone(), siblings }));
        let cause = if matches!(before, Before::Nothing) { Cause::Copied } else { Cause::Changed };
        Ok(Some(self.write_state(key, &before, Some(After::of(&encoded, &state)), cause, out)))
    }
}

impl Replica {
    /// Takes a state of a strong key if its ballot is higher than that of this replica's own. Only a replica that
    /// has lost its data may do so ([`crate::strong`]).
    fn replace_older(
        &mut self,
        key: &ObjectKey,
        (theirs, their_state): (&EncodedState, &ObjectState),
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<Ticket>, MergeError> {
        let at = key.store_key();
        let before =
            self.whole_before_write(at, key, store, out).map_err(MergeError::Unreadable)?;
        let Before::State(ours) = &before else {
            return Ok(Some(self.write_state(
                key,
                &before,
                Some(After::of(theirs, their_state)),
                Cause::Copied,
                out,
            )));
        };
        let newest = ours.merge(theirs).map_err(|_| MergeError::Undecodable)?;
        if newest == *ours {
            return Ok(self.buffer.ticket(at.as_bytes()));
        }
        let state = newest.decode().map_err(|_| MergeError::Undecodable)?;
        Ok(Some(self.write_state(
            key,
            &before,
            Some(After::of(&newest, &state)),
            Cause::Changed,
            out,
        )))
    }
}

/// Whether a state is on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    OnDisk,
    /// Not yet. The waiter will be notified.
    Pending,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MergeError {
    /// The received bytes are not a state.
    Undecodable,
    /// This replica's own state can't be read.
    Unreadable(Unreadable),
}

/// The result of merging two states (rule 5).
#[derive(Debug, PartialEq, Eq)]
enum Merged {
    /// This replica's state does not change.
    Ours,
    /// The received state replaces this replica's.
    Theirs,
    /// The result differs from both.
    Both(EncodedState, ObjectState),
    /// The versions alone do not decide it: the whole state must be read.
    Unclear,
}

fn merged(
    before: &Before,
    theirs: &EncodedState,
    their_state: &ObjectState,
) -> Result<Merged, MergeError> {
    match before {
        Before::Nothing | Before::Unknown => Ok(Merged::Theirs),
        Before::State(ours) if ours == theirs => Ok(Merged::Ours),
        Before::State(ours) => {
            let state = decoded(before).map_err(MergeError::Unreadable)?.merge(their_state.clone());
            let encoded = EncodedState::of(&state);
            Ok(if encoded == *ours { Merged::Ours } else { Merged::Both(encoded, state) })
        }
        Before::Replaced(_) => Ok(Merged::Unclear),
        Before::Cached(cached) => {
            let ours = &cached.versions;
            Ok(match (ours.supersedes(their_state), their_state.supersedes(ours)) {
                // With the same versions, only one side can have been stripped.
                (true, true) if cached.summary.len != theirs.as_bytes().len() as u64 => {
                    Merged::Unclear
                }
                (true, _) => Merged::Ours,
                (false, true) => Merged::Theirs,
                (false, false) => Merged::Unclear,
            })
        }
    }
}

#[cfg(test)]
mod tests;
