//! Read repair: after a get has replied, sends the merged state to the replicas that were behind.
//!
//! The paper, 5; rule 10 (reads). The reply never waits for this. Until the get's deadline, replicas that
//! answer late are repaired as well. Only primaries are repaired: fallbacks store only what they were given.
//! A replica that doesn't know its own state is healed by other means. Nothing is sent if the same object is
//! already on its way to the replica, or too much else is.

use std::collections::{BTreeMap, BTreeSet};

use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::object::{ObjectDigest, ObjectKey};
use crate::peers::delivery::Reason;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::Effect;
use crate::protocol::message::{ReadAnswer, RequestId, ShardMessage};
use crate::protocol::observe::Observation;
use crate::replica::Waiter;
use crate::token::Partition;
use crate::turn::{Event, TaskStep};

use crate::turn::Turn;

/// What a get has found out.
#[derive(Clone, Debug)]
pub(super) struct Found {
    pub(super) key: ObjectKey,
    /// The earliest collection round at which any of the answers was read. Repairs are labelled with it.
    pub(super) round: CollectRound,
    /// All answers merged; `None` if no replica that answered has the object.
    pub(super) merged: Option<(ObjectDigest, EncodedState)>,
    /// The digest of each replica's state.
    pub(super) heard: BTreeMap<NodeId, Option<ObjectDigest>>,
    /// The nodes that were asked and have not answered.
    pub(super) awaits: BTreeSet<NodeId>,
}

/// The repair of one key after one get.
#[derive(Clone, Debug)]
pub struct ReadRepair {
    id: RequestId,
    partition: Partition,
    primaries: Vec<NodeId>,
    found: Found,
}

impl ReadRepair {
    /// Prepares the repair of what a get has found in a bucket with `n` replicas.
    pub(super) fn new(id: RequestId, n: u8, found: Found, turn: &Turn<'_>) -> Option<Self> {
        let ring = turn.view.ring.as_ref()?;
        let partition = ring.partition_of(found.key.token());
        let reads = turn.view.placement(ring, partition, None).reads;
        let primaries = reads.primaries(partition, n).to_vec();
        Some(Self { id, partition, primaries, found })
    }

    /// Repairs the replicas that are known to be behind. Returns the repair if more answers are expected.
    pub(super) fn begin(mut self, turn: &mut Turn<'_>) -> Option<Self> {
        self.send(turn);
        (!self.found.awaits.is_empty()).then_some(self)
    }

    pub fn on(&mut self, event: Event, turn: &mut Turn<'_>) -> TaskStep<()> {
        match event {
            Event::Answered(from, ShardMessage::ReadAnswered { round, answer, .. })
                if self.found.awaits.remove(&from) =>
            {
                self.hear(from, round, answer);
                self.send(turn);
            }
            Event::NotSent(peer) | Event::LinkDown(peer) => {
                self.found.awaits.remove(&peer);
            }
            Event::Deadline => self.found.awaits.clear(),
            _ => {}
        }
        if self.found.awaits.is_empty() {
            return TaskStep::Ended(());
        }
        TaskStep::Waiting
    }

    /// A replica has answered after the reply. Its state may be new to the others.
    fn hear(&mut self, from: NodeId, round: CollectRound, answer: ReadAnswer) {
        let digest = match answer {
            ReadAnswer::Unknown | ReadAnswer::Behind(_) => return,
            ReadAnswer::Digest(digest) => digest,
            ReadAnswer::State(None) => None,
            ReadAnswer::State(Some(state)) => {
                let digest = state.digest();
                let Some(merged) = self.merge_with(&state) else { return };
                self.found.merged = Some((merged.digest(), merged));
                Some(digest)
            }
        };
        self.found.round = self.found.round.min(round);
        self.found.heard.insert(from, digest);
    }

    fn merge_with(&self, state: &EncodedState) -> Option<EncodedState> {
        let Some((_, known)) = &self.found.merged else { return Some(state.clone()) };
        known.merge(state).ok()
    }

    /// Sends the merged state to each primary that has a different one, once.
    fn send(&mut self, turn: &mut Turn<'_>) {
        let Some((digest, state)) = self.found.merged.clone() else { return };
        for &primary in &self.primaries {
            let Some(theirs) = self.found.heard.get_mut(&primary) else { continue };
            if theirs.replace(digest) == Some(digest) {
                continue;
            }
            let (key, round) = (&self.found.key, self.found.round);
            let repaired = if primary == turn.view.me {
                let waiter = Waiter::Coordinator(self.id);
                // A state of an earlier round must not get in this way either (rule 13, collection).
                round >= turn.replica.rounds.of(self.partition)
                    && turn.replica.merge(key, &state, waiter, turn.store, turn.out).is_ok()
            } else {
                !turn.deliveries.carries(primary, key)
                    && turn.deliver(round, primary, (key, &state), Reason::ReadRepair)
            };
            if repaired {
                turn.counts.read_repairs += 1;
                let key = key.clone();
                turn.out.push(Effect::Observe(Observation::ReadRepaired { key, replica: primary }));
            }
        }
    }
}
