//! Checks the collection rounds in frames (rule 13, collection): a state is sent with the round at which
//! it was read, and no node accepts one that was read before the node's own round.

use stator_core::encoded::EncodedState;
use stator_core::object::ObjectKey;
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::effect::{Effect, Input};
use stator_core::protocol::message::{Purpose, ReadResponse, RequestId, ShardMessage};
use stator_core::protocol::store::{Keyspace, WriteOp};
use stator_core::replica::{StoreKey, decode_record};
use stator_core::token::Partition;

use super::World;
use super::rounds::latest_entry;
use crate::event::Process;
use crate::witness::written;

/// Data in a frame that its sender read at some round.
#[derive(Clone, Copy, Debug)]
pub(super) enum Brought {
    /// States that the node may store.
    States {
        partition: Partition,
        round: CollectRound,
        /// How the frame came about.
        by: By,
    },
    /// An answer to a read of this node.
    Answer(RequestId, CollectRound),
}

/// How a frame with states came about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum By {
    /// The sender may have read and sent the states at any time.
    Sender,
    /// This process asked an owner, which has read the states since.
    Asked,
}

impl World {
    /// The data that an input brings to a node, if any.
    pub(super) fn brought(&self, input: &Input) -> Option<Brought> {
        let Input::Peer { message, .. } = input else { return None };
        match message {
            ShardMessage::Replicate { key, round, .. } => {
                let partition = self.layout.ring.partition_of(key.token());
                Some(Brought::States { partition, round: *round, by: By::Sender })
            }
            ShardMessage::ExchangeResponse { round, response: answer, .. } => {
                let (key, _) = answer.states().first()?;
                let partition = self.layout.ring.partition_of(key.token());
                Some(Brought::States { partition, round: *round, by: By::Asked })
            }
            ShardMessage::ReadResponse { request, round, response: answer }
                if !matches!(answer, ReadResponse::Unknown | ReadResponse::Behind(_)) =>
            {
                Some(Brought::Answer(*request, *round))
            }
            _ => None,
        }
    }

    /// Checks a state that is sent, with the round at which its sender claims to have read it.
    pub(super) fn judge_sent(
        &mut self,
        (at, request): (Process, RequestId),
        round: CollectRound,
        (key, state): (&ObjectKey, &EncodedState),
    ) {
        if let Some((dot, CollectRound(gone))) =
            self.gone_of(key.token(), || state.decode().ok(), round)
        {
            let sent = round.0;
            let what = format!("sent {dot:?} as of round {sent}: round {gone} collected it");
            self.amiss(at.node, &what);
        }
        let now = || (round, state.clone());
        let (last, sent) = self.rounds.sent.entry((at, request)).or_insert_with(now).clone();
        if round <= last {
            return;
        }
        if sent == *state && !self.has_now(at.node, key, state) {
            let CollectRound(round) = round;
            let what = format!("sent a state as of round {round} that it had not read again");
            self.amiss(at.node, &what);
        }
        self.rounds.sent.insert((at, request), now());
    }

    /// Whether a node has this state of an object, on disk or on the way there. Always true for nodes
    /// that can only have hints for it.
    fn has_now(&self, node: usize, key: &ObjectKey, state: &EncodedState) -> bool {
        let at = StoreKey::for_object(key);
        let record = self.nodes[node].disk.latest(Keyspace::Objects, at.as_bytes());
        let now = record.and_then(|record| decode_record(&at, record).ok());
        let is_owner = self.owners_of(key).contains(&self.layout.nodes[node]);
        !is_owner || now.is_some_and(|(_, now)| now == *state)
    }

    /// Checks what a node does with the data that it received.
    pub(super) fn judge_brought(&mut self, at: Process, brought: Brought, effects: &[Effect]) {
        match brought {
            Brought::States { partition, round, by } => {
                self.judge_taken(at.node, (partition, round), by, effects);
            }
            Brought::Answer(request, round) => self.judge_repair((at, request), round, effects),
        }
    }

    /// Checks that what a read repairs is sent with the earliest round of all its answers.
    fn judge_repair(
        &mut self,
        read: (Process, RequestId),
        round: CollectRound,
        effects: &[Effect],
    ) {
        let earliest = self.rounds.heard.entry(read).or_insert(round);
        *earliest = round.min(*earliest);
        let earliest = *earliest;
        let repaired = effects.iter().filter_map(|effect| match effect {
            Effect::Send {
                message: ShardMessage::Replicate { round, purpose: Purpose::Repair, .. },
                ..
            } => Some(*round),
            _ => None,
        });
        if let Some(CollectRound(sent)) = repaired.max().filter(|sent| *sent > earliest) {
            let what = format!("repaired as of round {sent} what was read at {}", earliest.0);
            self.amiss(read.0.node, &what);
        }
    }

    /// Checks that no states are accepted from before the node's own round, or while that round is
    /// unknown.
    fn judge_taken(
        &mut self,
        node: usize,
        (partition, round): (Partition, CollectRound),
        by: By,
        effects: &[Effect],
    ) {
        let refused = |effect: &Effect| {
            let answered = |message: &ShardMessage| {
                matches!(message, ShardMessage::Replicated { stage: Err(_), .. })
            };
            matches!(effect, Effect::Send { message, .. } if answered(message))
        };
        let writes = written(effects).any(|op| {
            matches!(op, WriteOp::Put { keyspace: Keyspace::Objects | Keyspace::Hints, .. })
        });
        if !writes || effects.iter().any(refused) {
            return;
        }
        let own = latest_entry(&self.nodes[node].disk, partition).round;
        if round < own {
            let (round, own) = (round.0, own.0);
            self.amiss(node, &format!("took a state of round {round}, and was at round {own}"));
        } else if by == By::Sender && self.rounds.lost.contains(&(node, partition)) {
            self.amiss(node, "took a state before it knew its round again");
        }
    }
}
