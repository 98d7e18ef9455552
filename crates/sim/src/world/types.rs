//! Clients of typed objects. They increment, insert, remove and read through any node, and retry increments
//! that have an id.

mod call;
mod object;

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::protocol::request::Outcome;
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::time::{Instant, WallTime};
use stator_core::types::{RETRY_WINDOW, Tally};
use stator_db::Error;

use self::call::{CallOutput, TypedOperation};
use self::object::Object;
use super::World;
use crate::event::Event;
use crate::faults::FaultKind;
use crate::rng::{Chance, Rng};
use crate::types::{MAX_INCREMENTS, Semantics, TypedCall, TypedOp, TypedRead};

/// Clients move on to a new object after this many calls, but still use older ones occasionally.
const CALLS_PER_OBJECT: u64 = 25;

#[derive(Debug)]
pub(super) struct TypedClients {
    rng: Rng,
    count: usize,
    think_time: Duration,
    objects: Vec<Object>,
    /// The last acknowledged tally of each client for each counter.
    tallies: BTreeMap<(usize, usize), Tally>,
}

#[derive(Clone, Debug)]
struct Call {
    client: usize,
    object: usize,
    operation: TypedOperation,
    started_at: Instant,
    /// The start time on the client's wall clock.
    sent_at: WallTime,
    /// Each value that the call changes, with the call's index in that value's history.
    records: Vec<(usize, usize)>,
    /// Whether an earlier attempt had an unknown outcome.
    is_retry: bool,
}

impl TypedClients {
    pub(super) fn new(is_enabled: bool, mut rng: Rng) -> Self {
        Self {
            count: if is_enabled { rng.between(2, 6) as usize } else { 0 },
            think_time: Duration::from_millis(rng.between(50, 800)),
            rng,
            objects: Vec::new(),
            tallies: BTreeMap::new(),
        }
    }

    pub(super) const fn is_enabled(&self) -> bool {
        self.count > 0
    }
}

impl World {
    pub(super) fn start_typed(&mut self) {
        for client in 0..self.typed.count {
            let delay = self.typed.rng.exponential(self.typed.think_time);
            self.schedule(delay, Event::NextTypedCall(client));
        }
    }

    /// Makes a client's next call.
    pub(super) fn next_typed_call(&mut self, client: usize) {
        if self.healing {
            return;
        }
        let TypedClients { rng, objects, .. } = &mut self.typed;
        if self.stats.typed_calls.is_multiple_of(CALLS_PER_OBJECT) {
            objects.push(Object::random(objects.len(), &mut self.history.typed, rng));
        }
        self.stats.typed_calls += 1;
        let candidates =
            if rng.roll(Chance::percent(75)) { objects.len().min(3) } else { objects.len() };
        let object = objects.len() - 1 - rng.index(candidates);
        let (operation, ops) = self.random_typed_operation(client, object);
        let record = |(value, op): (usize, TypedOp)| {
            let calls = &mut self.history.typed[value].calls;
            calls.push(TypedCall {
                op,
                started_at: self.now,
                acked_at: None,
                finished_at: None,
                is_refused: false,
            });
            (value, calls.len() - 1)
        };
        let records = ops.into_iter().map(record).collect();
        self.start_typed_call(Call {
            client,
            object,
            operation,
            started_at: self.now,
            sent_at: self.nodes[0].wall(self.now),
            records,
            is_retry: false,
        });
    }

    /// Generates a random operation, along with its effect on each value.
    fn random_typed_operation(
        &mut self,
        client: usize,
        index: usize,
    ) -> (TypedOperation, Vec<(usize, TypedOp)>) {
        let clocks_differ = self.faults.is_enabled(FaultKind::ClockJump)
            || self.faults.is_enabled(FaultKind::ClockSkew);
        let TypedClients { rng, objects, tallies, .. } = &mut self.typed;
        let object = &objects[index];
        let value = object.values.start + rng.index(object.values.len());
        let history = &self.history.typed[value];
        let number = history.calls.iter().filter(|call| call.op != TypedOp::Remove).count() as u32;
        let (roll, is_counter) = (rng.below(20), history.semantics == Semantics::Counter);
        match roll {
            0 if object.may_be_deleted(clocks_differ) => (
                TypedOperation::Delete,
                object.values.clone().map(|value| (value, TypedOp::Remove)).collect(),
            ),
            1..4 if history.member.is_some() => {
                (TypedOperation::Update(Object::removal(history)), vec![(value, TypedOp::Remove)])
            }
            _ if roll < 10 || is_counter && number >= MAX_INCREMENTS => {
                (TypedOperation::Read, Vec::new())
            }
            _ => {
                // Ids are remembered only for minutes, so a one-hour clock jump would expire them early.
                let has_id =
                    is_counter && roll < 15 && !self.faults.is_enabled(FaultKind::ClockJump);
                let now = self.nodes[0].wall(self.now);
                let is_recent = |last: &Tally| last.since.after(RETRY_WINDOW / 2) > now;
                let last = tallies.remove(&(client, index)).filter(is_recent);
                let new = Tally { writer: rng.bits(), sequence: 0, total: 0.into(), since: now };
                let update = Object::write(history, number, has_id.then(|| last.unwrap_or(new)));
                (TypedOperation::Update(update), vec![(value, TypedOp::Write(number))])
            }
        }
    }

    /// Starts a call on a random node that accepts connections.
    fn start_typed_call(&mut self, call: Call) {
        let preferred = self.typed.rng.index(self.nodes.len());
        let (key, operation) =
            (self.typed.objects[call.object].key.clone(), call.operation.clone());
        let quorum = QuorumSettings {
            r: self.in_final_reads.then_some(Level::All),
            ..QuorumSettings::default()
        };
        let is_strict = self.history.typed[self.typed.objects[call.object].values.start].is_strict;
        self.spawn(
            if is_strict && !key.bucket().is_strong() {
                self.local_node_for_task(call.object, preferred)
            } else {
                self.node_for_task(preferred)
            },
            |node| async move { operation.execute(&node.db().with_quorum(quorum), key).await },
            |world, result| world.finish_typed_call(call, result),
        );
    }

    fn finish_typed_call(&mut self, call: Call, result: Option<Result<CallOutput, Error>>) {
        let is_refused = matches!(&result, Some(Err(error)) if error.outcome() == Outcome::Refused);
        match result {
            Some(Ok(output)) => self.record_typed_success(&call, &output),
            _ if self.in_final_reads => {
                let key = &self.typed.objects[call.object].key;
                self.history
                    .violations
                    .push(format!("the last read of {key} has failed: {result:?}"));
            }
            _ if is_refused && !call.is_retry => {
                for &(value, index) in &call.records {
                    self.history.typed[value].calls[index].is_refused = true;
                }
            }
            _ if call.operation.has_id()
                && !self.healing
                && self.typed.rng.roll(Chance::percent(80)) =>
            {
                self.stats.increments_repeated += 1;
                return self.start_typed_call(Call { is_retry: true, ..call });
            }
            _ => {}
        }
        let delay = self.typed.rng.exponential(self.typed.think_time);
        self.schedule(delay, Event::NextTypedCall(call.client));
    }

    fn record_typed_success(&mut self, call: &Call, output: &CallOutput) {
        let object = &self.typed.objects[call.object];
        for &(value, index) in &call.records {
            let history = &mut self.history.typed[value];
            // Deleting a map discards its ids, so an earlier attempt may still apply to a recreated map.
            let is_finished = !call.is_retry || history.member.is_none();
            let record = &mut history.calls[index];
            (record.acked_at, record.finished_at) =
                (Some(self.now), is_finished.then_some(self.now));
        }
        if let Some(tally) = call.operation.tally() {
            self.typed
                .tallies
                .insert((call.client, call.object), Tally { since: call.sent_at, ..tally });
        }
        if call.operation != TypedOperation::Read {
            return;
        }
        self.stats.counters_folded += u64::from(self.in_final_reads && output.is_folded);
        for history in &mut self.history.typed[object.values.clone()] {
            let value = Object::extract(history, output.value.as_ref());
            let is_complete = history.is_strict || self.in_final_reads;
            history.reads.push(TypedRead {
                started_at: call.started_at,
                ended_at: self.now,
                value,
                is_complete,
            });
        }
    }

    /// Reads all objects after healing, one at a time, since some nodes have a low request limit.
    pub(super) fn read_all_typed(&mut self) {
        for object in 0..self.typed.objects.len() {
            let (operation, records) = (TypedOperation::Read, Vec::new());
            self.start_typed_call(Call {
                client: 0,
                object,
                operation,
                started_at: self.now,
                sent_at: self.nodes[0].wall(self.now),
                records,
                is_retry: false,
            });
            self.finish_tasks();
        }
    }
}
