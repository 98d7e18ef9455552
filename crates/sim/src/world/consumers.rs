//! Change feed consumers. Each builds a copy of a bucket, is killed at random points, and resumes from its
//! saved position on a random node. Once all faults have healed, the copy must equal the bucket (safety rule
//! 23).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use stator_core::feed::{
    FeedError, FeedEvent, FeedSpec, FeedStart, OperationTag, Position, Reader,
};
use stator_core::object::{Content, ObjectKey, ObjectState};
use stator_core::protocol::effect::Input;
use stator_core::protocol::request::{ClientRequest, ClientRequestId, ClientResult, Operation};
use stator_core::time::{Deadline, Instant};

use super::World;
use crate::event::{DisplayKey, Event, Process};
use crate::inspect::durable_object;
use crate::node::{CHANGE_RETENTION, Node, StopState};
use crate::payload::verify_payload;
use crate::rng::{Chance, Rng};

/// The start of the consumers' request ids, which are above those of all other clients.
pub(super) const FIRST_REQUEST_ID: u64 = 1 << 63;
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long consumers may take to catch up once the replicas agree.
const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(3);

#[derive(Debug, Default)]
pub(super) struct Consumers {
    all: Vec<Consumer>,
    requests: u64,
}

#[derive(Debug)]
struct Consumer {
    rng: Rng,
    watched: FeedSpec,
    /// The consumer's copy of the bucket, which survives a kill.
    copy: BTreeMap<ObjectKey, Vec<Content>>,
    /// The position to resume from after a kill.
    saved_position: Option<Bytes>,
    /// The mean time until the consumer is killed.
    lifetime: Duration,
    connection: Option<Connection>,
}

#[derive(Debug)]
struct Connection {
    process: Process,
    reader: Reader,
    killed_at: Instant,
    pending: BTreeMap<u64, OperationTag>,
    is_caught_up: bool,
}

impl Consumers {
    /// Creates one consumer per key, watching that key's bucket. Some filter by a prefix of their key.
    pub(super) fn for_keys(keys: &[&ObjectKey], rng: &Rng) -> Self {
        let consumer = |(number, key): (usize, &&ObjectKey)| {
            let mut rng = rng.child(&format!("consumer {number}"));
            let name = key.key().as_bytes();
            let prefix = name.slice(..name.len().min(*rng.pick(&[0, 0, 0, 5])));
            Consumer {
                watched: FeedSpec { bucket: key.bucket().clone(), prefix, may_resume: true },
                copy: BTreeMap::new(),
                saved_position: None,
                lifetime: Duration::from_secs(*rng.pick(&[2, 10, 60])),
                connection: None,
                rng,
            }
        };
        Self { all: keys.iter().enumerate().map(consumer).collect(), requests: 0 }
    }
}

fn values(state: &ObjectState) -> Vec<Content> {
    let contents = state.siblings().iter().map(|sibling| sibling.content.clone());
    contents.filter(|content| *content != Content::Tombstone).collect()
}

impl World {
    pub(super) fn start_consumers(&mut self) {
        for number in 0..self.consumers.all.len() {
            let delay = self.consumers.all[number].rng.exponential(Duration::from_secs(15));
            self.schedule(delay, Event::Consume(number));
        }
    }

    pub(super) fn consume(&mut self, number: usize) {
        // Poll slowly while the run waits for typed rows to be compacted, or polls would dominate the events.
        let mean_millis = if self.healing && self.has_typed_objects() { 3_000 } else { 150 };
        let Some(consumer) = self.consumers.all.get_mut(number) else { return };
        let mut delay = consumer.rng.exponential(Duration::from_millis(mean_millis));
        match consumer
            .connection
            .as_ref()
            .map(|connection| (connection.process, connection.killed_at))
        {
            Some((_, killed_at)) if killed_at <= self.now && !self.healing => {
                consumer.connection = None;
                delay = consumer.rng.pareto(Duration::from_secs(1), 2 * CHANGE_RETENTION);
                self.stats.consumers_killed += 1;
            }
            Some((process, _)) if self.is_current(process) => self.step_consumer(number),
            _ => self.connect_consumer(number),
        }
        self.schedule(delay, Event::Consume(number));
    }

    fn connect_consumer(&mut self, number: usize) {
        let consumer = &mut self.consumers.all[number];
        consumer.connection = None;
        // In the end, it gets the addresses of the members: 13 of 14 nodes may have left.
        let is_listed = |node: &&Node| {
            !self.healing || node.is_up() && node.view(&self.layout).ring_for_feed().is_some()
        };
        let listed: Vec<&Node> = self.nodes.iter().filter(is_listed).collect();
        if listed.is_empty() {
            return;
        }
        let node = *consumer.rng.pick(&listed);
        if !node.is_up() || node.stop != StopState::Running {
            return;
        }
        let Some(ring) = node.view(&self.layout).ring_for_feed().cloned() else { return };
        let since = consumer.saved_position.as_ref().map_or(FeedStart::Beginning, |saved| {
            let position = Position::decode(saved, ring.cluster, &consumer.watched);
            FeedStart::Position(position.expect("a reader has encoded it"))
        });
        consumer.connection = Some(Connection {
            process: node.process(),
            reader: Reader::new(consumer.watched.clone(), since, &ring, node.now(self.now)),
            killed_at: self.now.after(consumer.rng.exponential(consumer.lifetime)),
            pending: BTreeMap::new(),
            is_caught_up: false,
        });
    }

    pub(super) fn on_consumer_response(&mut self, request: u64, reply: ClientResult) {
        for number in 0..self.consumers.all.len() {
            let Some(connection) = &mut self.consumers.all[number].connection else { continue };
            let Some(pending) = connection.pending.remove(&request) else { continue };
            let now = self.nodes[connection.process.node].now(self.now).instant;
            connection.reader.on_response(now, pending, reply);
            return self.step_consumer(number);
        }
    }

    fn step_consumer(&mut self, number: usize) {
        let consumer = &mut self.consumers.all[number];
        let Some(mut connection) = consumer.connection.take() else { return };
        let node = &self.nodes[connection.process.node];
        let view = node.view(&self.layout);
        let Some(ring) = view.ring_for_feed() else { return };
        let now = node.now(self.now).instant;
        let requests = match connection
            .reader
            .check_view(&view)
            .and_then(|()| connection.reader.step(now, ring))
        {
            Ok(requests) => requests,
            Err(FeedError::Expired | FeedError::OtherRegion) => {
                (consumer.copy, consumer.saved_position) = (BTreeMap::new(), None);
                return self.stats.positions_expired += 1;
            }
            Err(_) => return,
        };
        while let Some(event) = connection.reader.next_event() {
            if !self.healing && consumer.rng.roll(Chance::percent(1)) {
                return self.stats.consumers_killed += 1;
            }
            match event {
                FeedEvent::Changed(key, reply) | FeedEvent::Members(key, reply, _) => {
                    self.stats.changes_consumed += 1;
                    consumer.copy.insert(key, values(&reply.state));
                }
                FeedEvent::Position { position, is_caught_up, unreachable } => {
                    connection.is_caught_up = is_caught_up && unreachable.is_empty();
                    consumer.saved_position =
                        Some(position.encode(ring.cluster, &consumer.watched));
                }
            }
        }
        for (pending, operation) in requests {
            let partition = match &operation {
                Operation::Get { key, .. } => ring.partition_of(key.token()),
                Operation::List(request) => request.partition,
                Operation::Changes(request) => request.partition(),
                _ => unreachable!("a reader only reads"),
            };
            self.consumers.requests += 1;
            let id = ClientRequestId(FIRST_REQUEST_ID + self.consumers.requests);
            connection.pending.insert(id.0, pending);
            let request = ClientRequest { id, operation, deadline: Deadline::after(now, TIMEOUT) };
            let shard = node.shard_of(&self.layout, partition);
            let delay = consumer.rng.duration(Duration::ZERO, Duration::from_millis(2));
            let event = Event::step(connection.process, shard, Input::Client(request));
            self.queue.push(self.now.after(delay), event);
        }
        consumer.connection = Some(connection);
    }

    /// Reconnects each consumer, lets it catch up, compares its copy with the disks, and stops it.
    pub(super) fn check_consumers(&mut self) {
        self.consumers.all.iter_mut().for_each(|consumer| consumer.connection = None);
        let is_behind =
            |item: &Consumer| !item.connection.as_ref().is_some_and(|item| item.is_caught_up);
        let end = self.now.after(CATCH_UP_TIMEOUT);
        while self.now < end && self.consumers.all.iter().any(is_behind) {
            self.run_until(self.now.after(Duration::from_secs(2)));
        }
        for consumer in std::mem::take(&mut self.consumers.all) {
            let FeedSpec { bucket, prefix, .. } = &consumer.watched;
            if is_behind(&consumer) {
                self.history.feed.push(format!("the consumer of {bucket} never catches up"));
                continue;
            }
            for key in self.layout.keys.iter().chain(self.strong.keys()) {
                let owner = &self.nodes[self.layout.index_of(self.owners_of(key)[0])];
                let is_watched = key.bucket() == bucket && key.key().as_bytes().starts_with(prefix);
                let stored = durable_object(&owner.disk, key).filter(|_| is_watched);
                let stored = stored.as_ref().map(values).unwrap_or_default();
                let consumed = consumer.copy.get(key).cloned().unwrap_or_default();
                // No delete follows a key that was lost with its only disk.
                let is_lost = stored.is_empty()
                    && consumed.iter().all(|content| self.is_destroyed_value(content));
                if consumed != stored && !is_lost {
                    let (key, consumed, stored) = (DisplayKey(key), consumed.len(), stored.len());
                    self.history.feed.push(format!(
                        "the copy of {key} differs: it has {consumed} values, and the bucket {stored}"
                    ));
                }
            }
        }
    }

    fn is_destroyed_value(&self, content: &Content) -> bool {
        let Content::Value(value) = content else { return false };
        let write = verify_payload(value).ok().and_then(|call| self.history.write_of(call));
        write.is_some_and(|(key, index)| self.history.keys[key].writes[index].destroyed)
    }
}
