//! Keeps a node's last connections for probes, operators and users who have few.
//!
//! A connection's user is known only after it has signed in, so the listener notes how crowded the node was when
//! it accepted the connection, and the API decides later.

use std::sync::OnceLock;

use stator_core::admission::UserId;
use stator_node::open_files;

use super::GuardedBackend;
use crate::budget::{Lease, OTHER_USERS_DIVISOR};

/// How many HTTP connections are accepted beyond the limit, each for one request.
pub(crate) const SPARE_CONNECTIONS: usize = 32;
/// A user may take reserved connections until it has `limit / SMALL_USER_DIVISOR` in all.
const SMALL_USER_DIVISOR: usize = 16;

/// The part of the connection limit that a connection has taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tier {
    Common,
    /// The last eighth.
    Reserved,
    /// Beyond the limit.
    Spare,
}

#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    tier: Tier,
    limit: usize,
    /// Counts the connection for the first user who has signed in on it.
    lease: OnceLock<Option<Lease>>,
}

impl ConnectionSlot {
    /// The slot for a new connection beside `open` others. Returns `None` if not even one of the `spare` ones is free.
    pub(crate) fn new(
        socket: &impl std::os::fd::AsFd,
        open: usize,
        max_connections: usize,
        spare: usize,
    ) -> Option<Self> {
        let max_files = open_files::max_clients().map_or(usize::MAX, |max| max as usize);
        let usage = [(open, max_connections), (open_files::in_use(socket) as usize, max_files)];
        let is_below =
            |bound: &dyn Fn(usize) -> usize| usage.iter().all(|&(used, max)| used < bound(max));
        let tier = if is_below(&|max| max - max / OTHER_USERS_DIVISOR) {
            Tier::Common
        } else if is_below(&|max| max) {
            Tier::Reserved
        } else if is_below(&|max| max.saturating_add(spare)) && open_files::can_accept_peer(socket)
        {
            Tier::Spare
        } else {
            return None;
        };
        Some(Self { tier, limit: max_connections.min(max_files), lease: OnceLock::new() })
    }

    /// Whether the connection is beyond the limit, and so may serve only a probe or an operator.
    pub(crate) fn is_spare(&self) -> bool {
        self.tier == Tier::Spare
    }

    /// Counts the connection for its client's user. Returns `false` if that user has too many.
    pub(crate) fn claim(&self, client: &GuardedBackend) -> bool {
        if self.lease.get().is_some() {
            return true;
        }
        let (user, connections) = (client.user_id(), &client.control.0.connections);
        if user == UserId::default() || client.caller().user().is_none() {
            return true;
        }
        if self.tier != Tier::Common && connections.used_by(user) > self.limit / SMALL_USER_DIVISOR
        {
            return false;
        }
        self.lease.get_or_init(|| connections.lease(user, 1));
        true
    }
}
