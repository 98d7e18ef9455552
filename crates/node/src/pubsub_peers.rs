//! The peers for pub/sub, on their way from membership's thread to that of [`crate::pubsub`].
//!
//! Only the newest state is kept, so that membership never waits, and nothing grows on a node without pub/sub.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use stator_core::identity::NodeId;
use stator_wire::hello::{Hello, PROTOCOL_WITH_PUBSUB};
use tokio::sync::Notify;

use crate::lock::lock;
use crate::mail::AcceptedStream;

#[derive(Debug, Default)]
pub(crate) struct PubSubPeers {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    addresses: Arc<BTreeMap<NodeId, String>>,
    /// Peers whose latest greeting showed a release with pub/sub.
    capable: BTreeSet<NodeId>,
    greeted: BTreeSet<NodeId>,
    accepted: BTreeMap<NodeId, AcceptedStream>,
}

pub(crate) struct Update {
    /// All peers to dial.
    pub(crate) addresses: BTreeMap<NodeId, String>,
    /// Peers that have connected since the last update, on any lane.
    pub(crate) greeted: BTreeSet<NodeId>,
    /// New connections for pub/sub.
    pub(crate) accepted: BTreeMap<NodeId, AcceptedStream>,
}

impl PubSubPeers {
    pub(crate) fn set_addresses(&self, addresses: &Arc<BTreeMap<NodeId, String>>) {
        self.change(|state| state.addresses = Arc::clone(addresses));
    }

    pub(crate) fn greeted_by(&self, hello: &Hello) {
        self.change(|state| {
            state.greeted.insert(hello.node);
            if hello.protocols.max >= PROTOCOL_WITH_PUBSUB {
                state.capable.insert(hello.node);
            } else {
                state.capable.remove(&hello.node);
            }
        });
    }

    pub(crate) fn accept(&self, stream: AcceptedStream) {
        self.change(|state| drop(state.accepted.insert(stream.from, stream)));
    }

    /// Waits for a change.
    pub(crate) async fn next(&self) -> Update {
        self.changed.notified().await;
        let mut state = lock(&self.state);
        let mut addresses = (*state.addresses).clone();
        addresses.retain(|node, _| state.capable.contains(node));
        let greeted = std::mem::take(&mut state.greeted);
        Update { addresses, greeted, accepted: std::mem::take(&mut state.accepted) }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut lock(&self.state));
        self.changed.notify_one();
    }
}
