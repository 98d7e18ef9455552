//! This node as an owner of strong keys: it answers proposers.
//!
//! An owner has no *voice* in a partition whose data it has lost, until that is back (rule 19, lost data): it answers
//! nothing, as if it could not be reached.

use bytes::{Buf, Bytes};

use super::store_key;
use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{DiskRoom, Effect, Effects, Ticket};
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, StoreError};
use crate::replica::{PROMISED_AT_MOST, Waiter};
use crate::ring::transfer::Epoch;
use crate::shard::{Phase, Shard};
use crate::strong::{self, Acceptor, Answer, Ask, Change, Verdict};
use crate::token::Partition;
use crate::turn::Env;

const CEILING: &[u8] = b"ceiling/";

/// A proposer's question to this node.
#[derive(Clone, Debug)]
pub(in crate::shard) struct Question {
    pub(in crate::shard) from: NodeId,
    pub(in crate::shard) request: RequestId,
    pub(in crate::shard) number: u64,
    pub(in crate::shard) epoch: Epoch,
    pub(in crate::shard) round: CollectRound,
    pub(in crate::shard) key: ObjectKey,
    pub(in crate::shard) question: strong::Question,
}

/// A ceiling that is being written, and the questions that wait for it.
#[derive(Clone, Debug)]
pub(super) struct Raising {
    ticket: Ticket,
    ceiling: u64,
    questions: Vec<Question>,
}

impl Shard {
    /// Asks owners of a key on behalf of its proposer. This node may be one of them.
    pub(super) fn ask_owners(&mut self, request: RequestId, ask: Ask, env: &mut Env<'_>) {
        let Some(proposing) = self.strong.proposers.get(&request) else { return };
        if proposing.told.is_some_and(|told| self.is_behind(told.ring)) {
            // Others may own the key by the ring that this node has yet to learn. The proposer tries again.
            return;
        }
        let (key, epoch) = (proposing.key.clone(), proposing.epoch);
        let round = self.replica.rounds.of(self.partition_of(&key));
        let Ask { number, to, question } = ask;
        for node in to {
            let (key, question) = (key.clone(), question.clone());
            if node == self.config.me {
                let from = self.config.me;
                let asked = Question { from, request, number, epoch, round, key, question };
                self.on_strong_question(asked, env);
            } else {
                let message =
                    ShardMessage::AskStrong { request, number, epoch, round, key, question };
                env.out.push(Effect::Send { to: node, message });
            }
        }
    }

    /// Answers a proposer, at once or when the disk has done its part.
    pub(in crate::shard) fn on_strong_question(&mut self, asked: Question, env: &mut Env<'_>) {
        let partition = self.partition_of(&asked.key);
        if let Some(epoch) = self.refuses_strong(partition, asked.epoch) {
            return self.answer_proposer(&asked, Err(epoch), env);
        }
        if !self.has_voice(partition) || self.is_behind(asked.epoch.ring) {
            return;
        }
        let round = asked.round.max(self.round_below(partition, &asked.question));
        self.replica.advance_round(partition, round, env.out);
        let collected = self.replica.rounds.of(partition);
        if matches!(asked.question, strong::Question::Copy(_)) && asked.round < collected {
            // What it says may have been collected since (rule 13).
            return;
        }
        if self.disk == DiskRoom::Upkeep && brings_value(&asked.question) {
            return;
        }
        let Ok(held) = self.replica.strong(&asked.key, env.store, env.out) else { return };
        let at = store_key(&asked.key);
        match self.strong.acceptor.on(&at, &asked.question, &held, collected.0) {
            Verdict::Answer(answer) => self.answer_proposer(&asked, Ok(answer), env),
            Verdict::Write(state) => {
                let written =
                    self.replica.write_strong(&asked.key, (&state, held), env.store, env.out);
                if let Ok(ticket) = written {
                    self.answer_when_synced(&asked, ticket);
                }
            }
            Verdict::Await => match self.replica.strong_ticket(&asked.key) {
                Some(ticket) => self.answer_when_synced(&asked, ticket),
                None => self.answer_proposer(&asked, Ok(Answer::Accepted), env),
            },
            Verdict::Raise(ceiling) => self.raise_ceiling(ceiling, asked, env.out),
            Verdict::Ignore => {}
        }
    }

    fn answer_when_synced(&mut self, asked: &Question, ticket: Ticket) {
        if !matches!(asked.question, strong::Question::Copy(_)) {
            let Question { from: node, request, number, epoch, .. } = *asked;
            let partition = self.partition_of(&asked.key);
            let waiter = Waiter::Proposer { node, request, number, partition, epoch };
            self.replica.commits.wait(ticket, waiter);
        }
    }

    /// The collection round that a question requires. Ballots must not be too far above it, since a node that has lost
    /// its store knows from the round what it may have promised.
    fn round_below(&self, partition: Partition, question: &strong::Question) -> CollectRound {
        let ballot = match question {
            strong::Question::Prepare(ballot) => *ballot,
            strong::Question::Accept { state, .. } => state.ballot,
            _ => return CollectRound::default(),
        };
        let is_far = ballot.round > self.replica.rounds.of(partition).0 + PROMISED_AT_MOST / 2;
        if is_far { CollectRound(ballot.round - 1) } else { CollectRound::default() }
    }

    fn answer_proposer(
        &mut self,
        asked: &Question,
        answer: Result<Answer, Epoch>,
        env: &mut Env<'_>,
    ) {
        let Question { from, request, number, .. } = *asked;
        self.say_to_proposer((from, request, number), answer, env);
    }

    fn say_to_proposer(
        &mut self,
        (node, request, number): (NodeId, RequestId, u64),
        answer: Result<Answer, Epoch>,
        env: &mut Env<'_>,
    ) {
        if node == self.config.me {
            return self.strong_answered(node, (request, number), answer, env);
        }
        let mark = self.witness.mark_for(env.now.instant, node);
        let message = ShardMessage::StrongAnswered { request, number, answer, mark };
        env.out.push(Effect::Send { to: node, message });
    }

    /// A state that a proposer has sent is on disk. If others decide by now, the acknowledgement could be counted
    /// without them.
    pub(in crate::shard) fn strong_synced(
        &mut self,
        proposer: (NodeId, RequestId, u64),
        (partition, epoch): (Partition, Epoch),
        env: &mut Env<'_>,
    ) {
        let refused = self.refuses_strong(partition, epoch);
        self.say_to_proposer(proposer, refused.map_or(Ok(Answer::Accepted), Err), env);
    }

    /// Whether this node's answers count for a partition.
    pub(super) fn has_voice(&self, partition: Partition) -> bool {
        self.phase == Phase::Running
            && self.witness.is_open()
            && self.view.is_replica(partition)
            && !self.view.dead.contains(&self.config.me)
            && !self.readable.is_lost(partition)
            && self.replica.rounds.is_known(partition)
    }

    /// The epoch that this node requires, if the proposer's is too old. By an older ring, the proposer might ask nodes
    /// that no longer decide.
    fn refuses_strong(&self, partition: Partition, theirs: Epoch) -> Option<Epoch> {
        let ring = self.view.ring.as_ref()?.version;
        let last = self.view.transition.as_ref().filter(|change| change.to().version == ring);
        let oldest = match last {
            // The partition had the same owners in the previous ring.
            Some(change) if change.level(partition).is_none() => change.from().version,
            Some(_) | None => ring,
        };
        if theirs.ring < oldest {
            return Some(self.view.epoch(partition));
        }
        self.view.refuses_write(partition, theirs)
    }

    /// Whether there is no room for the value that a change brings.
    pub(super) fn has_no_room_for_strong(&self, change: &Change) -> bool {
        !matches!(change, Change::Delete | Change::Expire(_)) && self.disk != DiskRoom::Enough
    }

    /// Writes a higher ceiling. Until it is on disk, nothing above the present one is promised.
    fn raise_ceiling(&mut self, ceiling: u64, asked: Question, out: &mut Effects) {
        if let Some(raising) = &mut self.strong.raising {
            return raising.questions.push(asked);
        }
        let mut batch = Batch::new();
        let value = Bytes::copy_from_slice(&ceiling.to_be_bytes());
        batch.put(Keyspace::Meta, row(self.config.shard), value);
        let ticket = self.replica.commits.write(batch, out);
        self.strong.raising = Some(Raising { ticket, ceiling, questions: vec![asked] });
    }

    /// All batches up to this ticket are on disk.
    pub(in crate::shard) fn ceiling_synced(&mut self, synced: Ticket, env: &mut Env<'_>) {
        let raised = self.strong.raising.take_if(|raising| raising.ticket <= synced);
        let Some(raised) = raised else { return };
        self.strong.acceptor.raised(raised.ceiling);
        for question in raised.questions {
            self.on_strong_question(question, env);
        }
    }

    /// Reads the ceiling of the previous run. Everything up to it counts as promised. The number of shards may have
    /// changed, so the highest ceiling holds for all.
    pub(in crate::shard) fn load_ceiling(
        &mut self,
        store: &dyn ReadStore,
    ) -> Result<(), StoreError> {
        let mut highest = 0;
        for row in store.scan(Keyspace::Meta, &KeyRange::of_prefix(CEILING), usize::MAX)? {
            highest = highest.max(row.value?.try_get_u64().unwrap_or_default());
        }
        self.strong.acceptor = Acceptor::restored(highest);
        Ok(())
    }
}

fn brings_value(question: &strong::Question) -> bool {
    matches!(question, strong::Question::Accept { state, .. } if state.value().is_some())
}

fn row(shard: u8) -> Bytes {
    [CEILING, &[shard]].concat().into()
}
