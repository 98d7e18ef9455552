//! A read of a strong key at one of its three owners, as cheap as a get: this owner and one other are a majority, and
//! if they have the same state on disk, that is the answer (rule 21, strong keys). In any other case the key's proposer
//! carries out the read.

use super::routing::Tried;
use super::{Asker, Call, Host, Pending, Place, Question, StrongKeys};
use crate::identity::NodeId;
use crate::object::{ObjectKey, StrongState};
use crate::peers::{RequestKind, TieBreak};
use crate::protocol::effect::Timer;
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::request::StrongReply;
use crate::ring::transfer::Epoch;
use crate::shard::partition_of;
use crate::strong::{self, Answer, Work};
use crate::turn::Turn;

/// A read that waits for one other owner.
#[derive(Clone, Debug)]
pub(super) struct Glance {
    pub(super) other: NodeId,
    /// What this node has on disk, once it has said so.
    own: Option<Box<StrongState>>,
}

/// The owner that is a majority together with this node, if there is one.
pub(super) fn second_owner(key: &ObjectKey, host: &mut Host<'_, '_>) -> Option<NodeId> {
    let partition = partition_of(host.view(), key);
    if !host.has_voice(partition) {
        return None;
    }
    let Turn { view, peers, now, .. } = host.turn();
    let owners = &view.ring.as_ref()?.table[partition.index()][..];
    // A bucket with a lower `n` has legacy objects, which only its first owners store.
    let two_suffice = owners.len() <= usize::from(view.bucket(key.bucket()).fixed.n.min(3))
        && owners.contains(&view.me)
        && !view.is_moving(partition);
    if !two_suffice {
        return None;
    }
    let asked = (now.instant, RequestKind::Read);
    peers.healthy_by_speed(view, asked, (owners, TieBreak::from(key))).first().copied()
}

impl StrongKeys {
    pub(super) fn glance(&mut self, call: Call, other: NodeId, host: &mut Host<'_, '_>) {
        let mut turn = host.turn();
        let (request, key) = (call.info.id, call.key.clone());
        let partition = partition_of(turn.view, &key);
        let (epoch, round) = (turn.view.epoch(partition), turn.replica.rounds.of(partition));
        let at = Place::Glance(Glance { other, own: None });
        self.requests.insert(request, Pending { call, at });
        let message = ShardMessage::AskStrong {
            request,
            number: 0,
            epoch,
            round,
            key: key.clone(),
            question: Box::new(strong::Question::ReadBallot),
        };
        turn.send(other, message);
        let at = turn.peers.all_slow_at((turn.now.instant, RequestKind::Read), [other].into_iter());
        turn.set_timer(at, Timer::Again(request));
        let asker = Asker { node: turn.view.me, request, number: 0 };
        let question = strong::Question::Read;
        self.on_question(Question { asker, epoch, round, key, question }, host);
    }

    /// One of the two owners has answered.
    pub(super) fn on_glance_answer(
        &mut self,
        id: RequestId,
        from: NodeId,
        answer: Result<Answer, Epoch>,
        host: &mut Host<'_, '_>,
    ) {
        let Some(Pending { at: Place::Glance(glance), call }) = self.requests.get_mut(&id) else {
            return;
        };
        let ballot = match answer {
            Ok(Answer::Has { state, .. }) if from == host.view().me => {
                return glance.own = Some(Box::new(state));
            }
            Ok(Answer::At(ballot)) if from == glance.other => Some(ballot),
            _ => None,
        };
        let (now, info) = (host.now(), call.info);
        let took = now.instant.since(info.began);
        host.turn().peers.answered(now.instant, (from, RequestKind::Read), took);
        // Only a proposer deletes what has expired, and merges legacy objects.
        let is_final = |own: &StrongState| {
            Some(own.ballot) == ballot && !own.has_expired(now.wall) && !own.is_legacy()
        };
        match glance.own.take().filter(|own| is_final(own) && !info.deadline.expired(now.instant)) {
            Some(own) => self.finish(id, Ok(StrongReply::State(*own)), host),
            None => self.end_glance(id, host),
        }
    }

    /// Leaves a read to the key's proposer, if it is still a glance.
    pub(super) fn end_glance(&mut self, id: RequestId, host: &mut Host<'_, '_>) {
        if self.requests.get(&id).is_some_and(|pending| matches!(pending.at, Place::Glance(_)))
            && let Some(pending) = self.requests.remove(&id)
        {
            self.route(pending.call, Work::Read, Tried::default(), host);
        }
    }
}
