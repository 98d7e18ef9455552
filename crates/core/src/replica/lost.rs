//! Lost objects: those that are set aside in a partition without another owner, so that nobody can heal them (rule 19,
//! lost data).
//!
//! A request that depends on a lost value fails and says why. A put or a delete that doesn't depend on it replaces it.

use std::collections::BTreeSet;

use super::{After, Cause, Replica, StoreKey, Unreadable};
use crate::encoded::EncodedState;
use crate::object::{BucketName, Content, ObjectKey, StrongState};
use crate::protocol::effect::Effects;
use crate::protocol::request::ListRequest;
use crate::protocol::store::{KeyRange, ReadStore};
use crate::strong::{Change, Condition, Work, Write};
use crate::token::{Partition, Token};

const LOST_VALUE: &str = "its value was lost on disk, and there is no other replica: replace or delete it without a \
    condition, or stop the node and run `stator accept-loss` to drop all lost objects";
const LOST_MEMBER: &str = "a member was lost on disk, and there is no other replica: replace or delete the whole \
    object, or stop the node and run `stator accept-loss` to drop all lost objects";
const LOST_KEY: &str = "the listing would lack an object that was lost on disk, and there is no other replica: \
    replace or delete the objects that the node's log names, or stop the node and run `stator accept-loss` to drop them";

impl Replica {
    /// Sets the partitions that have no other owner.
    pub fn set_sole(&mut self, partitions: BTreeSet<Partition>) {
        self.sole = partitions;
    }

    pub fn is_lost(&self, key: &ObjectKey) -> bool {
        !self.quarantine.is_empty()
            && self.trees.place_of(key).is_some_and(|(partition, _)| self.sole.contains(&partition))
            && self.quarantine.holds(key.store_key())
    }

    /// Fails if an object is lost.
    pub fn check_not_lost(&self, key: &ObjectKey) -> Result<(), Unreadable> {
        if !self.is_lost(key) {
            return Ok(());
        }
        Err(Unreadable(if key.is_member() { LOST_MEMBER } else { LOST_VALUE }.to_owned()))
    }

    /// Fails if a listing would lack a lost object or member.
    pub fn check_listing(&self, request: &ListRequest) -> Result<(), Unreadable> {
        if self.quarantine.is_empty() || !self.sole.contains(&request.partition) {
            return Ok(());
        }
        let (lacks, why) = if let Some(members) = &request.members {
            let token = Token::of(request.bucket.as_bytes(), members.key.as_bytes());
            (self.quarantine.holds_any_in(&members_at(token)), LOST_MEMBER)
        } else {
            let mut lost = self.set_aside_in(request.partition);
            (lost.any(|at| may_be_key_of(at, &request.bucket)), LOST_KEY)
        };
        if lacks { Err(Unreadable(why.to_owned())) } else { Ok(()) }
    }

    /// Drops the lost members of an object whose members were all deleted.
    pub(super) fn drop_lost_members(&mut self, head: &ObjectKey, out: &mut Effects) {
        let lost: Vec<StoreKey> =
            self.quarantine.within(&members_at(head.token())).cloned().collect();
        for at in lost {
            self.discard(&at, out);
        }
    }

    /// Prepares a request for a strong key. If the key is lost, only an unconditional put or delete may go on. Its
    /// value becomes the key's first state, so that nobody finds the key absent before the write is agreed. Versions
    /// don't repeat, since the acceptor remembers its promises apart from the key.
    pub fn admit_strong(
        &mut self,
        key: &ObjectKey,
        work: &Work,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<(), Unreadable> {
        let Err(lost) = self.check_not_lost(key) else { return Ok(()) };
        let Work::Write(Write { condition: Condition::None, fence: None, change, .. }) = work
        else {
            return Err(lost);
        };
        let first = match change {
            Change::Put(value) => {
                let state = StrongState {
                    content: Content::Value(value.clone()),
                    ..StrongState::default()
                };
                Some((EncodedState::from_bytes(state.encode()), state.as_object()))
            }
            Change::Delete => None,
            Change::Add { .. } | Change::Append(_) | Change::Expire(_) => return Err(lost),
        };
        let at = StoreKey::of(key);
        let before = self.before_write(&at, key, store, out)?;
        let after = first.as_ref().map(|(encoded, state)| After::of(encoded, state));
        self.write_state(key, &before, after, Cause::Changed, out);
        self.release(&at, out);
        Ok(())
    }
}

/// The rows of the members of the object with this token.
fn members_at(token: Token) -> KeyRange {
    let (first, last) = token.members();
    StoreKey::range(first, last)
}

/// Whether a listing of a bucket may have to name the object at this place. A long name is not known without the value.
pub(super) fn may_be_key_of(at: &StoreKey, bucket: &BucketName) -> bool {
    let name = at.spelled().ok().flatten();
    name.is_none_or(|name| name.bucket() == bucket && !name.is_member())
}

#[cfg(test)]
mod tests;
