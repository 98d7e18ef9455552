//! A read of a strong key at one of its three owners, as cheap as a get: this owner and one other are a majority, and
//! if they have the same state on disk, that is the answer (rule 21, strong keys). In any other case the key's proposer
//! carries out the read.

use super::owner::Question;
use super::routing::Tried;
use super::{Origin, Pending, Place};
use crate::coordinator::RequestInfo;
use crate::identity::NodeId;
use crate::object::{ObjectKey, StrongState};
use crate::peers::{RequestKind, TieBreak};
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::request::StrongReply;
use crate::ring::transfer::Epoch;
use crate::shard::Shard;
use crate::strong::{self, Answer, Work};
use crate::turn::Env;

/// A read that waits for one other owner.
#[derive(Clone, Debug)]
pub(super) struct Glance {
    pub(super) other: NodeId,
    /// What this node has on disk, once it has said so.
    own: Option<Box<StrongState>>,
}

impl Shard {
    /// The owner that is a majority together with this node, if there is one.
    pub(super) fn second_owner(&self, key: &ObjectKey, env: &Env<'_>) -> Option<NodeId> {
        let (ring, partition) = (self.view.ring.as_ref()?, self.partition_of(key));
        let owners = &ring.table[partition.index()][..];
        // A bucket with a lower `n` has legacy objects, which only its first owners store.
        let is_usual = owners.len() <= usize::from(self.view.bucket(key.bucket()).fixed.n.min(3))
            && owners.contains(&self.config.me)
            && !self.view.is_moving(partition);
        if !is_usual || !self.has_voice(partition) {
            return None;
        }
        let asked = (env.now.instant, RequestKind::Read);
        self.peers
            .healthy_by_speed(&self.view, asked, (owners, TieBreak::from(key)))
            .into_iter()
            .next()
    }

    pub(super) fn glance(
        &mut self,
        (info, origin): (RequestInfo, Origin),
        key: ObjectKey,
        other: NodeId,
        env: &mut Env<'_>,
    ) {
        let (request, partition) = (info.id, self.partition_of(&key));
        let (epoch, round) = (self.view.epoch(partition), self.replica.rounds.of(partition));
        let at = Place::Glance(Glance { other, own: None });
        self.strong.requests.insert(request, Pending { info, origin, key: key.clone(), at });
        let question = strong::Question::ReadBallot;
        let message = ShardMessage::AskStrong {
            request,
            number: 0,
            epoch,
            round,
            key: key.clone(),
            question,
        };
        env.out.push(Effect::Send { to: other, message });
        let at = self.peers.all_slow_at((env.now.instant, RequestKind::Read), [other].into_iter());
        env.out.push(Effect::SetTimer { at, timer: Timer::Again(request) });
        let (from, question) = (self.config.me, strong::Question::Read);
        self.on_strong_question(
            Question { from, request, number: 0, epoch, round, key, question },
            env,
        );
    }

    /// One of the two owners has answered.
    pub(super) fn glanced(
        &mut self,
        id: RequestId,
        from: NodeId,
        answer: Result<Answer, Epoch>,
        env: &mut Env<'_>,
    ) {
        let Some(Pending { at: Place::Glance(glance), info, .. }) =
            self.strong.requests.get_mut(&id)
        else {
            return;
        };
        let ballot = match answer {
            Ok(Answer::Has { state, .. }) if from == self.config.me => {
                return glance.own = Some(Box::new(state));
            }
            Ok(Answer::At(ballot)) if from == glance.other => Some(ballot),
            _ => None,
        };
        let now = env.now;
        self.peers.answered(now.instant, (from, RequestKind::Read), now.instant.since(info.began));
        // Only a proposer deletes what has expired, and merges legacy objects.
        let is_final = |own: &StrongState| {
            Some(own.ballot) == ballot && !own.has_expired(now.wall) && !own.is_legacy()
        };
        let Some(own) =
            glance.own.take().filter(|own| is_final(own) && !info.deadline.expired(now.instant))
        else {
            return self.end_glance(id, env);
        };
        if let Some(Pending { info, origin, key, .. }) = self.strong.requests.remove(&id) {
            self.reply_strong((info, origin), &key, Ok(StrongReply::State(*own)), env);
        }
    }

    /// Leaves a read to the key's proposer, if it is still a glance.
    pub(super) fn end_glance(&mut self, id: RequestId, env: &mut Env<'_>) {
        if self
            .strong
            .requests
            .get(&id)
            .is_some_and(|pending| matches!(pending.at, Place::Glance(_)))
            && let Some(Pending { info, origin, key, .. }) = self.strong.requests.remove(&id)
        {
            self.route((info, origin), key, Work::Read, Tried::default(), env);
        }
    }
}
