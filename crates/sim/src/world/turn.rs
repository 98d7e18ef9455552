//! A shard's turn: its input, its effects, and what the world learns by observing them.

use std::time::Duration;

use stator_core::identity::NodeId;
use stator_core::membership::effect::MembershipInput;
use stator_core::object::ObjectKey;
use stator_core::protocol::effect::{Effect, Effects, Input, Timer};
use stator_core::protocol::message::{ExchangeRequest, ExchangeResponse, Purpose, ShardMessage};
use stator_core::protocol::observe::Observation;
use stator_core::protocol::query::QueryResponse;

use super::rounds::{has_agreed, is_of_a_round};
use super::strong::FIRST;
use super::{World, consumers, tasks};
use crate::disk::Writer;
use crate::draw::Chance;
use crate::event::{Event, Process, show_message};
use crate::faults::FaultKind;
use crate::history::WriteKind;
use crate::network::Direction;
use crate::node::{Namer, request_of};
use crate::payload::CallId;
use crate::tracer::Concern;
use crate::witness::{collected, mintings};

impl World {
    pub(super) fn is_current(&self, at: Process) -> bool {
        self.nodes[at.node].is_up() && self.nodes[at.node].boot == at.boot
    }

    /// The call that a turn belongs to, if any.
    pub(super) fn call_behind(
        &self,
        at: Process,
        input: &Input,
        from: Option<Process>,
    ) -> Option<CallId> {
        if let Input::Client(request) = input {
            return Some(CallId(request.id.0)).filter(|call| call.0 < FIRST);
        }
        let (namer, request) = request_of(input)?;
        let named_by = match namer {
            Namer::Me => at,
            Namer::Peer(_) => from?,
        };
        self.requests.get(&(named_by, request)).copied()
    }

    pub(super) fn take_turn(
        &mut self,
        at: Process,
        shard: u8,
        input: Input,
        from: Option<Process>,
    ) {
        if !self.is_current(at) {
            return;
        }
        let call = self.call_behind(at, &input, from);
        if let (Input::Client(request), Some(call)) = (&input, call) {
            self.deadlines.insert(call, self.nodes[at.node].world_time(request.deadline.at()));
        }
        let mut out = Effects::new();
        let watched = self.watch(at, shard, &input);
        let brought = self.brought(&input);
        self.note_witness(at, &input);
        let node = &mut self.nodes[at.node];
        let now = node.now(self.now);
        node.shards[usize::from(shard)].step(now, input.clone(), &node.disk, &mut out);
        let effects: Vec<Effect> = out.drain().collect();
        if self.declares_restore(at.node, &effects) {
            return;
        }
        self.look_on(at, call, &effects);
        self.judge_proposals(at.node, &effects);
        self.judge_move(at, shard, &input, &effects);
        self.judge_promises(at, &input, &effects);
        self.judge_budget(at, shard, &input, &effects);
        self.judge_stand_ins(at, shard, &input, &effects);
        self.judge_log(at, shard, &input, &effects);
        self.note_collected(at, &effects);
        self.judge_turn(at, &watched, &effects);
        self.judge_rounds(at, shard, brought, &effects);
        if self.lurking.contains(&FaultKind::CrashInRound) && is_of_a_round(&effects) {
            return self.die_in_round(at, shard, call, effects);
        }
        let is_idle = self.nodes[at.node].open.is_empty();
        if is_idle && has_agreed(&effects) && self.lurking.remove(&FaultKind::Restart) {
            self.faults.count(FaultKind::Restart);
            self.after(Duration::ZERO, Event::Stop(at));
        }
        let doom = if effects.is_empty() { None } else { self.nodes[at.node].doomed.take() };
        let carried_out = doom.map_or(effects.len(), |most| most % effects.len());
        for effect in effects.into_iter().take(carried_out) {
            self.carry_out(at, shard, call, effect);
        }
        if doom.is_some() {
            self.faults.count(FaultKind::CrashInTurn);
            self.crash(at.node);
        }
    }

    /// Kills a node in the middle of a step of a collection round, or destroys its store there, or lets
    /// an operator restart the next node that agrees.
    fn die_in_round(&mut self, at: Process, shard: u8, call: Option<CallId>, effects: Vec<Effect>) {
        self.lurking.remove(&FaultKind::CrashInRound);
        let mut draw = self.draw.child(&format!("round at {}", self.now.as_micros()));
        if self.faults.is_on(FaultKind::Restart) && draw.happens(Chance::percent(50)) {
            self.lurking.insert(FaultKind::Restart);
            return effects.into_iter().for_each(|effect| self.carry_out(at, shard, call, effect));
        }
        self.faults.count(FaultKind::CrashInRound);
        let most = self.draw.below(effects.len() as u64 + 1) as usize;
        for effect in effects.into_iter().take(most) {
            self.carry_out(at, shard, call, effect);
        }
        let loses = self.faults.is_on(FaultKind::DiskWipe)
            && self.draw.happens(Chance::percent(50))
            && self.lose_store(at.node);
        if loses {
            self.faults.count(FaultKind::DiskWipe);
        } else {
            self.crash(at.node);
        }
    }

    fn carry_out(&mut self, at: Process, shard: u8, call: Option<CallId>, effect: Effect) {
        match effect {
            Effect::Send { to, message } => self.send(at, shard, call, to, message),
            Effect::Reply { request, reply } if request.0 >= consumers::FIRST => {
                self.consumer_reply(request.0, reply);
            }
            Effect::Reply { request, reply } if request.0 >= tasks::FIRST => {
                self.resume_task(request.0, Some(reply));
            }
            Effect::Reply { request, reply } if request.0 >= FIRST => {
                self.strong_reply(request.0, reply);
            }
            Effect::Reply { request, reply } => self.reply(at, CallId(request.0), reply),
            Effect::Write { batch, ticket } => {
                self.nodes[at.node].disk.enqueue(shard, ticket, batch);
                self.start_writer(at);
            }
            Effect::SetTimer { at: when, timer } => {
                // A request that waits for a connection has sent no frame that would reveal its id.
                if let (Timer::Deadline(request) | Timer::Hedge(request), Some(call)) =
                    (timer, call)
                {
                    self.requests.entry((at, request.to_bits())).or_insert(call);
                }
                let when = self.nodes[at.node].world_time(when).max(self.now);
                let turn = Event::turn(at, shard, Input::Timer(timer));
                self.queue.push(when, turn);
            }
            Effect::ReadAhead { scan, .. } => {
                let takes = self.pace.read_ahead.unwrap_or_default();
                self.after(takes, Event::turn(at, shard, Input::ReadAhead(scan)));
            }
            Effect::Suspect(peer) => {
                let peer = self.layout.place_of(peer);
                self.doubt(at.node, peer);
            }
            Effect::Observe(Observation::Collected { dropped, pruned, .. }) => {
                let collections = &mut self.history.collections;
                collections.rounds += 1;
                collections.dropped += u64::from(dropped);
                collections.pruned += u64::from(pruned);
            }
            // Without membership, every node knows the only ring and all buckets.
            Effect::NewerRing { peer, version } => {
                self.tell_membership(at.node, MembershipInput::NewerRing { peer, version });
            }
            Effect::BucketCreated(bucket, generation) => {
                self.tell_membership(
                    at.node,
                    MembershipInput::BucketsCreated([(bucket, generation)].into()),
                );
            }
            Effect::Inspected { conversion, is_empty } => {
                self.tell_membership(
                    at.node,
                    MembershipInput::ShardInspected { shard, conversion, is_empty },
                );
            }
            Effect::Moved(progress) => {
                self.tell_membership(at.node, MembershipInput::ShardMoved { shard, progress });
            }
            Effect::RolledBack { .. } => self.set_store_aside(at.node),
            Effect::QueryResponse { response: QueryResponse::Copy(copied), .. } => {
                self.copied(*copied)
            }
            Effect::QueryResponse { .. } | Effect::Observe(_) => {}
        }
    }

    fn send(
        &mut self,
        at: Process,
        shard: u8,
        call: Option<CallId>,
        to: NodeId,
        message: ShardMessage,
    ) {
        let peer = self.layout.place_of(to);
        let (request, asks) = (message.request_id().to_bits(), !message.is_response());
        let call = call.or_else(|| match &message {
            ShardMessage::ForwardPut { body: asked, remaining, .. } => self
                .delete_with_deadline(at, &asked.key, *remaining)
                .or_else(|| self.delete_that_read(at, &asked.key)),
            _ => None,
        });
        if let (ShardMessage::ForwardPut { body: asked, .. }, Some(call)) = (&message, call)
            && self.forwarded.insert(call)
        {
            self.judge_target((at, shard), peer, &asked.key);
        }
        if let Some(call) = call
            && asks
        {
            self.requests.insert((at, request), call);
        }
        let Some(&boot) = self.nodes[at.node].connected.get(&peer) else {
            let turn = Event::turn(at, shard, Input::NotSent { to, message });
            self.after(Duration::ZERO, turn);
            return;
        };
        if !is_a_check(&message) {
            self.frames += 1;
        }
        let way = Direction { from: at.node, to: peer };
        let mut slowness = self.nodes[at.node].slowness;
        if matches!(message, ShardMessage::Replicate { purpose: Purpose::Hint { .. }, .. }) {
            slowness += self.network.slow_hint(&mut self.faults);
        }
        let arrivals = self.network.arrivals(self.now, way, &mut self.faults);
        self.remark_sent(call, way, &message, arrivals.len());
        let from = self.layout.nodes[at.node];
        let shard = self.nodes[peer].shard_for(&self.layout, &message);
        let mut arrivals = arrivals;
        if matches!(message, ShardMessage::Replicate { .. }) {
            arrivals.extend(self.network.late_double(self.now, &mut self.faults));
        }
        for arrival in arrivals {
            let input = Input::Peer { from, message: message.clone() };
            let to = Process { node: peer, boot };
            let turn = Event::Turn { at: to, shard, input: Box::new(input), from: Some(at) };
            self.queue.push(arrival.after(slowness), turn);
        }
    }

    fn remark_sent(
        &mut self,
        call: Option<CallId>,
        way: Direction,
        message: &ShardMessage,
        copies: usize,
    ) {
        let concern =
            call.map_or(Concern::Nobody, |call| Concern::Key(self.history.call(call).key));
        if copies == 1 || !self.tracer.wants(concern) {
            return;
        }
        let what = if copies == 0 { "is lost" } else { "will arrive twice" };
        self.tracer.remark(self.now, concern, || {
            format!("n{} to n{}: {} {what}", way.from + 1, way.to + 1, Shown(message))
        });
    }

    /// Records the call behind each minted write, and the state in which it was minted.
    fn look_on(&mut self, at: Process, call: Option<CallId>, effects: &[Effect]) {
        for minting in mintings(effects, self.layout.nodes[at.node], self.now) {
            let place = self.layout.keys.iter().position(|name| *name == minting.key);
            let Some(place) = place else { continue };
            let call = call.or_else(|| self.delete_that_read(at, &minting.key));
            let (dot, siblings) = (minting.mint.dot, minting.beside.len());
            let is_there = minting.mint.stamp.is_some();
            if let Some((call, stamp)) = call.zip(minting.mint.stamp) {
                self.judge_stamp(at, place, call, stamp);
            }
            self.judge_deadline(at.node, call);
            self.history.minted(place, call, minting.mint, &minting.beside);
            self.note_minted(at.node, place, dot);
            self.judge_mint(at, place, call, (is_there, siblings));
            self.tracer.remark(self.now, Concern::Key(place), || {
                let write = call.map_or_else(|| "?".to_owned(), |call| call.0.to_string());
                format!("n{} mints #{write} as {dot:?}: {siblings} siblings", at.node + 1)
            });
        }
    }

    /// Records which tombstones are collected. Those that are handed over live on.
    fn note_collected(&mut self, at: Process, effects: &[Effect]) {
        for (name, dots) in collected(effects, &self.nodes[at.node].disk) {
            let place = self.layout.keys.iter().position(|key| *key == name);
            let Some(place) = place.filter(|_| self.handover(at, &name).is_none()) else {
                continue;
            };
            self.history.collected(place, self.now, &dots);
            self.tracer.remark(self.now, Concern::Key(place), || {
                format!("n{} collects {dots:?}", at.node + 1)
            });
        }
    }

    /// A delete that reads first writes in whatever turn its read ends, even if a broken connection ends
    /// it. If that ends several reads, the deletes continue in the order of their calls, without those
    /// that were already forwarded.
    fn delete_that_read(&self, at: Process, name: &ObjectKey) -> Option<CallId> {
        let all = self.open_deletes(at, name);
        let next = all.iter().find(|call| !self.forwarded.contains(call));
        next.or(all.first()).copied()
    }

    /// The delete with this much time left, among those that may have read. If several reads wait for
    /// different replicas, a broken connection may end any of them.
    fn delete_with_deadline(
        &self,
        at: Process,
        name: &ObjectKey,
        remaining: Duration,
    ) -> Option<CallId> {
        let deadline = self.now.after(remaining);
        let has_it = |call: &CallId| self.deadlines.get(call) == Some(&deadline);
        self.open_deletes(at, name).into_iter().find(has_it)
    }

    /// Deletes of an object in progress at a node that no replica has minted yet.
    fn open_deletes(&self, at: Process, name: &ObjectKey) -> Vec<CallId> {
        let Some(key) = self.layout.keys.iter().position(|key| key == name) else {
            return Vec::new();
        };
        let is_one = |&call: &CallId| {
            self.history.write_of(call).is_some_and(|(of, place)| {
                let write = &self.history.keys[of].writes[place];
                of == key && write.kind == WriteKind::DeleteWhatIsRead && write.mints.is_empty()
            })
        };
        self.nodes[at.node].open.iter().copied().filter(is_one).collect()
    }

    pub(super) fn start_writer(&mut self, at: Process) {
        let node = &mut self.nodes[at.node];
        if !node.disk.has_work() {
            return;
        }
        node.disk.begin_commit();
        let slowness = node.disk_slowness;
        let took = self.draw.duration(Duration::from_micros(20), Duration::from_micros(200));
        self.after(took + slowness / 4, Event::Committed(at));
    }

    pub(super) fn committed(&mut self, at: Process) {
        if !self.is_current(at) || self.nodes[at.node].disk.writer() != Writer::Committing {
            return;
        }
        self.nodes[at.node].disk.commit();
        if self.lurking.remove(&FaultKind::CrashBeforeSync) {
            self.faults.count(FaultKind::CrashBeforeSync);
            self.crash(at.node);
            return;
        }
        let slowness = self.nodes[at.node].disk_slowness;
        let took = self.draw.duration(Duration::from_micros(200), Duration::from_millis(4));
        self.after(took + slowness, Event::Synced(at));
    }

    pub(super) fn synced(&mut self, at: Process) {
        if !self.is_current(at) || self.nodes[at.node].disk.writer() != Writer::Syncing {
            return;
        }
        for (shard, ticket) in self.nodes[at.node].disk.sync() {
            let turn =
                Event::turn(at, shard, Input::Synced(ticket, self.nodes[at.node].disk.mark()));
            self.after(Duration::ZERO, turn);
        }
        self.start_writer(at);
    }
}

/// Whether a frame only probes, compares or collects. Replicas compare their trees for ever, so this is no sign
/// of unrest.
fn is_a_check(message: &ShardMessage) -> bool {
    matches!(
        message,
        ShardMessage::Collect { .. }
            | ShardMessage::CollectResponse { .. }
            | ShardMessage::Probe { .. }
            | ShardMessage::ProbeResponse { .. }
            | ShardMessage::Keys { .. }
            | ShardMessage::KeysResponse { .. }
            | ShardMessage::Changes { .. }
            | ShardMessage::ChangesResponse { .. }
            | ShardMessage::Exchange { body: ExchangeRequest::Root(_), .. }
            | ShardMessage::ExchangeResponse {
                response: ExchangeResponse::Same | ExchangeResponse::NotReady,
                ..
            }
    )
}

struct Shown<'a>(&'a ShardMessage);

impl std::fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        show_message(self.0, f)
    }
}
