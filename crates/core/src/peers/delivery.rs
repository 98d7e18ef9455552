//! States on their way to replicas that lack them: delivered hints, read repairs and exchanges.
//!
//! The paper, 4.6 and 4.7; rules 10 to 12. Each delivery is acknowledged once it is on the receiver's disk.
//! The amount on its way to one peer is limited, so that background work never fills a queue in which
//! requests wait. States that exceed the limit are not queued here: their senders try again later.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::identity::NodeId;
use crate::object::{ObjectDigest, ObjectKey};
use crate::protocol::message::RequestId;
use crate::time::Instant;

/// How many states of one shard may be on their way to a near peer.
const MOST_STATES: usize = 64;
/// No more states are sent while this many bytes of one shard are on their way to a peer.
const MOST_BYTES: usize = 1 << 20;
/// The most by which that grows for a distant peer. The link's queue has to hold it beside requests.
const MAX_BYTES_SCALE: usize = 4;
pub const PATIENCE: Duration = Duration::from_secs(5);

/// Why a state was sent, which also decides what happens after its arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// A hint for this owner. The hint is deleted if it has not changed since (rule 11).
    Hint {
        /// The primary that the hint is for.
        owner: NodeId,
    },
    /// A read found that the replica is behind.
    ReadRepair,
    /// A background task of this shard, which is informed of the result.
    Task(RequestId),
}

/// A state on its way to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    pub to: NodeId,
    pub key: ObjectKey,
    /// The digest of the state that was sent.
    pub digest: ObjectDigest,
    /// The size of the state.
    pub bytes: usize,
    pub reason: Reason,
    /// When the delivery is given up.
    pub until: Instant,
}

/// All states on their way.
#[derive(Clone, Debug, Default)]
pub struct Deliveries {
    under_way: BTreeMap<RequestId, Delivery>,
    load: BTreeMap<NodeId, Load>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Load {
    states: usize,
    bytes: usize,
}

impl Deliveries {
    /// `scale` is [`super::Peers::scale`].
    pub fn has_room(&self, to: NodeId, scale: usize) -> bool {
        let (states, bytes) = window(scale);
        self.load.get(&to).is_none_or(|load| load.states < states && load.bytes < bytes)
    }

    /// Whether enough deliveries to a peer have ended that more should be prepared. Tasks with many states to
    /// send read them in pages, not one for each delivery that ends.
    pub fn has_room_for_many(&self, to: NodeId, scale: usize) -> bool {
        let (states, bytes) = window(scale);
        self.load.get(&to).is_none_or(|load| load.states <= states / 2 && load.bytes <= bytes / 2)
    }

    /// Whether a state of this object is already on its way to the peer.
    pub fn carries(&self, to: NodeId, key: &ObjectKey) -> bool {
        self.under_way.values().any(|delivery| delivery.to == to && delivery.key == *key)
    }

    pub fn begin(&mut self, id: RequestId, delivery: Delivery) {
        let load = self.load.entry(delivery.to).or_default();
        load.states += 1;
        load.bytes += delivery.bytes;
        self.under_way.insert(id, delivery);
    }

    /// Ends a delivery that a peer has answered or did not get. `None` if the delivery was already given up.
    pub fn end(&mut self, id: RequestId, peer: NodeId) -> Option<Delivery> {
        self.under_way.get(&id).filter(|delivery| delivery.to == peer)?;
        let delivery = self.under_way.remove(&id)?;
        if let Some(load) = self.load.get_mut(&peer) {
            load.states -= 1;
            load.bytes -= delivery.bytes;
        }
        Some(delivery)
    }

    /// Ends all deliveries to a peer whose connection is lost.
    pub fn lost(&mut self, peer: NodeId) -> Vec<Delivery> {
        self.end_all(|delivery| delivery.to == peer)
    }

    /// Ends the deliveries that were not acknowledged in time.
    pub fn expired(&mut self, now: Instant) -> Vec<Delivery> {
        self.end_all(|delivery| delivery.until <= now)
    }

    pub fn len(&self) -> usize {
        self.under_way.len()
    }

    pub fn is_empty(&self) -> bool {
        self.under_way.is_empty()
    }

    fn end_all(&mut self, ends: impl Fn(&Delivery) -> bool) -> Vec<Delivery> {
        let ids: Vec<(RequestId, NodeId)> = self
            .under_way
            .iter()
            .filter(|(_, delivery)| ends(delivery))
            .map(|(&id, delivery)| (id, delivery.to))
            .collect();
        ids.into_iter().filter_map(|(id, to)| self.end(id, to)).collect()
    }
}

/// How many states and bytes may be on their way to a peer.
fn window(scale: usize) -> (usize, usize) {
    (MOST_STATES * scale, MOST_BYTES * scale.min(MAX_BYTES_SCALE))
}

#[cfg(test)]
mod tests;
