//! Decides when to pass over an owner that is steadily slower than a majority (rule 21).
//!
//! Each node judges speed for itself, so two nodes may choose different proposers. For example, a distant first owner
//! always proposes its own clients' writes. On a busy key, the faster proposer would outbid the slower one every time.
//! So only a quiet key's writes pass an owner over: not if that owner has lately proposed for the key, and only now and
//! then. A node that is no owner sees no ballots, so it never passes an owner over.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::shard::partition_of;
use crate::step::StepContext;
use crate::time::Instant;
use crate::token::Token;

/// How long a proposal counts. This exceeds the time between a proposer's retries.
const FOLLOW_FOR: Duration = Duration::from_secs(2);
/// The least time between two writes of a key that pass an owner over. It bounds their records in the key's state.
const PASS_OVER_INTERVAL: Duration = Duration::from_millis(500);

/// The keys whose writes go to an owner although it lags.
#[derive(Clone, Debug, Default)]
pub(super) struct Laggards {
    followed_until: BTreeMap<(Token, NodeId), Instant>,
    next_sweep: Instant,
}

impl Laggards {
    /// Records that `proposer` has sent this owner a ballot for `key`.
    #[inline]
    pub(super) fn on_proposal(&mut self, key: &ObjectKey, proposer: NodeId, cx: &StepContext<'_>) {
        if lags(proposer, key, cx) {
            self.follow(proposer, key, cx.now.instant, FOLLOW_FOR);
        }
    }

    /// Decides whether a faster owner should propose one write of `key` instead of `owner`.
    #[inline]
    pub(super) fn try_pass_over(
        &mut self,
        owner: NodeId,
        key: &ObjectKey,
        cx: &StepContext<'_>,
    ) -> bool {
        let now = cx.now.instant;
        let is_followed =
            || self.followed_until.get(&(key.token(), owner)).is_some_and(|until| now < *until);
        if !lags(owner, key, cx) || is_followed() {
            return false;
        }
        self.follow(owner, key, now, PASS_OVER_INTERVAL);
        true
    }

    fn follow(&mut self, owner: NodeId, key: &ObjectKey, now: Instant, duration: Duration) {
        if now >= self.next_sweep {
            self.followed_until.retain(|_, until| now < *until);
            self.next_sweep = now.after(FOLLOW_FOR);
        }
        self.followed_until.insert((key.token(), owner), now.after(duration));
    }
}

#[inline]
fn lags(peer: NodeId, key: &ObjectKey, cx: &StepContext<'_>) -> bool {
    let view = cx.view;
    let Some(ring) = view.ring.as_ref().filter(|_| cx.peers.may_lag(peer)) else { return false };
    let partition = partition_of(view, key);
    let ring = view.placement(ring, partition, None).read_ring;
    let owners = &ring.table[partition.index()];
    // Another region is always distant. Skipping its owners would give each region a proposer of its own.
    ring.region_of(peer) == Some(view.region)
        && owners.contains(&view.me)
        && cx.peers.lags(view, cx.now.instant, peer, owners)
}
