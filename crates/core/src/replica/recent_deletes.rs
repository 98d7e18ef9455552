//! Remembers the tombstones and removed members that a shard has just collected (rule 2).
//!
//! For example, a client gives up on a slow transaction, and deletes one of its keys through another node. A round
//! collects the tombstone before the transaction reaches that key. Its put must still lose to the delete.

use std::collections::VecDeque;
use std::time::Duration;

use crate::time::{Stamp, WallTime};
use crate::token::Token;

/// Takes 512 KiB when full.
const CAPACITY: usize = 16 * 1024;
/// Older stamps, such as those of most expired values, would only push the others out.
const MAX_AGE: Duration = Duration::from_mins(10);

/// The stamps of collected objects, oldest collection first. Only late and exclusive writes search them.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentDeletes(VecDeque<(Token, Stamp)>);

impl RecentDeletes {
    pub(super) fn record(&mut self, token: Token, stamp: Stamp, wall: WallTime) {
        if stamp.wall() < wall.before(MAX_AGE) {
            return;
        }
        if self.0.len() == CAPACITY {
            self.0.pop_front();
        }
        self.0.push_back((token, stamp));
    }

    /// Whether a collected version of the object would have won over this stamp.
    pub(super) fn outrank(&self, token: Token, stamp: Stamp, wall: WallTime) -> bool {
        // A stamp from the future is from a wrong clock.
        let is_newer = |deleted: Stamp| stamp < deleted && deleted.wall() <= wall;
        self.0.iter().any(|&(collected, deleted)| collected == token && is_newer(deleted))
    }
}
