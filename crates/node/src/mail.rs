//! Messages between the threads of a node. All queues are bounded.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use stator_core::identity::NodeId;
use stator_core::membership::admin::{AdminReply, AdminRequest};
use stator_core::membership::effect::{MembershipInput, SaveId};
use stator_core::object::BucketName;
use stator_core::protocol::effect::Input;
use stator_core::protocol::query::{Answer, Query};
use stator_core::protocol::request::{ClientReply, Operation};
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::MoveReport;
use stator_core::time::{Deadline, Instant};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::timeout;

use crate::links::Decoder;
use crate::span::Traced;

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
        reply: oneshot::Sender<Answer>,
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
    /// Counts the connection towards the node's limit.
    pub(crate) permit: OwnedSemaphorePermit,
}

/// A client's request on its way to a shard.
#[derive(Debug)]
pub(crate) struct ClientCall {
    pub(crate) operation: Operation,
    /// When the client stops waiting.
    pub(crate) deadline: Deadline,
    pub(crate) reply: oneshot::Sender<(ClientReply, Stages)>,
}

/// When a request reached each stage inside the shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stages {
    /// When the shard took the request.
    pub(crate) taken: Instant,
    pub(crate) answered: Instant,
    /// The root of the request's trace, if it is traced.
    pub(crate) trace: Option<Traced>,
}

/// How other threads reach a shard. Both queues are bounded.
#[derive(Clone, Debug)]
pub(crate) struct ShardMailbox {
    /// Senders wait for room; the shard empties the queue every turn.
    pub(crate) events: mpsc::Sender<ShardEvent>,
    /// If this queue is full, the shard is overloaded.
    pub(crate) calls: mpsc::Sender<ClientCall>,
    /// Whether the shard has ever been able to carry out requests with default settings.
    pub(crate) has_served: Arc<AtomicBool>,
}

impl ShardMailbox {
    /// Queues a query at once, so that several shards can work on theirs together. The result is `None` if the queue is
    /// full, or if the shard has not answered within the query's timeout, which begins now.
    pub(crate) fn ask(&self, query: Query) -> impl Future<Output = Option<Answer>> + use<> {
        let (reply, answer) = oneshot::channel();
        let answer = timeout(query.timeout(), answer);
        // A full queue drops `reply`, which ends the wait.
        let _ = self.events.try_send(ShardEvent::Query { query: Box::new(query), reply });
        async { answer.await.ok()?.ok() }
    }
}

pub(crate) struct ShardMail {
    pub(crate) events: mpsc::Receiver<ShardEvent>,
    pub(crate) calls: mpsc::Receiver<ClientCall>,
    pub(crate) has_served: Arc<AtomicBool>,
}

pub(crate) fn mailbox(calls: usize) -> (ShardMailbox, ShardMail) {
    let (events, events_in) = mpsc::channel(EVENTS);
    let (calls, calls_in) = mpsc::channel(calls.max(1));
    let has_served = Arc::new(AtomicBool::new(false));
    let mail =
        ShardMail { events: events_in, calls: calls_in, has_served: Arc::clone(&has_served) };
    (ShardMailbox { events, calls, has_served }, mail)
}

/// How many messages may wait for membership.
const MAIL: usize = 4096;

/// A message from another thread to membership.
#[derive(Debug)]
pub(crate) enum MembershipMail {
    Input(MembershipInput),
    Saved(SaveId),
    Admin(AdminCall),
}

/// An operator's request on its way to membership.
#[derive(Debug)]
pub(crate) struct AdminCall {
    pub(crate) request: AdminRequest,
    /// How long the operator waits.
    pub(crate) timeout: Duration,
    pub(crate) reply: oneshot::Sender<AdminReply>,
}

/// How other threads reach membership. The queue is bounded.
#[derive(Clone, Debug)]
pub(crate) struct MembershipMailbox {
    mail: mpsc::Sender<MembershipMail>,
}

impl MembershipMailbox {
    pub(crate) fn new() -> (Self, mpsc::Receiver<MembershipMail>) {
        let (mail, inbox) = mpsc::channel(MAIL);
        (Self { mail }, inbox)
    }

    /// Reports a peer that did not answer a shard in time. Dropped if membership is busy, since it is
    /// reported again.
    pub(crate) fn suspect(&self, peer: NodeId) {
        let _ = self.mail.try_send(MembershipMail::Input(MembershipInput::Suspect(peer)));
    }

    /// Reports a peer that knows a newer ring. Dropped if membership is busy, since it is reported
    /// again.
    pub(crate) fn newer_ring(&self, at: NodeId, version: RingVersion) {
        let input = MembershipInput::NewerRing { at, version };
        let _ = self.mail.try_send(MembershipMail::Input(input));
    }

    /// Reports a bucket that was created by its first write.
    pub(crate) fn bucket_made(&self, bucket: BucketName) {
        self.deliver(MembershipInput::BucketCreated(bucket));
    }

    /// Reports a shard's progress with a change of the ring. The shard repeats this until the change is
    /// over.
    pub(crate) fn shard_moved(&self, shard: u8, progress: MoveReport) {
        self.deliver(MembershipInput::ShardMoved { shard, progress });
    }

    /// Reports that a save is on disk. Waits for room.
    pub(crate) fn saved(&self, id: SaveId) {
        let _ = self.mail.blocking_send(MembershipMail::Saved(id));
    }

    /// Passes on an operator's request; false if membership has ended. Waits for room.
    pub(crate) async fn admin(&self, call: AdminCall) -> bool {
        self.mail.send(MembershipMail::Admin(call)).await.is_ok()
    }

    /// For reports that are not repeated: if the queue is full, a task waits for room. Must be called on
    /// a shard's thread.
    fn deliver(&self, input: MembershipInput) {
        if let Err(mpsc::error::TrySendError::Full(mail)) =
            self.mail.try_send(MembershipMail::Input(input))
        {
            let queue = self.mail.clone();
            tokio::spawn(async move {
                let _ = queue.send(mail).await;
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::me::tests::key;

    /// On a runtime like a shard's.
    #[tokio::test]
    async fn a_report_that_is_not_repeated_waits_for_room() {
        let (mailbox, mut mail) = MembershipMailbox::new();
        for _ in 0..MAIL {
            mailbox.suspect(NodeId::new(2));
        }
        mailbox.bucket_made(key("cart").bucket().clone());
        drop(mailbox);
        for _ in 0..MAIL {
            mail.recv().await.expect("a suspicion");
        }
        let last = mail.recv().await;
        assert!(matches!(last, Some(MembershipMail::Input(MembershipInput::BucketCreated(_)))));
    }
}
