//! Decides when to pass over an owner that is steadily slower than a majority (rule 21).
//!
//! Each node judges speed for itself, so two nodes may choose different proposers, and the faster proposer would
//! outbid the slower one every time. For example, a distant first owner always proposes its own clients' writes. The
//! other owners see its ballots, and then forward their writes of that key to it too. A node that is no owner sees no
//! ballots, so it never passes an owner over.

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

/// The recent proposals of owners that lag.
#[derive(Clone, Debug, Default)]
pub(super) struct Laggards {
    followed_until: BTreeMap<(Token, NodeId), Instant>,
    next_sweep: Instant,
}

impl Laggards {
    /// Records that `proposer` has sent this owner a ballot for `key`.
    #[inline]
    pub(super) fn on_proposal(&mut self, key: &ObjectKey, proposer: NodeId, cx: &StepContext<'_>) {
        if !lags(proposer, key, cx) {
            return;
        }
        let now = cx.now.instant;
        if now >= self.next_sweep {
            self.followed_until.retain(|_, until| now < *until);
            self.next_sweep = now.after(FOLLOW_FOR);
        }
        self.followed_until.insert((key.token(), proposer), now.after(FOLLOW_FOR));
    }

    /// Whether a faster owner should propose for `key` instead of `owner`.
    #[inline]
    pub(super) fn passes_over(&self, owner: NodeId, key: &ObjectKey, cx: &StepContext<'_>) -> bool {
        let followed_until = || self.followed_until.get(&(key.token(), owner));
        lags(owner, key, cx) && followed_until().is_none_or(|until| *until <= cx.now.instant)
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
