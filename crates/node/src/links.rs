//! Connections between nodes. Each serves one lane, and only the side that dialled sends on it.
//!
//! A node opens three connections to each peer: for membership, for pub/sub and for its first shard. Other
//! shards share the first shard's connection ([`trunk`]) until they need to send something other than probes,
//! and then dial their own. Incoming messages arrive on connections that the peers dialled
//! ([`crate::listener`]).
//!
//! Because connections are one-way, two nodes never have to agree on which of two connections to keep, and
//! the two directions fail independently, as the failure detector assumes (section 4.8 of the paper).

mod backoff;
mod dialer;
mod distant;
mod handshake;
mod incoming;
mod outbound;
mod trunk;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use parking_lot::Mutex;
use stator_core::collections::NodeMap;
use stator_core::identity::NodeId;
use stator_core::protocol::message::ShardMessage;
use stator_wire::frame::queue::FrameQueue;
use stator_wire::frame::{FrameError, HEADER_LEN};
use stator_wire::hello::Lane;
use stator_wire::proto::ShardEncoder;
use tokio::sync::Notify;
use tokio::task::{JoinHandle, JoinSet};

pub(crate) use dialer::{LinkEvent, OnEvent, is_expulsion};
pub(crate) use handshake::{AcceptedConnection, ConnectError, DialledConnection, accept, dial};
pub(crate) use incoming::{Decoder, Incoming};
pub(crate) use outbound::SendError;
pub(crate) use trunk::Trunks;

use self::dialer::{ActiveConnection, Dialer};
use self::outbound::{Outbound, WhenFull};
use self::trunk::{TRUNK_LANE, Trunk};
use crate::me::Me;

/// One lane's links to all peers. Used by a single thread.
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
    peer_seen: Arc<Notify>,
    task: JoinHandle<()>,
    /// The trunk that this link uses until it has its own connection.
    shared: Option<SharedTrunk>,
    /// Notifies the link's owner, and the shards that share the link.
    on_event: OnEvent,
}

struct SharedTrunk {
    trunk: Arc<Trunk>,
    /// Notified to make the link dial its own connection.
    dial_trigger: Arc<Notify>,
}

impl Peer {
    /// Picks the queue for the next message. If the link is still on the trunk, `needs_connection` makes it
    /// dial its own connection. Pass false for messages that even an idle node sends.
    #[inline]
    fn queue(&mut self, needs_connection: bool) -> &Outbound {
        if let Some(shared) = self.shared.take_if(|_| self.outbound.is_connected()) {
            shared.trunk.outbound.flush();
        }
        let Some(shared) = &self.shared else { return &self.outbound };
        if needs_connection {
            shared.dial_trigger.notify_one();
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
        // Disconnect explicitly, since other shards may keep the queue alive.
        self.outbound.disconnect();
    }
}

impl Links {
    pub(crate) fn new(me: Arc<Me>, lane: Lane, on_event: OnEvent) -> Self {
        Self { me, lane, on_event, peers: NodeMap::default(), dirty: Vec::new(), trunks: None }
    }

    /// Creates the links for a shard. All of the node's shards share `trunks`.
    pub(crate) fn for_shard(
        me: Arc<Me>,
        shard: u8,
        trunks: Arc<Trunks>,
        on_event: OnEvent,
    ) -> Self {
        Self { trunks: Some(trunks), ..Self::new(me, Lane::Shard(shard), on_event) }
    }

    /// Sets the peers to maintain links to. A live connection is kept even if its peer's address changes.
    pub(crate) fn set_peers(&mut self, addresses: &BTreeMap<NodeId, String>) {
        let removed: Vec<NodeId> = self
            .peers
            .iter()
            .map(|(node, _)| node)
            .filter(|node| !addresses.contains_key(node))
            .collect();
        for node in removed {
            self.drop_link(node);
        }
        for (node, address) in addresses {
            let Some(peer) = self.peers.get(*node) else {
                if *node != self.me.node {
                    self.add(*node, address.clone(), None);
                }
                continue;
            };
            let old_address = std::mem::replace(&mut *peer.address.lock(), address.clone());
            if old_address != *address && !peer.is_connected() {
                // Only the old address failed, so the peer isn't considered unreachable.
                (peer.on_event)(LinkEvent::Down(*node));
                self.peers.remove(*node);
                self.add(*node, address.clone(), None);
            }
        }
        let view = self.me.view();
        for (_, peer) in self.peers.iter().filter(|(node, _)| view.is_in_other_region(*node)) {
            peer.outbound.set_distant();
        }
    }

    /// Adopts a connection to a seed as the link to that peer, unless the peer is already connected.
    pub(crate) fn adopt(&mut self, address: &str, dialled: DialledConnection) {
        let node = dialled.hello.node;
        let existing = self.peers.get(node);
        if existing.is_some_and(|peer| peer.outbound.is_connected()) {
            return;
        }
        let address =
            existing.map_or_else(|| address.to_owned(), |peer| peer.address.lock().clone());
        self.drop_link(node);
        self.add(node, address, Some(dialled));
    }

    /// Called when a peer has dialled this node. If the link to that peer is backing off, it redials
    /// immediately.
    pub(crate) fn on_peer_seen(&self, node: NodeId) {
        if let Some(peer) = self.peers.get(node) {
            peer.peer_seen.notify_waiters();
        }
    }

    /// The number of peers reachable over their own or a shared connection.
    pub(crate) fn connected_count(&self) -> usize {
        self.peers.iter().filter(|(_, peer)| peer.is_connected()).count()
    }

    /// Whether the queue to a peer has reached its limit.
    pub(crate) fn is_full(&self, peer: NodeId) -> bool {
        self.peers.get(peer).is_some_and(|peer| {
            peer.outbound.is_full()
                || peer.shared.as_ref().is_some_and(|shared| shared.trunk.outbound.is_full())
        })
    }

    /// Queues a frame for a peer, to be sent by the next [`Self::flush`]. `encode` appends its payload.
    pub(crate) fn send(
        &mut self,
        to: NodeId,
        encode: impl FnOnce(&mut BytesMut),
    ) -> Result<(), SendError> {
        self.push(to, true, WhenFull::Refuse, |queue, _| queue.push(encode)).map(drop)
    }

    /// Like [`Self::send`], but for a shard message. Returns its size, which is approximate if it was added
    /// to a batch.
    pub(crate) fn send_shard(
        &mut self,
        to: NodeId,
        message: &ShardMessage,
    ) -> Result<usize, SendError> {
        let when_full = if message.is_response() { WhenFull::Accept } else { WhenFull::Refuse };
        let queued_bytes = self.push(to, !message.is_probe(), when_full, |queue, encoder| {
            encoder.push(message, queue)
        })?;
        Ok(queued_bytes.saturating_sub(HEADER_LEN))
    }

    fn push(
        &mut self,
        to: NodeId,
        needs_connection: bool,
        when_full: WhenFull,
        push: impl FnOnce(&mut FrameQueue, &mut ShardEncoder) -> Result<(), FrameError>,
    ) -> Result<usize, SendError> {
        let peer = self.peers.get_mut(to).ok_or(SendError::NotConnected)?;
        let queued_bytes = peer.queue(needs_connection).push(when_full, push)?;
        if self.dirty.iter().all(|&node| node != to) {
            self.dirty.push(to);
        }
        Ok(queued_bytes)
    }

    /// Sends everything queued since the last flush, with one write for each peer.
    pub(crate) fn flush(&mut self) {
        for node in self.dirty.drain(..) {
            if let Some(peer) = self.peers.get_mut(node) {
                peer.queue(false).flush();
            }
        }
    }

    /// Closes all links, and waits until the peers have read everything that was queued.
    pub(crate) async fn close(&mut self) {
        let peers = std::mem::take(&mut self.peers);
        let closing: JoinSet<()> = peers.iter().map(|(_, peer)| peer.outbound.close()).collect();
        drop(peers);
        closing.join_all().await;
    }

    fn add(&mut self, node: NodeId, address: String, initial: Option<DialledConnection>) {
        let mut trunk = self.trunks.as_ref().map(|trunks| trunks.get_or_create(node, &self.me));
        let (outbound, on_event) = match trunk.take_if(|_| self.lane == TRUNK_LANE) {
            Some(trunk) => (Arc::clone(&trunk.outbound), self.trunk_event_handler(trunk)),
            None => (Arc::new(Outbound::new(&self.me, self.lane)), Arc::clone(&self.on_event)),
        };
        let initial = initial.map(|dialled| ActiveConnection::new(dialled, &outbound));
        let address = Arc::new(Mutex::new(address));
        let peer_seen = Arc::new(Notify::new());
        let dialer = Dialer {
            me: Arc::clone(&self.me),
            lane: self.lane,
            peer: node,
            address: Arc::clone(&address),
            outbound: Arc::clone(&outbound),
            on_event: Arc::clone(&on_event),
            peer_seen: Arc::clone(&peer_seen),
        };
        let shared = trunk.map(|trunk| SharedTrunk { trunk, dial_trigger: Arc::default() });
        let task = match &shared {
            Some(SharedTrunk { trunk, dial_trigger }) => {
                tokio::spawn(dialer.run_on_demand(Arc::clone(trunk), Arc::clone(dial_trigger)))
            }
            None => tokio::spawn(dialer.run(initial)),
        };
        self.peers.insert(node, Peer { address, outbound, peer_seen, task, shared, on_event });
    }

    fn trunk_event_handler(&self, trunk: Arc<Trunk>) -> OnEvent {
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
