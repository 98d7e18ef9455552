//! Passes peer information from the membership thread to the [`crate::pubsub`] thread.
//!
//! Only the newest state is kept, so membership never blocks, and memory stays bounded even if pub/sub isn't
//! running.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use stator_core::identity::NodeId;
use stator_wire::hello::Hello;
use tokio::sync::Notify;

use crate::mail::AcceptedStream;

#[derive(Debug, Default)]
pub(crate) struct PubSubPeers {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    addresses: Arc<BTreeMap<NodeId, String>>,
    connected: BTreeSet<NodeId>,
    streams: BTreeMap<NodeId, AcceptedStream>,
}

pub(crate) struct PeersUpdate {
    /// All peers to dial.
    pub(crate) addresses: BTreeMap<NodeId, String>,
    /// Peers that have connected since the last update, on any lane.
    pub(crate) connected: BTreeSet<NodeId>,
    /// New connections for pub/sub.
    pub(crate) streams: BTreeMap<NodeId, AcceptedStream>,
}

impl PubSubPeers {
    pub(crate) fn set_addresses(&self, addresses: &Arc<BTreeMap<NodeId, String>>) {
        self.modify(|state| state.addresses = Arc::clone(addresses));
    }

    pub(crate) fn on_hello(&self, hello: &Hello) {
        self.modify(|state| _ = state.connected.insert(hello.node));
    }

    pub(crate) fn accept(&self, stream: AcceptedStream) {
        self.modify(|state| drop(state.streams.insert(stream.from, stream)));
    }

    /// Waits for a change.
    pub(crate) async fn next(&self) -> PeersUpdate {
        self.changed.notified().await;
        let mut state = self.state.lock();
        let addresses = (*state.addresses).clone();
        let connected = std::mem::take(&mut state.connected);
        PeersUpdate { addresses, connected, streams: std::mem::take(&mut state.streams) }
    }

    fn modify(&self, modify: impl FnOnce(&mut State)) {
        modify(&mut self.state.lock());
        self.changed.notify_one();
    }
}
