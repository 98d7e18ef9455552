//! Checks the collection round numbers in frames (safety rule 13): each state is tagged with the round in
//! which it was read, and a node never accepts a state from a round earlier than its own.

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
use crate::inspect::write_ops;

/// The data in an incoming frame, with the round at which its sender read it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Incoming {
    /// States that the node may store.
    States {
        partition: Partition,
        round: CollectRound,
        /// Whether the states were pushed or pulled.
        delivery: Delivery,
    },
    /// A response to one of this node's reads.
    ReadResponse(RequestId, CollectRound),
}

/// Which side initiated a transfer of states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    /// The sender may have read and sent the states at any time.
    Push,
    /// This process requested the states, so the owner read them after that request.
    Pull,
}

impl World {
    /// Extracts the incoming data from an input, if any.
    pub(super) fn incoming(&self, input: &Input) -> Option<Incoming> {
        let Input::Peer { message, .. } = input else { return None };
        match message {
            ShardMessage::Replicate { key, round, .. } => {
                let partition = self.layout.ring.partition_of(key.token());
                Some(Incoming::States { partition, round: *round, delivery: Delivery::Push })
            }
            ShardMessage::ExchangeResponse { round, response, .. } => {
                let (key, _) = response.states().first()?;
                let partition = self.layout.ring.partition_of(key.token());
                Some(Incoming::States { partition, round: *round, delivery: Delivery::Pull })
            }
            ShardMessage::ReadResponse { request, round, response }
                if !matches!(response, ReadResponse::Unknown | ReadResponse::Behind(_)) =>
            {
                Some(Incoming::ReadResponse(*request, *round))
            }
            _ => None,
        }
    }

    /// Checks an outgoing state against the round in which its sender claims to have read it.
    pub(super) fn check_sent(
        &mut self,
        process: Process,
        request: RequestId,
        round: CollectRound,
        key: &ObjectKey,
        state: &EncodedState,
    ) {
        if let Some((dot, CollectRound(purged_in))) =
            self.find_purged(key.token(), || state.decode().ok(), round)
        {
            let sent_round = round.0;
            let violation =
                format!("sent {dot:?} as of round {sent_round}: round {purged_in} collected it");
            self.report_violation(process.node, &violation);
        }
        let current = || (round, state.clone());
        let (last_round, last_state) =
            self.rounds.sent_states.entry((process, request)).or_insert_with(current).clone();
        if round <= last_round {
            return;
        }
        if last_state == *state && !self.is_latest_state(process.node, key, state) {
            let CollectRound(round) = round;
            let violation = format!("sent a state as of round {round} that it had not read again");
            self.report_violation(process.node, &violation);
        }
        self.rounds.sent_states.insert((process, request), current());
    }

    /// Whether `state` is the node's latest state for `key`, including pending writes. Always true for
    /// non-owners, which can only hold hints.
    fn is_latest_state(&self, node: usize, key: &ObjectKey, state: &EncodedState) -> bool {
        let store_key = StoreKey::for_object(key);
        let record = self.nodes[node].disk.latest(Keyspace::Objects, store_key.as_bytes());
        let latest = record.and_then(|record| decode_record(&store_key, record).ok());
        let is_owner = self.owners_of(key).contains(&self.layout.nodes[node]);
        !is_owner || latest.is_some_and(|(_, latest)| latest == *state)
    }

    /// Checks what a node does with the data that it received.
    pub(super) fn check_incoming(
        &mut self,
        process: Process,
        incoming: Incoming,
        effects: &[Effect],
    ) {
        match incoming {
            Incoming::States { partition, round, delivery } => {
                self.check_accepted(process.node, partition, round, delivery, effects);
            }
            Incoming::ReadResponse(request, round) => {
                self.check_repair(process, request, round, effects);
            }
        }
    }

    /// Checks that a read repair is sent with the earliest round among the read's responses.
    fn check_repair(
        &mut self,
        process: Process,
        request: RequestId,
        round: CollectRound,
        effects: &[Effect],
    ) {
        let earliest = self.rounds.read_rounds.entry((process, request)).or_insert(round);
        *earliest = round.min(*earliest);
        let earliest = *earliest;
        let repair_rounds = effects.iter().filter_map(|effect| match effect {
            Effect::Send {
                message: ShardMessage::Replicate { round, purpose: Purpose::Repair, .. },
                ..
            } => Some(*round),
            _ => None,
        });
        if let Some(CollectRound(sent_round)) =
            repair_rounds.max().filter(|sent_round| *sent_round > earliest)
        {
            let violation =
                format!("repaired as of round {sent_round} what was read at {}", earliest.0);
            self.report_violation(process.node, &violation);
        }
    }

    /// Checks that a node accepts no state from a round earlier than its own, and no pushed state while its
    /// own round is unknown.
    fn check_accepted(
        &mut self,
        node: usize,
        partition: Partition,
        round: CollectRound,
        delivery: Delivery,
        effects: &[Effect],
    ) {
        let is_refusal = |effect: &Effect| {
            let is_error = |message: &ShardMessage| {
                matches!(message, ShardMessage::Replicated { stage: Err(_), .. })
            };
            matches!(effect, Effect::Send { message, .. } if is_error(message))
        };
        let has_write = write_ops(effects).any(|op| {
            matches!(op, WriteOp::Put { keyspace: Keyspace::Objects | Keyspace::Hints, .. })
        });
        if !has_write || effects.iter().any(is_refusal) {
            return;
        }
        let local_round = latest_entry(&self.nodes[node].disk, partition).round;
        if round < local_round {
            let (round, local_round) = (round.0, local_round.0);
            self.report_violation(
                node,
                &format!("accepted a state of round {round}, and was at round {local_round}"),
            );
        } else if delivery == Delivery::Push
            && self.rounds.unknown_rounds.contains(&(node, partition))
        {
            self.report_violation(node, "accepted a state before it knew its round again");
        }
    }
}
