//! Admits and starts the requests that this shard coordinates, whether a client sent them or a peer forwarded
//! them. One that hits a transient error is postponed, and retried after a delay or when connections or the view change.

use std::sync::Arc;

use super::deletes::deletes_members;
use super::strong::{self, Origin, ParsedRequest};
use super::{Shard, other_members};
use crate::coordinator::fetch::page_result;
use crate::coordinator::forwarded::{Admission, DEDUP_WINDOW};
use crate::coordinator::get::GetRequest;
use crate::coordinator::postponed::{Postponed, PostponedRequest};
use crate::coordinator::put::PendingCommand;
use crate::coordinator::start::{start_delete, start_fetch, start_get, start_list, start_put};
use crate::coordinator::{DeleteRequest, GetOrigin, Machine, PutOrigin, RequestInfo, Step};
use crate::identity::NodeId;
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::request::{
    ClientRequest, ClientRequestId, NewValue, Operation, PutRequest, RequestError, Response,
    StrongRequest,
};
use crate::ring::{Ring, RingVersion};
use crate::step::{Env, Event, Phase, StepContext};
use crate::time::{Deadline, Now};

/// A put that another node has forwarded.
pub(super) struct ForwardedPut {
    pub(super) from: NodeId,
    pub(super) request: RequestId,
    /// The sender's ring.
    pub(super) ring: RingVersion,
    pub(super) put: PutRequest,
    /// The put's arrival time plus the timeout that remained when it was sent.
    pub(super) deadline: Deadline,
    /// The client's own deadline, which is earlier if the message was delayed.
    pub(super) expires: Deadline,
}

impl Shard {
    pub(super) fn on_client(&mut self, request: ClientRequest, env: &mut Env<'_>) {
        match self.admit(env.now, request.deadline) {
            Ok(info) => self.start_client_request(info, request, env),
            Err(error) => {
                env.out.push(Effect::Reply { request: request.id, reply: Err(error) });
            }
        }
    }

    pub(super) fn start_client_request(
        &mut self,
        info: RequestInfo,
        mut request: ClientRequest,
        env: &mut Env<'_>,
    ) {
        let client = request.id;
        if !self.witness.is_open() {
            let retry = PostponedRequest::Read(client, request.operation);
            let (ring, error) = (RingVersion::NONE, RequestError::Expired);
            return self.postpone(Postponed { info, request: retry, ring, error }, env);
        }
        if let Some(key) = request.operation.key_mut() {
            self.shared.view.lifecycles.resolve(key);
            if let Err(inactive) = self.shared.view.lifecycles.check(key) {
                return env
                    .out
                    .push(Effect::Reply { request: client, reply: Err(inactive.into()) });
            }
        }
        if let Operation::Put(put) = &request.operation
            && put.value != NewValue::Tombstone
            && self.shared.view.is_hidden(put.key.bucket())
        {
            let reply = Err(RequestError::Converted);
            return env.out.push(Effect::Reply { request: client, reply });
        }
        if let Operation::Changes(body) = &request.operation
            && body.node == self.config.me
        {
            let page = self.serve_changes(body, env).map_err(|denied| Box::new(denied).into());
            let reply =
                page.and_then(|page| page_result(page.map(Box::new).map(Response::Changes)));
            return env.out.push(Effect::Reply { request: client, reply });
        }
        // The request is copied only if it may have to be postponed.
        let saved = self.is_connecting.then(|| PostponedRequest::from_client(request.clone()));
        let (wall, sealer) = (env.now.wall, &self.config.sealer);
        let result = match request.operation {
            Operation::Strong(body) => {
                return self.start_strong(info, client, ParsedRequest::strong(*body, sealer), env);
            }
            Operation::Get { key, quorum, .. } if key.bucket().is_strong() => {
                return self.start_strong(info, client, ParsedRequest::get(key, &quorum), env);
            }
            Operation::Put(put) if put.key.bucket().is_strong() => {
                return self.start_strong(
                    info,
                    client,
                    ParsedRequest::put(*put, wall, sealer),
                    env,
                );
            }
            Operation::Delete { key, quorum, .. } if key.bucket().is_strong() => {
                return self.start_strong(
                    info,
                    client,
                    ParsedRequest::delete(key, &quorum, wall),
                    env,
                );
            }
            Operation::Get { key, quorum, with_context, members } => {
                let origin = GetOrigin::Client { client, with_context };
                let get = GetRequest { key, members, quorum };
                self.start_machine(info.id, env, |ring, cx| start_get(info, origin, get, ring, cx))
            }
            Operation::Put(put) if matches!(put.value, NewValue::Command(_)) => {
                let origin = PutOrigin::Client(client);
                return self.start_admitted_put(info, origin, RingVersion::NONE, *put, env);
            }
            Operation::Put(put) if deletes_members(&put) => {
                return self.delete_listed_members(info, client, *put, env);
            }
            Operation::Put(put) => self.start_machine(info.id, env, |ring, cx| {
                start_put(info, PutOrigin::Client(client), *put, ring, cx)
            }),
            Operation::Delete { key, quorum, is_bulk, reports_stall } => {
                let delete = DeleteRequest { client, key, quorum, is_bulk, reports_stall };
                self.start_machine(info.id, env, |ring, cx| start_delete(info, delete, ring, cx))
            }
            Operation::List(body) => self
                .start_machine(info.id, env, |ring, cx| start_list(info, client, *body, ring, cx)),
            Operation::Changes(body) => {
                let (node, message) = (body.node, ShardMessage::Changes { request: info.id, body });
                self.start_machine(info.id, env, |_, cx| {
                    start_fetch(info, client, node, message, cx)
                })
            }
            Operation::Keys(body) if body.node == self.config.me => {
                let reply = page_result(self.serve_keys(&body, env).map(Response::Keys));
                return env.out.push(Effect::Reply { request: client, reply });
            }
            Operation::Keys(body) => {
                let (node, message) = (body.node, ShardMessage::Keys { request: info.id, body });
                self.start_machine(info.id, env, |_, cx| {
                    start_fetch(info, client, node, message, cx)
                })
            }
        };
        let Err(error) = result else { return };
        let ring = RingVersion::NONE;
        match saved.filter(|_| self.is_transient(&error, ring)) {
            Some(retry) => self.postpone(Postponed { info, request: retry, ring, error }, env),
            None => env.out.push(Effect::Reply { request: client, reply: Err(error) }),
        }
    }

    /// The ring, if this node may coordinate requests in it.
    pub(super) fn ring(&self) -> Result<Arc<Ring>, RequestError> {
        self.shared.view.ring_as_coordinator().cloned().ok_or(RequestError::NotMember)
    }

    fn start_strong(
        &mut self,
        info: RequestInfo,
        client: ClientRequestId,
        parsed: Result<ParsedRequest, RequestError>,
        env: &mut Env<'_>,
    ) {
        match parsed.and_then(|parsed| self.ring().map(|_| parsed)) {
            Ok(ParsedRequest { kind, request }) => self.step_strong(env, |strong, host| {
                strong.start(info, Origin::Client(client, kind), request, host);
            }),
            Err(error) => env.out.push(Effect::Reply { request: client, reply: Err(error) }),
        }
    }

    /// Starts a request's state machine if this node may coordinate requests. On error, nothing has been
    /// sent.
    pub(super) fn start_machine(
        &mut self,
        id: RequestId,
        env: &mut Env<'_>,
        start: impl FnOnce(&Ring, &mut StepContext<'_>) -> Result<(Machine, Step), RequestError>,
    ) -> Result<(), RequestError> {
        let ring = self.ring()?;
        let (machine, step) = start(&ring, &mut self.shared.context(env))?;
        self.apply_step(id, machine, step, env);
        Ok(())
    }

    /// Admits a new request and assigns its id, or returns the reason for refusing it.
    fn admit(&mut self, now: Now, deadline: Deadline) -> Result<RequestInfo, RequestError> {
        if deadline.is_expired(now.instant) {
            return Err(RequestError::Expired);
        }
        if self.shared.phase == Phase::Stopping || self.request_count() >= self.config.max_requests
        {
            return Err(RequestError::Overloaded);
        }
        let id = self.shared.ids.next();
        Ok(RequestInfo { id, started_at: now.instant, deadline })
    }

    /// Admits and starts a put that didn't come directly from a client: a forwarded put, or the write phase
    /// of a delete.
    pub(super) fn admit_put(
        &mut self,
        origin: PutOrigin,
        ring: RingVersion,
        request: PutRequest,
        deadline: Deadline,
        env: &mut Env<'_>,
    ) {
        match self.admit(env.now, deadline) {
            Ok(info) => self.start_admitted_put(info, origin, ring, request, env),
            Err(error) => origin.reply(Err(error), &mut self.shared.context(env)),
        }
    }

    pub(super) fn start_admitted_put(
        &mut self,
        info: RequestInfo,
        origin: PutOrigin,
        sender_ring: RingVersion,
        request: PutRequest,
        env: &mut Env<'_>,
    ) {
        if matches!(request.value, NewValue::Command(_)) {
            return self.start_command(PendingCommand { info, origin, sender_ring, request }, env);
        }
        let may_postpone = self.is_connecting || self.is_behind(sender_ring);
        let saved = may_postpone.then(|| PostponedRequest::Put(origin, request.clone()));
        let result =
            self.start_machine(info.id, env, |ring, cx| start_put(info, origin, request, ring, cx));
        let Err(error) = result else { return };
        match saved.filter(|_| self.is_transient(&error, sender_ring)) {
            Some(retry) => {
                self.postpone(Postponed { info, request: retry, ring: sender_ring, error }, env);
            }
            None => origin.reply(Err(error), &mut self.shared.context(env)),
        }
    }

    /// Handles a put forwarded by another node. Duplicates are not minted again.
    pub(super) fn on_forwarded(&mut self, forwarded: ForwardedPut, env: &mut Env<'_>) {
        let ForwardedPut { from, request, ring, put, deadline, expires } = forwarded;
        let origin = PutOrigin::Forwarded { node: from, request, expires };
        match self.admit_forwarded(from, request, env) {
            Admission::Duplicate => {}
            Admission::Full => {
                origin.reply(Err(RequestError::Overloaded), &mut self.shared.context(env));
            }
            Admission::New => self.admit_put(origin, ring, put, deadline, env),
        }
    }

    /// Handles a forwarded request for a strong key. Duplicates are ignored, as for puts (rule 2).
    pub(super) fn on_forwarded_strong(
        &mut self,
        from: NodeId,
        id: RequestId,
        origin: Origin,
        request: StrongRequest,
        deadline: Deadline,
        env: &mut Env<'_>,
    ) {
        let admission = match self.admit_forwarded(from, id, env) {
            Admission::Duplicate => return,
            Admission::Full => Err(RequestError::Overloaded),
            Admission::New => self.admit(env.now, deadline),
        };
        // A proposer asks all owners, so its own region need not be in service.
        let ring = self.shared.view.ring_as_participant().ok_or(RequestError::NotMember);
        let admission = admission.and_then(|info| ring.map(|_| info));
        self.step_strong(env, |strong, host| match admission {
            Ok(info) => strong.start(info, origin, request, host),
            Err(error) => strong::refuse(origin, request.key, error, host),
        });
    }

    /// Checks a forwarded request for duplicates, and records it if new.
    pub(super) fn admit_forwarded(
        &mut self,
        from: NodeId,
        request: RequestId,
        env: &mut Env<'_>,
    ) -> Admission {
        let admission = self.forwarded.admit(env.now.instant, from, request);
        if admission == Admission::New && self.forwarded.needs_timer() {
            let at = env.now.instant.after(DEDUP_WINDOW);
            env.out.push(Effect::SetTimer { at, timer: Timer::ForgetForwarded });
        }
        admission
    }

    /// Whether this node is still connecting to any peer that requests may need.
    fn is_connecting(&self) -> bool {
        other_members(&self.shared.view)
            .any(|node| self.shared.peers.is_connecting(&self.shared.view, node))
    }

    /// Retries all postponed requests immediately, each in its own step. Called when connections or the view
    /// change.
    pub(super) fn wake_postponed(&mut self, env: &mut Env<'_>) {
        self.is_connecting = self.is_connecting();
        for &id in self.postponed.keys() {
            env.out.push(Effect::SetTimer { at: env.now.instant, timer: Timer::Retry(id) });
        }
    }

    /// Whether an error is transient. `ring` is the newest ring known to exist.
    pub(super) fn is_transient(&self, error: &RequestError, ring: RingVersion) -> bool {
        match error {
            RequestError::NotEnoughReplicas { .. } | RequestError::NotEnoughRegions { .. } => {
                self.is_connecting || self.is_behind(ring)
            }
            RequestError::Moving { .. } | RequestError::NotMember => self.is_behind(ring),
            _ => false,
        }
    }

    /// Whether this node's ring is older than `ring`.
    pub(super) fn is_behind(&self, ring: RingVersion) -> bool {
        self.shared.view.ring_version() < ring
    }

    /// Schedules a request to be retried after a delay, or earlier if conditions change.
    pub(super) fn postpone(&mut self, postponed: Postponed, env: &mut Env<'_>) {
        let RequestInfo { id, deadline, .. } = postponed.info;
        let retry_at = postponed.next_retry(env.now.instant);
        for (at, timer) in [(deadline.at(), Timer::Deadline(id)), (retry_at, Timer::Retry(id))] {
            env.out.push(Effect::SetTimer { at, timer });
        }
        self.postponed.insert(id, Box::new(postponed));
    }

    /// Handles a postponed request's timers. At the deadline, fails the request with the error that caused it
    /// to be postponed.
    pub(super) fn step_postponed(&mut self, id: RequestId, event: &Event, env: &mut Env<'_>) {
        match event {
            Event::Retry => self.retry_postponed(id, env),
            Event::Deadline => {
                if let Some(postponed) = self.postponed.remove(&id) {
                    postponed.give_up(&mut self.shared.context(env));
                }
            }
            _ => {}
        }
    }

    /// Retries a postponed request under a new id, so that responses to its earlier messages are ignored.
    fn retry_postponed(&mut self, id: RequestId, env: &mut Env<'_>) {
        let Some(postponed) = self.postponed.remove(&id) else { return };
        let Postponed { info, request, ring, .. } = *postponed;
        let info = RequestInfo { id: self.shared.ids.next(), ..info };
        match request {
            PostponedRequest::Put(origin, put) => {
                self.start_admitted_put(info, origin, ring, put, env);
            }
            PostponedRequest::Read(id, operation) => {
                let request = ClientRequest { id, operation, deadline: info.deadline };
                self.start_client_request(info, request, env);
            }
        }
    }
}
