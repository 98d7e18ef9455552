//! Output to one client: all answers that are ready leave with one write.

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

use crate::memory::{Memory, Standing, Workspace};

/// Answers are collected until they have this many bytes, or until no more are ready.
const SENT_AT: usize = 64 * 1024;

/// An answer, with the memory and the place among calls that it holds until it is sent.
pub(super) struct Outgoing {
    pub(super) answer: NodeResponse,
    pub(super) _part: Option<Arc<Workspace>>,
    pub(super) _place: Option<OwnedSemaphorePermit>,
}

impl Outgoing {
    /// An answer that holds nothing.
    pub(super) fn of(answer: NodeResponse) -> Self {
        Self { answer, _part: None, _place: None }
    }

    /// Tells the client why the connection ends.
    pub(super) fn closing(ring: RingVersion, taken: u64, text: String) -> Self {
        Self::of(NodeResponse {
            id: 0,
            ring,
            outcome: Err(CallError::Closing { text, last_read_id: taken }),
        })
    }
}

/// The write half of a client's connection.
pub(super) struct Writing {
    stream: OwnedWriteHalf,
    sealer: Sealer,
    /// How long the client may accept nothing.
    patience: Duration,
    standing: Arc<Standing>,
    plain: BytesMut,
    sealed: BytesMut,
}

impl Writing {
    pub(super) fn new(
        stream: OwnedWriteHalf,
        sealer: Sealer,
        (patience, memory): (Duration, &Memory),
    ) -> Self {
        let standing = Standing::known_to(memory);
        let (plain, sealed) = (BytesMut::new(), BytesMut::new());
        Self { stream, sealer, patience, standing, plain, sealed }
    }

    /// Sends answers until no more can come.
    pub(super) async fn run(mut self, mut answers: mpsc::Receiver<Outgoing>) -> io::Result<()> {
        let mut held = Vec::new();
        while let Some(first) = answers.recv().await {
            self.append(&first.answer);
            held.push(first);
            while self.plain.len() < SENT_AT
                && let Ok(next) = answers.try_recv()
            {
                self.append(&next.answer);
                held.push(next);
            }
            self.send().await?;
            held.clear();
        }
        self.stream.shutdown().await
    }

    fn append(&mut self, answer: &NodeResponse) {
        let appended = append_frame(&mut self.plain, |out| proto::encode_response(answer, out));
        if let Err(error) = appended {
            // Only a read can be this large: it has many siblings of the largest size.
            let outcome = Err(RequestError::Damaged(error.to_string()).into());
            let instead = NodeResponse { outcome, ..*answer };
            let _ = append_frame(&mut self.plain, |out| proto::encode_response(&instead, out));
        }
    }

    async fn send(&mut self) -> io::Result<()> {
        self.sealer.seal(&self.plain, &mut self.sealed).map_err(io::Error::other)?;
        self.plain.clear();
        self.write_at_once()?;
        if self.sealed.has_remaining() {
            // From now on the answers wait, and keep their memory.
            self.standing.holds(true);
            self.write_as_it_is_taken().await?;
            self.standing.holds(false);
        }
        // Buffers for a large answer are not kept for the small ones that follow.
        if self.plain.capacity() > 4 * SENT_AT {
            (self.plain, self.sealed) = (BytesMut::new(), BytesMut::new());
        }
        Ok(())
    }

    /// Sends without waiting, which is enough for most answers.
    fn write_at_once(&mut self) -> io::Result<()> {
        match self.stream.try_write(&self.sealed) {
            Ok(written) => self.sealed.advance(written),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn write_as_it_is_taken(&mut self) -> io::Result<()> {
        while self.sealed.has_remaining() {
            let taken = tokio::select! {
                biased;
                taken = timeout(self.patience, self.stream.write_buf(&mut self.sealed)) => taken,
                () = self.standing.is_cut_off() => return Err(io::ErrorKind::OutOfMemory.into()),
            };
            match taken.map_err(|_| io::ErrorKind::TimedOut)?? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                taken => self.standing.moved(taken),
            }
        }
        Ok(())
    }
}
