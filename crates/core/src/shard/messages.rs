//! Handles the messages of peers: serves them as a replica, or passes answers to the machines that wait for them.

use std::time::Duration;

use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::protocol::collect::{CollectAnswer, CollectRound};
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::message::{AckStage, RequestId, ShardMessage};
use crate::ring::RingVersion;
use crate::shard::Shard;
use crate::shard::serve::Incoming;
use crate::shard::strong::{Origin, Question};
use crate::time::Deadline;
use crate::token::Partition;
use crate::turn::{Env, Event};

/// Tells a coordinator that its state is on disk here, as a hint for `kept_for` or as this node's own copy.
pub(super) fn acknowledge(
    node: NodeId,
    request: RequestId,
    (round, kept_for): (CollectRound, Option<NodeId>),
    held: Duration,
    out: &mut Effects,
) {
    let (stage, held) = (Ok(AckStage::Durable), Some(held));
    let message = ShardMessage::Replicated { request, round, kept_for, held, stage };
    out.push(Effect::Send { to: node, message });
}

impl Shard {
    pub(super) fn on_peer(&mut self, from: NodeId, message: ShardMessage, env: &mut Env<'_>) {
        if self.delivered(from, &message, env) {
            return;
        }
        match message {
            ShardMessage::Replicate { request, epoch, round, purpose, key, state, acks } => {
                self.notice_ring(from, epoch.ring, env.out);
                let partition = self.partition_of(&key);
                let incoming = Incoming { from, request, epoch, round, purpose, acks, partition };
                let stage = self.serve_write(&incoming, &key, &state, env);
                if let Some(stage) = stage {
                    let round = self.replica.rounds.of(partition);
                    let kept_for = stage.ok().and_then(|_| self.kept_for(purpose, partition));
                    // The state is answered in the step in which it arrived, so no time has passed.
                    let held = stage.is_ok().then_some(Duration::ZERO);
                    let message =
                        ShardMessage::Replicated { request, round, kept_for, held, stage };
                    env.out.push(Effect::Send { to: from, message });
                }
            }
            ShardMessage::Read { request, epoch, round, key, kind } => {
                self.notice_ring(from, epoch.ring, env.out);
                let (answer, round) = self.serve_read(&key, kind, epoch, round, env);
                let message = ShardMessage::ReadAnswered { request, round, answer };
                env.out.push(Effect::Send { to: from, message });
            }
            ShardMessage::List { request, epoch, asked } => {
                self.notice_ring(from, epoch.ring, env.out);
                let page = self.list_here(epoch, &asked, env);
                env.out.push(Effect::Send {
                    to: from,
                    message: ShardMessage::Listed { request, page },
                });
            }
            ShardMessage::Changes { request, asked } => {
                let page = self.serve_changes(&asked, env);
                let message = ShardMessage::ChangesAnswered { request, page };
                env.out.push(Effect::Send { to: from, message });
            }
            ShardMessage::ForwardPut { request, ring, asked, remaining } => {
                self.notice_ring(from, ring, env.out);
                let deadline = Deadline::after(env.now.instant, remaining);
                self.on_forwarded((from, request, ring), asked, deadline, env);
            }
            ShardMessage::AskStrong { request, number, epoch, round, key, question } => {
                self.notice_ring(from, epoch.ring, env.out);
                let question = Question { from, request, number, epoch, round, key, question };
                self.on_strong_question(question, env);
            }
            ShardMessage::StrongAnswered { request, number, answer } => {
                self.strong_answered(from, (request, number), answer, env);
            }
            ShardMessage::ForwardStrong { request, ring, asked, remaining } => {
                self.notice_ring(from, ring, env.out);
                let deadline = Deadline::after(env.now.instant, remaining);
                let origin = Origin::Forwarded { node: from, request };
                self.on_forwarded_strong(origin, asked, deadline, env);
            }
            ShardMessage::StrongReplied { request, result } => {
                self.strong_replied(request, result, env);
            }
            ShardMessage::Exchange { request, ring, partition, round, ask } => {
                self.notice_ring(from, ring, env.out);
                // The sender accepts nothing that was read at an earlier round than its own.
                self.replica.advance_round(partition, round, env.out);
                let place = (ring, partition);
                self.answer_exchange((from, request), place, &ask, env);
            }
            ShardMessage::Collect { request, ring, partition, round, ask } => {
                self.notice_ring(from, ring, env.out);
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
                let event = Event::Answered(from, message);
                self.tell_sender(request, event, env);
            }
            ShardMessage::Replicated { request, kept_for: None, held, stage, .. } => {
                self.sampler.answered(env.now.instant, (from, request), (stage, held));
                self.tell(request, Event::Answered(from, message), env);
            }
            ShardMessage::Replicated { request, .. }
            | ShardMessage::ReadAnswered { request, .. }
            | ShardMessage::PutAnswered { request, .. }
            | ShardMessage::ChangesAnswered { request, .. }
            | ShardMessage::Listed { request, .. } => {
                self.tell(request, Event::Answered(from, message), env);
            }
        }
    }

    /// The partition of a key, or the first partition while no ring is known.
    pub(super) fn partition_of(&self, key: &ObjectKey) -> Partition {
        let ring = self.view.ring.as_ref();
        ring.map_or(Partition::new(0), |ring| ring.partition_of(key.token()))
    }

    /// Asks a peer for its ring if that is newer (rule 16).
    fn notice_ring(&self, from: NodeId, theirs: RingVersion, out: &mut Effects) {
        let ours = self.view.ring_version();
        if theirs > ours {
            out.push(Effect::NewerRing { at: from, version: theirs });
        }
    }
}
