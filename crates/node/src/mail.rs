//! Messages between the threads of a node. All queues are bounded.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpStream;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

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
use crate::lock::lock;

/// How many events from other threads may wait for a shard.
const EVENTS: usize = 1024;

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

/// A connection on its way from the thread that greeted the peer to the thread that reads it.
#[derive(Debug)]
pub(crate) struct AcceptedStream {
    pub(crate) from: NodeId,
    /// The lane's number, which is the peer's number of its own shard.
    pub(crate) lane: u8,
    /// The socket, not yet registered with a runtime.
    pub(crate) stream: TcpStream,
    /// Decrypts the stream and cuts it into frames.
    pub(crate) decoder: Decoder,
}

/// How other threads reach a shard. Both queues are bounded.
#[derive(Clone, Debug)]
pub(crate) struct ShardMailbox {
    /// Senders wait for room; the shard empties the queue every turn.
    pub(crate) events: mpsc::Sender<ShardEvent>,
    /// If this queue is full, the shard is overloaded.
    pub(crate) calls: Arc<Calls>,
    /// Whether the shard has ever been able to carry out requests with default settings.
    pub(crate) has_served: Arc<AtomicBool>,
}

impl ShardMailbox {
    /// Queues a query at once, so that several shards can work on theirs together. The result is `None` if the queue is
    /// full, or if the shard has not answered within the query's timeout, which begins now.
    pub(crate) fn ask(&self, query: Query) -> impl Future<Output = Option<QueryResponse>> + use<> {
        let (reply, answer) = oneshot::channel();
        let answer = timeout(query.timeout(), answer);
        // A full queue drops `reply`, which ends the wait.
        let _ = self.events.try_send(ShardEvent::Query { query: Box::new(query), reply });
        async { answer.await.ok()?.ok() }
    }
}

pub(crate) struct ShardMail {
    pub(crate) events: mpsc::Receiver<ShardEvent>,
    pub(crate) calls: CallReceiver,
    pub(crate) has_served: Arc<AtomicBool>,
}

pub(crate) fn mailbox(max_calls: usize) -> (ShardMailbox, ShardMail) {
    let (events, events_in) = mpsc::channel(EVENTS);
    let (calls, calls_in) = calls(max_calls.max(1));
    let has_served = Arc::new(AtomicBool::new(false));
    let mail =
        ShardMail { events: events_in, calls: calls_in, has_served: Arc::clone(&has_served) };
    (ShardMailbox { events, calls, has_served }, mail)
}

/// How many messages may wait for membership.
const MAIL: usize = 4096;
/// How many clients' requests of one class membership has at a time. The others wait outside its queue, so an operator's
/// change is never behind more than these.
const MAX_IN_FLIGHT: usize = 16;
/// The same for plans, which take long in a large cluster.
const MAX_PLANS_IN_FLIGHT: usize = 2;

/// A message from another thread to membership.
#[derive(Debug)]
pub(crate) enum MembershipMail {
    Input(MembershipInput),
    Saved(SaveId),
    Admin(AdminCall),
    NewBuckets(NewBuckets),
}

/// Buckets that shards have reported and membership has not taken yet. However many they are, they take one place in its
/// queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct NewBuckets(Arc<Mutex<BTreeSet<(BucketName, Generation)>>>);

impl NewBuckets {
    pub(crate) fn take(&self) -> BTreeSet<(BucketName, Generation)> {
        std::mem::take(&mut lock(&self.0))
    }
}

/// An operator's request on its way to membership.
#[derive(Debug)]
pub(crate) struct AdminCall {
    pub(crate) request: AdminRequest,
    /// How long the operator waits.
    pub(crate) timeout: Duration,
    pub(crate) caller: Caller,
}

/// Somebody who waits for membership's reply.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) reply: oneshot::Sender<AdminResult>,
    /// Counts a client's request until it is answered, even if the client has gone by then.
    permit: Option<OwnedSemaphorePermit>,
}

impl Caller {
    pub(crate) fn can_be_forgotten(&self) -> bool {
        self.permit.is_none() && self.reply.is_closed()
    }
}

/// Limits the requests that users without the right `cluster` can cause. Each class has its own limit, so that slow
/// requests don't hold up quick ones.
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
            | AdminRequest::Discard
            | AdminRequest::Recover
            | AdminRequest::ChangeUser(_)
            | AdminRequest::RemoveUser(_)
            | AdminRequest::ResetAccess
            | AdminRequest::MergeAccess(_) => return None,
            AdminRequest::Status | AdminRequest::Bucket(_) | AdminRequest::EnableTypes => {
                &self.quick
            }
            AdminRequest::Plan => &self.plans,
            AdminRequest::Buckets => &self.listings,
            _ => &self.changes,
        };
        Arc::clone(class).acquire_owned().await.ok()
    }
}

/// How other threads reach membership. The queue is bounded.
#[derive(Clone, Debug)]
pub(crate) struct MembershipMailbox {
    mail: mpsc::Sender<MembershipMail>,
    new_buckets: NewBuckets,
    clients: ClientLimits,
}

impl MembershipMailbox {
    pub(crate) fn new() -> (Self, mpsc::Receiver<MembershipMail>) {
        let (mail, inbox) = mpsc::channel(MAIL);
        (Self { mail, new_buckets: NewBuckets::default(), clients: ClientLimits::new() }, inbox)
    }

    /// Reports a peer that did not answer a shard in time. Dropped if membership is busy, since it is
    /// reported again.
    pub(crate) fn suspect(&self, peer: NodeId) {
        let _ = self.mail.try_send(MembershipMail::Input(MembershipInput::Suspect(peer)));
    }

    /// Reports a peer that knows a newer ring. Dropped if membership is busy, since it is reported
    /// again.
    pub(crate) fn newer_ring(&self, at: NodeId, version: RingVersion) {
        let input = MembershipInput::NewerRing { peer: at, version };
        let _ = self.mail.try_send(MembershipMail::Input(input));
    }

    /// Reports a bucket that was created by its first write.
    pub(crate) fn bucket_created(&self, bucket: (BucketName, Generation)) {
        let mut waiting = lock(&self.new_buckets.0);
        if waiting.is_empty() {
            self.deliver(MembershipMail::NewBuckets(self.new_buckets.clone()));
        }
        waiting.insert(bucket);
    }

    /// Reports a shard's progress with a change of the ring. The shard repeats this until the change is
    /// over.
    pub(crate) fn shard_moved(&self, shard: u8, progress: MoveReport) {
        self.deliver(MembershipMail::Input(MembershipInput::ShardMoved { shard, progress }));
    }

    pub(crate) fn shard_inspected(&self, shard: u8, conversion: u64, is_empty: bool) {
        self.deliver(MembershipMail::Input(MembershipInput::ShardInspected {
            shard,
            conversion,
            is_empty,
        }));
    }

    /// Reports that a save is on disk. Waits for room.
    pub(crate) fn saved(&self, id: SaveId) {
        let _ = self.mail.blocking_send(MembershipMail::Saved(id));
    }

    /// Passes on a request when there is room, and waits for the reply; none if membership has ended.
    pub(crate) async fn admin(
        &self,
        request: AdminRequest,
        timeout: Duration,
    ) -> Option<AdminResult> {
        let (reply, answer) = oneshot::channel();
        let caller = Caller { reply, permit: self.clients.permit(&request).await };
        self.mail.send(MembershipMail::Admin(AdminCall { request, timeout, caller })).await.ok()?;
        answer.await.ok()
    }

    /// For reports that are not repeated: if the queue is full, a task waits for room. Must be called on
    /// a shard's thread.
    fn deliver(&self, mail: MembershipMail) {
        if let Err(mpsc::error::TrySendError::Full(mail)) = self.mail.try_send(mail) {
            let queue = self.mail.clone();
            tokio::spawn(async move {
                let _ = queue.send(mail).await;
            });
        }
    }
}

#[cfg(test)]
mod tests;
