//! Membership's connections: links to all known nodes, seed dials, and incoming peer messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stator_core::identity::NodeId;
use stator_core::membership::MembershipMessage;
use stator_core::membership::effect::{Introduction, MembershipInput};
use stator_core::ring::view::View;
use stator_wire::hello::Lane;
use stator_wire::proto;
use tokio::task::AbortHandle;

use crate::inbox::Inbox;
use crate::links::{
    ConnectError, DialledConnection, Incoming, LinkEvent, Links, dial, is_expulsion,
};
use crate::me::{Me, is_expelled};

/// An event from one of membership's socket tasks.
pub(super) enum SocketEvent {
    Input(MembershipInput),
    Link(LinkEvent),
    Seed {
        /// The address as the operator gave it.
        address: String,
        dialled: Box<DialledConnection>,
    },
}

/// Membership's connections by peer.
pub(super) struct Peers {
    me: Arc<Me>,
    inbox: Arc<Inbox<SocketEvent>>,
    links: Links,
    /// Peers with the addresses that membership published.
    published: BTreeMap<NodeId, String>,
    /// Peers reached through a seed's address, until membership publishes an address for them.
    seed_peers: BTreeMap<NodeId, String>,
    /// Peers that were dialled at least once, successfully or not.
    tried: BTreeSet<NodeId>,
    readers: BTreeMap<NodeId, AbortHandle>,
}

impl Peers {
    pub(super) fn new(me: Arc<Me>, inbox: Arc<Inbox<SocketEvent>>) -> Self {
        let on_event = {
            let inbox = Arc::clone(&inbox);
            Arc::new(move |event| inbox.push(SocketEvent::Link(event)))
        };
        let links = Links::new(Arc::clone(&me), Lane::Membership, on_event);
        let (published, seed_peers, tried) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        Self { me, inbox, links, published, seed_peers, tried, readers: BTreeMap::new() }
    }

    /// Maintains links to these nodes, and to seed peers that have no published address yet.
    pub(super) fn publish(&mut self, addresses: &BTreeMap<NodeId, String>) {
        self.published.clone_from(addresses);
        self.seed_peers.retain(|node, _| !addresses.contains_key(node));
        let mut all_addresses = self.seed_peers.clone();
        all_addresses.extend(addresses.iter().map(|(node, address)| (*node, address.clone())));
        self.links.set_peers(&all_addresses);
    }

    pub(super) fn published(&self) -> &BTreeMap<NodeId, String> {
        &self.published
    }

    /// Peers that were dialled at least once, successfully or not.
    pub(super) fn tried(&self) -> &BTreeSet<NodeId> {
        &self.tried
    }

    /// Queues a message. On failure it is dropped, since every message is retried or has a timeout.
    pub(super) fn send(&mut self, to: NodeId, message: &MembershipMessage) {
        if let Err(reason) = self.links.send(to, |out| proto::encode_membership(message, out)) {
            tracing::trace!(peer = %self.me.name_of(to), ?reason, "a message was not sent");
        }
    }

    pub(super) fn flush(&mut self) {
        self.links.flush();
    }

    /// Translates a link's event for the state machine.
    pub(super) fn on_link_event(&mut self, event: LinkEvent) -> MembershipInput {
        match event {
            LinkEvent::Up(introduction) => {
                self.tried.insert(introduction.node);
                MembershipInput::Introduced(introduction)
            }
            LinkEvent::Unreachable(node) => {
                self.tried.insert(node);
                MembershipInput::LinkDown(node)
            }
            LinkEvent::Down(node) => MembershipInput::LinkDown(node),
            LinkEvent::Expelled(node) => {
                self.tried.insert(node);
                MembershipInput::Expelled { by: Some(node) }
            }
        }
    }

    /// Dials a seed to learn which node is there.
    pub(super) fn dial_seed(&self, address: String) {
        let (me, inbox) = (Arc::clone(&self.me), Arc::clone(&self.inbox));
        tokio::task::spawn_local(async move {
            match dial(&address, Lane::Membership, &me).await {
                Ok(dialled) => {
                    me.join_status.on_seed_reached();
                    inbox.push(SocketEvent::Seed { address, dialled: Box::new(dialled) });
                }
                Err(error @ (ConnectError::Io(_) | ConnectError::Timeout)) => {
                    me.join_status.on_seed_unreachable(address.clone(), error.to_string());
                    tracing::info!(%address, %error, "a node named with --join can't be reached yet");
                }
                Err(error) => {
                    me.join_status.on_seed_refused(address.clone(), error.to_string());
                    tracing::warn!(%address, %error, "a node named with --join refuses this one");
                    if is_expulsion(&error) {
                        inbox.push(SocketEvent::Input(MembershipInput::Expelled { by: None }));
                    }
                }
            }
        });
    }

    /// Keeps the connection to a seed as the link to the node that was found there.
    pub(super) fn on_seed_connected(
        &mut self,
        address: &str,
        dialled: DialledConnection,
    ) -> Introduction {
        let introduction = dialled.hello.introduction();
        if self.me.is_me(&dialled.hello) {
            return introduction;
        }
        self.tried.insert(introduction.node);
        if !self.published.contains_key(&introduction.node) {
            self.seed_peers.insert(introduction.node, address.to_owned());
        }
        self.links.adopt(address, dialled);
        introduction
    }

    /// Closes the connections of expelled nodes. When they redial, the refusal tells them why.
    pub(super) fn disconnect_expelled(&mut self, view: &View) {
        for (_, reader) in self.readers.extract_if(.., |node, _| is_expelled(view, *node)) {
            reader.abort();
        }
    }

    /// Spawns a reader for a peer's connection, replacing any previous one.
    pub(super) fn spawn_reader(&mut self, from: NodeId, incoming: Incoming) {
        let (me, inbox) = (Arc::clone(&self.me), Arc::clone(&self.inbox));
        let task = tokio::task::spawn_local(async move {
            read_frames(&me, from, incoming, &inbox).await;
        });
        if let Some(previous) = self.readers.insert(from, task.abort_handle()) {
            previous.abort();
        }
    }
}

impl Drop for Peers {
    /// Closed connections make the peers avoid a stopping node at once.
    fn drop(&mut self) {
        self.readers.values().for_each(AbortHandle::abort);
    }
}

async fn read_frames(me: &Me, from: NodeId, mut incoming: Incoming, inbox: &Inbox<SocketEvent>) {
    loop {
        inbox.wait_for_capacity().await;
        let frame = match incoming.next_frame().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return,
            Err(error) => {
                tracing::debug!(peer = %me.name_of(from), %error, "closing a peer's connection");
                return;
            }
        };
        match proto::decode_membership(frame) {
            Ok(message) => inbox.push(SocketEvent::Input(MembershipInput::Peer { from, message })),
            Err(error) if error.is_from_newer_version() => {
                tracing::debug!(peer = %me.name_of(from), %error, "ignoring a message");
            }
            Err(error) => {
                tracing::warn!(peer = %me.name_of(from), %error, "invalid message: closing");
                return;
            }
        }
    }
}
