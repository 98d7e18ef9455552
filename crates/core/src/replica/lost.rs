//! Lost objects: quarantined objects in a partition that has no other owner to heal them (rule 19, lost
//! data).
//!
//! A request that depends on a lost value fails with an explanation. An unconditional put or delete replaces
//! the value.

use std::collections::BTreeSet;

use super::{NewState, Replica, StoreKey, Unreadable, WriteCause};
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
    pub fn set_sole_owned(&mut self, partitions: BTreeSet<Partition>) {
        self.sole_owned = partitions;
    }

    pub fn is_lost(&self, key: &ObjectKey) -> bool {
        !self.quarantine.is_empty()
            && self
                .trees
                .locate(key)
                .is_some_and(|(partition, _)| self.sole_owned.contains(&partition))
            && self.quarantine.contains(key.store_key())
    }

    /// Fails if an object is lost.
    pub fn check_not_lost(&self, key: &ObjectKey) -> Result<(), Unreadable> {
        if !self.is_lost(key) {
            return Ok(());
        }
        Err(Unreadable(if key.is_member() { LOST_MEMBER } else { LOST_VALUE }.to_owned()))
    }

    /// Fails if a listing would omit a lost object or member.
    pub fn check_listing(&self, request: &ListRequest) -> Result<(), Unreadable> {
        if self.quarantine.is_empty() || !self.sole_owned.contains(&request.partition) {
            return Ok(());
        }
        let (is_incomplete, message) = if let Some(members) = &request.members {
            let token = Token::for_key(request.bucket.as_bytes(), members.key.as_bytes());
            (self.quarantine.contains_any_in(&member_range(token)), LOST_MEMBER)
        } else {
            let mut lost = self.quarantined_in(request.partition);
            (lost.any(|store_key| may_be_key_of(store_key, &request.bucket)), LOST_KEY)
        };
        if is_incomplete { Err(Unreadable(message.to_owned())) } else { Ok(()) }
    }

    /// Drops the lost members of an object whose members were all deleted.
    pub(super) fn drop_lost_members(&mut self, head: &ObjectKey, out: &mut Effects) {
        let lost: Vec<StoreKey> =
            self.quarantine.keys_in(&member_range(head.token())).cloned().collect();
        for store_key in lost {
            self.discard(&store_key, out);
        }
    }

    /// Admits a request for a strong key. If the key is lost, only an unconditional put or delete may
    /// proceed. Its value becomes the key's initial state, so that the key never appears absent before the
    /// write is chosen. Versions don't repeat, since the acceptor stores its promises separately from the
    /// key.
    pub fn admit_strong(
        &mut self,
        key: &ObjectKey,
        work: &Work,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<(), Unreadable> {
        let Err(error) = self.check_not_lost(key) else { return Ok(()) };
        let Work::Write(Write { condition: Condition::None, fence: None, change, .. }) = work
        else {
            return Err(error);
        };
        let initial = match change {
            Change::Put(value) => {
                let state = StrongState {
                    content: Content::Value(value.clone()),
                    ..StrongState::default()
                };
                Some((EncodedState::from_bytes(state.encode()), state.as_object()))
            }
            Change::Delete => None,
            Change::Add { .. } | Change::Append(_) | Change::Expire(_) => return Err(error),
        };
        let store_key = StoreKey::for_object(key);
        let before = self.load_for_write(&store_key, key, store, out)?;
        let after = initial.as_ref().map(|(encoded, state)| NewState::new(encoded, state));
        self.write_state(key, &before, after, WriteCause::Changed, out);
        self.release(&store_key, out);
        Ok(())
    }
}

/// The key range of the members of the object with this token.
fn member_range(token: Token) -> KeyRange {
    let (first, last) = token.member_range();
    StoreKey::range(first, last)
}

/// Whether a stored row may be one of the bucket's keys. Hashed keys always may, since their name is only in
/// the value.
pub(super) fn may_be_key_of(store_key: &StoreKey, bucket: &BucketName) -> bool {
    let name = store_key.object_key().ok().flatten();
    name.is_none_or(|name| name.bucket() == bucket && !name.is_member())
}

#[cfg(test)]
mod tests;
