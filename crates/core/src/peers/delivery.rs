//! Tracks states in flight to replicas that are missing them: hint deliveries, read repairs, exchanges, and writes for
//! other regions.
//!
//! See sections 4.6 and 4.7 of the paper, and safety rules 10 to 12. Each delivery is acknowledged once it is
//! on the receiver's disk. The amount in flight to each peer is limited, so that background work never fills
//! a queue that requests also use. States over the limit are not queued here: their senders retry later.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::NodeId;
use crate::object::{ObjectDigest, ObjectKey};
use crate::protocol::message::RequestId;
use crate::time::Instant;
use crate::token::Partition;

/// How long an owner may take to answer a watched write.
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of states in flight from one shard to a nearby peer.
const MAX_STATES_IN_FLIGHT: usize = 64;
/// No more states are sent while this many bytes are in flight from one shard to a peer.
const MAX_BYTES_IN_FLIGHT: usize = 1 << 20;
/// The maximum factor by which the byte limit grows for a distant peer. The link's queue must hold that much
/// in addition to requests.
const MAX_BYTES_SCALE: usize = 4;
const BASE_TIMEOUT: Duration = Duration::from_secs(5);
/// The slowest link on which a large state still arrives in time.
const MIN_BYTES_PER_SECOND: usize = 128 << 10;

/// How long a state of this size may wait for its acknowledgement.
pub fn timeout(bytes: usize) -> Duration {
    BASE_TIMEOUT + Duration::from_secs((bytes / MIN_BYTES_PER_SECOND) as u64)
}

/// Why a state was sent. Determines what happens once it is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryReason {
    /// A hint delivery. The hint is deleted afterwards, unless it changed in flight (safety rule 11).
    Hint {
        /// The primary that the hint is for.
        owner: NodeId,
    },
    /// A read found that the replica is behind.
    ReadRepair,
    /// A new write for a primary in another region (rule 32).
    Region,
    /// A background task of this shard, which is informed of the result.
    Task(RequestId),
}

/// A state in flight to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    pub to: NodeId,
    pub key: ObjectKey,
    /// The digest of the state that was sent.
    pub digest: ObjectDigest,
    /// The size of the state.
    pub bytes: usize,
    pub reason: DeliveryReason,
    pub sent_at: Instant,
    /// When the delivery times out.
    pub deadline: Instant,
}

/// All states in flight.
#[derive(Clone, Debug, Default)]
pub struct Deliveries {
    in_flight: BTreeMap<RequestId, Delivery>,
    load: BTreeMap<NodeId, Load>,
    /// The primaries that have missed a write since the last tick.
    missed: BTreeSet<(Partition, NodeId)>,
    /// How many writes each of them has missed since the start.
    missed_counts: BTreeMap<NodeId, u64>,
    /// The missed writes that no exchange has made up for yet.
    backlogs: BTreeMap<(Partition, NodeId), Backlog>,
    /// The watched writes that their owner has not answered, with the time of each.
    watched: BTreeMap<WatchedWrite, (Partition, Instant)>,
}

/// A write that a request has sent to one owner. It is watched if that owner is in another region, or if only one
/// primary has acknowledged it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchedWrite {
    pub request: RequestId,
    /// Tells the messages of a strong write apart. 0 for a put.
    pub number: u64,
    pub owner: NodeId,
}

#[derive(Clone, Copy, Debug)]
struct Backlog {
    /// The time of the oldest write.
    since: Instant,
    /// When the last one was found to be missed.
    until: Instant,
}

#[derive(Clone, Copy, Debug, Default)]
struct Load {
    states: usize,
    bytes: usize,
}

impl Deliveries {
    /// Whether another state may be sent to a peer. `scale` is [`super::Peers::scale`].
    pub fn has_capacity(&self, to: NodeId, scale: usize) -> bool {
        let (states, bytes) = window(scale);
        self.load.get(&to).is_none_or(|load| load.states < states && load.bytes < bytes)
    }

    /// Whether at least half of the window to a peer is free. Tasks with many states to send wait for this,
    /// so that they read a page at a time rather than one state per completed delivery.
    pub fn has_capacity_for_batch(&self, to: NodeId, scale: usize) -> bool {
        let (states, bytes) = window(scale);
        self.load.get(&to).is_none_or(|load| load.states <= states / 2 && load.bytes <= bytes / 2)
    }

    /// Whether a state of this object is already in flight to the peer.
    pub fn is_in_flight(&self, to: NodeId, key: &ObjectKey) -> bool {
        self.in_flight.values().any(|delivery| delivery.to == to && delivery.key == *key)
    }

    pub fn start(&mut self, id: RequestId, delivery: Delivery) {
        let load = self.load.entry(delivery.to).or_default();
        load.states += 1;
        load.bytes += delivery.bytes;
        self.in_flight.insert(id, delivery);
    }

    /// Ends a delivery after a response or a send failure. Returns `None` if it had already ended.
    pub fn end(&mut self, id: RequestId, peer: NodeId) -> Option<Delivery> {
        self.in_flight.get(&id).filter(|delivery| delivery.to == peer)?;
        let delivery = self.in_flight.remove(&id)?;
        let load = self.load.get_mut(&peer).expect("each delivery counts towards its peer's load");
        load.states -= 1;
        load.bytes -= delivery.bytes;
        Some(delivery)
    }

    /// Ends all deliveries to a peer whose connection is lost.
    pub fn take_for_peer(&mut self, peer: NodeId) -> Vec<Delivery> {
        self.end_all(|delivery| delivery.to == peer)
    }

    /// Ends the deliveries that were not acknowledged in time.
    pub fn take_expired(&mut self, now: Instant) -> Vec<Delivery> {
        self.end_all(|delivery| delivery.deadline <= now)
    }

    /// Records that a write from `written_at` has not reached a primary.
    pub fn record_missed(&mut self, pair: (Partition, NodeId), written_at: Instant, now: Instant) {
        self.missed.insert(pair);
        *self.missed_counts.entry(pair.1).or_default() += 1;
        let backlog =
            self.backlogs.entry(pair).or_insert(Backlog { since: written_at, until: now });
        *backlog = Backlog { since: backlog.since.min(written_at), until: now };
    }

    /// Watches a write, since its request may end without that owner.
    pub fn watch(&mut self, write: WatchedWrite, partition: Partition, now: Instant) {
        self.watched.entry(write).or_insert((partition, now));
    }

    pub fn unwatch(&mut self, write: WatchedWrite) {
        self.watched.remove(&write);
    }

    /// Counts a refused write as missed, if it is watched.
    pub fn on_refused(&mut self, write: WatchedWrite, now: Instant) {
        if let Some((partition, sent_at)) = self.watched.remove(&write) {
            self.record_missed((partition, write.owner), sent_at, now);
        }
    }

    /// Counts the unanswered watched writes as missed.
    pub fn expire_watched(&mut self, now: Instant) {
        let is_late = |_: &_, (_, sent_at): &mut (_, Instant)| now.since(*sent_at) >= WATCH_TIMEOUT;
        let late: Vec<_> = self.watched.extract_if(.., is_late).collect();
        for (write, (partition, sent_at)) in late {
            self.record_missed((partition, write.owner), sent_at, now);
        }
    }

    /// Records that a primary has all writes from before `time`. Later ones need another exchange.
    pub fn record_caught_up(&mut self, pair: (Partition, NodeId), time: Instant) {
        match self.backlogs.get_mut(&pair) {
            Some(backlog) if backlog.until < time => _ = self.backlogs.remove(&pair),
            Some(backlog) => {
                backlog.since = backlog.since.max(time);
                self.missed.insert(pair);
            }
            None => {}
        }
    }

    /// Forgets the backlogs of the pairs that are not compared.
    pub fn retain_backlogs(&mut self, is_compared: impl Fn(Partition, NodeId) -> bool) {
        self.backlogs.retain(|&(partition, primary), _| is_compared(partition, primary));
    }

    /// The writes that other primaries may lack, each with its time. A backlog counts as its oldest write.
    pub fn unconfirmed_writes(&self) -> impl Iterator<Item = (NodeId, Instant)> {
        let missed = self.backlogs.iter().map(|(&(_, primary), backlog)| (primary, backlog.since));
        let in_flight =
            self.in_flight.values().filter(|delivery| delivery.reason == DeliveryReason::Region);
        let watched = self.watched.iter().map(|(write, &(_, sent_at))| (write.owner, sent_at));
        missed.chain(in_flight.map(|delivery| (delivery.to, delivery.sent_at))).chain(watched)
    }

    /// Takes the pairs that need an exchange because of missed writes.
    pub fn take_missed(&mut self) -> BTreeSet<(Partition, NodeId)> {
        std::mem::take(&mut self.missed)
    }

    pub const fn missed_counts(&self) -> &BTreeMap<NodeId, u64> {
        &self.missed_counts
    }

    pub fn len(&self) -> usize {
        self.in_flight.len()
    }

    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub(crate) fn check_invariants(&self) {
        for (&peer, load) in &self.load {
            let sizes = self
                .in_flight
                .values()
                .filter(|delivery| delivery.to == peer)
                .map(|delivery| delivery.bytes);
            assert_eq!(
                (load.states, load.bytes),
                (sizes.clone().count(), sizes.sum()),
                "a peer's load is the sum of its deliveries"
            );
        }
    }

    fn end_all(&mut self, predicate: impl Fn(&Delivery) -> bool) -> Vec<Delivery> {
        let ids: Vec<(RequestId, NodeId)> = self
            .in_flight
            .iter()
            .filter(|(_, delivery)| predicate(delivery))
            .map(|(&id, delivery)| (id, delivery.to))
            .collect();
        ids.into_iter().filter_map(|(id, to)| self.end(id, to)).collect()
    }
}

/// The maximum number of states and bytes in flight to a peer.
fn window(scale: usize) -> (usize, usize) {
    (MAX_STATES_IN_FLIGHT * scale, MAX_BYTES_IN_FLIGHT * scale.min(MAX_BYTES_SCALE))
}

#[cfg(test)]
mod tests;
