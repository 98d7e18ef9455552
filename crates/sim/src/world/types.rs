//! Clients of typed objects: they count, insert, remove and read through any node, and repeat increments that have an id.

mod call;
mod object;

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::protocol::request::Outcome;
use stator_core::quorum::{Level, QuorumOptions};
use stator_core::time::{Instant, WallTime};
use stator_core::types::{RETRY_WINDOW, Tally};
use stator_db::Error;

use self::call::{Shown, Wish};
use self::object::Object;
use super::World;
use crate::draw::{Chance, Draw};
use crate::event::Event;
use crate::faults::FaultKind;
use crate::types::{Act, DIGITS, Meaning, TypedCall, TypedRead};

/// After so many calls clients turn to a new object. They still use the older ones now and then.
const CALLS_PER_OBJECT: u64 = 25;

#[derive(Debug)]
pub(super) struct TypedClients {
    draw: Draw,
    count: usize,
    think: Duration,
    objects: Vec<Object>,
    /// The last acknowledged tally of each client for each counter.
    tallies: BTreeMap<(usize, usize), Tally>,
}

#[derive(Clone, Debug)]
struct Call {
    client: usize,
    object: usize,
    wish: Wish,
    began: Instant,
    /// The same by the client's clock.
    sent: WallTime,
    /// The values that it changes, and its place among the calls of each.
    records: Vec<(usize, usize)>,
    /// Whether an earlier attempt has had no answer.
    is_repeated: bool,
}

impl TypedClients {
    pub(super) fn new(are_there: bool, mut draw: Draw) -> Self {
        Self {
            count: if are_there { draw.between(2, 6) as usize } else { 0 },
            think: Duration::from_millis(draw.between(50, 800)),
            draw,
            objects: Vec::new(),
            tallies: BTreeMap::new(),
        }
    }

    pub(super) const fn are_there(&self) -> bool {
        self.count > 0
    }
}

impl World {
    pub(super) fn begin_typed(&mut self) {
        for client in 0..self.typed.count {
            let pause = self.typed.draw.wait(self.typed.think);
            self.after(pause, Event::TypedThink(client));
        }
    }

    /// A client makes its next call.
    pub(super) fn typed_think(&mut self, client: usize) {
        if self.healing {
            return;
        }
        let TypedClients { draw, objects, .. } = &mut self.typed;
        if self.deeds.typed_calls.is_multiple_of(CALLS_PER_OBJECT) {
            objects.push(Object::drawn(objects.len(), &mut self.history.typed, draw));
        }
        self.deeds.typed_calls += 1;
        let among =
            if draw.happens(Chance::percent(75)) { objects.len().min(3) } else { objects.len() };
        let object = objects.len() - 1 - draw.index(among);
        let (wish, acts) = self.typed_wish(client, object);
        let record = |(value, act): (usize, Act)| {
            let calls = &mut self.history.typed[value].calls;
            calls.push(TypedCall {
                act,
                began: self.now,
                done: None,
                over: None,
                is_refused: false,
            });
            (value, calls.len() - 1)
        };
        let records = acts.into_iter().map(record).collect();
        self.typed_attempt(Call {
            client,
            object,
            wish,
            began: self.now,
            sent: self.nodes[0].wall(self.now),
            records,
            is_repeated: false,
        });
    }

    /// Draws a call, and what it does to each value.
    fn typed_wish(&mut self, client: usize, place: usize) -> (Wish, Vec<(usize, Act)>) {
        let clocks_differ =
            self.faults.is_on(FaultKind::ClockJump) || self.faults.is_on(FaultKind::ClockSkew);
        let TypedClients { draw, objects, tallies, .. } = &mut self.typed;
        let object = &objects[place];
        let value = object.values.start + draw.index(object.values.len());
        let history = &self.history.typed[value];
        let number = history.calls.iter().filter(|it| it.act != Act::Remove).count() as u32;
        let (chosen, is_counter) = (draw.below(20), history.meaning == Meaning::Counter);
        match chosen {
            0 if object.may_be_deleted(clocks_differ) => {
                (Wish::Delete, object.values.clone().map(|value| (value, Act::Remove)).collect())
            }
            1..4 if history.member.is_some() => {
                (Wish::Update(Object::removal(history)), vec![(value, Act::Remove)])
            }
            _ if chosen < 10 || is_counter && number >= DIGITS => (Wish::Read, Vec::new()),
            _ => {
                // Ids are remembered for minutes, which a clock that jumps by an hour cuts short.
                let has_id = is_counter && chosen < 15 && !self.faults.is_on(FaultKind::ClockJump);
                let now = self.nodes[0].wall(self.now);
                let is_recent = |last: &Tally| last.since.after(RETRY_WINDOW / 2) > now;
                let last = tallies.remove(&(client, place)).filter(is_recent);
                let new = Tally { writer: draw.bits(), sequence: 0, total: 0.into(), since: now };
                let update = Object::write(history, number, has_id.then(|| last.unwrap_or(new)));
                (Wish::Update(update), vec![(value, Act::Write(number))])
            }
        }
    }

    /// Begins a call at some node that takes connections.
    fn typed_attempt(&mut self, call: Call) {
        let wanted = self.typed.draw.index(self.nodes.len());
        let (key, wish) = (self.typed.objects[call.object].key.clone(), call.wish.clone());
        let quorum =
            QuorumOptions { r: self.last.then_some(Level::All), ..QuorumOptions::default() };
        self.spawn(
            self.node_for_task(wanted),
            |node| async move { wish.execute(&node.db().with_quorum(quorum), key).await },
            |world, result| world.typed_ended(call, result),
        );
    }

    fn typed_ended(&mut self, call: Call, result: Option<Result<Shown, Error>>) {
        let is_refused = matches!(&result, Some(Err(error)) if error.outcome() == Outcome::Refused);
        match result {
            Some(Ok(shown)) => self.typed_done(&call, &shown),
            _ if self.last => {
                let key = &self.typed.objects[call.object].key;
                self.history.amiss.push(format!("the last read of {key} has failed: {result:?}"));
            }
            _ if is_refused && !call.is_repeated => {
                for &(value, place) in &call.records {
                    self.history.typed[value].calls[place].is_refused = true;
                }
            }
            _ if call.wish.has_id()
                && !self.healing
                && self.typed.draw.happens(Chance::percent(80)) =>
            {
                self.deeds.increments_repeated += 1;
                return self.typed_attempt(Call { is_repeated: true, ..call });
            }
            _ => {}
        }
        let pause = self.typed.draw.wait(self.typed.think);
        self.after(pause, Event::TypedThink(call.client));
    }

    fn typed_done(&mut self, call: &Call, shown: &Shown) {
        let object = &self.typed.objects[call.object];
        for &(value, place) in &call.records {
            let history = &mut self.history.typed[value];
            // A map that is deleted forgets ids, so an earlier attempt may still count in the next one.
            let is_over = !call.is_repeated || history.member.is_none();
            let record = &mut history.calls[place];
            (record.done, record.over) = (Some(self.now), is_over.then_some(self.now));
        }
        if let Some(tally) = call.wish.tally() {
            self.typed
                .tallies
                .insert((call.client, call.object), Tally { since: call.sent, ..tally });
        }
        if call.wish != Wish::Read {
            return;
        }
        self.deeds.counters_folded += u64::from(self.last && shown.is_folded);
        for history in &mut self.history.typed[object.values.clone()] {
            let shown = Object::shown(history, shown.value.as_ref());
            let is_complete = history.is_strict || self.last;
            history.reads.push(TypedRead {
                began: call.began,
                ended: self.now,
                shown,
                is_complete,
            });
        }
    }

    /// Reads each object after everything has healed, one after the other, since some nodes take few requests at once.
    pub(super) fn read_all_typed(&mut self) {
        for object in 0..self.typed.objects.len() {
            let (wish, records) = (Wish::Read, Vec::new());
            self.typed_attempt(Call {
                client: 0,
                object,
                wish,
                began: self.now,
                sent: self.nodes[0].wall(self.now),
                records,
                is_repeated: false,
            });
            self.finish_tasks();
        }
    }
}
