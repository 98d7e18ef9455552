//! The first shard's connection to a peer, which other shards share until they need their own.
//!
//! Every shard probes every peer, but in a large cluster it shares partitions with only a few, so most
//! dedicated connections would sit idle. Sharing works because the receiver routes each message by its
//! content, whichever connection it arrives on.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use stator_core::identity::NodeId;
use stator_wire::hello::Lane;
use tokio::sync::watch;

use super::dialer::{LinkEvent, OnEvent};
use super::outbound::Outbound;
use crate::me::Me;

/// The lane whose connections are shared.
pub(super) const TRUNK_LANE: Lane = Lane::Shard(0);

/// The trunks of a node. Each lives as long as some shard keeps a link to its peer.
#[derive(Debug, Default)]
pub(crate) struct Trunks(Mutex<BTreeMap<NodeId, Weak<Trunk>>>);

#[derive(Debug)]
pub(super) struct Trunk {
    pub(super) outbound: Arc<Outbound>,
    last_event: watch::Sender<Option<LinkEvent>>,
}

impl Trunks {
    pub(super) fn get_or_create(&self, peer: NodeId, me: &Me) -> Arc<Trunk> {
        let mut trunks = self.0.lock();
        if let Some(trunk) = trunks.get(&peer).and_then(Weak::upgrade) {
            return trunk;
        }
        trunks.retain(|_, trunk| trunk.strong_count() > 0);
        let outbound = Arc::new(Outbound::new(me, TRUNK_LANE));
        let trunk = Arc::new(Trunk { outbound, last_event: watch::Sender::new(None) });
        trunks.insert(peer, Arc::downgrade(&trunk));
        trunk
    }
}

impl Trunk {
    /// Notifies the shards that share the connection.
    pub(super) fn publish(&self, event: LinkEvent) {
        self.last_event.send_replace(Some(event));
    }

    /// Forwards the trunk's events to another shard's link. Never returns. `is_up` tracks the last reported
    /// state.
    pub(super) async fn follow(&self, peer: NodeId, on_event: &OnEvent, is_up: &mut bool) {
        let mut events = self.last_event.subscribe();
        loop {
            let last = *events.borrow_and_update();
            if let Some(event) = last {
                // The watch channel keeps only the latest event, so synthesize a `Down` that it may have
                // overwritten.
                if *is_up && event != LinkEvent::Down(peer) {
                    on_event(LinkEvent::Down(peer));
                }
                *is_up = matches!(event, LinkEvent::Up(_));
                on_event(event);
            }
            // `self` has the sender, so this can't fail.
            let _ = events.changed().await;
        }
    }
}
