//! Moves Redis clients away from nodes that can't serve them.
//!
//! Some Sentinel clients, such as Jedis, ask for the master only once, and then wait for `+switch-master`. So a
//! node announces the master that it would name whenever a member, or the node itself, stops serving. A node
//! without a quorum also disconnects its subscribers, since they would miss other nodes' messages unawares.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use stator_core::identity::NodeId;
use stator_core::ring::view::{Suspicion, View};
use tokio::sync::{Notify, OnceCell, broadcast};

use super::api_state::ApiState;
use super::commands::sentinel::{MASTER_NAMES, Topology, can_be_master};
use stator_node::ServiceLevel;

pub(super) const SWITCH_CHANNEL: &str = "+switch-master";
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A doubted member counts as gone after this many checks in a row. A live one clears the doubt sooner, and a
/// dead one is declared down only much later.
const MAX_DOUBTED_CHECKS: u32 = 6;
/// How many master names, besides the usual ones, are remembered for announcements.
const MAX_NAMES: usize = 256;
const MAX_NAME_BYTES: usize = 256;

/// The messages of one announcement, one for each master name.
pub(super) type Announcement = std::sync::Arc<[Bytes]>;

pub(super) struct Failover {
    /// The names that clients have asked for, latest last.
    names: Mutex<VecDeque<Bytes>>,
    announcements: broadcast::Sender<Announcement>,
    farewell: OnceCell<Announcement>,
    /// Notified repeatedly while the node has no quorum.
    pub(super) isolation: Notify,
}

impl Failover {
    pub(super) fn new() -> Self {
        // Only the latest announcement matters.
        Self {
            names: Mutex::default(),
            announcements: broadcast::Sender::new(1),
            farewell: OnceCell::new(),
            isolation: Notify::new(),
        }
    }

    /// Remembers a client's name for the master, since it ignores announcements for other names.
    pub(super) fn record_name(&self, name: &[u8]) {
        if name.len() > MAX_NAME_BYTES || MASTER_NAMES.iter().any(|usual| usual.as_bytes() == name)
        {
            return;
        }
        let mut names = self.names.lock();
        names.retain(|other| other != name);
        if names.len() == MAX_NAMES {
            names.pop_front();
        }
        names.push_back(Bytes::copy_from_slice(name));
    }

    pub(super) fn subscribe(&self) -> broadcast::Receiver<Announcement> {
        self.announcements.subscribe()
    }

    /// `addresses` has the host and port of the old master, and those of the new one.
    fn announcement(&self, addresses: &str) -> Announcement {
        let names = self.names.lock();
        let names = MASTER_NAMES
            .iter()
            .map(|name| name.as_bytes())
            .chain(names.iter().map(|name| &name[..]));
        let message = |name| Bytes::from([name, b" ".as_slice(), addresses.as_bytes()].concat());
        names.map(message).collect()
    }
}

/// The last announcement of a stopping node, whose ports may close before [`watch`] notices the stop.
pub(super) async fn farewell(api: &ApiState) -> &Announcement {
    let announcement = async || {
        let topology = Topology::fetch(api).await.ok();
        let addresses =
            topology.and_then(|topology| topology.switch_from(&topology, Some(api.backend.me())));
        addresses.map(|addresses| api.failover.announcement(&addresses)).unwrap_or_default()
    };
    api.failover.farewell.get_or_init(announcement).await
}

/// For how many checks in a row each peer has been suspected.
#[derive(Default)]
struct Suspects(BTreeMap<NodeId, u32>);

impl Suspects {
    fn update(&mut self, suspected: &BTreeMap<NodeId, Suspicion>) {
        let checks = |(&node, suspicion): (&NodeId, &Suspicion)| match suspicion {
            Suspicion::Down => (node, MAX_DOUBTED_CHECKS),
            Suspicion::Doubted => (node, self.0.get(&node).map_or(1, |n| n.saturating_add(1))),
        };
        self.0 = suspected.iter().map(checks).collect();
    }

    fn is_gone(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|&checks| checks >= MAX_DOUBTED_CHECKS)
    }

    fn has_all_peers(&self, view: &View) -> bool {
        let members = view.local_ring().into_iter().flat_map(|ring| ring.members.keys());
        let mut peers = members.filter(|node| **node != view.me).peekable();
        peers.peek().is_some() && peers.all(|peer| self.0.contains_key(peer))
    }
}

/// The members that can serve clients, as far as this node knows.
fn usable_members(api: &ApiState, suspects: &mut Suspects) -> BTreeSet<NodeId> {
    let view = api.backend.view();
    let silent = api.backend.silent_peers().into_iter().map(|peer| (peer, Suspicion::Doubted));
    suspects.update(&silent.chain((*view.suspected).clone()).collect());
    let is_usable =
        |&node: &NodeId| if node == view.me { can_be_master(api) } else { !suspects.is_gone(node) };
    view.local_ring()
        .into_iter()
        .flat_map(|ring| ring.members.keys().copied())
        .filter(is_usable)
        .collect()
}

/// Watches the cluster until the API is dropped.
pub(super) async fn watch(api: Weak<ApiState>) {
    let mut last: Option<(BTreeSet<NodeId>, Topology)> = None;
    let mut suspects = Suspects::default();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(api) = api.upgrade() else { return };
        if api.backend.service_level() == ServiceLevel::NoQuorum {
            api.failover.isolation.notify_waiters();
        }
        let members = usable_members(&api, &mut suspects);
        if last.as_ref().is_some_and(|(old_members, _)| *old_members == members) {
            continue;
        }
        // This node has probably been cut off, and is about to stop naming itself.
        if suspects.has_all_peers(&api.backend.view()) && can_be_master(&api) {
            continue;
        }
        let Ok(topology) = Topology::fetch(&api).await else { continue };
        if let Some((old_members, old_topology)) = &last {
            let gone = old_members.difference(&members).next().copied();
            if let Some(addresses) = topology.switch_from(old_topology, gone) {
                // There may be no subscriber.
                let _ = api.failover.announcements.send(api.failover.announcement(&addresses));
            }
        }
        last = Some((members, topology));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_doubt_moves_clients() {
        let (peer, mut suspects) = (NodeId::new(1), Suspects::default());
        let mut check = |suspicion: Option<Suspicion>| {
            suspects.update(&suspicion.map(|suspicion| (peer, suspicion)).into_iter().collect());
            suspects.is_gone(peer)
        };
        for _ in 0..2 {
            assert!((1..MAX_DOUBTED_CHECKS).all(|_| !check(Some(Suspicion::Doubted))));
            assert!(check(Some(Suspicion::Doubted)));
            assert!(!check(None));
        }
        assert!(check(Some(Suspicion::Down)));
    }
}
