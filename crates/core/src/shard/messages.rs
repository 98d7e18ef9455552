//! Handles peer messages: serves requests as a replica, and routes responses to the waiting state machines.

use std::time::Duration;

use super::requests::ForwardedPut;
use super::rounds::on_round_reported;
use super::witness::{RefusalCause, ReportCheck};
use crate::coordinator::forwarded::Admission;
use crate::identity::NodeId;
use crate::peers::RequestKind;
use crate::protocol::collect::{CollectResponse, CollectRound};
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::message::{AckStage, RequestId, ShardMessage};
use crate::protocol::probe::{ProbeResponse, ProcessTime};
use crate::shard::serve::IncomingWrite;
use crate::shard::strong::{IncomingPaxos, Origin, Requester};
use crate::shard::{Shard, partition_of, witness};
use crate::step::{Env, Event};
use crate::strong::Work;
use crate::time::{Deadline, Instant};

impl Shard {
    /// Sends a coordinator a durable acknowledgement for a state, which this node stored either as a hint for
    /// `hint_owner` or as its own copy.
    pub(super) fn acknowledge(
        &mut self,
        node: NodeId,
        request: RequestId,
        round: CollectRound,
        hint_owner: Option<NodeId>,
        service_time: Duration,
        env: &mut Env<'_>,
    ) {
        let (stage, service_time) = (Ok(AckStage::Durable), Some(service_time));
        let mark = self.witness.mark_for(env.now.instant, node);
        let message =
            ShardMessage::Replicated { request, round, hint_owner, service_time, stage, mark };
        env.out.push(Effect::Send { to: node, message });
    }

    pub(super) fn on_peer(&mut self, from: NodeId, message: ShardMessage, env: &mut Env<'_>) {
        if let ShardMessage::Replicated { mark, .. } | ShardMessage::PaxosResponse { mark, .. } =
            message
        {
            self.witness.observe(from, mark);
        }
        self.check_peer_ring(from, &message, env.out);
        if !self.witness.is_open() && !message.is_probe() {
            return self.refuse(from, &message, RefusalCause::Starting, env);
        }
        if self.try_complete_delivery(from, &message, env) {
            return;
        }
        match message {
            // The silence makes peers avoid this node, as they would if the read had blocked the shard.
            ShardMessage::Probe { .. } if self.parking.is_disk_stalled(env.now.instant) => {}
            ShardMessage::Probe { request, mark, .. } => {
                self.prober.serve(
                    from,
                    request,
                    mark,
                    &mut self.witness,
                    &mut self.shared.context(env),
                );
            }
            ShardMessage::ProbeResponse { request, response } => {
                let probes = &mut self.shared.peers.probes;
                probes.on_probe_response(env.now.instant, from, request.number(), response.time);
                self.check_witness_report(from, response, env);
            }
            ShardMessage::Replicate {
                request,
                epoch,
                round,
                purpose,
                key,
                state,
                more_rows,
                acks,
            } => {
                let partition = partition_of(&self.shared.view, &key);
                let incoming =
                    IncomingWrite { from, request, epoch, round, purpose, acks, partition };
                let stage = self.serve_write(&incoming, &key, &state, &more_rows, env);
                if let Some(stage) = stage {
                    let round = self.shared.replica.rounds.get(partition);
                    let hint_owner = stage.ok().and_then(|_| self.hint_owner(purpose, partition));
                    // The response is sent in the step in which the write arrived, so no time has passed.
                    let service_time = stage.is_ok().then_some(Duration::ZERO);
                    let mark = self.witness.mark_for(env.now.instant, from);
                    let message = ShardMessage::Replicated {
                        request,
                        round,
                        hint_owner,
                        service_time,
                        stage,
                        mark,
                    };
                    env.out.push(Effect::Send { to: from, message });
                }
            }
            ShardMessage::Read { request, epoch, round, key, members, kind } => {
                let members = members.as_deref();
                let (response, round) = self.serve_read(&key, members, kind, epoch, round, env);
                let message = ShardMessage::ReadResponse { request, round, response };
                env.out.push(Effect::Send { to: from, message });
            }
            ShardMessage::List { request, epoch, body } => {
                let page = self.serve_list(epoch, &body, env).map(Box::new);
                env.out.push(Effect::Send {
                    to: from,
                    message: ShardMessage::ListResponse { request, page },
                });
            }
            ShardMessage::Keys { request, body } => {
                let message =
                    ShardMessage::KeysResponse { request, page: self.serve_keys(&body, env) };
                env.out.push(Effect::Send { to: from, message });
            }
            ShardMessage::Changes { request, body } => {
                // Ignore a feed limit error. Readers query every member, so they get that error from their
                // own node.
                let page = self.serve_changes(&body, env).unwrap_or_default().map(Box::new);
                let message = ShardMessage::ChangesResponse { request, page };
                env.out.push(Effect::Send { to: from, message });
            }
            ShardMessage::ForwardPut { request, ring, body, remaining, expires, clock } => {
                self.shared.replica.stamps.record(clock, env.now.wall);
                let deadline = Deadline::after(env.now.instant, remaining);
                let expires = self.write_deadline(env.now.instant, remaining, expires);
                let put = ForwardedPut { from, request, ring, put: *body, deadline, expires };
                self.on_forwarded(put, env);
            }
            ShardMessage::Paxos { request, number, epoch, round, key, body } => {
                let requester = Requester { node: from, request, number };
                let incoming = IncomingPaxos { requester, epoch, round, key, body: *body };
                self.step_strong(env, |strong, host| strong.on_paxos_request(incoming, host));
            }
            ShardMessage::ForwardStrong {
                request, body, remaining, expires, keeps_value, ..
            } => {
                let deadline = match body.work {
                    Work::Read => Deadline::after(env.now.instant, remaining),
                    _ => self.write_deadline(env.now.instant, remaining, expires),
                };
                let origin = Origin::Forwarded { node: from, request, keeps_value };
                self.on_forwarded_strong(from, request, origin, *body, deadline, env);
            }
            ShardMessage::Exchange { request, ring, partition, round, body } => {
                // Catch up first, because the sender rejects states read at an earlier round than its own.
                self.shared.replica.advance_round(partition, round, env.out);

                self.tasks.serve_exchange(
                    from,
                    request,
                    ring,
                    partition,
                    &body,
                    &mut self.shared.context(env),
                );
            }
            ShardMessage::Collect { request, partition, round, body, .. } => {
                self.tasks.collections.serve(
                    from,
                    request,
                    partition,
                    round,
                    body,
                    &mut self.shared.context(env),
                );
            }
            // It answers an earlier run with another number of shards, and could undo another shard's agreement.
            ShardMessage::CollectResponse { partition, .. }
                if !self.shared.slot.owns(partition) => {}
            ShardMessage::CollectResponse {
                partition,
                round,
                response: CollectResponse::Round,
                ..
            } => {
                on_round_reported(partition, round, &mut self.shared.context(env));
            }
            ShardMessage::CollectResponse {
                partition,
                round,
                response: CollectResponse::Declined,
                ..
            } if !self.shared.replica.rounds.is_known(partition) => {
                self.lost_rounds.on_round_unknown(
                    from,
                    partition,
                    round,
                    &mut self.shared.context(env),
                );
            }
            ShardMessage::ExchangeResponse { request, .. }
            | ShardMessage::CollectResponse { request, .. } => {
                let task = self.tasks.awaiting(request);
                if let ShardMessage::ExchangeResponse { response, .. } = &message {
                    self.shared.context(env).on_exchange_response(from, request, response, task);
                }
                if let Some(task) = task {
                    self.tasks.step(
                        task,
                        Event::Response(from, message),
                        &mut self.shared.context(env),
                    );
                }
            }
            ShardMessage::Replicated { request, hint_owner: None, service_time, stage, .. } => {
                self.shared.sampler.on_response(
                    env.now.instant,
                    from,
                    request,
                    stage,
                    service_time,
                );
                self.dispatch(request, Event::Response(from, message), env);
            }
            ShardMessage::Replicated { request, .. }
            | ShardMessage::ReadResponse { request, .. }
            | ShardMessage::PutResponse { request, .. }
            | ShardMessage::KeysResponse { request, .. }
            | ShardMessage::ChangesResponse { request, .. }
            | ShardMessage::PaxosResponse { request, .. }
            | ShardMessage::StrongResponse { request, .. }
            | ShardMessage::ListResponse { request, .. } => {
                self.dispatch(request, Event::Response(from, message), env);
            }
        }
    }

    /// When the client of a forwarded write may give up. The remaining time alone wouldn't account for time spent in
    /// socket buffers.
    ///
    /// If the write has waited through a freeze, that time has come: the client's timeout may be shorter than the
    /// node's, and only the sender knows whether it is still there (rule 2).
    fn write_deadline(
        &self,
        now: Instant,
        remaining: Duration,
        expires: Option<ProcessTime>,
    ) -> Deadline {
        let deadline = Deadline::after(now, remaining);
        let Some(expires) = expires else { return deadline };
        let expires_at = expires.to_instant(self.config.boot);
        let sent_at = expires_at.before(remaining);
        let has_waited = self.thawed_at.is_some_and(|thawed_at| sent_at < thawed_at);
        deadline.no_later_than(if has_waited { sent_at } else { expires_at })
    }

    /// Refuses a request before it has started.
    pub(super) fn refuse(
        &mut self,
        from: NodeId,
        message: &ShardMessage,
        cause: RefusalCause,
        env: &mut Env<'_>,
    ) {
        // Record the refused write for deduplication. The sender will have another node mint it, so a
        // duplicate must not be minted here later.
        if let ShardMessage::ForwardPut { request, .. }
        | ShardMessage::ForwardStrong { request, .. } = message
            && self.admit_forwarded(from, *request, env) == Admission::Duplicate
        {
            return;
        }
        if let Some(message) = witness::refusal(message, cause) {
            env.out.push(Effect::Send { to: from, message });
        }
    }

    /// Fetches a peer's ring if it is newer than this node's (safety rule 16).
    #[inline]
    pub(super) fn check_peer_ring(&self, from: NodeId, message: &ShardMessage, out: &mut Effects) {
        let ours = self.shared.view.ring_version();
        if let Some(version) = message.sender_ring().filter(|theirs| *theirs > ours) {
            out.push(Effect::NewerRing { peer: from, version });
        }
    }

    /// Records a peer's response. A get only samples the latency of responses that it waits for, so responses
    /// that arrive after it finishes are sampled here. Otherwise a consistently slow peer would never be
    /// detected.
    pub(super) fn record_response(&mut self, now: Instant, from: NodeId, response: &ShardMessage) {
        if let Some(elapsed) = self.shared.peers.probes.on_response(now, from, response)
            && let ShardMessage::ReadResponse { request, .. } = response
            && !self.requests.contains_key(request)
        {
            self.shared.peers.record_latency(now, from, RequestKind::Read, elapsed);
        }
    }

    fn check_witness_report(&mut self, from: NodeId, response: ProbeResponse, env: &mut Env<'_>) {
        match self.witness.check_report(self.config.boot, from, response) {
            ReportCheck::Ignored => {}
            ReportCheck::RolledBack => env.out.push(Effect::RolledBack { witness: from }),
            ReportCheck::Passed { has_new_shards } => {
                if has_new_shards {
                    self.prober.probe(from, &mut self.witness, &mut self.shared.context(env));
                }
                self.try_open_gate(env);
            }
        }
    }
}
