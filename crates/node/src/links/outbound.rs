//! The sending end of a link. Frames queued during a loop iteration are encrypted together and sent in one
//! write. Large messages are sent in chunks as the socket accepts them, and newer frames overtake the
//! remaining chunks. Between chunks, the thread serves its other connections.
//!
//! Invariant: a frame is either refused immediately, with no part of it sent, or queued on a live connection.
//! A full queue still takes responses, since their senders can't do without them.
//! If the connection breaks, queued frames may or may not have arrived, and are never resent.

use std::io;
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use socket2::SockRef;
use stator_wire::frame::queue::{ChunkProgress, FrameQueue, MAX_UNCHUNKED_LEN, clear};
use stator_wire::frame::{FrameError, max_message_len};
use stator_wire::hello::Lane;
use stator_wire::proto::ShardEncoder;
use stator_wire::transport::Sealer;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::yield_now;

use super::distant;
use crate::me::Me;
use crate::turns::Chunks;

/// The limit on bytes queued for one peer, divided among the shards. Only bytes that are already queued
/// count, so that a message of any size can be sent.
const QUEUE_LIMIT: usize = 64 * 1024 * 1024;

/// How far responses may exceed the limit. Reads are deferred at the limit, so a queue grows this far only if
/// the peer has stopped reading. The connection is then closed.
const MAX_EXCESS_BYTES: usize = 256 * 1024 * 1024;

/// The queue limit for pub/sub, whose messages are copied for every peer.
const PUBSUB_QUEUE_LIMIT: usize = 16 * 1024 * 1024;

/// The thread yields after writing this many bytes. Otherwise a fast socket would accept the whole queue, and
/// encrypting it would stall the shard and its clients.
const MAX_BYTES_PER_WRITE: usize = MAX_UNCHUNKED_LEN;

/// Why a message was not queued. No part of it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendError {
    NotConnected,
    /// The queue is full, because the peer is too slow.
    Full,
    /// The message exceeds the connection's size limit.
    TooLong,
}

/// What a full queue does with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WhenFull {
    Refuse,
    Accept,
}

/// One shard's send queue for one peer, shared by the sender and the task that maintains the connection.
#[derive(Debug)]
pub(crate) struct Outbound {
    connection: Mutex<Option<Connection>>,
    /// Notified when a flush leaves data unwritten.
    write_pending: Notify,
    /// Notified when the connection is given up, which must also end a wait for the socket.
    broke: Notify,
    /// Notified when a large message for another region is queued.
    large_queued: Notify,
    /// This queue's share of [`QUEUE_LIMIT`].
    limit: usize,
    /// Disables chunking, so that no message is overtaken.
    keeps_order: bool,
    /// Whether the peer is in another region.
    is_distant: AtomicBool,
}

#[derive(Debug)]
struct Connection {
    stream: Arc<TcpStream>,
    encoder: ShardEncoder,
    sealer: Sealer,
    /// Frames not yet encrypted.
    queue: FrameQueue,
    /// Encrypted records not yet written to the socket.
    sealed: BytesMut,
    is_distant: bool,
    /// A fatal error that the connection's task has not handled yet.
    broken: Option<io::Error>,
}

impl Outbound {
    pub(super) fn new(me: &Me, lane: Lane) -> Self {
        let keeps_order = lane == Lane::Bulk;
        let limit = if keeps_order { PUBSUB_QUEUE_LIMIT } else { me.per_shard_limit(QUEUE_LIMIT) };
        Self {
            connection: Mutex::default(),
            write_pending: Notify::new(),
            broke: Notify::new(),
            large_queued: Notify::new(),
            limit,
            keeps_order,
            is_distant: AtomicBool::new(false),
        }
    }

    /// Tunes this connection and later ones for a link between regions.
    pub(super) fn set_distant(&self) {
        self.is_distant.store(true, Ordering::Relaxed);
        if let Some(connection) = self.connection.lock().as_mut() {
            connection.set_distant();
        }
    }

    /// Queues a message by calling `push`, and returns the number of bytes added.
    pub(crate) fn push(
        &self,
        when_full: WhenFull,
        push: impl FnOnce(&mut FrameQueue, &mut ShardEncoder) -> Result<(), FrameError>,
    ) -> Result<usize, SendError> {
        let mut connection = self.connection.lock();
        let Some(connection) = connection.as_mut().filter(|connection| connection.broken.is_none())
        else {
            return Err(SendError::NotConnected);
        };
        let old_len = connection.queue.len();
        if let Some(excess) = connection.queued_bytes().checked_sub(self.limit) {
            if when_full == WhenFull::Refuse {
                return Err(SendError::Full);
            }
            if excess > MAX_EXCESS_BYTES {
                connection.broken = Some(io::Error::other("the peer has stopped reading"));
                self.broke.notify_one();
                return Err(SendError::Full);
            }
        }
        push(&mut connection.queue, &mut connection.encoder).map_err(|_| SendError::TooLong)?;
        if connection.is_distant && connection.queue.chunk_progress().is_some() {
            self.large_queued.notify_one();
        }
        Ok(connection.queue.len() - old_len)
    }

    /// Encrypts and writes queued frames without blocking, up to [`MAX_BYTES_PER_WRITE`]. [`Self::drive`]
    /// writes the rest.
    pub(crate) fn flush(&self) {
        let mut connection = self.connection.lock();
        let Some(connection) = connection.as_mut() else { return };
        // If earlier bytes are still unwritten, `drive` is already waiting for the socket.
        if !connection.queue.is_ready() || !connection.sealed.is_empty() {
            return;
        }
        connection.write();
        if connection.has_more() || connection.broken.is_some() {
            self.write_pending.notify_one();
        }
    }

    /// Attaches a new connection, and completes the handshake by sending an empty record as proof of
    /// liveness.
    pub(super) fn connect(&self, stream: Arc<TcpStream>, mut sealer: Sealer, protocol: u32) {
        let mut sealed = BytesMut::new();
        let proof = sealer.seal(&[], &mut sealed);
        let broken = proof.err().map(io::Error::other);
        let queue = FrameQueue::new(!self.keeps_order).with_max_len(max_message_len(protocol));
        let encoder = ShardEncoder::default();
        let mut connection =
            Connection { stream, encoder, sealer, queue, sealed, is_distant: false, broken };
        if self.is_distant.load(Ordering::Relaxed) {
            connection.set_distant();
        }
        connection.write();
        *self.connection.lock() = Some(connection);
        self.write_pending.notify_one();
    }

    /// Drops the connection and everything queued.
    pub(super) fn disconnect(&self) {
        self.connection.lock().take();
    }

    /// Detaches the connection. The future sends the rest of the queue, and waits until the peer has read it.
    pub(super) fn close(&self) -> impl Future<Output = ()> + use<> {
        let connection = self.connection.lock().take();
        async move {
            let Some(mut connection) = connection else { return };
            while connection.has_more() && connection.stream.writable().await.is_ok() {
                connection.write();
            }
            if SockRef::from(&*connection.stream).shutdown(Shutdown::Write).is_ok() {
                wait_for_close(&connection.stream).await;
            }
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.connection
            .lock()
            .as_ref()
            .is_some_and(|connection| connection.queued_bytes() >= self.limit)
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.lock().is_some()
    }

    /// Writes the data that flushes have left behind, until the connection fails.
    pub(super) async fn drive(&self, stream: &TcpStream) -> io::Error {
        loop {
            self.write_pending.notified().await;
            while self.has_more() {
                tokio::select! {
                    biased;
                    writable = stream.writable() => if let Err(error) = writable { return error },
                    () = self.broke.notified() => {}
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
        self.connection.lock().as_ref().is_some_and(Connection::has_more)
    }

    fn write(&self) {
        if let Some(connection) = self.connection.lock().as_mut() {
            connection.write();
        }
    }

    fn take_error(&self) -> Option<io::Error> {
        let mut connection = self.connection.lock();
        let broken = connection.as_mut()?.broken.as_mut()?;
        let kind = broken.kind();
        Some(std::mem::replace(broken, kind.into()))
    }
}

impl Chunks for Outbound {
    async fn queued(&self) {
        self.large_queued.notified().await;
    }

    fn progress(&self) -> Option<ChunkProgress> {
        self.connection.lock().as_ref()?.queue.chunk_progress()
    }

    fn pause(&self, is_paused: bool) {
        if let Some(connection) = self.connection.lock().as_mut() {
            connection.queue.pause_chunks(is_paused);
            self.write_pending.notify_one();
        }
    }
}

impl Connection {
    fn set_distant(&mut self) {
        if !std::mem::replace(&mut self.is_distant, true) {
            self.queue.use_small_chunks();
            distant::limit_unsent_bytes(&self.stream);
        }
    }

    fn queued_bytes(&self) -> usize {
        self.queue.len() + self.sealed.len()
    }

    /// Whether the connection is usable and has unsent data.
    fn has_more(&self) -> bool {
        self.broken.is_none() && (!self.sealed.is_empty() || self.queue.is_ready())
    }

    /// Encrypts and writes until the queue is empty, the socket would block, or [`MAX_BYTES_PER_WRITE`] is
    /// reached.
    fn write(&mut self) {
        let mut total_written = 0;
        while self.broken.is_none() && total_written < MAX_BYTES_PER_WRITE {
            if self.sealed.is_empty() {
                clear(&mut self.sealed);
                if !self.queue.is_ready() {
                    return;
                }
                if let Err(error) = self.queue.seal_next(&mut self.sealer, &mut self.sealed) {
                    self.broken = Some(io::Error::other(error));
                    return;
                }
            }
            let result = if self.is_distant {
                distant::try_write(&self.stream, &self.sealed)
            } else {
                self.stream.try_write(&self.sealed)
            };
            match result {
                Ok(0) => self.broken = Some(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.sealed.advance(written);
                    total_written += written;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => self.broken = Some(error),
            }
        }
    }
}

/// Waits until the peer closes the connection, and returns the reason. The connection is one-way, so
/// receiving data also ends it.
pub(super) async fn wait_for_close(stream: &TcpStream) -> String {
    loop {
        if let Err(error) = stream.readable().await {
            return error.to_string();
        }
        let mut byte = [0];
        match stream.try_read(&mut byte) {
            Ok(0) => return "closed by the peer".to_owned(),
            Ok(_) => return "the peer sent data on a one-way connection".to_owned(),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            Err(error) => return error.to_string(),
        }
    }
}
