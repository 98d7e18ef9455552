//! Renewals of plain values (rule 25).
//!
//! A renewal gives a sibling a new expiry, but keeps its dot and its stamp. So any write that replaces the value also
//! replaces its renewals, even those that it hasn't seen.

use super::state::{Content, ObjectState, Sibling};
use crate::identity::ActorId;
use crate::time::{Stamp, WallTime};
use crate::version::Dot;

/// Orders the renewals of one sibling. The higher one wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Renewal {
    pub stamp: Stamp,
    pub actor: ActorId,
}

impl Sibling {
    /// Ranks two copies with the same dot. A value wins over its stripped copy, so that a single wrong clock can't
    /// destroy data.
    pub(super) fn copy_rank(&self) -> (Option<Renewal>, bool) {
        (self.renewal, !self.is_stripped())
    }
}

impl ObjectState {
    pub fn sibling(&self, dot: Dot) -> Option<&Sibling> {
        let index = self.siblings.binary_search_by_key(&dot, |sibling| sibling.dot).ok()?;
        Some(&self.siblings[index])
    }

    /// The stamp of the latest renewal of any sibling.
    pub fn newest_renewal(&self) -> Option<Stamp> {
        self.siblings.iter().filter_map(|sibling| Some(sibling.renewal?.stamp)).max()
    }

    /// Whether this state knows a sibling of another one, and its renewal unless the sibling was replaced.
    pub fn has_seen(&self, sibling: &Sibling) -> bool {
        self.vector.covers(sibling.dot)
            && self.sibling(sibling.dot).is_none_or(|ours| ours.renewal >= sibling.renewal)
    }

    /// Sets the expiry of the values in `seen`, which must already be merged into this state. Returns `false` if they
    /// have all expired by `wall`. A value that was replaced counts as renewed just before.
    pub(crate) fn renew(
        &mut self,
        seen: &Self,
        expires_at: Option<WallTime>,
        mut renewal: Renewal,
        wall: WallTime,
    ) -> bool {
        renewal.stamp = renewal.stamp.max(self.newest_renewal().unwrap_or_default().next());
        let mut live = seen.siblings.iter().filter(|sibling| sibling.live(wall).is_some());
        let mut is_renewed = live.any(|sibling| self.sibling(sibling.dot).is_none());
        for sibling in &mut self.siblings {
            if seen.sibling(sibling.dot).is_some()
                && sibling.live(wall).is_some()
                && let Content::Value(value) = &mut sibling.content
            {
                value.metadata.expires_at = expires_at;
                sibling.renewal = Some(renewal);
                is_renewed = true;
            }
        }
        is_renewed
    }
}

#[cfg(test)]
mod tests;
