//! The entry point for client APIs. Routes client requests to the shard that owns their key, and admin
//! requests to membership.

mod request;

use std::fmt;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use stator_core::access::Denied;
use stator_core::admission::{Class, Origin, UserId};
use stator_core::identity::NodeId;
use stator_core::membership::admin::{AdminError, AdminRequest, AdminResult};
use stator_core::object::context::{ContextError, SealedContext};
use stator_core::object::{BucketName, ObjectKey};
use stator_core::protocol::query::{Query, QueryResponse, QueryResponses};
use stator_core::protocol::request::Operation;
use stator_core::protocol::store::Store;
use stator_core::ring::BucketLimit;
use stator_core::ring::view::View;
use stator_core::time::Deadline;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use crate::backup_pacer::{BackupPacer, PageSource};
use crate::identity::SavedTime;
use crate::key_locks::{KeyGuard, KeyLocks};
use crate::mail::MembershipMailbox;
use crate::me::Me;
use crate::membership::ReadinessGate;
use crate::pubsub::{PubSub, Subscribers};
use crate::pubsub_peers::PubSubPeers;
use crate::service::ServiceLevel;
use crate::shard::{RouteTarget, Shards, resolve_route, sealer};
use crate::slow::SlowLog;
use crate::stats::{Api, ApiCounters, BucketCounters, Counters, NodeStats, WriterCounters};
use crate::store_writer::{ShardIndex, WriteQueue};
use crate::top::{HotKeys, TopKeys};

pub use request::ResponseFuture;

/// How long to wait past the deadline of an admin request. Only a hung thread takes longer.
const ADMIN_GRACE: Duration = Duration::from_secs(1);
/// How long a commit waits for the versions of the nodes that it adds.
const JOINER_WAIT: Duration = Duration::from_secs(10);
const JOINER_POLL_INTERVAL: Duration = Duration::from_millis(50);

const SECRET_MISMATCH_MESSAGE: &str = "members are running with another cluster secret than this node: give all \
                              nodes the same one (STATOR_SECRET, STATOR_SECRET_FILE or secret_file)";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// The node is not serving, for the given reason.
    NotReady(String),
}

/// A handle through which client APIs access the node. Cheap to clone.
#[derive(Clone)]
pub struct NodeHandle {
    shared: Arc<Shared>,
    api: Api,
}

/// The state shared by all handles of a node.
pub(crate) struct Shared {
    pub(crate) me: Arc<Me>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) membership: MembershipMailbox,
    pub(crate) pubsub_peers: Arc<PubSubPeers>,
    /// Weak, since client APIs may keep a handle for longer than the store is open.
    pub(crate) store: Weak<dyn Store>,
    pub(crate) gate: ReadinessGate,
    pub(crate) counters: NodeCounters,
    pub(crate) writes: WriteQueue,
    pub(crate) slow_log: SlowLog,
    pub(crate) in_flight: InFlight,
    pub(crate) top: HotKeys,
    /// The round-robin counter of [`NodeHandle::shard_runtime`].
    pub(crate) next_shard: AtomicUsize,
    pub(crate) key_locks: KeyLocks,
    pub(crate) bucket_limit: Mutex<BucketLimit>,
    /// Indexed by shard.
    pub(crate) backup_pacers: Box<[BackupPacer]>,
    pub(crate) last_backup: SavedTime,
    pub(crate) last_rollback: SavedTime,
}

/// All of a node's counters, grouped by the thread that updates them.
#[derive(Debug)]
pub(crate) struct NodeCounters {
    /// Indexed by shard.
    pub(crate) shards: Arc<[Arc<Counters>]>,
    pub(crate) membership: Arc<Counters>,
    pub(crate) writer: Arc<WriterCounters>,
    pub(crate) apis: ApiCounters,
    pub(crate) buckets: BucketCounters,
}

impl fmt::Debug for NodeHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeHandle").field("me", &self.shared.me.node).finish_non_exhaustive()
    }
}

impl NodeHandle {
    pub(crate) fn new(shared: Shared) -> Self {
        Self { shared: Arc::new(shared), api: Api::default() }
    }

    /// Returns a handle whose requests are counted under `api`.
    pub fn for_api(&self, api: Api) -> Self {
        Self { shared: Arc::clone(&self.shared), api }
    }

    /// Starts exchanging pub/sub messages with the other nodes. Must be called only once.
    pub fn start_pubsub(&self, subscribers: Arc<dyn Subscribers>) -> io::Result<PubSub> {
        PubSub::start(&self.shared.me, &self.shared.pubsub_peers, subscribers)
    }

    /// Submits a request to its shard immediately. The request completes within `timeout`, capped at
    /// [`Deadline::MAX_TIMEOUT`]. A write is either acknowledged, refused or indeterminate (safety rule 9).
    pub fn request(&self, operation: Operation, timeout: Duration) -> ResponseFuture<'_> {
        self.request_from(
            Origin { user: UserId::default(), class: Class::Capped },
            operation,
            timeout,
        )
    }

    /// Like [`Self::request`], but `origin` decides how the request waits for its turn.
    pub fn request_from(
        &self,
        origin: Origin,
        operation: Operation,
        timeout: Duration,
    ) -> ResponseFuture<'_> {
        ResponseFuture::submit(self, operation, timeout, origin)
    }

    /// Replaces the reason with which a removed node fails its readiness checks.
    pub fn explain_removal(&self, reason: String) {
        self.shared.me.join_status.exclude(reason);
    }

    /// Whether the cluster has users or limits.
    #[inline]
    pub fn is_restricted(&self) -> bool {
        self.shared.me.is_restricted.load(Ordering::SeqCst)
    }

    /// See [`View::has_left`]. The node may still forward requests.
    #[inline]
    pub fn has_left(&self) -> bool {
        self.shared.me.has_left.load(Ordering::Relaxed)
    }

    /// Checks a client's write against the bucket limit, since writing to a new bucket creates it.
    pub fn admit_bucket(&self, bucket: &BucketName) -> Result<(), Denied> {
        let Shared { me, bucket_limit, .. } = &*self.shared;
        // Load the view under the lock, so that the limit never sees views out of order.
        let mut limit = bucket_limit.lock();
        limit.admit(bucket, &me.view.load(), me.clock.instant())
    }

    /// The hottest keys among this node's client requests, at most `limit` per metric.
    pub fn top(&self, limit: usize) -> TopKeys {
        self.shared.top.keys(limit, self.shared.me.clock.instant())
    }

    /// Locks a key against all other clients of this node, on any API.
    pub async fn lock_key(&self, key: ObjectKey) -> KeyGuard {
        self.shared.key_locks.lock(key).await
    }

    /// Whether the context `current` includes everything in `required`. Both must be sealed for `key`.
    pub fn has_seen(
        &self,
        key: &ObjectKey,
        current: Option<&SealedContext>,
        required: &SealedContext,
    ) -> Result<bool, ContextError> {
        let me = &self.shared.me;
        let Some(cluster) = me.cluster.get() else { return Err(ContextError::UnknownKey) };
        let sealer = sealer(&me.keyring, *cluster);
        let key = &key.in_generation(me.view.load().lifecycles.generation(key.bucket()));
        let required = sealer.open(key, required)?;
        let current =
            current.map(|current| sealer.open(key, current)).transpose()?.unwrap_or_default();
        Ok(current.includes(&required))
    }

    /// Executes an operator's request. It completes within `time_limit`, capped at [`Deadline::MAX_TIMEOUT`].
    pub async fn admin(&self, request: AdminRequest, time_limit: Duration) -> AdminResult {
        let shared = &self.shared;
        if matches!(request, AdminRequest::Recover | AdminRequest::RecoverReviewed(_)) {
            // Membership would mistake peers with a different secret for dead ones.
            let mismatched_peers = shared.me.secret_mismatch.peers();
            if !mismatched_peers.is_empty() {
                let names =
                    mismatched_peers.into_iter().map(|peer| shared.me.name_of(peer)).collect();
                return Err(AdminError::SecretMismatch { names });
            }
        }
        let started_at = tokio::time::Instant::now();
        loop {
            let remaining = time_limit.saturating_sub(started_at.elapsed());
            match self.ask_membership(request.clone(), remaining).await {
                // A node that has just asked to join reports its version with its first heartbeat.
                Err(AdminError::VersionUnknown { .. })
                    if matches!(request, AdminRequest::Commit { .. })
                        && started_at.elapsed() < JOINER_WAIT.min(time_limit / 2) =>
                {
                    tokio::time::sleep(JOINER_POLL_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    async fn ask_membership(&self, request: AdminRequest, time_limit: Duration) -> AdminResult {
        let shared = &self.shared;
        let pending = shared.membership.admin(request, time_limit);
        let max_wait = time_limit.min(Deadline::MAX_TIMEOUT) + ADMIN_GRACE;
        match timeout(max_wait, pending).await {
            Ok(Some(result)) => result,
            _ => Err(AdminError::Unreachable { names: vec![shared.me.name.clone()] }),
        }
    }

    /// Picks a shard thread's runtime, round-robin. Returns `None` before the shards are running, and during
    /// a disk stall, which may block them.
    ///
    /// A connection served on this runtime reaches that shard without waking another thread. Tasks block the
    /// shard while they run, so long computations belong elsewhere.
    pub fn shard_runtime(&self) -> Option<Handle> {
        if self.shared.me.watchdog.is_stalled() {
            return None;
        }
        let runtimes = self.shared.shards.runtimes();
        let counter = self.shared.next_shard.fetch_add(1, Ordering::Relaxed);
        runtimes.get(counter.checked_rem(runtimes.len())?).cloned()
    }

    /// Sends a query to its shards, and returns the responses that arrive within its timeout.
    pub async fn query(&self, query: Query) -> QueryResponses {
        let Some(route) = query.route() else { return self.query_all_shards(query).await };
        let target = resolve_route(route, self.view().ring.as_deref(), self.shared.me.shards);
        match target {
            RouteTarget::Shard(shard) => {
                QueryResponses::single(self.query_shard(shard, query).await)
            }
            RouteTarget::Any | RouteTarget::Unknown => QueryResponses::single(None),
        }
    }

    async fn query_all_shards(&self, query: Query) -> QueryResponses {
        let mailboxes = self.shared.shards.mailboxes().iter();
        let in_flight: Vec<_> = mailboxes.map(|mailbox| mailbox.query(query.clone())).collect();
        let mut received = Vec::with_capacity(in_flight.len());
        for response in in_flight {
            received.extend(response.await);
        }
        QueryResponses { expected: self.shared.me.shards, received }
    }

    async fn query_shard(
        &self,
        ShardIndex(shard): ShardIndex,
        query: Query,
    ) -> Option<QueryResponse> {
        let shared = &self.shared;
        let mailbox = shared.shards.mailboxes().get(usize::from(shard))?;
        let Query::Copy(request) = query else { return mailbox.query(query).await };
        // A backup's pages are paced, so that clients don't wait for them.
        let now = shared.me.clock.instant();
        let has_clients = shared.counters.shards.iter().any(|shard| shard.has_clients(now));
        let source = PageSource { mailbox, store: shared.store.upgrade()?, view: self.view() };
        let pacer = shared.backup_pacers.get(usize::from(shard))?;
        let headroom = shared.counters.shards.get(usize::from(shard))?.headroom();
        let load = has_clients.then_some(headroom);
        Some(QueryResponse::Copy(Box::new(pacer.serve(*request, source, load).await?)))
    }

    /// This node's current view of the cluster. Never blocks.
    pub fn view(&self) -> Arc<View> {
        self.shared.me.view()
    }

    /// Whether the node is ready to serve: it is a ring member, its store is open, and at some point it could
    /// reach enough members for a put and a get with default settings. Later peer failures don't affect
    /// readiness.
    pub fn readiness(&self) -> Readiness {
        let shared = &self.shared;
        let not_ready = |reason: &str| Readiness::NotReady(reason.to_owned());
        let peers_unreachable = |reason: &str| {
            let mismatched_peers = shared.me.secret_mismatch.peers();
            not_ready(if mismatched_peers.is_empty() { reason } else { SECRET_MISMATCH_MESSAGE })
        };
        if shared.me.failure.has_failed() {
            return not_ready("the node has failed and is about to stop: see its log");
        }
        if shared.in_flight.is_closed() || shared.in_flight.is_draining() {
            return not_ready("the node is stopping");
        }
        if shared.me.watchdog.is_stalled() {
            return not_ready("the disk has not answered for several seconds: check the disk");
        }
        if let Some(reason) = shared.me.join_status.exclusion_reason() {
            return Readiness::NotReady(reason);
        }
        let view = shared.me.view.load();
        if view.ring_as_member().is_none() {
            return Readiness::NotReady(shared.me.join_status.seed_error_message().unwrap_or_else(
                || {
                    "the node is not a member of a cluster: plan and commit its join on a member"
                        .to_owned()
                },
            ));
        }
        if view.ring.as_ref().is_some_and(|ring| ring.awaits_members) {
            return not_ready(
                "the cluster takes no data before its first commit, since each write would have a single copy: start \
                 the other nodes, and run `stator cluster plan` and `stator cluster commit`",
            );
        }
        if !view.is_in_service(view.region) {
            return not_ready(
                "this node's region doesn't have all data: it serves requests once its join is settled, which \
                 `stator cluster status` shows",
            );
        }
        if !shared.gate.is_open() {
            return peers_unreachable("not every member has been contacted yet");
        }
        let mut shards = shared.shards.mailboxes().iter();
        if !shards.all(|shard| shard.service.has_served.load(Ordering::Acquire)) {
            return peers_unreachable(
                "too few members can be reached for a put and a get with default settings: check \
                 that the other members are running and that this node can reach their peer ports",
            );
        }
        Readiness::Ready
    }

    /// How well the node can serve at the moment, provided that it is ready.
    pub fn service_level(&self) -> ServiceLevel {
        let levels = self.shared.shards.mailboxes().iter().map(|shard| shard.service.level());
        levels.max().unwrap_or(ServiceLevel::Full)
    }

    /// The members that have stopped responding to a shard. That shows long before the failure detector doubts them.
    pub fn silent_peers(&self) -> Vec<NodeId> {
        let shards = self.shared.shards.mailboxes().iter();
        shards.flat_map(|shard| shard.service.silent_peers.lock().clone()).collect()
    }

    /// Returns a function that tells whether requests may be held up on their way to this node's APIs, because it is
    /// cut off from the network or hangs on its disk. The function doesn't keep the node alive.
    pub fn outage_probe(&self) -> impl Fn() -> bool + Send + use<> {
        let me = Arc::downgrade(&self.shared.me);
        move || {
            me.upgrade().is_some_and(|me| {
                let members = me.view().ring_as_member().map_or(0, |ring| ring.members.len());
                me.peer_contact.is_lost(members, me.clock.instant()) || me.watchdog.is_stalled()
            })
        }
    }

    pub fn me(&self) -> NodeId {
        self.shared.me.node
    }

    pub fn name(&self) -> &str {
        &self.shared.me.name
    }

    /// Collects the node's statistics. Store statistics are zero once the node has stopped.
    pub fn stats(&self) -> NodeStats {
        let shared = &self.shared;
        let view = shared.me.view.load();
        shared.counters.buckets.release(|bucket| {
            view.lifecycles.generations.contains_key(bucket) && !view.buckets.contains_key(bucket)
        });
        let mut stats = NodeStats {
            store: shared.store.upgrade().map(|store| store.stats()).unwrap_or_default(),
            uptime: shared.me.clock.uptime(),
            clock_offset_millis: view.clock.offset_millis(shared.me.clock.now()),
            is_disk_stalled: shared.me.watchdog.is_stalled(),
            in_flight: shared.in_flight.count() as u64,
            writes_queued: shared.writes.len() as u64,
            disk: shared.counters.shards.iter().find_map(|shard| shard.disk_space()),
            last_backup: shared.last_backup.get(),
            last_rollback: shared.last_rollback.get(),
            apis: shared.counters.apis.read(),
            buckets: shared.counters.buckets.read(),
            writer: shared.counters.writer.read(),
            ..NodeStats::default()
        };
        let counters = &shared.counters;
        for thread_counters in counters.shards.iter().chain([&counters.membership]) {
            thread_counters.add_to(&mut stats);
        }
        let mailboxes = shared.shards.mailboxes().iter();
        let queues = mailboxes.zip(counters.shards.iter()).map(|(mailbox, counters)| {
            counters.queues(mailbox.calls.queued(), queue_len(&mailbox.events))
        });
        stats.queues = queues.collect();
        stats
    }

    /// Records durably that a complete backup has just ended.
    pub async fn record_backup(&self) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        let record = move || shared.last_backup.set(shared.me.clock.now().wall);
        tokio::task::spawn_blocking(record).await?
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }
}

fn queue_len<T>(channel: &mpsc::Sender<T>) -> usize {
    channel.max_capacity() - channel.capacity()
}

/// Tracks in-flight client requests, so that a stopping node can let them finish.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    count: AtomicUsize,
    closed: AtomicBool,
    draining: AtomicBool,
    idle: Notify,
}

impl InFlight {
    /// Admits a request, or returns `None` after `Self::close`.
    fn enter(&self) -> Option<InFlightGuard<'_>> {
        self.count.fetch_add(1, Ordering::SeqCst);
        let guard = InFlightGuard(self);
        (!self.is_closed()).then_some(guard)
    }

    /// Announces that requests will soon be refused.
    pub(crate) fn start_draining(&self) {
        self.draining.store(true, Ordering::SeqCst);
    }

    fn is_draining(&self) -> bool {
        self.draining.load(Ordering::SeqCst)
    }

    /// Refuses new requests and waits for in-flight requests to finish.
    pub(crate) async fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        loop {
            let idle = self.idle.notified();
            if self.count() == 0 {
                return;
            }
            idle.await;
        }
    }

    fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }
}

struct InFlightGuard<'a>(&'a InFlight);

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        if self.0.count.fetch_sub(1, Ordering::SeqCst) == 1 && self.0.is_closed() {
            self.0.idle.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn close_waits_for_active_requests_and_rejects_new_ones() {
        let in_flight = InFlight::default();
        let guard = in_flight.enter().expect("open");
        let mut closing = std::pin::pin!(in_flight.close());
        assert!(
            timeout(Duration::from_millis(20), &mut closing).await.is_err(),
            "a request is active"
        );
        assert!(in_flight.enter().is_none());
        drop(guard);
        assert!(
            timeout(Duration::from_secs(5), closing).await.is_ok(),
            "all requests have finished"
        );
    }
}
