//! Membership's own connections: links to all known nodes, seeds to ask, and peers' incoming messages.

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
use crate::links::{Dialled, Incoming, LinkEvent, Links, MeetError, dial, is_expulsion};
use crate::me::{Me, is_expelled};

/// What membership's socket tasks report to it.
pub(super) enum Event {
    Input(MembershipInput),
    Link(LinkEvent),
    Seed {
        /// The address as the operator gave it.
        address: String,
        dialled: Box<Dialled>,
    },
}

/// Membership's connections by peer.
pub(super) struct Peers {
    me: Arc<Me>,
    inbox: Arc<Inbox<Event>>,
    links: Links,
    /// Peers with the addresses that membership published.
    published: BTreeMap<NodeId, String>,
    /// Peers reached through a seed's address, until membership publishes an address for them.
    met: BTreeMap<NodeId, String>,
    /// Peers that were dialled at least once, successfully or not.
    tried: BTreeSet<NodeId>,
    readers: BTreeMap<NodeId, AbortHandle>,
}

impl Peers {
    pub(super) fn new(me: Arc<Me>, inbox: Arc<Inbox<Event>>) -> Self {
        let on_event = {
            let inbox = Arc::clone(&inbox);
            Arc::new(move |event| inbox.push(Event::Link(event)))
        };
        let links = Links::new(Arc::clone(&me), Lane::Membership, on_event);
        let (published, met, tried) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        Self { me, inbox, links, published, met, tried, readers: BTreeMap::new() }
    }

    /// Keeps links to these nodes, and to nodes that were met and have no published address.
    pub(super) fn publish(&mut self, addresses: &BTreeMap<NodeId, String>) {
        self.published.clone_from(addresses);
        self.met.retain(|node, _| !addresses.contains_key(node));
        let mut all = self.met.clone();
        all.extend(addresses.iter().map(|(node, address)| (*node, address.clone())));
        self.links.keep(&all);
    }

    pub(super) fn published(&self) -> &BTreeMap<NodeId, String> {
        &self.published
    }

    /// Peers that were dialled at least once, successfully or not.
    pub(super) fn tried(&self) -> &BTreeSet<NodeId> {
        &self.tried
    }

    /// Queues a message. Messages that can't be sent are dropped, since each is repeated or timed out.
    pub(super) fn send(&mut self, to: NodeId, message: &MembershipMessage) {
        if let Err(reason) = self.links.send(to, |out| proto::encode_membership(message, out)) {
            tracing::trace!(peer = %self.me.name_of(to), ?reason, "a message was not sent");
        }
    }

    pub(super) fn flush(&mut self) {
        self.links.flush();
    }

    /// Translates a link's event for the state machine.
    pub(super) fn link_event(&mut self, event: LinkEvent) -> MembershipInput {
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
                MembershipInput::Expelled
            }
        }
    }

    /// Dials a seed to learn which node is there.
    pub(super) fn introduce(&self, address: String) {
        let (me, inbox) = (Arc::clone(&self.me), Arc::clone(&self.inbox));
        tokio::task::spawn_local(async move {
            match dial(&address, Lane::Membership, &me).await {
                Ok(dialled) => {
                    me.apart.met();
                    inbox.push(Event::Seed { address, dialled: Box::new(dialled) });
                }
                Err(error @ (MeetError::Io(_) | MeetError::Timeout)) => {
                    me.apart.not_reached(address.clone(), error.to_string());
                    tracing::info!(%address, %error, "a node named with --join can't be reached yet");
                }
                Err(error) => {
                    me.apart.refused(address.clone(), error.to_string());
                    tracing::warn!(%address, %error, "a node named with --join refuses this one");
                    if is_expulsion(&error) {
                        inbox.push(Event::Input(MembershipInput::Expelled));
                    }
                }
            }
        });
    }

    /// Keeps the connection to a seed as the link to the node that was found there.
    pub(super) fn seed_met(&mut self, address: &str, dialled: Dialled) -> Introduction {
        let introduction = dialled.hello.introduction();
        if self.me.is_me(&dialled.hello) {
            return introduction;
        }
        self.tried.insert(introduction.node);
        if !self.published.contains_key(&introduction.node) {
            self.met.insert(introduction.node, address.to_owned());
        }
        self.links.adopt(address, dialled);
        introduction
    }

    /// Closes the connections of expelled nodes. They redial and are refused with the reason.
    pub(super) fn send_away(&mut self, view: &View) {
        for (_, reader) in self.readers.extract_if(.., |node, _| is_expelled(view, *node)) {
            reader.abort();
        }
    }

    /// Starts to read a peer's connection. It replaces an older one.
    pub(super) fn read(&mut self, from: NodeId, incoming: Incoming) {
        let (me, inbox) = (Arc::clone(&self.me), Arc::clone(&self.inbox));
        let task = tokio::task::spawn_local(async move {
            read_frames(&me, from, incoming, &inbox).await;
        });
        if let Some(older) = self.readers.insert(from, task.abort_handle()) {
            older.abort();
        }
    }
}

async fn read_frames(me: &Me, from: NodeId, mut incoming: Incoming, inbox: &Inbox<Event>) {
    loop {
        inbox.room().await;
        let frame = match incoming.next_frame().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return,
            Err(error) => {
                tracing::debug!(peer = %me.name_of(from), %error, "closing a peer's connection");
                return;
            }
        };
        match proto::decode_membership(frame) {
            Ok(message) => inbox.push(Event::Input(MembershipInput::Peer { from, message })),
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
