//! Runs one step of a shard, then checks, records and executes its effects.

use std::time::Duration;

use stator_core::identity::NodeId;
use stator_core::membership::effect::MembershipInput;
use stator_core::object::ObjectKey;
use stator_core::protocol::effect::{Effect, Effects, Input, Timer};
use stator_core::protocol::message::{ExchangeRequest, ExchangeResponse, Purpose, ShardMessage};
use stator_core::protocol::observe::Observation;
use stator_core::protocol::query::QueryResponse;

use super::rounds::{has_agreed, is_round_step};
use super::strong::FIRST_REQUEST_ID;
use super::{World, consumers, tasks};
use crate::disk::WriterState;
use crate::event::{Event, Process, fmt_message};
use crate::faults::FaultKind;
use crate::history::WriteKind;
use crate::inspect::{collected_objects, minted_writes};
use crate::network::Direction;
use crate::node::{Issuer, request_of};
use crate::payload::CallId;
use crate::rng::Chance;
use crate::tracer::Subject;

/// The number of events between shard invariant checks, which are expensive because they walk the caches.
const INVARIANT_CHECK_INTERVAL: u64 = 101;

impl World {
    pub(super) fn is_current(&self, process: Process) -> bool {
        self.nodes[process.node].is_up() && self.nodes[process.node].boot == process.boot
    }

    /// The client call that an input belongs to, if any.
    pub(super) fn call_for(
        &self,
        process: Process,
        input: &Input,
        from: Option<Process>,
    ) -> Option<CallId> {
        if let Input::Client(request) = input {
            return Some(CallId(request.id.0)).filter(|call| call.0 < FIRST_REQUEST_ID);
        }
        let (issuer, request) = request_of(input)?;
        let origin = match issuer {
            Issuer::Me => process,
            Issuer::Peer(_) => from?,
        };
        self.requests.get(&(origin, request)).copied()
    }

    pub(super) fn step_shard(
        &mut self,
        process: Process,
        shard: u8,
        input: Input,
        from: Option<Process>,
    ) {
        if !self.is_current(process) {
            return;
        }
        match input {
            Input::Client(request)
                if (tasks::FIRST_REQUEST_ID..consumers::FIRST_REQUEST_ID)
                    .contains(&request.id.0) =>
            {
                self.enqueue(process, shard, request);
            }
            input => self.step_admitted(process, shard, input, from),
        }
        self.admit(process, shard);
    }

    pub(super) fn step_admitted(
        &mut self,
        process: Process,
        shard: u8,
        input: Input,
        from: Option<Process>,
    ) {
        self.run_step(process, shard, input, from);
        while self.is_current(process)
            && let Some(input) = self.nodes[process.node].shards[usize::from(shard)].take_resumed()
        {
            let from = self.sender_of_resumed(process, &input);
            self.run_step(process, shard, input, from);
        }
    }

    fn run_step(&mut self, process: Process, shard: u8, stepped: Input, from: Option<Process>) {
        let input = match &stepped {
            Input::Resumed(input) => Input::clone(input),
            input => input.clone(),
        };
        self.prepare_page_cache(process, shard, &stepped);
        let call = self.call_for(process, &input, from);
        if let (Input::Client(request), Some(call)) = (&input, call) {
            self.deadlines.insert(call, self.nodes[process.node].world_time(request.deadline.at()));
        }
        let mut out = Effects::new();
        let pre_step = self.before_step(process, shard, &input);
        let incoming = self.incoming(&input);
        self.record_witness(process, &input);
        if let Input::View(view) = &input {
            self.shard_clocks.insert((process, shard), view.clock);
        }
        self.releases.record_input(self.now, process, shard, &input);
        let node = &mut self.nodes[process.node];
        let now = node.now(self.now);
        let core = &mut node.shards[usize::from(shard)];
        let parked_count = core.parked_count();
        let store = node.page_cache.over(&node.disk);
        if stepped.is_routine() {
            // The checkers need each input's own effects, so a batch has only one.
            core.step_batch(now, &mut [stepped].into(), &store, &mut out);
        } else {
            core.step(now, stepped, &store, &mut out);
        }
        let is_parked = core.parked_count() > parked_count;
        if self.tracer.events().is_multiple_of(INVARIANT_CHECK_INTERVAL) {
            node.shards[usize::from(shard)].check_invariants();
        }
        let effects: Vec<Effect> = out.drain().collect();
        if is_parked {
            // The checkers see the input when it is resumed.
            self.on_parked(process, &input, from);
            self.check_allowance(process, shard, &effects);
            return effects
                .into_iter()
                .for_each(|effect| self.execute_effect(process, shard, None, effect));
        }
        if self.intercept_restore(process.node, &effects) {
            return;
        }
        self.observe_mints(process, call, &effects);
        self.check_proposals(process.node, &effects);
        self.check_move(process, shard, &input, &effects);
        self.check_promises(process, &input, &effects);
        self.check_budget(process, shard, &input, &effects);
        self.check_fallbacks(process, shard, &input, &effects);
        self.check_locality(process.node, &effects);
        self.check_log(process, shard, &input, &effects);
        self.record_collected(process, &effects);
        self.check_step(process, &pre_step, &effects);
        self.check_rounds(process, shard, incoming, &effects);
        if self.armed_faults.contains(&FaultKind::CrashInRound) && is_round_step(&effects) {
            return self.crash_in_round(process, shard, call, effects);
        }
        let is_idle = self.nodes[process.node].pending_calls.is_empty();
        if is_idle && has_agreed(&effects) && self.armed_faults.remove(&FaultKind::Restart) {
            self.faults.record(FaultKind::Restart);
            self.schedule(Duration::ZERO, Event::Stop(process));
        }
        let crash_after = if effects.is_empty() {
            None
        } else {
            self.nodes[process.node].crash_after_effects.take()
        };
        let effect_count = crash_after.map_or(effects.len(), |limit| limit % effects.len());
        for effect in effects.into_iter().take(effect_count) {
            self.execute_effect(process, shard, call, effect);
        }
        if crash_after.is_some() {
            self.faults.record(FaultKind::CrashInTurn);
            self.crash(process.node);
        }
    }

    /// Crashes a node in the middle of a collection round step, possibly destroying its store, or else arms a
    /// restart of the next node that agrees.
    fn crash_in_round(
        &mut self,
        process: Process,
        shard: u8,
        call: Option<CallId>,
        effects: Vec<Effect>,
    ) {
        self.armed_faults.remove(&FaultKind::CrashInRound);
        let mut rng = self.rng.child(&format!("round at {}", self.now.as_micros()));
        if self.faults.is_enabled(FaultKind::Restart) && rng.roll(Chance::percent(50)) {
            self.armed_faults.insert(FaultKind::Restart);
            return effects
                .into_iter()
                .for_each(|effect| self.execute_effect(process, shard, call, effect));
        }
        self.faults.record(FaultKind::CrashInRound);
        let effect_count = self.rng.below(effects.len() as u64 + 1) as usize;
        for effect in effects.into_iter().take(effect_count) {
            self.execute_effect(process, shard, call, effect);
        }
        let lost_store = self.faults.is_enabled(FaultKind::DiskWipe)
            && self.rng.roll(Chance::percent(50))
            && self.lose_store(process.node);
        if lost_store {
            self.faults.record(FaultKind::DiskWipe);
        } else {
            self.crash(process.node);
        }
    }

    fn execute_effect(
        &mut self,
        process: Process,
        shard: u8,
        call: Option<CallId>,
        effect: Effect,
    ) {
        match effect {
            Effect::Send { to, message } => self.send(process, shard, call, to, message),
            Effect::Reply { request, reply } if request.0 >= consumers::FIRST_REQUEST_ID => {
                self.on_consumer_response(request.0, reply);
            }
            Effect::Reply { request, reply } if request.0 >= tasks::FIRST_REQUEST_ID => {
                self.release_permit(process, shard, request, &reply);
                self.resume_task(request.0, Some(reply));
            }
            Effect::Reply { request, reply } if request.0 >= FIRST_REQUEST_ID => {
                self.send_strong_response(request.0, reply);
            }
            Effect::Reply { request, reply } => self.reply(process, CallId(request.0), reply),
            Effect::Write { batch, ticket } => {
                self.nodes[process.node].disk.enqueue(shard, ticket, batch);
                self.start_writer(process);
            }
            Effect::SetTimer { at: due, timer } => {
                // Learn the request id from the timer, because a request that is waiting for a connection
                // hasn't sent a frame yet.
                if let (Timer::Deadline(request) | Timer::Hedge(request), Some(call)) =
                    (timer, call)
                {
                    self.requests.entry((process, request.to_bits())).or_insert(call);
                }
                let due = self.nodes[process.node].world_time(due).max(self.now);
                let event = Event::step(process, shard, Input::Timer(timer));
                self.queue.push(due, event);
            }
            Effect::Warm { id, warmup } => self.start_warmup(process, shard, id, warmup),
            Effect::Suspect(peer) => {
                let peer = self.layout.index_of(peer);
                self.suspect(process.node, peer);
            }
            Effect::Observe(Observation::Collected { dropped, pruned, .. }) => {
                let collections = &mut self.history.collections;
                collections.rounds += 1;
                collections.dropped += u64::from(dropped);
                collections.pruned += u64::from(pruned);
            }
            // These are no-ops without membership, since every node then knows the fixed ring and all
            // buckets.
            Effect::NewerRing { peer, version } => {
                self.step_membership(process.node, MembershipInput::NewerRing { peer, version });
            }
            Effect::BucketCreated(bucket, generation) => {
                self.step_membership(
                    process.node,
                    MembershipInput::BucketsCreated([(bucket, generation)].into()),
                );
            }
            Effect::Inspected { conversion, is_empty } => {
                self.step_membership(
                    process.node,
                    MembershipInput::ShardInspected { shard, conversion, is_empty },
                );
            }
            Effect::Moved(progress) => {
                self.step_membership(process.node, MembershipInput::ShardMoved { shard, progress });
            }
            Effect::RolledBack { .. } => self.on_rollback_detected(process.node),
            Effect::QueryResponse { id, response } if let Some(tools) = &mut self.tools => {
                tools.on_query_response(id, response);
            }
            Effect::QueryResponse { response: QueryResponse::Copy(response), .. } => {
                self.on_copy_response(*response);
            }
            Effect::QueryResponse { .. } | Effect::Observe(_) => {}
        }
    }

    fn send(
        &mut self,
        process: Process,
        shard: u8,
        call: Option<CallId>,
        to: NodeId,
        message: ShardMessage,
    ) {
        let peer = self.layout.index_of(to);
        let (request, is_request) = (message.request_id().to_bits(), !message.is_response());
        let call = call.or_else(|| match &message {
            ShardMessage::ForwardPut { body, remaining, .. } => self
                .delete_with_deadline(process, &body.key, *remaining)
                .or_else(|| self.next_blind_delete(process, &body.key)),
            _ => None,
        });
        if let (ShardMessage::ForwardPut { body, .. }, Some(call)) = (&message, call)
            && self.forwarded.insert(call)
        {
            self.check_forward_target(process, shard, peer, &body.key);
        }
        if let Some(call) = call
            && is_request
        {
            self.requests.insert((process, request), call);
        }
        let Some(&boot) = self.nodes[process.node].connected.get(&peer) else {
            let event = Event::step(process, shard, Input::NotSent { to, message });
            self.schedule(Duration::ZERO, event);
            return;
        };
        if !is_idle_traffic(&message) {
            self.frames += 1;
        }
        let direction = Direction { from: process.node, to: peer };
        let Some(message) = self.transmit(direction, shard, message) else { return };
        let mut delay = self.nodes[process.node].send_delay;
        delay += self.network.enqueue(self.now, direction, || crate::codec::frame_len(&message));
        if matches!(message, ShardMessage::Replicate { purpose: Purpose::Hint { .. }, .. }) {
            delay += self.network.hint_delay(&mut self.faults);
        }
        let arrivals = self.network.arrivals(self.now, direction, &mut self.faults);
        self.annotate_send(call, direction, &message, arrivals.len());
        let from = self.layout.nodes[process.node];
        let shard = self.nodes[peer].shard_for(&self.layout, &message);
        let mut arrivals = arrivals;
        if matches!(message, ShardMessage::Replicate { .. }) {
            arrivals.extend(self.network.late_duplicate(self.now, &mut self.faults));
        }
        for arrival in arrivals {
            let input = Input::Peer { from, message: message.clone() };
            let to = Process { node: peer, boot };
            let event =
                Event::Step { process: to, shard, input: Box::new(input), from: Some(process) };
            self.queue.push(arrival.after(delay), event);
        }
    }

    fn annotate_send(
        &mut self,
        call: Option<CallId>,
        direction: Direction,
        message: &ShardMessage,
        copies: usize,
    ) {
        let subject = call.map_or(Subject::Other, |call| Subject::Key(self.history.call(call).key));
        if copies == 1 || !self.tracer.is_enabled(subject) {
            return;
        }
        let outcome = if copies == 0 { "is lost" } else { "will arrive twice" };
        self.tracer.annotate(self.now, subject, || {
            format!(
                "n{} to n{}: {} {outcome}",
                direction.from + 1,
                direction.to + 1,
                DisplayMessage(message)
            )
        });
    }

    /// Records each minted write with its call and the state in which it was minted.
    fn observe_mints(&mut self, process: Process, call: Option<CallId>, effects: &[Effect]) {
        for minted in minted_writes(effects, self.layout.nodes[process.node], self.now) {
            let index = self.layout.keys.iter().position(|name| *name == minted.key);
            let Some(index) = index else { continue };
            let call = call.or_else(|| self.next_blind_delete(process, &minted.key));
            let (dot, siblings) = (minted.mint.dot, minted.siblings.len());
            let is_in_state = minted.mint.stamp.is_some();
            if let Some((call, stamp)) = call.zip(minted.mint.stamp) {
                self.check_stamp(process, index, call, stamp);
            }
            self.check_deadline(process.node, call);
            self.history.record_mint(index, call, minted.mint, &minted.siblings);
            self.record_minted(process.node, index, dot);
            self.check_mint(process, index, call, is_in_state, siblings);
            self.tracer.annotate(self.now, Subject::Key(index), || {
                let write = call.map_or_else(|| "?".to_owned(), |call| call.0.to_string());
                format!("n{} mints #{write} as {dot:?}: {siblings} siblings", process.node + 1)
            });
        }
    }

    /// Records collected tombstones. Ignores those dropped in a handover, since they still exist on the new
    /// owners.
    fn record_collected(&mut self, process: Process, effects: &[Effect]) {
        for (name, dots) in collected_objects(effects, &self.nodes[process.node].disk) {
            let index = self.layout.keys.iter().position(|key| *key == name);
            let Some(index) = index.filter(|_| self.handover(process, &name).is_none()) else {
                continue;
            };
            self.history.record_collected(index, self.now, &dots);
            self.tracer.annotate(self.now, Subject::Key(index), || {
                format!("n{} collects {dots:?}", process.node + 1)
            });
        }
    }

    /// Finds the blind delete that a write belongs to. A blind delete writes in whichever step completes its
    /// read, which may be the step that handles a broken connection. If one step completes several reads,
    /// this matches the deletes in call order, skipping those already forwarded.
    fn next_blind_delete(&self, process: Process, name: &ObjectKey) -> Option<CallId> {
        let deletes = self.pending_deletes(process, name);
        let next = deletes.iter().find(|call| !self.forwarded.contains(call));
        next.or(deletes.first()).copied()
    }

    /// Finds the pending blind delete whose deadline is `remaining` from now. Call order is not enough to
    /// identify it: if several reads are waiting for different replicas, a broken connection may complete any
    /// of them.
    fn delete_with_deadline(
        &self,
        process: Process,
        name: &ObjectKey,
        remaining: Duration,
    ) -> Option<CallId> {
        let deadline = self.now.after(remaining);
        let has_deadline = |call: &CallId| self.deadlines.get(call) == Some(&deadline);
        self.pending_deletes(process, name).into_iter().find(has_deadline)
    }

    /// The node's pending blind deletes of an object that no replica has minted yet.
    fn pending_deletes(&self, process: Process, name: &ObjectKey) -> Vec<CallId> {
        let Some(key) = self.layout.keys.iter().position(|key| key == name) else {
            return Vec::new();
        };
        let is_pending_delete = |&call: &CallId| {
            self.history.write_of(call).is_some_and(|(write_key, index)| {
                let write = &self.history.keys[write_key].writes[index];
                write_key == key && write.kind == WriteKind::BlindDelete && write.mints.is_empty()
            })
        };
        self.nodes[process.node].pending_calls.iter().copied().filter(is_pending_delete).collect()
    }

    pub(super) fn start_writer(&mut self, process: Process) {
        let node = &mut self.nodes[process.node];
        if !node.disk.has_work() {
            return;
        }
        node.disk.start_commit();
        let disk_delay = node.disk_delay;
        let latency = self.rng.duration(Duration::from_micros(20), Duration::from_micros(200));
        self.schedule(latency + disk_delay / 4, Event::Committed(process));
    }

    pub(super) fn on_committed(&mut self, process: Process) {
        if !self.is_current(process)
            || self.nodes[process.node].disk.writer() != WriterState::Committing
        {
            return;
        }
        self.nodes[process.node].disk.commit();
        if self.armed_faults.remove(&FaultKind::CrashBeforeSync) {
            self.faults.record(FaultKind::CrashBeforeSync);
            self.crash(process.node);
            return;
        }
        let disk_delay = self.nodes[process.node].disk_delay;
        let latency = self.rng.duration(Duration::from_micros(200), Duration::from_millis(4));
        self.schedule(latency + disk_delay, Event::Synced(process));
    }

    pub(super) fn on_synced(&mut self, process: Process) {
        if !self.is_current(process)
            || self.nodes[process.node].disk.writer() != WriterState::Syncing
        {
            return;
        }
        for (shard, ticket) in self.nodes[process.node].disk.sync() {
            let event = Event::step(
                process,
                shard,
                Input::Synced(ticket, self.nodes[process.node].disk.mark()),
            );
            self.schedule(Duration::ZERO, event);
        }
        self.start_writer(process);
    }
}

/// Whether a frame only probes, compares or collects. Such frames continue even in an idle cluster.
fn is_idle_traffic(message: &ShardMessage) -> bool {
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

struct DisplayMessage<'a>(&'a ShardMessage);

impl std::fmt::Display for DisplayMessage<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        fmt_message(self.0, f)
    }
}
