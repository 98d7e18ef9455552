//! Restores damaged objects from the other owners (safety rule 19, lost data; section 4.7 of the paper).
//!
//! A damaged object is quarantined and excluded from reads. It is healed once enough owners have responded to
//! cover every acknowledged write. Their states are merged with any local writes made during the quarantine.

use std::collections::{BTreeMap, VecDeque};

use super::total_bytes;
use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::object::{ObjectKey, StoreKey};
use crate::peers::{RequestKind, TieBreak};
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::Timer;
use crate::protocol::message::{
    Completeness, ExchangeRequest, ExchangeResponse, RequestId, ShardMessage,
};
use crate::replica::Waiter;
use crate::replica::readable::live_co_owners;
use crate::step::{Event, StepContext, TaskStep};
use crate::time::Instant;
use crate::token::{Partition, Token};

/// How many objects are healed together.
pub const HEAL_BATCH_SIZE: usize = 64;

/// A task that heals a batch of objects in one partition. Its result is the number of healed objects.
#[derive(Clone, Debug)]
pub struct Heal {
    id: RequestId,
    partition: Partition,
    /// The merged state of each object so far.
    objects: BTreeMap<ObjectKey, Option<EncodedState>>,
    /// Objects without a known name, such as those of a dropped bucket. If an owner has
    /// one, its response supplies the name for the next heal.
    unnamed: Vec<StoreKey>,
    owners: VecDeque<NodeId>,
    /// Tokens that the current owner has not returned yet.
    tokens: VecDeque<Token>,
    /// The token limit of a request. Drops to one when an owner reports damage, to find the affected objects.
    max_tokens: usize,
    in_flight: Option<(RequestId, NodeId)>,
    /// The owner to query as soon as the budget allows.
    deferred_owner: Option<NodeId>,
    /// How many owners have returned all objects from an undamaged replica.
    responses: usize,
    required: usize,
    deadline: Instant,
}

/// Heals the objects that were overwritten since their quarantine. Used when there is no other owner to
/// restore them from.
fn heal_locally(id: RequestId, objects: &[ObjectKey], cx: &mut StepContext<'_>) {
    for key in objects {
        if cx.replica.quarantine.was_replaced(key) {
            let waiter = Waiter::Coordinator(id);
            let result = cx.replica.heal(key, None, waiter, cx.store, cx.out);
            cx.counts.refilled_objects += u64::from(result.is_ok());
        }
    }
}

impl Heal {
    /// Starts healing objects. Returns `None` if too few owners are reachable, or if there are no other
    /// owners.
    pub fn start(
        id: RequestId,
        partition: Partition,
        objects: Vec<ObjectKey>,
        cx: &mut StepContext<'_>,
    ) -> Option<Self> {
        let ring = cx.view.ring.clone()?;
        // Use the read ring, since the new owners of a moving partition don't have all its data yet.
        let ring = cx.view.placement(&ring, partition, None).read_ring;
        let all_owners = &ring.table[partition.index()];
        let owners = cx.peers.healthy_by_speed(
            cx.view,
            cx.now.instant,
            RequestKind::Read,
            all_owners,
            TieBreak::from(partition),
        );
        let required = live_co_owners(cx.view, all_owners).count();
        if required == 0 {
            heal_locally(id, &objects, cx);
            return None;
        }
        let unnamed = cx.replica.quarantine.unnamed(partition, cx.now.instant);
        let unnamed: Vec<_> =
            unnamed.take(HEAL_BATCH_SIZE.saturating_sub(objects.len())).cloned().collect();
        if owners.len() < required || objects.is_empty() && unnamed.is_empty() {
            return None;
        }
        let mut heal = Self {
            id,
            partition,
            objects: objects.into_iter().map(|key| (key, None)).collect(),
            unnamed,
            owners: owners.into_iter().collect(),
            tokens: VecDeque::new(),
            max_tokens: usize::MAX,
            in_flight: None,
            deferred_owner: None,
            responses: 0,
            required,
            deadline: cx.now.instant,
        };
        heal.query_next_owner(cx);
        cx.set_timer(heal.deadline, Timer::Deadline(id));
        Some(heal)
    }

    pub fn partition(&self) -> Partition {
        self.partition
    }

    /// Whether the task is waiting for the response to this request.
    pub fn is_awaiting(&self, request: RequestId) -> bool {
        self.in_flight.is_some_and(|(id, _)| id == request)
    }

    pub fn on_event(&mut self, event: Event, cx: &mut StepContext<'_>) -> TaskStep<u64> {
        match event {
            Event::Response(from, message) => self.on_response(from, message, cx),
            Event::NotSent(peer) | Event::LinkDown(peer) if self.waits_for(peer) => {
                self.query_next_owner(cx)
            }
            Event::CapacityAvailable => match self.deferred_owner.take() {
                Some(owner) => self.request_states(owner, cx),
                None => TaskStep::Waiting,
            },
            Event::Deadline if self.deferred_owner.is_some() => {
                self.deadline = cx.step_deadline();
                cx.set_timer(self.deadline, Timer::Deadline(self.id));
                TaskStep::Waiting
            }
            Event::Deadline if cx.now.instant < self.deadline => {
                cx.set_timer(self.deadline, Timer::Deadline(self.id));
                TaskStep::Waiting
            }
            Event::Deadline => {
                let step = self.query_next_owner(cx);
                cx.set_timer(self.deadline, Timer::Deadline(self.id));
                step
            }
            _ => TaskStep::Waiting,
        }
    }

    fn waits_for(&self, peer: NodeId) -> bool {
        self.deferred_owner == Some(peer) || self.in_flight.is_some_and(|(_, owner)| owner == peer)
    }

    fn query_next_owner(&mut self, cx: &mut StepContext<'_>) -> TaskStep<u64> {
        (self.in_flight, self.deferred_owner) = (None, None);
        if self.responses >= self.required {
            return self.heal(cx);
        }
        let Some(owner) = self.owners.pop_front() else { return TaskStep::Finished(0) };
        let mut tokens: Vec<Token> = self.objects.keys().map(ObjectKey::token).collect();
        tokens.extend(self.unnamed.iter().filter_map(StoreKey::token));
        if tokens.is_empty() {
            return TaskStep::Finished(0);
        }
        tokens.sort_unstable();
        tokens.dedup();
        self.tokens = tokens.into();
        self.request_states(owner, cx)
    }

    fn request_states(&mut self, owner: NodeId, cx: &mut StepContext<'_>) -> TaskStep<u64> {
        if !cx.budget.allows(cx.now.instant) {
            (self.in_flight, self.deferred_owner) = (None, Some(owner));
            return TaskStep::Waiting;
        }
        let body =
            ExchangeRequest::States(self.tokens.iter().take(self.max_tokens).copied().collect());
        self.in_flight = Some((cx.send_exchange_request(owner, self.partition, body), owner));
        self.deadline = cx.step_deadline();
        TaskStep::Waiting
    }

    fn on_response(
        &mut self,
        from: NodeId,
        message: ShardMessage,
        cx: &mut StepContext<'_>,
    ) -> TaskStep<u64> {
        let ShardMessage::ExchangeResponse { request, round, completeness, response } = message
        else {
            return TaskStep::Waiting;
        };
        if self.in_flight != Some((request, from)) {
            return TaskStep::Waiting;
        }
        let ExchangeResponse::States { token_count, states } = response else {
            return self.query_next_owner(cx);
        };
        cx.budget.spend(cx.now.instant, total_bytes(&states));
        let token_count = token_count as usize;
        if token_count == 0
            || token_count > self.tokens.len().min(self.max_tokens)
            || !self.merge_states(states, round, cx)
        {
            return self.query_next_owner(cx);
        }
        // Check every page, since each only reports damage among the tokens requested for it.
        if completeness == Completeness::Damaged {
            if self.tokens.len().min(self.max_tokens) > 1 {
                self.max_tokens = 1;
                return self.request_states(from, cx);
            }
            // An object that both nodes have lost must not hold up the others.
            for (key, _) in self.objects.extract_if(.., |key, _| key.token() == self.tokens[0]) {
                cx.replica.quarantine.postpone(key.store_key(), cx.now.instant);
            }
            let token = self.tokens[0];
            self.postpone_unnamed(|unnamed| unnamed.token() == Some(token), cx);
            if self.objects.is_empty() && self.unnamed.is_empty() {
                return TaskStep::Finished(0);
            }
        } else if matches!(completeness, Completeness::Lost(_)) && self.can_spare(from, cx) {
            // Its refill waits for this heal. Only a strong key's last write may have been on these two alone.
            for (key, _) in self.objects.extract_if(.., |key, _| key.bucket().is_strong()) {
                cx.replica.quarantine.postpone(key.store_key(), cx.now.instant);
            }
            self.postpone_unnamed(|_| true, cx);
        } else if !completeness.is_complete() {
            return self.query_next_owner(cx);
        }
        self.tokens.drain(..token_count);
        if !self.tokens.is_empty() {
            return self.request_states(from, cx);
        }
        self.responses += 1;
        self.query_next_owner(cx)
    }

    /// Whether the owner is in another region, and this one has other copies of the writes that it has confirmed (rule 32).
    fn can_spare(&self, owner: NodeId, cx: &StepContext<'_>) -> bool {
        cx.view.ring.as_ref().is_some_and(|ring| {
            let ring = cx.view.placement(ring, self.partition, None).read_ring;
            let local_owners = ring.primaries(cx.view.region, self.partition, u8::MAX);
            !local_owners.contains(&owner) && live_co_owners(cx.view, local_owners).next().is_some()
        })
    }

    fn postpone_unnamed(
        &mut self,
        is_postponed: impl Fn(&StoreKey) -> bool,
        cx: &mut StepContext<'_>,
    ) {
        for store_key in self.unnamed.extract_if(.., |store_key| is_postponed(store_key)) {
            cx.replica.quarantine.postpone(&store_key, cx.now.instant);
        }
    }

    /// Merges an owner's states. Returns whether they can be used.
    fn merge_states(
        &mut self,
        states: Vec<(ObjectKey, EncodedState)>,
        round: CollectRound,
        cx: &mut StepContext<'_>,
    ) -> bool {
        if round < cx.replica.rounds.get(self.partition) {
            return false;
        }
        for (key, theirs) in states {
            cx.replica.quarantine.learn_name(
                key.store_key(),
                &key,
                &mut cx.replica.commits,
                cx.out,
            );
            let Some(current) = self.objects.get_mut(&key) else { continue };
            if theirs.decode().is_err() {
                return false;
            }
            let merged = current.take().and_then(|current| current.merge(&theirs).ok());
            *current = Some(merged.unwrap_or(theirs));
        }
        true
    }

    fn heal(&mut self, cx: &mut StepContext<'_>) -> TaskStep<u64> {
        let waiter = Waiter::Coordinator(self.id);
        let mut healed = 0;
        for (key, state) in std::mem::take(&mut self.objects) {
            let result = cx.replica.heal(&key, state.as_ref(), waiter, cx.store, cx.out);
            healed += u64::from(result.is_ok());
        }
        for store_key in &self.unnamed {
            cx.replica.quarantine.discard_unnamed(
                store_key,
                cx.store,
                &mut cx.replica.commits,
                cx.out,
            );
        }
        cx.counts.refilled_objects += healed;
        TaskStep::Finished(healed)
    }
}
