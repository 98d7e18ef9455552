//! A read of a strong key with three owners, as cheap as a get: two owners are a majority, and if they have the same
//! state on disk, that is the answer (rule 21, strong keys). In any other case the key's proposer carries out the read.

use super::routing::Tried;
use super::{Asker, Call, Host, Pending, Place, Question, StrongKeys};
use crate::identity::NodeId;
use crate::object::{Ballot, ObjectKey, StrongState};
use crate::peers::{RequestKind, TieBreak};
use crate::protocol::effect::Timer;
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::request::StrongReply;
use crate::ring::transfer::Epoch;
use crate::shard::partition_of;
use crate::strong::{self, Answer, Work};
use crate::turn::Turn;

/// The two owners that a glance asks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Witnesses {
    /// Sends its state. That is this node, if it is an owner.
    of_state: NodeId,
    /// Sends only its ballot.
    of_ballot: NodeId,
}

/// A read that waits for two owners.
#[derive(Clone, Debug)]
pub(super) struct Glance {
    witnesses: Witnesses,
    state: Option<Box<StrongState>>,
    ballot: Option<Ballot>,
}

impl Glance {
    pub(super) fn asks(&self, node: NodeId) -> bool {
        [self.witnesses.of_state, self.witnesses.of_ballot].contains(&node)
    }
}

/// Two healthy owners, if they are a majority.
pub(super) fn witnesses(key: &ObjectKey, host: &mut Host<'_, '_>) -> Option<Witnesses> {
    let partition = partition_of(host.view(), key);
    let has_voice = host.has_voice(partition);
    let Turn { view, peers, now, .. } = host.turn();
    let owners = &view.ring.as_ref()?.table[partition.index()][..];
    // A bucket with a lower `n` has legacy objects, which only its first owners store.
    let two_suffice = owners.len() <= usize::from(view.bucket(key.bucket()).fixed.n.min(3))
        && !view.is_moving(partition);
    if !two_suffice {
        return None;
    }
    let asked = (now.instant, RequestKind::Read);
    match (
        owners.contains(&view.me),
        &peers.healthy_by_speed(view, asked, (owners, TieBreak::from(key)))[..],
    ) {
        (true, &[of_ballot, ..]) if has_voice => Some(Witnesses { of_state: view.me, of_ballot }),
        (false, &[of_state, of_ballot, ..]) => Some(Witnesses { of_state, of_ballot }),
        _ => None,
    }
}

impl StrongKeys {
    pub(super) fn glance(&mut self, call: Call, witnesses: Witnesses, host: &mut Host<'_, '_>) {
        let mut turn = host.turn();
        let (request, key, me) = (call.info.id, call.key.clone(), turn.view.me);
        let partition = partition_of(turn.view, &key);
        let (epoch, round) = (turn.view.epoch(partition), turn.replica.rounds.of(partition));
        let at = Place::Glance(Glance { witnesses, state: None, ballot: None });
        self.requests.insert(request, Pending { call, at });
        let message = |question| ShardMessage::AskStrong {
            request,
            number: 0,
            epoch,
            round,
            key: key.clone(),
            question: Box::new(question),
        };
        let Witnesses { of_state, of_ballot } = witnesses;
        turn.send(of_ballot, message(strong::Question::ReadBallot));
        if of_state != me {
            turn.send(of_state, message(strong::Question::Read));
        }
        let peers = [of_state, of_ballot].into_iter().filter(|&node| node != me);
        let at = turn.peers.all_slow_at((turn.now.instant, RequestKind::Read), peers);
        turn.set_timer(at, Timer::Again(request));
        if of_state == me {
            let (asker, question) =
                (Asker { node: me, request, number: 0 }, strong::Question::Read);
            self.on_question(Question { asker, epoch, round, key, question }, host);
        }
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
        let (now, info) = (host.now(), call.info);
        if from != host.view().me {
            let took = now.instant.since(info.began);
            host.turn().peers.answered(now.instant, (from, RequestKind::Read), took);
        }
        match answer {
            Ok(Answer::Has { state, is_durable: true }) if from == glance.witnesses.of_state => {
                glance.state = Some(Box::new(state));
            }
            Ok(Answer::At(ballot)) if from == glance.witnesses.of_ballot => {
                glance.ballot = Some(ballot);
            }
            _ => return self.end_glance(id, host),
        }
        let Some(ballot) = glance.ballot else { return };
        let Some(state) = glance.state.take() else { return };
        // Only a proposer deletes what has expired, and merges legacy objects.
        let is_final = state.ballot == ballot && !state.has_expired(now.wall) && !state.is_legacy();
        if is_final && !info.deadline.expired(now.instant) {
            self.finish(id, Ok(StrongReply::State(*state)), host);
        } else {
            self.end_glance(id, host);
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
