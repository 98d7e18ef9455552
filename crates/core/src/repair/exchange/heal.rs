//! Restores damaged objects from the other owners (rule 19, lost data; the paper, 4.7).
//!
//! A damaged object is set aside and answers no reads. It is healed once enough owners have been asked that
//! every acknowledged write must have reached one of them. Their states are merged, together with what was
//! written here since.

use std::collections::{BTreeMap, VecDeque};

use super::{PATIENCE, bytes_of};
use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::peers::{RequestKind, TieBreak};
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::Timer;
use crate::protocol::message::{ExchangeAnswer, ExchangeAsk, RequestId, ShardMessage};
use crate::replica::Waiter;
use crate::replica::readable::living_others;
use crate::time::Instant;
use crate::token::{Partition, Token};
use crate::turn::{Event, TaskStep, Turn};

/// How many objects are healed together.
pub const HEALED_AT_ONCE: usize = 64;

/// The healing of some objects of one partition. Ends with the number of objects that are whole again.
#[derive(Clone, Debug)]
pub struct Heal {
    id: RequestId,
    partition: Partition,
    /// The state of each object, as far as it is known.
    objects: BTreeMap<ObjectKey, Option<EncodedState>>,
    owners: VecDeque<NodeId>,
    /// Tokens that the present owner has yet to answer.
    tokens: VecDeque<Token>,
    asked: Option<(RequestId, NodeId)>,
    /// The owner to be asked as soon as the budget allows it.
    waits: Option<NodeId>,
    /// How many owners have answered for all objects from an undamaged copy.
    heard: usize,
    needed: usize,
    until: Instant,
}

/// Heals what was replaced since it was set aside. Nobody else has what was there before.
fn heal_alone(id: RequestId, objects: &[ObjectKey], turn: &mut Turn<'_>) {
    for key in objects {
        if turn.replica.was_replaced(key) {
            let waiter = Waiter::Coordinator(id);
            let healed = turn.replica.heal(key, None, waiter, turn.store, turn.out);
            turn.counts.refilled_objects += u64::from(healed.is_ok());
        }
    }
}

impl Heal {
    /// Begins to heal objects. `None` if too few owners can be reached, or if there is nobody to ask.
    pub fn begin(
        id: RequestId,
        partition: Partition,
        objects: Vec<ObjectKey>,
        turn: &mut Turn<'_>,
    ) -> Option<Self> {
        let ring = turn.view.ring.clone()?;
        // While the partition moves, new owners don't have everything yet.
        let ring = turn.view.placement(&ring, partition, None).reads;
        let all = &ring.table[partition.index()];
        let owners = turn.peers.healthy_by_speed(
            turn.view,
            (turn.now.instant, RequestKind::Read),
            (all, TieBreak::from(partition)),
        );
        let needed = living_others(turn.view, all).count();
        if needed == 0 {
            heal_alone(id, &objects, turn);
            return None;
        }
        if owners.len() < needed || objects.is_empty() {
            return None;
        }
        let mut heal = Self {
            id,
            partition,
            objects: objects.into_iter().map(|key| (key, None)).collect(),
            owners: owners.into_iter().collect(),
            tokens: VecDeque::new(),
            asked: None,
            waits: None,
            heard: 0,
            needed,
            until: turn.now.instant,
        };
        heal.ask_next_owner(turn);
        turn.set_timer(heal.until, Timer::Deadline(id));
        Some(heal)
    }

    pub fn partition(&self) -> Partition {
        self.partition
    }

    /// Whether the task waits for the answer to this request.
    pub fn asked(&self, request: RequestId) -> bool {
        self.asked.is_some_and(|(asked, _)| asked == request)
    }

    pub fn on(&mut self, event: Event, turn: &mut Turn<'_>) -> TaskStep<u64> {
        match event {
            Event::Answered(from, message) => self.on_answer(from, message, turn),
            Event::NotSent(peer) | Event::LinkDown(peer) if self.waits_for(peer) => {
                self.ask_next_owner(turn)
            }
            Event::Room => match self.waits.take() {
                Some(owner) => self.ask(owner, turn),
                None => TaskStep::Waiting,
            },
            Event::Deadline if self.waits.is_some() => {
                self.until = turn.now.instant.after(PATIENCE);
                turn.set_timer(self.until, Timer::Deadline(self.id));
                TaskStep::Waiting
            }
            Event::Deadline if turn.now.instant < self.until => {
                turn.set_timer(self.until, Timer::Deadline(self.id));
                TaskStep::Waiting
            }
            Event::Deadline => {
                let step = self.ask_next_owner(turn);
                turn.set_timer(self.until, Timer::Deadline(self.id));
                step
            }
            _ => TaskStep::Waiting,
        }
    }

    fn waits_for(&self, peer: NodeId) -> bool {
        self.waits == Some(peer) || self.asked.is_some_and(|(_, asked)| asked == peer)
    }

    fn ask_next_owner(&mut self, turn: &mut Turn<'_>) -> TaskStep<u64> {
        (self.asked, self.waits) = (None, None);
        if self.heard >= self.needed {
            return self.heal(turn);
        }
        let Some(owner) = self.owners.pop_front() else { return TaskStep::Ended(0) };
        let mut tokens: Vec<Token> = self.objects.keys().map(ObjectKey::token).collect();
        tokens.sort_unstable();
        tokens.dedup();
        self.tokens = tokens.into();
        self.ask(owner, turn)
    }

    fn ask(&mut self, owner: NodeId, turn: &mut Turn<'_>) -> TaskStep<u64> {
        if !turn.budget.allows(turn.now.instant) {
            (self.asked, self.waits) = (None, Some(owner));
            return TaskStep::Waiting;
        }
        let ask = ExchangeAsk::States(self.tokens.iter().copied().collect());
        self.asked = Some((turn.ask_owner(owner, self.partition, ask), owner));
        self.until = turn.now.instant.after(PATIENCE);
        TaskStep::Waiting
    }

    fn on_answer(
        &mut self,
        from: NodeId,
        message: ShardMessage,
        turn: &mut Turn<'_>,
    ) -> TaskStep<u64> {
        let ShardMessage::ExchangeAnswered { request, round, has, answer } = message else {
            return TaskStep::Waiting;
        };
        if self.asked != Some((request, from)) {
            return TaskStep::Waiting;
        }
        let ExchangeAnswer::States { answered, states } = answer else {
            return self.ask_next_owner(turn);
        };
        turn.budget.spend(turn.now.instant, bytes_of(&states));
        let answered = answered as usize;
        if answered == 0 || answered > self.tokens.len() || !self.take(states, round, turn) {
            return self.ask_next_owner(turn);
        }
        // Each page reports damage only among the tokens that it was asked for.
        if !has.is_whole() {
            return self.ask_next_owner(turn);
        }
        self.tokens.drain(..answered);
        if !self.tokens.is_empty() {
            return self.ask(from, turn);
        }
        self.heard += 1;
        self.ask_next_owner(turn)
    }

    /// Merges an owner's states. Returns whether they can be used.
    fn take(
        &mut self,
        states: Vec<(ObjectKey, EncodedState)>,
        round: CollectRound,
        turn: &Turn<'_>,
    ) -> bool {
        if round < turn.replica.rounds.of(self.partition) {
            return false;
        }
        for (key, theirs) in states {
            let Some(known) = self.objects.get_mut(&key) else { continue };
            if theirs.decode().is_err() {
                return false;
            }
            let merged = known.take().and_then(|known| known.merge(&theirs).ok());
            *known = Some(merged.unwrap_or(theirs));
        }
        true
    }

    fn heal(&mut self, turn: &mut Turn<'_>) -> TaskStep<u64> {
        let waiter = Waiter::Coordinator(self.id);
        let mut healed = 0;
        for (key, state) in std::mem::take(&mut self.objects) {
            let result = turn.replica.heal(&key, state.as_ref(), waiter, turn.store, turn.out);
            healed += u64::from(result.is_ok());
        }
        turn.counts.refilled_objects += healed;
        TaskStep::Ended(healed)
    }
}
