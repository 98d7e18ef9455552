//! The entry point for client APIs: requests go to the shard of their key, operators' requests to
//! membership.

mod request;

use std::fmt;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use stator_core::access::Denied;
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

use crate::copying::{Copying, Source};
use crate::identity::LastBackup;
use crate::key_locks::{KeyGuard, KeyLocks};
use crate::lock::lock;
use crate::mail::MembershipMailbox;
use crate::me::Me;
use crate::membership::Gate;
use crate::pubsub::{PubSub, Subscribers};
use crate::pubsub_peers::PubSubPeers;
use crate::shard::{Home, Shards, home, sealer};
use crate::slow::SlowLog;
use crate::stats::{Api, ApiCounters, BucketCounters, Counters, NodeStats, WriterCounters};
use crate::store_writer::{ShardIndex, WriteQueue};
use crate::top::{Top, TopKeys};

pub use request::{PendingReply, written_bucket};

/// How long to wait past the deadline of an operator's request. Only a thread that hangs is later.
const GRACE: Duration = Duration::from_secs(1);

const ANOTHER_SECRET: &str = "members are running with another cluster secret than this node: give all \
                              nodes the same one (STATOR_SECRET, STATOR_SECRET_FILE or secret_file)";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// The node does not serve, for this reason.
    NotReady(String),
}

/// A node, as client APIs see it. Cheap to clone.
#[derive(Clone)]
pub struct NodeHandle {
    shared: Arc<Shared>,
    api: Api,
}

/// What all handles of a node share.
pub(crate) struct Shared {
    pub(crate) me: Arc<Me>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) membership: MembershipMailbox,
    pub(crate) pubsub_peers: Arc<PubSubPeers>,
    /// Weak, since client APIs may keep a handle for longer than the store is open.
    pub(crate) store: Weak<dyn Store>,
    pub(crate) gate: Gate,
    pub(crate) counters: NodeCounters,
    pub(crate) writes: WriteQueue,
    pub(crate) slow: SlowLog,
    pub(crate) in_flight: InFlight,
    pub(crate) top: Top,
    /// Counts calls of [`NodeHandle::shard_runtime`], which takes the shards in turn.
    pub(crate) turns: AtomicUsize,
    pub(crate) key_locks: KeyLocks,
    pub(crate) bucket_limit: Mutex<BucketLimit>,
    /// In the order of the shards.
    pub(crate) copying: Box<[Copying]>,
    pub(crate) last_backup: LastBackup,
}

/// All counters of a node, by the thread that counts.
#[derive(Debug)]
pub(crate) struct NodeCounters {
    /// In the order of the shards.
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

    /// The same handle, with requests counted for this API.
    pub fn through(&self, api: Api) -> Self {
        Self { shared: Arc::clone(&self.shared), api }
    }

    /// Starts to exchange published messages with the other nodes. Call it once.
    pub fn start_pubsub(&self, subscribers: Arc<dyn Subscribers>) -> io::Result<PubSub> {
        PubSub::start(&self.shared.me, &self.shared.pubsub_peers, subscribers)
    }

    /// Executes a request, which is passed to its shard at once. The answer comes within `timeout_after`,
    /// at most [`Deadline::MAX_TIMEOUT`], and has one of the three outcomes for a write (rule 9, three
    /// outcomes).
    pub fn request(&self, operation: Operation, timeout_after: Duration) -> PendingReply<'_> {
        PendingReply::submit(self, operation, timeout_after)
    }

    /// Whether the cluster has users or limits.
    #[inline]
    pub fn is_restricted(&self) -> bool {
        self.shared.me.is_restricted.load(Ordering::SeqCst)
    }

    /// Whether a client may write to a bucket, which creates the bucket if it is new.
    pub fn admit_bucket(&self, bucket: &BucketName) -> Result<(), Denied> {
        let Shared { me, bucket_limit, .. } = &*self.shared;
        // The view is loaded under the lock, so that the limit never sees an older one than before.
        let mut limit = lock(bucket_limit);
        limit.admit(bucket, &me.view.load(), me.clock.instant())
    }

    /// The busiest keys among the requests that clients sent to this node, at most `most` by each
    /// measure.
    pub fn top(&self, most: usize) -> TopKeys {
        self.shared.top.keys(most, self.shared.me.clock.instant())
    }

    /// Waits until no other client of this node holds the key, through whichever API.
    pub async fn lock_key(&self, key: ObjectKey) -> KeyGuard {
        self.shared.key_locks.lock(key).await
    }

    /// Whether the context `found` includes all that `wanted` has seen. Both were sealed for the same
    /// object.
    pub fn has_seen(
        &self,
        key: &ObjectKey,
        found: Option<&SealedContext>,
        wanted: &SealedContext,
    ) -> Result<bool, ContextError> {
        let me = &self.shared.me;
        let Some(cluster) = me.cluster.get() else { return Err(ContextError::UnknownKey) };
        let sealer = sealer(&me.keyring, *cluster);
        let key = &key.in_generation(me.view.load().lifecycles.generation(key.bucket()));
        let wanted = sealer.open(key, wanted)?;
        let found = found.map(|found| sealer.open(key, found)).transpose()?.unwrap_or_default();
        Ok(found.includes(&wanted))
    }

    /// Carries out an operator's request. The answer comes within `timeout_after`, at most
    /// [`Deadline::MAX_TIMEOUT`].
    pub async fn admin(&self, request: AdminRequest, timeout_after: Duration) -> AdminResult {
        let shared = &self.shared;
        if request == AdminRequest::Recover {
            // Membership would consider them dead.
            let strangers = shared.me.strangers.peers();
            if !strangers.is_empty() {
                let names = strangers.into_iter().map(|peer| shared.me.name_of(peer)).collect();
                return Err(AdminError::SecretMismatch { names });
            }
        }
        let asked = shared.membership.admin(request, timeout_after);
        let longest = timeout_after.min(Deadline::MAX_TIMEOUT) + GRACE;
        match timeout(longest, asked).await {
            Ok(Some(reply)) => reply,
            _ => Err(AdminError::Unreachable { names: vec![shared.me.name.clone()] }),
        }
    }

    /// The runtime of one shard's thread, taking the shards in turn; none before shards run, and while
    /// they may wait for a disk that hangs. A
    /// connection that is served there reaches that shard without waking another thread. The shard
    /// stands still while a task of the connection runs, so long computations belong elsewhere.
    pub fn shard_runtime(&self) -> Option<Handle> {
        if self.shared.me.watchdog.is_stalled() {
            return None;
        }
        let runtimes = self.shared.shards.runtimes();
        let turn = self.shared.turns.fetch_add(1, Ordering::Relaxed);
        runtimes.get(turn.checked_rem(runtimes.len())?).cloned()
    }

    /// Passes a query to its shards, and returns the answers that arrive within its timeout.
    pub async fn query(&self, query: Query) -> QueryResponses {
        let Some(route) = query.route() else { return self.ask_all(query).await };
        let home = home(route, self.view().ring.as_deref(), self.shared.me.shards);
        match home {
            Home::Shard(shard) => QueryResponses::single(self.ask_one(shard, query).await),
            Home::Any | Home::Nowhere => QueryResponses::single(None),
        }
    }

    async fn ask_all(&self, query: Query) -> QueryResponses {
        let mailboxes = self.shared.shards.mailboxes().iter();
        let in_flight: Vec<_> = mailboxes.map(|mailbox| mailbox.ask(query.clone())).collect();
        let mut received = Vec::with_capacity(in_flight.len());
        for answer in in_flight {
            received.extend(answer.await);
        }
        QueryResponses { expected: self.shared.me.shards, received }
    }

    async fn ask_one(&self, ShardIndex(shard): ShardIndex, query: Query) -> Option<QueryResponse> {
        let shared = &self.shared;
        let mailbox = shared.shards.mailboxes().get(usize::from(shard))?;
        let Query::Copy(request) = query else { return mailbox.ask(query).await };
        // A backup's pages are paced, so that clients don't wait for them.
        let now = shared.me.clock.instant();
        let has_clients = shared.counters.shards.iter().any(|shard| shard.has_clients(now));
        let source = Source { mailbox, store: shared.store.upgrade()?, view: self.view() };
        let copying = shared.copying.get(usize::from(shard))?;
        let headroom = shared.counters.shards.get(usize::from(shard))?.headroom();
        let load = has_clients.then_some(headroom);
        Some(QueryResponse::Copy(Box::new(copying.serve(*request, source, load).await?)))
    }

    /// The cluster as this node sees it now. Never waits.
    pub fn view(&self) -> Arc<View> {
        self.shared.me.view()
    }

    /// Whether the node serves: it is a member of the ring, its store is open, and it has once reached
    /// enough members for a put and a get with default settings. Members that fail later don't change
    /// that.
    pub fn readiness(&self) -> Readiness {
        let shared = &self.shared;
        let not_ready = |reason: &str| Readiness::NotReady(reason.to_owned());
        let not_reached = |reason: &str| {
            let strangers = shared.me.strangers.peers();
            not_ready(if strangers.is_empty() { reason } else { ANOTHER_SECRET })
        };
        if shared.me.failure.happened() {
            return not_ready("the node has failed and is about to stop: see its log");
        }
        if shared.in_flight.is_closed() || shared.in_flight.closes_soon() {
            return not_ready("the node is stopping");
        }
        if shared.me.watchdog.is_stalled() {
            return not_ready("the disk has not answered for several seconds: check the disk");
        }
        if let Some(why) = shared.me.apart.why() {
            return Readiness::NotReady(why);
        }
        let view = shared.me.view.load();
        if view.ring_as_member().is_none() {
            return Readiness::NotReady(shared.me.apart.why_not_met().unwrap_or_else(|| {
                "the node is not a member of a cluster: plan and commit its join on a member"
                    .to_owned()
            }));
        }
        if !shared.gate.is_open() {
            return not_reached("not every member has been contacted yet");
        }
        let mut shards = shared.shards.mailboxes().iter();
        if !shards.all(|shard| shard.has_served.load(Ordering::Acquire)) {
            return not_reached(
                "too few members can be reached for a put and a get with default settings: check \
                 that the other members are running and that this node can reach their peer ports",
            );
        }
        Readiness::Ready
    }

    pub fn me(&self) -> NodeId {
        self.shared.me.node
    }

    pub fn name(&self) -> &str {
        &self.shared.me.name
    }

    /// The node's figures. Those of the store are zero once the node has stopped.
    pub fn stats(&self) -> NodeStats {
        let shared = &self.shared;
        let mut stats = NodeStats {
            store: shared.store.upgrade().map(|store| store.stats()).unwrap_or_default(),
            uptime: shared.me.clock.uptime(),
            clock_offset_millis: shared.me.view.load().clock.offset_millis(shared.me.clock.now()),
            is_disk_stalled: shared.me.watchdog.is_stalled(),
            in_flight: shared.in_flight.count() as u64,
            writes_queued: shared.writes.len() as u64,
            disk: shared.counters.shards.iter().find_map(|shard| shard.disk_space()),
            last_backup: shared.last_backup.get(),
            apis: shared.counters.apis.read(),
            buckets: shared.counters.buckets.read(),
            writer: shared.counters.writer.read(),
            ..NodeStats::default()
        };
        let counters = &shared.counters;
        for each in counters.shards.iter().chain([&counters.membership]) {
            each.add_to(&mut stats);
        }
        let mailboxes = shared.shards.mailboxes().iter();
        let queues = mailboxes.zip(counters.shards.iter()).map(|(mailbox, counters)| {
            counters.queues(mailbox.calls.queued(), waiting(&mailbox.events))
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

fn waiting<T>(channel: &mpsc::Sender<T>) -> usize {
    channel.max_capacity() - channel.capacity()
}

/// Client requests in progress, so that a stopping node can let them finish.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    count: AtomicUsize,
    closed: AtomicBool,
    closes_soon: AtomicBool,
    left: Notify,
}

impl InFlight {
    /// Admits a request; none once closed.
    fn enter(&self) -> Option<InFlightGuard<'_>> {
        self.count.fetch_add(1, Ordering::SeqCst);
        let guard = InFlightGuard(self);
        (!self.is_closed()).then_some(guard)
    }

    /// Announces that requests will soon be refused.
    pub(crate) fn announce(&self) {
        self.closes_soon.store(true, Ordering::SeqCst);
    }

    fn closes_soon(&self) -> bool {
        self.closes_soon.load(Ordering::SeqCst)
    }

    /// Refuses new requests and waits until all others have finished.
    pub(crate) async fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        loop {
            let left = self.left.notified();
            if self.count() == 0 {
                return;
            }
            left.await;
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
            self.0.left.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn close_waits_for_those_inside_and_lets_nobody_in() {
        let gate = InFlight::default();
        let inside = gate.enter().expect("open");
        let mut closing = std::pin::pin!(gate.close());
        assert!(timeout(Duration::from_millis(20), &mut closing).await.is_err(), "one is inside");
        assert!(gate.enter().is_none());
        drop(inside);
        assert!(timeout(Duration::from_secs(5), closing).await.is_ok(), "all have left");
    }
}
