//! Finds out whether an input would wait for the disk, and if so [parks](super::parking) it.

mod preloaded;

use std::time::Duration;

use self::preloaded::Preloaded;
pub(super) use self::preloaded::PreloadedObject;
use super::deletes::deletes_members;
use super::shared::Shared;
use super::witness::RefusalCause;
use super::{Shard, partition_of};
use crate::hints::{self, HintKey};
use crate::identity::NodeId;
use crate::object::context::SealedContext;
use crate::object::{ConflictRule, Generation, ObjectKey, StoreKey};
use crate::protocol::collect::CollectRequest;
use crate::protocol::effect::{Effect, Input};
use crate::protocol::message::{
    ExchangeRequest, ExchangeResponse, Purpose, ReadKind, ShardMessage,
};
use crate::protocol::request::{NewValue, Operation, Precedence, PutRequest, RequestError};
use crate::protocol::snapshot::MemberQuery;
use crate::protocol::store::{Keyspace, ReadPriority, Warmup};
use crate::repair::exchange;
use crate::repair::exchange::MAX_UNDECIDED_KEYS;
use crate::replica::{
    InMemory, Need, cached_versions, in_memory, index_progress, warm_changes, warm_keys, warm_list,
    warm_members, warm_objects, warm_tokens,
};
use crate::step::{Env, Phase};
use crate::time::Instant;

/// The size of the parked inputs of all shards.
const MAX_PARKED_BYTES: usize = 128 << 20;
/// A peer's exchange is refused once a background page has waited this long, so that no page outlasts the exchange's timeout.
const MAX_PAGE_WAIT: Duration = Duration::from_secs(2);
const MAX_WAITING_PAGES: usize = 64;

impl Shard {
    /// Whether a request or a message needs [`Self::check_store`], since the caches may not have its data.
    #[inline]
    pub(super) fn may_wait_for_disk(&mut self, input: &mut Input) -> bool {
        if let Input::Client(request) = input
            && let Some(key) = request.operation.key_mut()
        {
            self.shared.view.lifecycles.resolve(key);
            if key.generation() != Generation::FIRST {
                resolve_members(&mut request.operation);
            }
        }
        let needs_store = |(key, need): (&ObjectKey, Need)| {
            self.parking.contains(key.store_key())
                || match in_memory(&self.shared.replica, key) {
                    InMemory::State => deletes_collection(input, key, &mut self.shared),
                    InMemory::Versions => {
                        need == Need::State || keeps_values(input, key, &mut self.shared)
                    }
                    InMemory::Nothing => true,
                }
        };
        self.config.read_ahead && object_of(input).map_or_else(|| may_scan(input), needs_store)
    }

    /// Runs a parked input. But if another listing has advanced an index meanwhile, this one would read the next page.
    pub(super) fn resume(&mut self, input: Input, env: &mut Env<'_>) {
        let object = std::mem::take(&mut self.resumed_object);
        if is_listing(&input)
            && self.parking.resumed_index_progress() != index_progress(&self.shared.replica)
        {
            return self.check_store(input, env);
        }
        // The gets of one object share a copy. They were admitted before its size was known, and may be thousands.
        let store = Preloaded::new(env.store, object);
        if let Some((key, Need::State)) = object_of(&input)
            && self.parking.has_resumed()
            && in_memory(&self.shared.replica, key) != InMemory::State
            && !self.is_refused_anyway(&input, env.now.instant)
        {
            store.load(key.store_key(), Need::State);
        }
        self.run(input, &mut Env { now: env.now, store: &store, out: env.out });
        if self.parking.has_resumed() {
            self.resumed_object = store.object;
        }
    }

    /// Handles a request or a message now, or once its data is in memory.
    pub(super) fn check_store(&mut self, input: Input, env: &mut Env<'_>) {
        if self.is_refused_anyway(&input, env.now.instant) {
            return self.run(input, env);
        }
        let store = Preloaded::new(env.store, PreloadedObject::new());
        let is_collection_delete = object_of(&input)
            .is_some_and(|(key, _)| deletes_collection(&input, key, &mut self.shared));
        let (key, warmup) = match object_of(&input) {
            _ if let Some(rows) = rows_of(&input, is_collection_delete)
                && self.is_replica_of(rows.first) =>
            {
                let key = rows.first.store_key();
                let keys = std::iter::once(rows.first).chain(rows.others);
                let all_of = rows.reads_all.then_some(rows.first);
                let warmup = warm_members(&self.shared.replica, keys, all_of)
                    .filter(|warmup| !warmup.is_cached(&store));
                let queued =
                    || self.parking.contains(key).then(|| warm_object(key.clone(), Need::State));
                (Some(key.clone()), warmup.or_else(queued))
            }
            Some((key, need))
                if self.parking.contains(key.store_key()) || self.is_replica_of(key) =>
            {
                let key = key.store_key();
                let is_cold = self.parking.contains(key) || !store.try_load(key, need);
                (is_cold.then(|| key.clone()), is_cold.then(|| warm_object(key.clone(), need)))
            }
            _ => (None, self.scan_warmup(&input, &store)),
        };
        match warmup {
            Some(warmup) => self.park(input, key, warmup, env),
            None => self.run(input, &mut Env { now: env.now, store: &store, out: env.out }),
        }
    }

    fn is_replica_of(&self, key: &ObjectKey) -> bool {
        self.shared.view.is_replica(partition_of(&self.shared.view, key))
    }

    /// Whether the input ends without a read. A known duplicate must not wait, since its record could expire meanwhile.
    fn is_refused_anyway(&self, input: &Input, now: Instant) -> bool {
        let is_stopping = self.shared.phase == Phase::Stopping;
        !self.witness.is_open()
            || match input {
                Input::Client(request) => {
                    request.deadline.is_expired(now)
                        || is_stopping
                        || self.request_count() >= self.config.max_requests
                }
                Input::Peer {
                    from,
                    message:
                        ShardMessage::ForwardPut { request, .. }
                        | ShardMessage::ForwardStrong { request, .. },
                } => self.forwarded.contains(*from, *request),
                _ => false,
            }
    }

    /// The reads to wait for, for an input that names no local object. A client's are skipped if they are in memory.
    fn scan_warmup(&self, input: &Input, store: &Preloaded<'_>) -> Option<Warmup> {
        let (replica, view) = (&self.shared.replica, &self.shared.view);
        let changes = |request| {
            let is_cached = warm_changes(replica, request, false)?.is_cached(store);
            warm_changes(replica, request, true).filter(|_| !is_cached)
        };
        let warmup = match input {
            Input::Client(request) => match &request.operation {
                Operation::List(body) => warm_list(replica, body),
                Operation::Keys(body) if body.node == view.me => warm_keys(replica, body),
                Operation::Changes(body) if body.node == view.me => return changes(body),
                _ => None,
            },
            Input::Peer { from, message } => match message {
                ShardMessage::List { body, .. } => warm_list(replica, body),
                ShardMessage::Keys { body, .. } => warm_keys(replica, body),
                ShardMessage::Changes { body, .. } => return changes(body),
                ShardMessage::Read { key, .. } => Some(hints::warm_page(
                    ReadPriority::Client,
                    (key.token(), key.token()),
                    None,
                    64,
                )),
                ShardMessage::Replicate { key, purpose, .. } => {
                    let key =
                        HintKey::new(self.hint_owner(*purpose, partition_of(view, key))?, key);
                    Some(Warmup::new(ReadPriority::Client, move |store| {
                        store.get(Keyspace::Hints, key.as_bytes())
                    }))
                }
                _ => return self.repair_warmup(*from, message, store),
            },
            _ => None,
        };
        warmup.filter(|warmup| !warmup.is_cached(store))
    }

    fn repair_warmup(
        &self,
        from: NodeId,
        message: &ShardMessage,
        store: &Preloaded<'_>,
    ) -> Option<Warmup> {
        let partitions = self.shared.view.ring.as_ref()?.partitions;
        match message {
            ShardMessage::Exchange { partition, body, .. } => {
                self.shared.replica.trees.merkle(*partition)?;
                exchange::warm_response(partitions, *partition, body)
            }
            ShardMessage::ExchangeResponse {
                request,
                response: ExchangeResponse::Items(_),
                ..
            } => {
                let (partition, leaves) = self.tasks.requested_leaves(from, *request)?;
                exchange::warm_response(partitions, partition, &ExchangeRequest::Items(leaves))
            }
            // The receiver of a refill has none of the objects, which its filters know without the disk.
            ShardMessage::ExchangeResponse { response, .. } if !response.states().is_empty() => {
                let keys = response.states().iter().map(|(key, _)| key.store_key().clone());
                Some(warm_objects(keys.collect())).filter(|warmup| !warmup.is_cached(store))
            }
            ShardMessage::Collect { body: CollectRequest::Agree(candidates), .. } => {
                let tokens = candidates.iter().map(|candidate| candidate.token).collect();
                Some(warm_tokens(ReadPriority::Cleanup, tokens, usize::MAX))
            }
            _ => None,
        }
    }

    fn park(&mut self, input: Input, key: Option<StoreKey>, warmup: Warmup, env: &mut Env<'_>) {
        if let Input::Peer { from, message } = &input {
            self.check_peer_ring(*from, message, env.out);
        }
        let now = env.now.instant;
        let is_full = self.parking.bytes() >= MAX_PARKED_BYTES / usize::from(self.config.shards);
        let is_refused = match &input {
            // This shard's own exchanges bound their responses.
            Input::Peer { message, .. } if message.is_response() => false,
            Input::Peer { .. } if warmup.priority != ReadPriority::Client => {
                let mut waiting = self.parking.background_reads();
                waiting.next().is_some_and(|oldest| now.since(oldest) >= MAX_PAGE_WAIT)
                    || waiting.count() >= MAX_WAITING_PAGES
            }
            // The sender's window bounds these. An exchange starts again after a refusal, so it might never get past it.
            Input::Peer {
                message: ShardMessage::Replicate { purpose: Purpose::Repair, .. },
                ..
            } => is_full,
            // An exchange retries its rounds together. With fewer places, each owner might answer other rounds, for ever.
            Input::Peer { message: ShardMessage::Paxos { .. }, .. } => {
                let places = self.config.max_requests.div_ceil(2).max(MAX_UNDECIDED_KEYS);
                is_full || self.parking.request_count() >= places
            }
            // Peers leave half of the places to this node's clients.
            Input::Peer { .. } => {
                is_full || 2 * self.parking.request_count() >= self.config.max_requests
            }
            _ => is_full,
        };
        match input {
            Input::Peer { from, message } if is_refused => {
                self.refuse(from, &message, RefusalCause::Overloaded, env);
            }
            Input::Client(request) if is_refused => {
                env.out.push(Effect::Reply {
                    request: request.id,
                    reply: Err(RequestError::Overloaded),
                });
            }
            input => {
                let progress = index_progress(&self.shared.replica);
                self.parking.park(now, input, key, (warmup, progress), env.out);
            }
        }
    }
}

/// Moves the members that an operation names to the generation of their head, so that the right rows are read ahead.
#[cold]
fn resolve_members(operation: &mut Operation) {
    match operation {
        Operation::Get { key, members, .. } => {
            *members = members.take().map(|members| members.resolve(key.generation()));
        }
        Operation::Put(put) => {
            if let NewValue::Command(command) = &mut put.value {
                command.resolve(put.key.generation());
            }
        }
        _ => {}
    }
}

/// The single row that an input names, and how much of it the input usually reads.
#[expect(clippy::inline_always, reason = "it runs for every request and message")]
#[inline(always)]
fn object_of(input: &Input) -> Option<(&ObjectKey, Need)> {
    let for_put = |put: &PutRequest| match put.value {
        NewValue::Command(ref command) if !command.members.is_empty() => None,
        NewValue::Typed(_) | NewValue::Command(_) => Some(Need::State),
        NewValue::Tombstone if deletes_members(put) => None,
        _ if put.key.bucket().is_strong() => Some(Need::State),
        _ => Some(Need::Versions),
    };
    Some(match input {
        Input::Client(request) => match &request.operation {
            Operation::Get { members: Some(_), .. } => return None,
            Operation::Put(put) => (&put.key, for_put(put)?),
            operation => (operation.key()?, Need::State),
        },
        Input::Peer { message, .. } => match message {
            ShardMessage::Read { members: Some(_), .. } => return None,
            ShardMessage::Replicate { more_rows, .. } if !more_rows.is_empty() => return None,
            ShardMessage::Read { key, kind: ReadKind::Digest, .. } => (key, Need::Digest),
            ShardMessage::Read { key, .. } | ShardMessage::Paxos { key, .. } => (key, Need::State),
            ShardMessage::Replicate { key, state, .. } => {
                let supersedes = state.manifest().and_then(|manifest| manifest.supersedes);
                (key, supersedes.map_or(Need::Versions, Need::VersionsUnless))
            }
            ShardMessage::ForwardPut { body, .. } => (&body.key, for_put(body)?),
            ShardMessage::ForwardStrong { body, .. } => (&body.key, Need::State),
            _ => return None,
        },
        _ => return None,
    })
}

/// The rows of one object that an input reads.
struct ObjectRows<'a> {
    first: &'a ObjectKey,
    others: Vec<&'a ObjectKey>,
    /// Whether it reads all members.
    reads_all: bool,
}

/// The rows of an input that names several.
fn rows_of(input: &Input, is_collection_delete: bool) -> Option<ObjectRows<'_>> {
    fn of_query<'a>(first: &'a ObjectKey, query: &'a MemberQuery) -> ObjectRows<'a> {
        let reads_all = *query == MemberQuery::All;
        ObjectRows { first, others: query.keys().iter().collect(), reads_all }
    }
    fn of_put(put: &PutRequest) -> Option<ObjectRows<'_>> {
        match &put.value {
            NewValue::Command(command) if !command.members.is_empty() => {
                let others = command.member_keys().collect();
                Some(ObjectRows { first: &put.key, others, reads_all: false })
            }
            _ => deletes_members(put).then(|| of_query(&put.key, &MemberQuery::All)),
        }
    }
    match input {
        Input::Client(request) => match &request.operation {
            Operation::Get { key, members, .. } => Some(of_query(key, members.as_ref()?)),
            Operation::Put(put) => of_put(put),
            Operation::Delete { key, .. } if is_collection_delete => {
                Some(of_query(key, &MemberQuery::All))
            }
            _ => None,
        },
        Input::Peer { message, .. } => match message {
            ShardMessage::Read { key, members, .. } => Some(of_query(key, members.as_ref()?)),
            ShardMessage::ForwardPut { body, .. } => of_put(body),
            ShardMessage::Replicate { key, more_rows, .. } if !more_rows.is_empty() => {
                let others = more_rows.as_slice().iter().map(|(key, _)| key).collect();
                Some(ObjectRows { first: key, others, reads_all: false })
            }
            _ => None,
        },
        _ => None,
    }
}

/// Whether the input deletes an object that the cache knows as a collection, and so will read its members.
#[inline]
fn deletes_collection(input: &Input, key: &ObjectKey, shared: &mut Shared) -> bool {
    matches!(input, Input::Client(request)
        if matches!(request.operation, Operation::Delete { is_bulk: false, .. }))
        && cached_versions(&mut shared.replica, key)
            .is_some_and(|(_, head)| head.may_have_members())
}

/// Whether a write may keep some of the cached object's values, as a new sibling does, and so has to read them.
fn keeps_values(input: &Input, key: &ObjectKey, shared: &mut Shared) -> bool {
    let put = match input {
        Input::Client(request) if let Operation::Put(put) = &request.operation => put,
        Input::Peer { message: ShardMessage::ForwardPut { body, .. }, .. } => body,
        Input::Peer { message: ShardMessage::Replicate { state, .. }, .. } => {
            let supersedes = state.manifest().and_then(|manifest| manifest.supersedes);
            return cached_versions(&mut shared.replica, key).map(|(digest, _)| digest)
                != supersedes;
        }
        _ => return false,
    };
    let rule = shared.view.bucket(key.bucket()).fixed.conflicts;
    if rule == ConflictRule::LastWriteWins && put.precedence == Precedence::Newest {
        return false;
    }
    let context =
        put.context.as_ref().and_then(SealedContext::parse_unverified).unwrap_or_default();
    cached_versions(&mut shared.replica, key).is_none_or(|(_, versions)| {
        !versions.siblings().iter().all(|sibling| context.covers(sibling.dot))
    })
}

const fn is_listing(input: &Input) -> bool {
    match input {
        Input::Client(request) => {
            matches!(request.operation, Operation::List(_) | Operation::Keys(_))
        }
        Input::Peer { message, .. } => {
            matches!(message, ShardMessage::List { .. } | ShardMessage::Keys { .. })
        }
        _ => false,
    }
}

/// Whether an input that names no object may read the store.
#[inline]
const fn may_scan(input: &Input) -> bool {
    match input {
        Input::Peer { message: ShardMessage::ExchangeResponse { .. }, .. } => true,
        Input::Peer { message, .. } => !message.is_response(),
        _ => true,
    }
}

fn warm_object(key: StoreKey, need: Need) -> Warmup {
    Warmup::new(ReadPriority::Client, move |store| need.read(&key, store))
}
