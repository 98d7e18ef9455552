//! Handles the messages of peers: serves them as a replica, or passes answers to the machines that wait for them.

use std::time::Duration;

use crate::coordinator::forwarded::Admission;
use crate::identity::NodeId;
use crate::protocol::collect::{CollectAnswer, CollectRound};
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::message::{AckStage, RequestId, ShardMessage};
use crate::protocol::probe::ProcessTime;
use crate::ring::RingVersion;
use crate::shard::serve::Incoming;
use crate::shard::strong::{Asker, Host, Origin, Question};
use crate::shard::{Shard, partition_of, witness};
use crate::strong::Work;
use crate::time::Deadline;
use crate::turn::{Env, Event};

impl Shard {
    /// Tells a coordinator that its state is on disk here, as a hint for `kept_for` or as this node's own copy.
    pub(super) fn acknowledge(
        &mut self,
        node: NodeId,
        request: RequestId,
        (round, kept_for): (CollectRound, Option<NodeId>),
        held: Duration,
        env: &mut Env<'_>,
    ) {
        let (stage, held) = (Ok(AckStage::Durable), Some(held));
        let mark = self.witness.mark_for(env.now.instant, node);
        let message = ShardMessage::Replicated { request, round, kept_for, held, stage, mark };
        env.out.push(Effect::Send { to: node, message });
    }

    pub(super) fn on_peer(&mut self, from: NodeId, message: ShardMessage, env: &mut Env<'_>) {
        if let ShardMessage::Replicated { mark, .. } | ShardMessage::StrongAnswered { mark, .. } =
            message
        {
            self.witness.saw(from, mark);
        }
        if let Some(ring) = message.senders_ring() {
            self.notice_ring(from, ring, env.out);
        }
        if !self.witness.is_open() && !message.is_probe() {
            return self.refuse_at_gate(from, &message, env);
        }
        if self.delivered(from, &message, env) {
            return;
        }
        match message {
            ShardMessage::Probe { request, mark, .. } => {
                self.answer_probe((from, request), mark, env);
            }
            ShardMessage::ProbeAnswered { answer, .. } => self.probe_answered(from, answer, env),
            ShardMessage::Replicate { request, epoch, round, purpose, key, state, acks } => {
                let partition = partition_of(&self.view, &key);
                let incoming = Incoming { from, request, epoch, round, purpose, acks, partition };
                let stage = self.serve_write(&incoming, &key, &state, env);
                if let Some(stage) = stage {
                    let round = self.replica.rounds.of(partition);
                    let kept_for = stage.ok().and_then(|_| self.kept_for(purpose, partition));
                    // The state is answered in the step in which it arrived, so no time has passed.
                    let held = stage.is_ok().then_some(Duration::ZERO);
                    let mark = self.witness.mark_for(env.now.instant, from);
                    let message =
                        ShardMessage::Replicated { request, round, kept_for, held, stage, mark };
                    env.out.push(Effect::Send { to: from, message });
                }
            }
            ShardMessage::Read { request, epoch, round, key, kind } => {
                let (answer, round) = self.serve_read(&key, kind, epoch, round, env);
                let message = ShardMessage::ReadAnswered { request, round, answer };
                env.out.push(Effect::Send { to: from, message });
            }
            ShardMessage::List { request, epoch, asked } => {
                let page = self.list_here(epoch, &asked, env);
                env.out.push(Effect::Send {
                    to: from,
                    message: ShardMessage::Listed { request, page },
                });
            }
            ShardMessage::Keys { request, asked } => {
                let message =
                    ShardMessage::KeysAnswered { request, page: self.serve_keys(&asked, env) };
                env.out.push(Effect::Send { to: from, message });
            }
            ShardMessage::Changes { request, asked } => {
                // Readers ask every member, so their own node tells them of the limit.
                let page = self.serve_changes(&asked, env).unwrap_or_default().map(Box::new);
                let message = ShardMessage::ChangesAnswered { request, page };
                env.out.push(Effect::Send { to: from, message });
            }
            ShardMessage::ForwardPut { request, ring, asked, remaining, expires } => {
                let deadline = Deadline::after(env.now.instant, remaining);
                let deadlines = (deadline, self.senders_deadline(deadline, expires));
                self.on_forwarded((from, request, ring), *asked, deadlines, env);
            }
            ShardMessage::AskStrong { request, number, epoch, round, key, question } => {
                let asker = Asker { node: from, request, number };
                let question = Question { asker, epoch, round, key, question: *question };
                Host::run(self, env, |strong, host| strong.on_question(question, host));
            }
            ShardMessage::ForwardStrong {
                request, asked, remaining, expires, keeps_value, ..
            } => {
                let deadline = Deadline::after(env.now.instant, remaining);
                let deadline =
                    self.senders_deadline(deadline, expires.filter(|_| asked.work != Work::Read));
                let origin = Origin::Forwarded { node: from, request, keeps_value };
                self.on_forwarded_strong((from, request), origin, *asked, deadline, env);
            }
            ShardMessage::Exchange { request, ring, partition, round, ask } => {
                // The sender accepts nothing that was read at an earlier round than its own.
                self.replica.advance_round(partition, round, env.out);
                let place = (ring, partition);
                self.answer_exchange((from, request), place, &ask, env);
            }
            ShardMessage::Collect { request, partition, round, ask, .. } => {
                let place = (partition, round);
                self.answer_collect((from, request), place, ask, env);
            }
            ShardMessage::Collected { partition, round, answer: CollectAnswer::Round, .. } => {
                self.round_learned(partition, round, env.out);
            }
            ShardMessage::Collected {
                partition, round, answer: CollectAnswer::Declined, ..
            } if !self.replica.rounds.is_known(partition) => {
                self.round_unknown_to(from, (partition, round), env.out);
            }
            ShardMessage::ExchangeAnswered { request, .. }
            | ShardMessage::Collected { request, .. } => {
                if let Some(task) = self.task_awaiting(request) {
                    self.step_task(task, Event::Answered(from, message), env);
                }
            }
            ShardMessage::Replicated { request, kept_for: None, held, stage, .. } => {
                self.sampler.answered(env.now.instant, (from, request), (stage, held));
                self.tell(request, Event::Answered(from, message), env);
            }
            ShardMessage::Replicated { request, .. }
            | ShardMessage::ReadAnswered { request, .. }
            | ShardMessage::PutAnswered { request, .. }
            | ShardMessage::KeysAnswered { request, .. }
            | ShardMessage::ChangesAnswered { request, .. }
            | ShardMessage::StrongAnswered { request, .. }
            | ShardMessage::StrongReplied { request, .. }
            | ShardMessage::Listed { request, .. } => {
                self.tell(request, Event::Answered(from, message), env);
            }
        }
    }

    /// The deadline of a forwarded request's client. The remaining time alone would miss a wait in a socket.
    fn senders_deadline(&self, remaining: Deadline, expires: Option<ProcessTime>) -> Deadline {
        expires.map_or(remaining, |at| remaining.no_later_than(at.on_clock_of(self.config.boot)))
    }

    fn refuse_at_gate(&mut self, from: NodeId, message: &ShardMessage, env: &mut Env<'_>) {
        // The sender will have another node mint a refused write, so a duplicate must not be minted here later.
        if let ShardMessage::ForwardPut { request, .. }
        | ShardMessage::ForwardStrong { request, .. } = message
            && self.admit_forwarded((from, *request), env) == Admission::Repeated
        {
            return;
        }
        if let Some(message) = witness::refusal(message) {
            env.out.push(Effect::Send { to: from, message });
        }
    }

    /// Asks a peer for its ring if that is newer (rule 16).
    fn notice_ring(&self, from: NodeId, theirs: RingVersion, out: &mut Effects) {
        let ours = self.view.ring_version();
        if theirs > ours {
            out.push(Effect::NewerRing { at: from, version: theirs });
        }
    }
}
