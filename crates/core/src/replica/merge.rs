//! Merges a state that another replica has sent (rule 5, merging).

use super::read::{OldState, decode_or_default};
use super::{NewState, Replica, Unreadable, Waiter, WriteCause};
use crate::encoded::{EncodedState, Manifest};
use crate::lifecycle::InactiveReason;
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
        self.merge_with(key, theirs, OnDamage::Overwrite, waiter, store, out)
    }

    /// Like [`Self::merge`], for a state that no client waits for. It may be older than an unreadable row, so it is
    /// refused while the disk's error may still pass.
    pub fn repair(
        &mut self,
        key: &ObjectKey,
        theirs: &EncodedState,
        waiter: Waiter,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Durability, MergeError> {
        self.merge_with(key, theirs, OnDamage::AwaitReread, waiter, store, out)
    }

    /// Like [`Self::merge`], for one of a command's rows. The caller waits for the batch of all.
    pub(crate) fn merge_row(
        &mut self,
        key: &ObjectKey,
        theirs: &EncodedState,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<(), MergeError> {
        self.merge_state(key, theirs, OnDamage::Overwrite, store, out).map(drop)
    }

    fn merge_with(
        &mut self,
        key: &ObjectKey,
        theirs: &EncodedState,
        on_damage: OnDamage,
        waiter: Waiter,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Durability, MergeError> {
        let Some(ticket) = self.merge_state(key, theirs, on_damage, store, out)? else {
            return Ok(Durability::OnDisk);
        };
        self.commits.wait(ticket, waiter);
        Ok(Durability::Pending)
    }

    /// Merges a state. Returns the ticket of the batch that writes the result; `None` if it is already on
    /// disk.
    pub(super) fn merge_state(
        &mut self,
        key: &ObjectKey,
        theirs: &EncodedState,
        on_damage: OnDamage,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<Ticket>, MergeError> {
        match self.lifecycles.check(key) {
            Ok(()) => {}
            Err(InactiveReason::Dropped) => return Ok(None),
            Err(_) => {
                return Err(MergeError::Unreadable(Unreadable(
                    "its bucket is closed here".to_owned(),
                )));
            }
        }
        let store_key = key.store_key();
        let supersedes = theirs.manifest().and_then(|manifest| manifest.supersedes);
        let mut preloaded = None;
        if supersedes.is_some() && !key.bucket().is_strong() {
            let before = self
                .load_for_replace(store_key, key, store, out)
                .map_err(MergeError::Unreadable)?;
            if before.known_digest() == supersedes {
                // Common case: this replica has the writer's previous state, so the result is the writer's
                // new state.
                out.push(Effect::Observe(Observation::Merged { key: key.clone(), siblings: 1 }));
                let after = Some(NewState { encoded: theirs, decoded: None });
                return Ok(Some(self.write_state(key, &before, after, WriteCause::Changed, out)));
            }
            preloaded = Some(before).filter(|before| !matches!(before, OldState::Replaced(_)));
        }
        self.merge_decoded(key, theirs, preloaded, on_damage, store, out)
    }

    /// Merges by decoding `theirs`. `preloaded` is this replica's state, if it has already been read.
    fn merge_decoded(
        &mut self,
        key: &ObjectKey,
        theirs: &EncodedState,
        preloaded: Option<OldState>,
        on_damage: OnDamage,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<Ticket>, MergeError> {
        let their_state = theirs.decode().map_err(|_| MergeError::Undecodable)?;
        let store_key = key.store_key();
        if key.bucket().is_strong() {
            return self.replace_older(key, theirs, &their_state, on_damage, store, out);
        }
        let mut before = match preloaded {
            Some(before) => before,
            None => {
                self.load_for_write(store_key, key, store, out).map_err(MergeError::Unreadable)?
            }
        };
        let mut outcome = merge_outcome(&before, theirs, &their_state)?;
        if outcome == MergeOutcome::NeedsFullState {
            before = self
                .load_full_for_write(store_key, key, store, out)
                .map_err(MergeError::Unreadable)?;
            outcome = self::merge_outcome(&before, theirs, &their_state)?;
        }
        let (encoded, state) = match outcome {
            MergeOutcome::Ours | MergeOutcome::NeedsFullState => {
                return Ok(self.buffer.ticket(store_key.as_bytes()));
            }
            MergeOutcome::Theirs => (theirs.clone(), their_state),
            MergeOutcome::Both(encoded, state) => {
                let manifest = Manifest::new(key, &encoded, state.count_distinct_values());
                (encoded.with_manifest(manifest), state)
            }
        };
        self.check_may_overwrite(key, on_damage)?;
        let siblings = state.siblings().len() as u32;
        out.push(Effect::Observe(Observation::Merged { key: key.clone(), siblings }));
        let cause = if matches!(before, OldState::Absent) {
            WriteCause::Copied
        } else {
            WriteCause::Changed
        };
        Ok(Some(self.write_state(key, &before, Some(NewState::new(&encoded, &state)), cause, out)))
    }

    /// Adopts a strong key's state if its ballot is higher than the local one. Only a replica that has lost
    /// its data may do so ([`crate::strong`]).
    fn replace_older(
        &mut self,
        key: &ObjectKey,
        theirs: &EncodedState,
        their_state: &ObjectState,
        on_damage: OnDamage,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<Option<Ticket>, MergeError> {
        let store_key = key.store_key();
        let before =
            self.load_full_for_write(store_key, key, store, out).map_err(MergeError::Unreadable)?;
        let OldState::State(ours) = &before else {
            self.check_may_overwrite(key, on_damage)?;
            return Ok(Some(self.write_state(
                key,
                &before,
                Some(NewState::new(theirs, their_state)),
                WriteCause::Copied,
                out,
            )));
        };
        let newest = ours.merge(theirs).map_err(|_| MergeError::Undecodable)?;
        if newest == *ours {
            return Ok(self.buffer.ticket(store_key.as_bytes()));
        }
        self.check_may_overwrite(key, on_damage)?;
        let state = newest.decode().map_err(|_| MergeError::Undecodable)?;
        Ok(Some(self.write_state(
            key,
            &before,
            Some(NewState::new(&newest, &state)),
            WriteCause::Changed,
            out,
        )))
    }

    fn check_may_overwrite(&self, key: &ObjectKey, on_damage: OnDamage) -> Result<(), MergeError> {
        if on_damage == OnDamage::AwaitReread && self.quarantine.may_be_intact(key.store_key()) {
            return Err(MergeError::Unreadable(Unreadable("it is quarantined".to_owned())));
        }
        Ok(())
    }
}

/// How a merge treats a quarantined row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnDamage {
    Overwrite,
    AwaitReread,
}

/// Whether a state is on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    OnDisk,
    /// The state is not on disk yet. The waiter will be notified.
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
enum MergeOutcome {
    /// This replica's state does not change.
    Ours,
    /// The received state replaces this replica's.
    Theirs,
    /// The result differs from both.
    Both(EncodedState, ObjectState),
    /// The versions are inconclusive, so the full state must be read.
    NeedsFullState,
}

fn merge_outcome(
    before: &OldState,
    theirs: &EncodedState,
    their_state: &ObjectState,
) -> Result<MergeOutcome, MergeError> {
    match before {
        OldState::Absent | OldState::Unknown => Ok(MergeOutcome::Theirs),
        OldState::State(ours) if ours == theirs => Ok(MergeOutcome::Ours),
        OldState::State(ours) => {
            let state = decode_or_default(before)
                .map_err(MergeError::Unreadable)?
                .merge(their_state.clone());
            let encoded = EncodedState::from_state(&state);
            Ok(if encoded == *ours {
                MergeOutcome::Ours
            } else if encoded == *theirs {
                MergeOutcome::Theirs
            } else {
                MergeOutcome::Both(encoded, state)
            })
        }
        OldState::Replaced(_) => Ok(MergeOutcome::NeedsFullState),
        OldState::Cached(cached) => {
            let ours = &cached.versions;
            Ok(match (ours.supersedes(their_state), their_state.supersedes(ours)) {
                // Equal versions with different sizes mean that one side was stripped.
                (true, true) if cached.summary.len != theirs.as_bytes().len() as u64 => {
                    MergeOutcome::NeedsFullState
                }
                (true, _) => MergeOutcome::Ours,
                (false, true) => MergeOutcome::Theirs,
                (false, false) => MergeOutcome::NeedsFullState,
            })
        }
    }
}

#[cfg(test)]
mod tests;
