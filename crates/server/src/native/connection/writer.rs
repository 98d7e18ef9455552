//! Writes responses to a client, coalescing those that are ready into one write.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use stator_core::protocol::request::RequestError;
use stator_core::ring::RingVersion;
use stator_wire::client::{CallError, NodeResponse};
use stator_wire::frame::append_frame;
use stator_wire::proto;
use stator_wire::transport::Sealer;
use tokio::io::AsyncWriteExt;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::timeout;

use crate::memory::{Memory, StallTracker, Workspace};

/// Responses are coalesced up to this size.
const FLUSH_BYTES: usize = 64 * 1024;

/// A response, with the memory and the call permit that it holds until it is sent.
pub(super) struct Outgoing {
    pub(super) response: NodeResponse,
    pub(super) _workspace: Option<Arc<Workspace>>,
    pub(super) _permit: Option<OwnedSemaphorePermit>,
}

impl Outgoing {
    /// Wraps a response that holds no resources.
    pub(super) fn new(response: NodeResponse) -> Self {
        Self { response, _workspace: None, _permit: None }
    }

    /// The final message, with the reason for closing the connection.
    pub(super) fn closing(ring: RingVersion, last_id: u64, text: String) -> Self {
        Self::new(NodeResponse {
            id: 0,
            ring,
            outcome: Err(CallError::Closing { text, last_read_id: last_id }),
        })
    }
}

/// The write half of a client's connection.
pub(super) struct Writer {
    stream: OwnedWriteHalf,
    sealer: Sealer,
    /// How long the client may stop reading.
    write_timeout: Duration,
    stall_tracker: Arc<StallTracker>,
    plain: BytesMut,
    sealed: BytesMut,
}

impl Writer {
    pub(super) fn new(
        stream: OwnedWriteHalf,
        sealer: Sealer,
        write_timeout: Duration,
        memory: &Memory,
    ) -> Self {
        let stall_tracker = StallTracker::register(memory);
        let (plain, sealed) = (BytesMut::new(), BytesMut::new());
        Self { stream, sealer, write_timeout, stall_tracker, plain, sealed }
    }

    /// Sends responses until the channel closes.
    pub(super) async fn run(mut self, mut responses: mpsc::Receiver<Outgoing>) -> io::Result<()> {
        let mut batch = Vec::new();
        while let Some(first) = responses.recv().await {
            self.append(&first.response);
            batch.push(first);
            while self.plain.len() < FLUSH_BYTES
                && let Ok(next) = responses.try_recv()
            {
                self.append(&next.response);
                batch.push(next);
            }
            self.send().await?;
            batch.clear();
        }
        self.stream.shutdown().await
    }

    fn append(&mut self, response: &NodeResponse) {
        let result = append_frame(&mut self.plain, |out| proto::encode_response(response, out));
        if let Err(error) = result {
            // Only a get with many maximum-size siblings can exceed the frame size limit.
            let outcome = Err(RequestError::Damaged(error.to_string()).into());
            let fallback = NodeResponse { outcome, ..*response };
            let _ = append_frame(&mut self.plain, |out| proto::encode_response(&fallback, out));
        }
    }

    async fn send(&mut self) -> io::Result<()> {
        self.sealer.seal(&self.plain, &mut self.sealed).map_err(io::Error::other)?;
        self.plain.clear();
        self.try_write()?;
        if self.sealed.has_remaining() {
            // The client is slow, so these responses keep holding their memory.
            self.stall_tracker.set_holding(true);
            self.write_remaining().await?;
            self.stall_tracker.set_holding(false);
        }
        // Release buffers that grew for a large response.
        if self.plain.capacity() > 4 * FLUSH_BYTES {
            (self.plain, self.sealed) = (BytesMut::new(), BytesMut::new());
        }
        Ok(())
    }

    /// Writes without blocking, which is enough for most responses.
    fn try_write(&mut self) -> io::Result<()> {
        match self.stream.try_write(&self.sealed) {
            Ok(written) => self.sealed.advance(written),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn write_remaining(&mut self) -> io::Result<()> {
        while self.sealed.has_remaining() {
            let written = tokio::select! {
                biased;
                written = timeout(self.write_timeout, self.stream.write_buf(&mut self.sealed)) => written,
                () = self.stall_tracker.evicted() => return Err(io::ErrorKind::OutOfMemory.into()),
            };
            match written.map_err(|_| io::ErrorKind::TimedOut)?? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => self.stall_tracker.record(written),
            }
        }
        Ok(())
    }
}
