//! Decides which keys a flush or a deletion by prefix must spare (rule 2).
//!
//! Such a deletion can take minutes, and a node can't always tell that its client has left, for example after
//! a network failure. The client may be writing through another node by then.

use stator_core::protocol::request::{ListEntry, Operation, RequestError};
use stator_core::ring::view::View;
use stator_core::time::{Instant, MAX_CLOCK_SKEW, Now, WallTime};

use crate::{Db, Error, Mutation, Preconditions};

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

    /// Call this before each page of the listing. The listing lacks the keys that only a removed node has, so that
    /// node must not bring them back (rule 33).
    pub async fn begin_page(self, db: &Db<'_>) {
        if db.node.view().must_record_restore() {
            db.node.record_bulk_change().await;
        }
    }

    /// Deletes a listed key unless it is newer than the deletion, and returns whether it did.
    pub async fn delete(self, db: &Db<'_>, entry: ListEntry) -> Result<bool, Error> {
        if self.spares(db, &entry).await? {
            return Ok(false);
        }
        if entry.key.bucket().is_strong() {
            return db
                .write(entry.key, Mutation::Delete, Preconditions::default())
                .await
                .map(|_| true);
        }
        let delete = Operation::Delete {
            key: entry.key,
            quorum: db.quorum,
            is_bulk: true,
            reports_stall: false,
        };
        db.write_row(delete).await.map(|_| true)
    }

    /// Whether a listed key must stay, because it was written after the deletion began.
    ///
    /// A typed or strong value may build on older data, such as a counter's total. So it stays only if it was
    /// written after the request timeout, until which any delete may still take effect. After that time, the
    /// deletion fails at a key whose age the clocks don't show.
    pub async fn spares(self, db: &Db<'_>, entry: &ListEntry) -> Result<bool, Error> {
        let written_at = entry.outline.newest_stamp().wall();
        let now = Now { instant: db.node.instant(), wall: db.now() };
        let view = db.node.view();
        let cutoff = stamp_cutoff(&view, now, self.started_at);
        // A stamp from the future is from a wrong clock, and doesn't show when the key was written.
        let is_from_future = written_at >= stamp_cutoff(&view, now, now.instant);
        let may_be_abandoned = now.instant.since(self.started_at) > db.timeout;
        let may_be_newer = written_at >= wall_at(now, self.started_at);
        let is_in_doubt = is_from_future || is_time_in_doubt(&view, now, self.started_at);
        if may_be_abandoned && may_be_newer && is_in_doubt {
            return Err(RequestError::Expired.into());
        }
        if written_at < cutoff || is_from_future {
            return Ok(false);
        }
        Ok(written_at >= cutoff.after(db.timeout)
            || !entry.key.bucket().is_strong() && !db.has_typed_value(&entry.key).await?)
    }
}

/// The latest time that any node's clock may show at `instant`. A write with a later stamp was made after it.
pub(crate) fn stamp_cutoff(view: &View, now: Now, instant: Instant) -> WallTime {
    wall_at(now, instant).after(view.clock_lag).max(view.set_back_from).after(MAX_CLOCK_SKEW)
}

/// Whether a write after `instant` may have a lower stamp than one before it, because the clock was set back or the
/// peers' clocks disagree with it. [`stamp_cutoff`] then misses newer writes.
pub(crate) fn is_time_in_doubt(view: &View, now: Now, instant: Instant) -> bool {
    !view.clock_lag.is_zero() || view.set_back_from > wall_at(now, instant)
}

/// This node's time at `instant`.
fn wall_at(now: Now, instant: Instant) -> WallTime {
    now.wall.after(instant.since(now.instant)).before(now.instant.since(instant))
}
