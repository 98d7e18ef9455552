//! Messages between the threads of a node. All queues are bounded.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use stator_core::admission::AdmissionLimits;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{AdminRequest, AdminResult};
use stator_core::membership::effect::{MembershipInput, SaveId};
use stator_core::object::{BucketName, Generation};
use stator_core::protocol::effect::Input;
use stator_core::protocol::query::{Query, QueryResponse};
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::MoveReport;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use crate::calls::{CallReceiver, Calls, calls};
use crate::links::Decoder;
use crate::service::ServiceFlags;
use crate::store_writer::ShardIndex;
use crate::wakeups::Wakeups;

/// How many events from other threads may wait for a shard.
const SHARD_QUEUE_CAPACITY: usize = 1024;

/// A message from another thread to a shard.
#[derive(Debug)]
pub(crate) enum ShardEvent {
    Input(Box<Input>),
    /// The peers to keep links to, with their addresses.
    Peers(Arc<BTreeMap<NodeId, String>>),
    /// A connection that a peer made to this shard.
    Accepted(Box<AcceptedStream>),
    Query {
        query: Box<Query>,
        reply: oneshot::Sender<QueryResponse>,
    },
}

/// A connection being handed from the thread that accepted it to the thread that will read it.
#[derive(Debug)]
pub(crate) struct AcceptedStream {
    pub(crate) from: NodeId,
    /// The lane number, which is the index of the sending shard on the peer.
    pub(crate) lane: u8,
    /// The socket, not yet registered with a runtime.
    pub(crate) stream: TcpStream,
    /// Decrypts the stream and splits it into frames.
    pub(crate) decoder: Decoder,
}

/// The sending side of a shard's two bounded queues.
#[derive(Clone, Debug)]
pub(crate) struct ShardMailbox {
    /// Senders wait for capacity. The shard drains the queue in every iteration.
    pub(crate) events: mpsc::Sender<ShardEvent>,
    /// If this queue is full, the shard is overloaded.
    pub(crate) calls: Arc<Calls>,
    pub(crate) service: Arc<ServiceFlags>,
}

impl ShardMailbox {
    /// Queues a query eagerly, so that several shards can work in parallel. Resolves to `None` if the queue
    /// is full, or if the shard doesn't respond within the query's timeout, which starts now.
    pub(crate) fn query(
        &self,
        query: Query,
    ) -> impl Future<Output = Option<QueryResponse>> + use<> {
        let (reply, response) = oneshot::channel();
        let response = timeout(query.timeout(), response);
        // A full queue drops `reply`, which ends the wait.
        let _ = self.events.try_send(ShardEvent::Query { query: Box::new(query), reply });
        async { response.await.ok()?.ok() }
    }
}

pub(crate) struct ShardReceiver {
    pub(crate) events: mpsc::Receiver<ShardEvent>,
    pub(crate) calls: CallReceiver,
    pub(crate) service: Arc<ServiceFlags>,
}

pub(crate) fn mailbox(
    shard: ShardIndex,
    limits: AdmissionLimits,
    wakeups: &Wakeups,
) -> (ShardMailbox, ShardReceiver) {
    let (events, events_rx) = mpsc::channel(SHARD_QUEUE_CAPACITY);
    let (calls, calls_rx) = calls(shard, limits, wakeups);
    let service = Arc::<ServiceFlags>::default();
    let receiver =
        ShardReceiver { events: events_rx, calls: calls_rx, service: Arc::clone(&service) };
    (ShardMailbox { events, calls, service }, receiver)
}

/// How many messages may wait for membership.
const MEMBERSHIP_QUEUE_CAPACITY: usize = 4096;
/// The maximum number of client requests per class that membership handles at a time. Excess requests wait
/// outside membership's queue, which bounds how long an operator's change can be delayed.
const MAX_IN_FLIGHT: usize = 16;
/// A lower in-flight limit for plan requests, which are slow in a large cluster.
const MAX_PLANS_IN_FLIGHT: usize = 2;

/// A message from another thread to membership.
#[derive(Debug)]
pub(crate) enum MembershipEvent {
    Input(MembershipInput),
    Saved(SaveId),
    Admin(AdminCall),
    NewBuckets(NewBuckets),
}

/// New buckets that shards have reported to membership. They are coalesced into a single queue entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct NewBuckets(Arc<Mutex<BTreeSet<(BucketName, Generation)>>>);

impl NewBuckets {
    pub(crate) fn take(&self) -> BTreeSet<(BucketName, Generation)> {
        std::mem::take(&mut self.0.lock())
    }
}

/// An admin request queued for membership.
#[derive(Debug)]
pub(crate) struct AdminCall {
    pub(crate) request: AdminRequest,
    /// How long the operator waits.
    pub(crate) timeout: Duration,
    pub(crate) caller: Caller,
}

/// A caller waiting for membership's response.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) reply: oneshot::Sender<AdminResult>,
    /// Held until the request completes, even if the client has disconnected by then.
    permit: Option<OwnedSemaphorePermit>,
}

impl Caller {
    pub(crate) fn is_discardable(&self) -> bool {
        self.permit.is_none() && self.reply.is_closed()
    }
}

/// Limits the requests that users without the `cluster` permission can trigger. Each class has its own limit,
/// so that slow requests don't block fast ones.
#[derive(Clone, Debug)]
struct ClientLimits {
    quick: Arc<Semaphore>,
    plans: Arc<Semaphore>,
    listings: Arc<Semaphore>,
    changes: Arc<Semaphore>,
}

impl ClientLimits {
    fn new() -> Self {
        let [quick, plans, listings, changes] =
            [MAX_IN_FLIGHT, MAX_PLANS_IN_FLIGHT, MAX_IN_FLIGHT, MAX_IN_FLIGHT]
                .map(|max| Arc::new(Semaphore::new(max)));
        Self { quick, plans, listings, changes }
    }

    /// Waits until a request may be queued. Operators' changes need no permit.
    async fn permit(&self, request: &AdminRequest) -> Option<OwnedSemaphorePermit> {
        let class = match request {
            AdminRequest::Stage { .. }
            | AdminRequest::Commit { .. }
            | AdminRequest::CommitReviewed { .. }
            | AdminRequest::GiveUp(_)
            | AdminRequest::Cancel(_)
            | AdminRequest::Discard
            | AdminRequest::Recover
            | AdminRequest::RecoverReviewed(_)
            | AdminRequest::ChangeUser(_)
            | AdminRequest::RemoveUser(_)
            | AdminRequest::ResetAccess
            | AdminRequest::MergeAccess(_) => return None,
            AdminRequest::Status
            | AdminRequest::Bucket(_)
            | AdminRequest::ConfirmNoUsers
            | AdminRequest::EnableTypes => &self.quick,
            AdminRequest::Plan => &self.plans,
            AdminRequest::Buckets => &self.listings,
            _ => &self.changes,
        };
        Arc::clone(class).acquire_owned().await.ok()
    }
}

/// The sending side of membership's bounded queue.
#[derive(Clone, Debug)]
pub(crate) struct MembershipMailbox {
    sender: mpsc::Sender<MembershipEvent>,
    new_buckets: NewBuckets,
    clients: ClientLimits,
}

impl MembershipMailbox {
    pub(crate) fn new() -> (Self, mpsc::Receiver<MembershipEvent>) {
        let (sender, receiver) = mpsc::channel(MEMBERSHIP_QUEUE_CAPACITY);
        (
            Self { sender, new_buckets: NewBuckets::default(), clients: ClientLimits::new() },
            receiver,
        )
    }

    /// Reports a peer that did not respond to a shard in time. Dropped if the queue is full, since the report
    /// will be repeated.
    pub(crate) fn suspect(&self, peer: NodeId) {
        let _ = self.sender.try_send(MembershipEvent::Input(MembershipInput::Suspect(peer)));
    }

    /// Reports a peer that knows a newer ring. Dropped if the queue is full, since the report will be
    /// repeated.
    pub(crate) fn report_newer_ring(&self, peer: NodeId, version: RingVersion) {
        let input = MembershipInput::NewerRing { peer, version };
        let _ = self.sender.try_send(MembershipEvent::Input(input));
    }

    /// Reports a bucket that was created by its first write.
    pub(crate) fn report_new_bucket(&self, bucket: BucketName, generation: Generation) {
        let mut pending = self.new_buckets.0.lock();
        if pending.is_empty() {
            self.deliver(MembershipEvent::NewBuckets(self.new_buckets.clone()));
        }
        pending.insert((bucket, generation));
    }

    /// Reports a shard's progress in a ring change. The shard repeats the report until the change is
    /// complete.
    pub(crate) fn report_move_progress(&self, shard: u8, progress: MoveReport) {
        self.deliver(MembershipEvent::Input(MembershipInput::ShardMoved { shard, progress }));
    }

    pub(crate) fn report_inspection(&self, shard: u8, conversion: u64, is_empty: bool) {
        self.deliver(MembershipEvent::Input(MembershipInput::ShardInspected {
            shard,
            conversion,
            is_empty,
        }));
    }

    /// Reports that a save is on disk. Blocks while the queue is full.
    pub(crate) fn report_saved(&self, id: SaveId) {
        let _ = self.sender.blocking_send(MembershipEvent::Saved(id));
    }

    /// Sends a request once there is capacity, and awaits the result. Returns `None` if membership has
    /// stopped.
    pub(crate) async fn admin(
        &self,
        request: AdminRequest,
        timeout: Duration,
    ) -> Option<AdminResult> {
        let (reply, response) = oneshot::channel();
        let caller = Caller { reply, permit: self.clients.permit(&request).await };
        self.sender
            .send(MembershipEvent::Admin(AdminCall { request, timeout, caller }))
            .await
            .ok()?;
        response.await.ok()
    }

    /// Sends an event that must not be dropped: if the queue is full, a task is spawned to wait for capacity.
    /// Must be called on a shard's thread.
    fn deliver(&self, event: MembershipEvent) {
        if let Err(mpsc::error::TrySendError::Full(event)) = self.sender.try_send(event) {
            let queue = self.sender.clone();
            tokio::spawn(async move {
                let _ = queue.send(event).await;
            });
        }
    }
}

#[cfg(test)]
mod tests;
