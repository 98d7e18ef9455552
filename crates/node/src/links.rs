//! Connections between nodes. Each serves one lane, and only the side that made it sends on it.
//!
//! A node dials each peer for membership, for pub/sub and for its first shard. Any other shard dials a peer when it
//! first has more than probes for it, and shares the first shard's connection until then ([`trunk`]). Peers' messages arrive on
//! connections that the peers made ([`crate::listener`]). So two nodes never have to agree on which of
//! two connections to keep, and the two directions fail separately, as the failure detector sees them
//! (the paper, 4.8).

mod backoff;
mod dialer;
mod handshake;
mod incoming;
mod outbound;
mod trunk;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::BytesMut;
use stator_core::collections::NodeMap;
use stator_core::identity::NodeId;
use stator_core::protocol::message::ShardMessage;
use stator_wire::frame::queue::FrameQueue;
use stator_wire::frame::{FrameError, HEADER_LEN};
use stator_wire::hello::Lane;
use stator_wire::proto::ShardEncoder;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

pub(crate) use dialer::{LinkEvent, OnEvent, is_expulsion};
pub(crate) use handshake::{Accepted, Dialled, MeetError, accept, dial};
pub(crate) use incoming::{Decoder, Incoming};
pub(crate) use outbound::NotQueued;
pub(crate) use trunk::Trunks;

use self::dialer::{Connected, Dialer};
use self::outbound::Outbound;
use self::trunk::{TRUNK_LANE, Trunk};
use crate::lock::lock;
use crate::me::Me;

/// The links of one lane to all peers. Used by a single thread.
pub(crate) struct Links {
    me: Arc<Me>,
    lane: Lane,
    on_event: OnEvent,
    peers: NodeMap<Peer>,
    /// Peers with messages queued since the last flush.
    dirty: Vec<NodeId>,
    /// None unless this is a shard's lane.
    trunks: Option<Arc<Trunks>>,
}

struct Peer {
    address: Arc<Mutex<String>>,
    outbound: Arc<Outbound>,
    sign_of_life: Arc<Notify>,
    task: JoinHandle<()>,
    /// Until this link has a connection of its own.
    shared: Option<Shared>,
    /// Tells the link's owner, and the shards that share the link.
    on_event: OnEvent,
}

struct Shared {
    trunk: Arc<Trunk>,
    /// Makes the link dial.
    needed: Arc<Notify>,
}

impl Peer {
    /// The queue for the next message. `needs_connection` is false for messages that an idle node sends.
    #[inline]
    fn queue(&mut self, needs_connection: bool) -> &Outbound {
        if let Some(shared) = self.shared.take_if(|_| self.outbound.is_connected()) {
            shared.trunk.outbound.flush();
        }
        let Some(shared) = &self.shared else { return &self.outbound };
        if needs_connection {
            shared.needed.notify_one();
        }
        &shared.trunk.outbound
    }

    fn is_connected(&self) -> bool {
        self.outbound.is_connected()
            || self.shared.as_ref().is_some_and(|shared| shared.trunk.outbound.is_connected())
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.task.abort();
        // Other shards may keep the queue alive.
        self.outbound.disconnect();
    }
}

impl Links {
    pub(crate) fn new(me: Arc<Me>, lane: Lane, on_event: OnEvent) -> Self {
        Self { me, lane, on_event, peers: NodeMap::default(), dirty: Vec::new(), trunks: None }
    }

    /// The links of a shard, which shares `trunks` with the node's other shards.
    pub(crate) fn of_shard(
        me: Arc<Me>,
        (shard, trunks): (u8, Arc<Trunks>),
        on_event: OnEvent,
    ) -> Self {
        Self { trunks: Some(trunks), ..Self::new(me, Lane::Shard(shard), on_event) }
    }

    /// Keeps links to exactly these peers from now on. A live connection is kept even if its peer's
    /// address changes.
    pub(crate) fn keep(&mut self, addresses: &BTreeMap<NodeId, String>) {
        let unwanted: Vec<NodeId> = self
            .peers
            .iter()
            .map(|(node, _)| node)
            .filter(|node| !addresses.contains_key(node))
            .collect();
        for node in unwanted {
            self.drop_link(node);
        }
        for (node, address) in addresses {
            let Some(peer) = self.peers.get(*node) else {
                if *node != self.me.node {
                    self.add(*node, address.clone(), None);
                }
                continue;
            };
            let before = std::mem::replace(&mut *lock(&peer.address), address.clone());
            if before != *address && !peer.is_connected() {
                // Only the old address failed, so the peer isn't considered unreachable.
                (peer.on_event)(LinkEvent::Down(*node));
                self.peers.remove(*node);
                self.add(*node, address.clone(), None);
            }
        }
    }

    /// Takes over a connection to a peer that was reached through a seed's address, unless the peer has
    /// a link already.
    pub(crate) fn adopt(&mut self, address: &str, dialled: Dialled) {
        let node = dialled.hello.node;
        let known = self.peers.get(node);
        if known.is_some_and(|peer| peer.outbound.is_connected()) {
            return;
        }
        let address = known.map_or_else(|| address.to_owned(), |peer| lock(&peer.address).clone());
        self.drop_link(node);
        self.add(node, address, Some(dialled));
    }

    /// Notes that a peer has dialled this node: if the link to it is waiting, it redials now.
    pub(crate) fn heard_of(&self, node: NodeId) {
        if let Some(peer) = self.peers.get(node) {
            peer.sign_of_life.notify_waiters();
        }
    }

    /// How many peers can be reached, by any connection.
    pub(crate) fn connected(&self) -> usize {
        self.peers.iter().filter(|(_, peer)| peer.is_connected()).count()
    }

    /// Queues a frame for a peer; `encode` appends its payload. The frame leaves with the next
    /// [`Self::flush`].
    pub(crate) fn send(
        &mut self,
        to: NodeId,
        encode: impl FnOnce(&mut BytesMut),
    ) -> Result<(), NotQueued> {
        self.push((to, true), |queue, _| queue.push(encode)).map(drop)
    }

    /// The same for a shard's message. Returns its size, which is approximate if it has joined a batch.
    pub(crate) fn send_shard(
        &mut self,
        to: NodeId,
        message: &ShardMessage,
    ) -> Result<usize, NotQueued> {
        let added =
            self.push((to, !message.is_probe()), |queue, encoder| encoder.push(message, queue))?;
        Ok(added.saturating_sub(HEADER_LEN))
    }

    fn push(
        &mut self,
        (to, needs_connection): (NodeId, bool),
        push: impl FnOnce(&mut FrameQueue, &mut ShardEncoder) -> Result<(), FrameError>,
    ) -> Result<usize, NotQueued> {
        let peer = self.peers.get_mut(to).ok_or(NotQueued::NotConnected)?;
        let added = peer.queue(needs_connection).push(push)?;
        if self.dirty.iter().all(|&node| node != to) {
            self.dirty.push(to);
        }
        Ok(added)
    }

    /// Sends everything queued since the last flush, with one write for each peer.
    pub(crate) fn flush(&mut self) {
        for node in self.dirty.drain(..) {
            if let Some(peer) = self.peers.get_mut(node) {
                peer.queue(false).flush();
            }
        }
    }

    fn add(&mut self, node: NodeId, address: String, first: Option<Dialled>) {
        let mut trunk = self.trunks.as_ref().map(|trunks| trunks.to(node, &self.me));
        let (outbound, on_event) = match trunk.take_if(|_| self.lane == TRUNK_LANE) {
            Some(trunk) => (Arc::clone(&trunk.outbound), self.publishing_to(trunk)),
            None => (Arc::new(Outbound::new(&self.me, self.lane)), Arc::clone(&self.on_event)),
        };
        let first = first.map(|dialled| Connected::new(dialled, &outbound));
        let address = Arc::new(Mutex::new(address));
        let sign_of_life = Arc::new(Notify::new());
        let dialer = Dialer {
            me: Arc::clone(&self.me),
            lane: self.lane,
            peer: node,
            address: Arc::clone(&address),
            outbound: Arc::clone(&outbound),
            on_event: Arc::clone(&on_event),
            sign_of_life: Arc::clone(&sign_of_life),
        };
        let shared = trunk.map(|trunk| Shared { trunk, needed: Arc::default() });
        let task = match &shared {
            Some(Shared { trunk, needed }) => {
                tokio::spawn(dialer.run_on_demand(Arc::clone(trunk), Arc::clone(needed)))
            }
            None => tokio::spawn(dialer.run(first)),
        };
        self.peers.insert(node, Peer { address, outbound, sign_of_life, task, shared, on_event });
    }

    fn publishing_to(&self, trunk: Arc<Trunk>) -> OnEvent {
        let on_event = Arc::clone(&self.on_event);
        Arc::new(move |event| {
            trunk.publish(event);
            on_event(event);
        })
    }

    fn drop_link(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.remove(node).filter(Peer::is_connected) {
            (peer.on_event)(LinkEvent::Down(node));
        }
    }
}

#[cfg(test)]
mod tests;
