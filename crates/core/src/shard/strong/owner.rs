//! This node as an owner of strong keys: it answers proposers.
//!
//! An owner has no *voice* in a partition whose data it has lost, until that is back (rule 19, lost data): it answers
//! nothing, as if it could not be reached.

use bytes::{Buf, Bytes};

use super::{Host, StrongKeys};
use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{DiskRoom, Ticket};
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, StoreError};
use crate::replica::{PROMISED_AT_MOST, Waiter};
use crate::ring::transfer::Epoch;
use crate::ring::view::View;
use crate::shard::partition_of;
use crate::strong::{self, Acceptor, Answer, Verdict};
use crate::token::Partition;
use crate::turn::Turn;

const CEILING: &[u8] = b"ceiling/";

/// Where the answer to a question goes.
#[derive(Clone, Copy, Debug)]
pub(in crate::shard) struct Asker {
    pub(in crate::shard) node: NodeId,
    /// The proposer at that node.
    pub(in crate::shard) request: RequestId,
    /// The number of the question at the proposer.
    pub(in crate::shard) number: u64,
}

/// A proposer's question to this node.
#[derive(Clone, Debug)]
pub(in crate::shard) struct Question {
    pub(in crate::shard) asker: Asker,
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

impl StrongKeys {
    /// Answers a proposer, at once or when the disk has done its part.
    pub(in crate::shard) fn on_question(&mut self, asked: Question, host: &mut Host<'_, '_>) {
        let partition = partition_of(host.view(), &asked.key);
        if let Some(epoch) = required_epoch(host.view(), partition, asked.epoch) {
            return self.answer(asked.asker, Err(epoch), host);
        }
        if !host.has_voice(partition)
            || host.view().ring_version() < asked.epoch.ring
            || host.view().lifecycles.check(&asked.key).is_err()
        {
            return;
        }
        let Turn { replica, store, out, disk, .. } = host.turn();
        let round = required_round(&asked.question, replica.rounds.of(partition));
        replica.advance_round(partition, asked.round.max(round), out);
        let collected = replica.rounds.of(partition);
        let is_copy = matches!(asked.question, strong::Question::Copy(_));
        if is_copy && asked.round < collected {
            // What it says may have been collected since (rule 13).
            return;
        }
        if disk == DiskRoom::Upkeep && brings_value(&asked.question) {
            return;
        }
        let Ok(held) = replica.strong(&asked.key, store, out) else { return };
        let at = asked.key.store_key();
        let ticket = match self.acceptor.on(at.as_bytes(), &asked.question, &held, collected.0) {
            Verdict::Answer(answer) => return self.answer(asked.asker, Ok(answer), host),
            Verdict::Write(state) => {
                let written = replica.write_strong(&asked.key, (&state, held), store, out);
                let Ok(ticket) = written else { return };
                ticket
            }
            Verdict::Await => match replica.strong_ticket(&asked.key) {
                Some(ticket) => ticket,
                None => return self.answer(asked.asker, Ok(Answer::Accepted), host),
            },
            Verdict::Raise(ceiling) => return self.raise_ceiling(ceiling, asked, host),
            Verdict::Ignore => return,
        };
        if !is_copy {
            let Question { asker: Asker { node, request, number }, epoch, .. } = asked;
            let waiter = Waiter::Proposer { node, request, number, partition, epoch };
            replica.commits.wait(ticket, waiter);
        }
    }

    /// A state that a proposer has sent at `epoch` is on disk. If others decide by now, the acknowledgement could be
    /// counted without them.
    pub(in crate::shard) fn on_state_synced(
        &mut self,
        asker: Asker,
        partition: Partition,
        epoch: Epoch,
        host: &mut Host<'_, '_>,
    ) {
        let required = required_epoch(host.view(), partition, epoch);
        self.answer(asker, required.map_or(Ok(Answer::Accepted), Err), host);
    }

    fn answer(&mut self, asker: Asker, answer: Result<Answer, Epoch>, host: &mut Host<'_, '_>) {
        let Asker { node, request, number } = asker;
        if node == host.view().me {
            return self.on_answer(request, node, number, answer, host);
        }
        let mark = host.mark_for(node);
        host.turn().send(
            node,
            ShardMessage::StrongAnswered { request, number, answer: Box::new(answer), mark },
        );
    }

    /// Writes a higher ceiling. Until it is on disk, nothing above the present one is promised.
    fn raise_ceiling(&mut self, ceiling: u64, asked: Question, host: &mut Host<'_, '_>) {
        if let Some(raising) = &mut self.raising {
            return raising.questions.push(asked);
        }
        let mut batch = Batch::new();
        let value = Bytes::copy_from_slice(&ceiling.to_be_bytes());
        batch.put(Keyspace::Meta, row(host.shard_index()), value);
        let turn = host.turn();
        let ticket = turn.replica.commits.write(batch, turn.out);
        self.raising = Some(Raising { ticket, ceiling, questions: vec![asked] });
    }

    /// All batches up to this ticket are on disk, perhaps with a higher ceiling.
    pub(in crate::shard) fn on_synced(&mut self, synced: Ticket, host: &mut Host<'_, '_>) {
        let Some(raised) = self.raising.take_if(|raising| raising.ticket <= synced) else { return };
        self.acceptor.raised(raised.ceiling);
        for question in raised.questions {
            self.on_question(question, host);
        }
    }

    /// Reads the ceiling of the previous run. Everything up to it counts as promised. The number of shards may have
    /// changed, so the highest ceiling holds for all.
    pub(in crate::shard) fn load(&mut self, store: &dyn ReadStore) -> Result<(), StoreError> {
        let mut highest = 0;
        for row in store.scan(Keyspace::Meta, &KeyRange::of_prefix(CEILING), usize::MAX)? {
            highest = highest.max(row.value?.try_get_u64().unwrap_or_default());
        }
        self.acceptor = Acceptor::restored(highest);
        Ok(())
    }
}

/// The epoch that this node requires, if the proposer's is too old. By an older ring, the proposer might ask nodes
/// that no longer decide.
fn required_epoch(view: &View, partition: Partition, theirs: Epoch) -> Option<Epoch> {
    let ring = view.ring.as_ref()?.version;
    let last = view.transition.as_ref().filter(|change| change.to().version == ring);
    let oldest = match last {
        // The partition had the same owners in the previous ring.
        Some(change) if change.level(partition).is_none() => change.from().version,
        Some(_) | None => ring,
    };
    if theirs.ring < oldest {
        return Some(view.epoch(partition));
    }
    view.refuses_write(partition, theirs)
}

/// The collection round that a question requires. Ballots must not be too far above it, since a node that has lost
/// its store knows from the round what it may have promised.
fn required_round(question: &strong::Question, current: CollectRound) -> CollectRound {
    let ballot = match question {
        strong::Question::Prepare(ballot) => *ballot,
        strong::Question::Accept { state, .. } => state.ballot(),
        _ => return CollectRound::default(),
    };
    let is_far = ballot.round > current.0 + PROMISED_AT_MOST / 2;
    if is_far { CollectRound(ballot.round - 1) } else { CollectRound::default() }
}

fn brings_value(question: &strong::Question) -> bool {
    matches!(question, strong::Question::Accept { state, .. } if state.decode().is_ok_and(|state| state.value().is_some()))
}

fn row(shard: u8) -> Bytes {
    [CEILING, &[shard]].concat().into()
}
