//! Read repair: after a get has replied, sends the merged state to the replicas that were behind.
//!
//! See section 5 of the paper and safety rule 10 (reads). The reply never waits for the repair. Replicas that
//! respond late are also repaired, until the get's deadline. Only primaries are repaired, since fallbacks
//! only store hints. A replica whose state is unknown is healed by other means. A repair is skipped if the
//! same object, or too much other data, is already in flight to the replica.

use std::collections::{BTreeMap, BTreeSet};

use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::object::{ObjectDigest, ObjectKey};
use crate::peers::delivery::DeliveryReason;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::Effect;
use crate::protocol::message::{ReadResponse, RequestId, ShardMessage};
use crate::protocol::observe::Observation;
use crate::replica::Waiter;
use crate::step::{Event, TaskStep};
use crate::token::Partition;

use crate::step::StepContext;

/// The responses that a get has collected.
#[derive(Clone, Debug)]
pub(super) struct ReadSummary {
    pub(super) key: ObjectKey,
    /// The earliest collection round among the responses. Repairs are tagged with it.
    pub(super) round: CollectRound,
    /// The merged state; `None` if no responding replica has the object.
    pub(super) merged: Option<(ObjectDigest, EncodedState)>,
    /// The digest of each replica's state.
    pub(super) digests: BTreeMap<NodeId, Option<ObjectDigest>>,
    /// The nodes that have not responded yet.
    pub(super) pending: BTreeSet<NodeId>,
}

/// A read repair triggered by a single get.
#[derive(Clone, Debug)]
pub struct ReadRepair {
    id: RequestId,
    partition: Partition,
    primaries: Vec<NodeId>,
    read: ReadSummary,
}

impl ReadRepair {
    /// Prepares the repair after a get in a bucket with `n` replicas.
    pub(super) fn new(
        id: RequestId,
        n: u8,
        read: ReadSummary,
        cx: &StepContext<'_>,
    ) -> Option<Self> {
        let ring = cx.view.ring.as_ref()?;
        let partition = ring.partition_of(read.key.token());
        let read_ring = cx.view.placement(ring, partition, None).read_ring;
        let primaries = read_ring.primaries(cx.view.region, partition, n).to_vec();
        Some(Self { id, partition, primaries, read })
    }

    /// Repairs the replicas known to be stale. Returns `self` if more responses are expected.
    pub(super) fn start(mut self, cx: &mut StepContext<'_>) -> Option<Self> {
        self.send(cx);
        (!self.read.pending.is_empty()).then_some(self)
    }

    pub fn on_event(&mut self, event: Event, cx: &mut StepContext<'_>) -> TaskStep<()> {
        match event {
            Event::Response(from, ShardMessage::ReadResponse { round, response, .. })
                if self.read.pending.remove(&from) =>
            {
                self.record_response(from, round, response);
                self.send(cx);
            }
            Event::NotSent(peer) | Event::LinkDown(peer) => {
                self.read.pending.remove(&peer);
            }
            Event::Deadline => self.read.pending.clear(),
            _ => {}
        }
        if self.read.pending.is_empty() {
            return TaskStep::Finished(());
        }
        TaskStep::Waiting
    }

    /// Records a late response, whose state may be new to the other replicas.
    fn record_response(&mut self, from: NodeId, round: CollectRound, response: ReadResponse) {
        let digest = match response {
            ReadResponse::Unknown | ReadResponse::Behind(_) | ReadResponse::Snapshot(_) => return,
            ReadResponse::Digest(digest) => digest,
            ReadResponse::State(None) => None,
            ReadResponse::State(Some(state)) => {
                let digest = state.digest();
                let Some(merged) = self.merge_with(&state) else { return };
                self.read.merged = Some((merged.digest(), merged));
                Some(digest)
            }
        };
        self.read.round = self.read.round.min(round);
        self.read.digests.insert(from, digest);
    }

    fn merge_with(&self, state: &EncodedState) -> Option<EncodedState> {
        let Some((_, merged)) = &self.read.merged else { return Some(state.clone()) };
        merged.merge(state).ok()
    }

    /// Sends the merged state to each primary whose digest differs, unless it was already sent that state.
    fn send(&mut self, cx: &mut StepContext<'_>) {
        let Some((digest, state)) = self.read.merged.clone() else { return };
        for &primary in &self.primaries {
            let Some(replica_digest) = self.read.digests.get_mut(&primary) else { continue };
            if replica_digest.replace(digest) == Some(digest) {
                continue;
            }
            let (key, round) = (&self.read.key, self.read.round);
            let repaired = if primary == cx.view.me {
                let waiter = Waiter::Coordinator(self.id);
                // Local repairs must also reject states from an earlier round (rule 13, collection).
                round >= cx.replica.rounds.get(self.partition)
                    && cx.replica.repair(key, &state, waiter, cx.store, cx.out).is_ok()
            } else {
                !cx.deliveries.is_in_flight(primary, key)
                    && cx.deliver(round, primary, key, &state, DeliveryReason::ReadRepair)
            };
            if repaired {
                cx.counts.read_repairs += 1;
                let key = key.clone();
                cx.out.push(Effect::Observe(Observation::ReadRepaired { key, replica: primary }));
            }
        }
    }
}
