//! Starts the commands on typed objects (safety rule 24).
//!
//! ```text
//! forward it, unless this node may mint it -> read its rows, unless its writer has -> mint -> replicate
//! ```
//!
//! While one read of a key is in flight, further commands on that key wait. They share the next read, and one batch. None
//! joins a read that began before it arrived, which could lack a write that was acknowledged meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::Shard;
use crate::coordinator::forward::Forward;
use crate::coordinator::get::GetRequest;
use crate::coordinator::postponed::{MAX_BACKOFF, Postponed, PostponedRequest};
use crate::coordinator::put::{BatchStart, PendingCommand, Put};
use crate::coordinator::start::{check_generation, should_forward, start_get};
use crate::coordinator::{
    GetOrigin, Machine, PutOrigin, QueueId, ReadFailure, Reader, RequestInfo, Step, region_confirms,
};
use crate::object::ObjectKey;
use crate::protocol::request::{GetResponse, RequestError};
use crate::protocol::snapshot::MemberQuery;
use crate::step::Env;
use crate::time::WallTime;
use crate::types::{Basis, MAX_COMMAND_BYTES, MAX_SMALL_MEMBERS, Seen, TypeError};

/// How much later than another a command's deadline may be, if it is to wait for that one's read. A batch fails at its
/// earliest deadline.
const MAX_DEADLINE_GAP: Duration = Duration::from_millis(50);

/// The commands that wait for a read.
#[derive(Clone, Debug, Default)]
pub(super) struct CommandQueues {
    queues: BTreeMap<QueueId, Queue>,
    last_number: u64,
    /// The number of commands in all queues.
    count: usize,
}

#[derive(Clone, Debug)]
struct Queue {
    /// The commands whose read is in flight. The first has the earliest deadline.
    reading: Vec<PendingCommand>,
    /// The commands for the next read, with the number of their rows and their size.
    waiting: Vec<PendingCommand>,
    waiting_rows: usize,
    waiting_bytes: usize,
}

impl CommandQueues {
    /// The number of commands, less one for each read, since that counts as a request too.
    pub(super) fn waiting_count(&self) -> usize {
        self.count - self.queues.len()
    }

    /// Queues a command behind a read in flight, or returns it if it needs a read of its own.
    fn join(&mut self, pending: PendingCommand) -> Option<PendingCommand> {
        let key_hash = key_hash(&pending.request.key);
        let ids = QueueId { key_hash, number: 0 }..=QueueId { key_hash, number: u64::MAX };
        let rows = pending.command().changes().count();
        let bytes = pending.command().bytes();
        // Only the newest queue is tried, so that a stuck key costs no search.
        let Some((_, queue)) = self.queues.range_mut(ids).next_back().filter(|(_, queue)| {
            may_follow(&queue.reading[0], &pending)
                && queue.waiting_rows + rows <= MAX_SMALL_MEMBERS
                && queue.waiting_bytes + bytes <= MAX_COMMAND_BYTES
        }) else {
            return Some(pending);
        };
        queue.waiting.push(pending);
        queue.waiting_rows += rows;
        queue.waiting_bytes += bytes;
        self.count += 1;
        None
    }

    fn open(&mut self, reading: Vec<PendingCommand>) -> QueueId {
        self.last_number += 1;
        self.count += reading.len();
        let id = QueueId { key_hash: key_hash(&reading[0].request.key), number: self.last_number };
        let queue = Queue { reading, waiting: Vec::new(), waiting_rows: 0, waiting_bytes: 0 };
        self.queues.insert(id, queue);
        id
    }

    fn close(&mut self, id: QueueId) -> Queue {
        let queue = self.queues.remove(&id).expect("each read ends once");
        self.count -= queue.reading.len() + queue.waiting.len();
        queue
    }

    pub(super) fn check_invariants(&self) {
        let counts = self.queues.values().map(|queue| queue.reading.len() + queue.waiting.len());
        assert_eq!(self.count, counts.sum::<usize>());
    }
}

fn key_hash(key: &ObjectKey) -> u64 {
    key.token().get() as u64
}

/// Whether `next` may wait for the read of `first`, and share a batch with the others that do.
fn may_follow(first: &PendingCommand, next: &PendingCommand) -> bool {
    let deadline = first.info.deadline.at();
    first.request.key == next.request.key
        && first.request.quorum == next.request.quorum
        && first.command().basis == next.command().basis
        && (deadline..=deadline.after(MAX_DEADLINE_GAP)).contains(&next.info.deadline.at())
}

/// The read for these commands ends early enough for a blind write, or for a refusal to reach the client.
fn read_info(pending: &PendingCommand) -> RequestInfo {
    let eighths = if pending.command().basis == Basis::UnreadOrBlind { 4 } else { 7 };
    RequestInfo { deadline: pending.info.deadline_after_eighths(eighths), ..pending.info }
}

impl Shard {
    pub(super) fn start_command(&mut self, mut pending: PendingCommand, env: &mut Env<'_>) {
        let generation = pending.request.key.generation();
        pending.command_mut().resolve(generation);
        let ring = match check(&pending).and_then(|()| self.ring()) {
            Ok(ring) => ring,
            Err(error) => return self.fail_command(pending, error, env),
        };
        let PendingCommand { info, origin, ref request, .. } = pending;
        let cx = &mut self.shared.context(env);
        if !matches!(origin, PutOrigin::Client(_)) || !should_forward(request, &ring, cx) {
            return self.mint_or_queue(pending, env);
        }
        match Forward::start(info, origin, request.clone(), &ring, cx) {
            Ok(forward) => {
                self.apply_step(info.id, Machine::Forward(Box::new(forward)), Step::Waiting, env);
            }
            Err(error) => self.fail_command(pending, error, env),
        }
    }

    /// Mints a command at this node, after a read if it needs one.
    pub(super) fn mint_or_queue(&mut self, pending: PendingCommand, env: &mut Env<'_>) {
        if !pending.command().needs_read() {
            self.mint_commands(vec![pending], env);
        } else if !self.shared.disk.fits(&pending.request) {
            self.fail_command(pending, RequestError::DiskReserve, env);
        } else if let Some(pending) = self.commands.join(pending) {
            self.read_for_commands(vec![pending], env);
        }
    }

    fn read_for_commands(&mut self, mut commands: Vec<PendingCommand>, env: &mut Env<'_>) {
        commands.sort_by_key(|pending| pending.info.deadline.at());
        let first = &commands[0];
        let keys = commands.iter().flat_map(|pending| pending.command().member_keys());
        let keys: Vec<ObjectKey> = keys.cloned().collect();
        let request = GetRequest {
            key: first.request.key.clone(),
            members: (!keys.is_empty()).then(|| Arc::new(MemberQuery::Named(keys))),
            quorum: first.request.quorum,
        };
        let id = self.shared.ids.next();
        let info = RequestInfo { id, started_at: env.now.instant, ..read_info(first) };
        let sender_ring = first.sender_ring;
        let queue = self.commands.open(commands);
        let origin = GetOrigin::Write(Reader::Commands(queue));
        let started =
            self.start_machine(id, env, |ring, cx| start_get(info, origin, request, ring, cx));
        if let Err(error) = started {
            let is_transient = self.is_transient(&error, sender_ring);
            self.on_rows_for_commands(queue, Err(ReadFailure { error, is_transient }), env);
        }
    }

    pub(super) fn on_rows_for_commands(
        &mut self,
        queue: QueueId,
        result: Result<Box<GetResponse>, ReadFailure>,
        env: &mut Env<'_>,
    ) {
        let Queue { reading, waiting, .. } = self.commands.close(queue);
        match result {
            Ok(read) => self.mint_after_read(reading, *read, env),
            Err(failure) => self.go_on_without_read(reading, &failure, env),
        }
        if !waiting.is_empty() {
            self.read_for_commands(waiting, env);
        }
    }

    fn mint_after_read(
        &mut self,
        mut commands: Vec<PendingCommand>,
        mut read: GetResponse,
        env: &mut Env<'_>,
    ) {
        let mut rows = read.take_seen_members().unwrap_or_default().into_iter();
        // Their writers read rows that are too large for one snapshot, and confirm an expiry.
        if rows.len() < commands.iter().map(|pending| pending.command().members.len()).sum()
            || self.must_confirm_expiry(&commands[0], &read, env.now.wall)
        {
            for pending in commands {
                self.fail_command(pending, TypeError::Unsure.into(), env);
            }
            return;
        }
        for command in commands.iter_mut().map(PendingCommand::command_mut) {
            command.basis = Basis::Unchecked;
            command.head.iter_mut().for_each(|head| head.seen = Some(read.seen()));
            command.members.iter_mut().for_each(|(_, change)| change.seen = rows.next());
        }
        self.mint_commands(commands, env);
    }

    fn must_confirm_expiry(
        &self,
        first: &PendingCommand,
        read: &GetResponse,
        now: WallTime,
    ) -> bool {
        let waits_for_regions = || {
            let view = &self.shared.view;
            let properties = view.bucket(first.request.key.bucket());
            region_confirms(view, &properties, &first.request.quorum) != Ok(1)
        };
        read.has_expired(now) && (read.may_miss_renewal(now) || waits_for_regions())
    }

    fn go_on_without_read(
        &mut self,
        commands: Vec<PendingCommand>,
        failure: &ReadFailure,
        env: &mut Env<'_>,
    ) {
        let mut blind = Vec::new();
        for mut pending in commands {
            let may_be_blind = pending.command().basis == Basis::UnreadOrBlind;
            let has_time = read_info(&pending).deadline.remaining(env.now.instant) > MAX_BACKOFF;
            if failure.is_transient && (has_time || !may_be_blind) {
                self.postpone_command(pending, failure.error.clone(), env);
            } else if may_be_blind && failure.error.is_unavailable() {
                let command = pending.command_mut();
                command.basis = Basis::Checked;
                command.changes_mut().for_each(|change| change.seen = Some(Seen::default()));
                blind.push(pending);
            } else {
                pending.origin.reply(Err(failure.error.clone()), &mut self.shared.context(env));
            }
        }
        if !blind.is_empty() {
            self.mint_commands(blind, env);
        }
    }

    fn mint_commands(&mut self, commands: Vec<PendingCommand>, env: &mut Env<'_>) {
        let started = match self.ring() {
            Ok(ring) => Put::start_commands(commands, &ring, &mut self.shared.context(env)),
            Err(error) => BatchStart::Refused(error, commands),
        };
        match started {
            BatchStart::Waiting(id, put) => {
                self.apply_step(id, Machine::Put(put), Step::Waiting, env);
            }
            BatchStart::Finished => {}
            BatchStart::Refused(error, commands) => {
                for pending in commands {
                    self.fail_command(pending, error.clone(), env);
                }
            }
        }
    }

    /// Refuses a command that was not minted, or postpones it if the cause may pass.
    fn fail_command(&mut self, pending: PendingCommand, error: RequestError, env: &mut Env<'_>) {
        // This node has stopped being a replica during the read. The next attempt is forwarded.
        let has_moved = matches!(error, RequestError::Moving { .. })
            && matches!(pending.origin, PutOrigin::Client(_));
        if has_moved || self.is_transient(&error, pending.sender_ring) {
            self.postpone_command(pending, error, env);
        } else {
            pending.origin.reply(Err(error), &mut self.shared.context(env));
        }
    }

    fn postpone_command(
        &mut self,
        pending: PendingCommand,
        error: RequestError,
        env: &mut Env<'_>,
    ) {
        let PendingCommand { info, origin, sender_ring: ring, request } = pending;
        let request = PostponedRequest::Put(origin, request);
        self.postpone(Postponed { info, request, ring, error }, env);
    }
}

fn check(pending: &PendingCommand) -> Result<(), RequestError> {
    let head = &pending.request.key;
    let command = pending.command();
    if head.is_member() || !command.member_keys().all(|key| key.is_member_of(head)) {
        return Err(TypeError::Invalid("a command has rows of several objects".to_owned()).into());
    }
    command.changes().try_for_each(|change| check_generation(change, head.generation()))
}
