//! Lost objects: quarantined objects in a partition that has no other owner to heal them (rule 19, lost
//! data).
//!
//! A request that depends on a lost value fails with an explanation. An unconditional put or delete replaces
//! the value.

use super::commits::CommitQueue;
use super::quarantine::{Quarantine, readable_state};
use super::{StoreKey, Unreadable};
use crate::object::{BucketName, ObjectKey};
use crate::protocol::effect::Effects;
use crate::protocol::request::ListRequest;
use crate::protocol::store::{KeyRange, ReadStore};
use crate::token::{Partition, Token};

const LOST_VALUE: &str = "its value was lost on disk, and there is no other replica: replace or delete it without a \
    condition (through Redis, SET it first), or stop the node and run `stator accept-loss` to drop all lost objects";
const LOST_MEMBER: &str = "a member was lost on disk, and there is no other replica: replace or delete the whole \
    object (through Redis, SET it first), or stop the node and run `stator accept-loss` to drop all lost objects";
const LOST_KEY: &str = "the listing would lack an object that was lost on disk, and there is no other replica: \
    replace or delete the objects that the node's log names, or stop the node and run `stator accept-loss` to drop them";

impl Unreadable {
    /// Builds the error for a lost object or member.
    pub(super) fn lost(key: &ObjectKey) -> Self {
        Self(if key.is_member() { LOST_MEMBER } else { LOST_VALUE }.to_owned())
    }
}

impl Quarantine {
    /// Fails if a listing would omit a lost object or member.
    pub(crate) fn check_listing(&self, request: &ListRequest) -> Result<(), Unreadable> {
        if !self.may_have_lost(request.partition) {
            return Ok(());
        }
        let (is_incomplete, message) = if let Some(members) = &request.members {
            let token = Token::for_key(request.bucket.as_bytes(), members.key.as_bytes());
            (self.contains_any_in(&member_range(token)), LOST_MEMBER)
        } else {
            (self.has_damaged_key(request.partition, &request.bucket), LOST_KEY)
        };
        if is_incomplete { Err(Unreadable(message.to_owned())) } else { Ok(()) }
    }

    /// Discards a collection's lost members after the whole collection has been deleted. Those that are readable again
    /// stay, since they may be newer than the delete.
    pub(super) fn drop_lost_members(
        &mut self,
        head: &ObjectKey,
        store: &dyn ReadStore,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        let lost: Vec<StoreKey> = self.keys_in(&member_range(head.token())).cloned().collect();
        for store_key in lost {
            if readable_state(&store_key, store).is_some() {
                self.release(&store_key, commits, out);
            } else {
                self.discard(&store_key, commits, out);
            }
        }
    }

    /// Whether a quarantined row of the partition may be one of the bucket's keys.
    pub(super) fn has_damaged_key(&self, partition: Partition, bucket: &BucketName) -> bool {
        self.keys_of(partition).any(|store_key| may_be_key_of(store_key, bucket))
    }
}

/// The key range that holds an object's members, given the object's token.
pub(super) fn member_range(token: Token) -> KeyRange {
    let (first, last) = token.member_range();
    StoreKey::range(first, last)
}

/// Whether a stored row may be one of the bucket's keys. Always true for a hashed key, since its name is
/// stored only in the value.
pub(super) fn may_be_key_of(store_key: &StoreKey, bucket: &BucketName) -> bool {
    let name = store_key.object_key().ok().flatten();
    name.is_none_or(|name| name.bucket() == bucket && !name.is_member())
}

#[cfg(test)]
mod tests;
