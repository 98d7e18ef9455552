//! The sending end of a link. Frames queue up during a turn, are encrypted together and leave in one
//! write. Large messages leave in pieces as the socket takes them; frames queued in the meantime
//! overtake the remaining pieces. Between pieces, the thread serves its other connections.
//!
//! Invariant: a frame is either refused at once and completely, or queued on a live connection. If the
//! connection breaks, queued frames may or may not have arrived, and are never sent again.

use std::io;
use std::sync::{Arc, Mutex};

use bytes::{Buf, BytesMut};
use stator_wire::frame::FrameError;
use stator_wire::frame::queue::{FrameQueue, MAX_UNCHUNKED_LEN, clear};
use stator_wire::hello::{Lane, supports_chunking};
use stator_wire::proto::ShardEncoder;
use stator_wire::transport::Sealer;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::yield_now;

use crate::lock::lock;
use crate::me::Me;

/// With this many bytes queued for one peer by all shards, further messages are refused. What counts is only
/// what is queued already, so that a message of any size passes.
const QUEUE_LIMIT: usize = 64 * 1024 * 1024;

/// The same for pub/sub, whose messages are copied for every peer.
const PUBSUB_QUEUE_LIMIT: usize = 16 * 1024 * 1024;

/// After this many bytes the thread does other work first. A fast socket takes all that is queued, which
/// would hold up a shard, and the clients that it serves, for as long as that takes to encrypt.
const AT_ONCE: usize = MAX_UNCHUNKED_LEN;

/// Why a message was not queued. Nothing of it has left the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotQueued {
    NotConnected,
    /// The peer does not keep up.
    Full,
    /// The message does not fit into a frame.
    TooLong,
}

/// The queue of one shard to one peer, shared by the sender and the task that maintains the connection.
#[derive(Debug)]
pub(crate) struct Outbound {
    connection: Mutex<Option<Connection>>,
    /// Notified when a turn has not written everything.
    unfinished: Notify,
    /// This queue's share of [`QUEUE_LIMIT`].
    limit: usize,
    /// Whether large messages go whole, so that none is overtaken.
    keeps_order: bool,
}

#[derive(Debug)]
struct Connection {
    stream: Arc<TcpStream>,
    encoder: ShardEncoder,
    sealer: Sealer,
    /// Frames not yet encrypted.
    queue: FrameQueue,
    /// Encrypted records that the socket has not taken yet.
    sealed: BytesMut,
    /// Why the connection is unusable; its task has yet to notice.
    broken: Option<io::Error>,
}

impl Outbound {
    pub(super) fn new(me: &Me, lane: Lane) -> Self {
        let keeps_order = lane == Lane::Bulk;
        let limit = if keeps_order { PUBSUB_QUEUE_LIMIT } else { me.share_of(QUEUE_LIMIT) };
        Self { connection: Mutex::default(), unfinished: Notify::new(), limit, keeps_order }
    }

    /// Queues a message by calling `push`, and returns how many bytes that has added.
    pub(crate) fn push(
        &self,
        push: impl FnOnce(&mut FrameQueue, &mut ShardEncoder) -> Result<(), FrameError>,
    ) -> Result<usize, NotQueued> {
        let mut connection = lock(&self.connection);
        let Some(connection) = connection.as_mut().filter(|it| it.broken.is_none()) else {
            return Err(NotQueued::NotConnected);
        };
        let before = connection.queue.len();
        if before + connection.sealed.len() >= self.limit {
            return Err(NotQueued::Full);
        }
        push(&mut connection.queue, &mut connection.encoder).map_err(|_| NotQueued::TooLong)?;
        Ok(connection.queue.len() - before)
    }

    /// Encrypts the queued frames and writes as much as the socket takes at once, up to [`AT_ONCE`].
    /// [`Self::drive`] writes the rest. Never waits.
    pub(crate) fn flush(&self) {
        let mut connection = lock(&self.connection);
        let Some(connection) = connection.as_mut() else { return };
        // If earlier bytes still wait for the socket, `drive` is waiting for it already.
        if connection.queue.is_empty() || !connection.sealed.is_empty() {
            return;
        }
        connection.write();
        if connection.has_more() || connection.broken.is_some() {
            self.unfinished.notify_one();
        }
    }

    /// Starts to use a new connection, and sends the empty record that proves to the peer that this side
    /// is live, as the handshake requires.
    pub(super) fn connect(&self, stream: Arc<TcpStream>, mut sealer: Sealer, protocol: u32) {
        let mut sealed = BytesMut::new();
        let proof = sealer.seal(&[], &mut sealed);
        let broken = proof.err().map(io::Error::other);
        let queue = FrameQueue::new(supports_chunking(protocol) && !self.keeps_order);
        let encoder = ShardEncoder::new(protocol);
        let mut connection = Connection { stream, encoder, sealer, queue, sealed, broken };
        connection.write();
        *lock(&self.connection) = Some(connection);
        self.unfinished.notify_one();
    }

    /// Drops the connection and everything queued.
    pub(super) fn disconnect(&self) {
        lock(&self.connection).take();
    }

    pub(super) fn is_connected(&self) -> bool {
        lock(&self.connection).is_some()
    }

    /// Writes what turns have left, until the connection fails.
    pub(super) async fn drive(&self, stream: &TcpStream) -> io::Error {
        loop {
            self.unfinished.notified().await;
            while self.has_more() {
                if let Err(error) = stream.writable().await {
                    return error;
                }
                self.write();
                yield_now().await;
            }
            if let Some(error) = self.take_error() {
                return error;
            }
        }
    }

    fn has_more(&self) -> bool {
        lock(&self.connection).as_ref().is_some_and(Connection::has_more)
    }

    fn write(&self) {
        if let Some(connection) = lock(&self.connection).as_mut() {
            connection.write();
        }
    }

    fn take_error(&self) -> Option<io::Error> {
        let mut connection = lock(&self.connection);
        let broken = connection.as_mut()?.broken.as_mut()?;
        let kind = broken.kind();
        Some(std::mem::replace(broken, kind.into()))
    }
}

impl Connection {
    /// Whether anything waits that can still be sent.
    fn has_more(&self) -> bool {
        self.broken.is_none() && !(self.sealed.is_empty() && self.queue.is_empty())
    }

    /// Encrypts and writes until the queue is empty, the socket takes no more, or [`AT_ONCE`] is reached.
    fn write(&mut self) {
        let mut at_once = 0;
        while self.broken.is_none() && at_once < AT_ONCE {
            if self.sealed.is_empty() {
                clear(&mut self.sealed);
                if self.queue.is_empty() {
                    return;
                }
                if let Err(error) = self.queue.seal_next(&mut self.sealer, &mut self.sealed) {
                    self.broken = Some(io::Error::other(error));
                    return;
                }
            }
            match self.stream.try_write(&self.sealed) {
                Ok(0) => self.broken = Some(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.sealed.advance(written);
                    at_once += written;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => self.broken = Some(error),
            }
        }
    }
}
