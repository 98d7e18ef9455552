//! Decides which keys a flush or a deletion by prefix must spare (rule 2).
//!
//! Such a deletion can take minutes, and a node can't always tell that its client has left, for example after
//! a network failure. The client may be writing through another node by then.

use stator_core::protocol::request::ListEntry;
use stator_core::time::{Instant, MAX_CLOCK_SKEW};

use crate::{Db, Error};

/// A deletion of all the keys in a listing.
#[derive(Clone, Copy, Debug)]
pub struct BulkDelete {
    /// Monotonic, since the wall clock may be corrected meanwhile.
    started_at: Instant,
}

impl BulkDelete {
    pub fn start(db: &Db<'_>) -> Self {
        Self { started_at: db.node.instant() }
    }

    /// Whether a listed key must stay, because it was written after the deletion began.
    ///
    /// A typed or strong value may build on older data, such as a counter's total. So it stays only if it was
    /// written after the request timeout, until which any delete may still take effect.
    pub async fn spares(self, db: &Db<'_>, entry: &ListEntry) -> Result<bool, Error> {
        let (written_at, now) = (entry.outline.newest_stamp().wall(), db.ttl_start());
        let started_at = now.before(db.node.instant().since(self.started_at));
        let cutoff = started_at.max(db.node.view().set_back_from).after(MAX_CLOCK_SKEW);
        // A stamp from the future is from a wrong clock, and doesn't show when the key was written.
        if !(cutoff..now.after(MAX_CLOCK_SKEW)).contains(&written_at) {
            return Ok(false);
        }
        Ok(written_at >= cutoff.after(db.timeout)
            || !entry.key.bucket().is_strong() && !db.has_typed_value(&entry.key).await?)
    }
}
