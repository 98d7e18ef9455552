//! Input from one client: opens records and cuts them into frames, with limits on size, memory and
//! silence.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use stator_wire::frame::FrameReader;
use stator_wire::transport::Opener;
use tokio::io::AsyncReadExt;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::watch;
use tokio::time::timeout;

use super::super::front::Shared;
use crate::freeze::{Arrival, Tracked};
use crate::memory::{Memory, Reservation, Standing};

/// How much is read at a time. Quiet connections get a small buffer, so that they cost little.
const READ_LITTLE: usize = 8 * 1024;
const READ_MUCH: usize = 64 * 1024;
/// Calls up to this size are read without a reservation of memory.
const FREE_BYTES: usize = 16 * 1024;

/// The read half of a client's connection.
pub(super) struct Reading {
    stream: Tracked<OwnedReadHalf>,
    opener: Opener,
    /// Received but not opened yet.
    raw: BytesMut,
    frames: FrameReader,
    memory: Memory,
    /// The memory reserved for the frame that is being read.
    part: Option<Reservation>,
    standing: Arc<Standing>,
    /// How long the rest of a frame may take, and how long the client may be silent between frames.
    head: Duration,
    idle: Duration,
    closing: watch::Receiver<()>,
    read: usize,
}

/// A frame, and the memory reserved for it.
pub(super) struct Heard {
    pub(super) frame: Bytes,
    pub(super) arrival: Arrival,
    pub(super) part: Option<Reservation>,
}

impl Reading {
    /// Continues where the handshake stopped: `raw` was received but not opened, `heard` is open
    /// already.
    pub(super) fn new(
        stream: Tracked<OwnedReadHalf>,
        opener: Opener,
        (raw, heard): (BytesMut, BytesMut),
        front: &Shared,
        closing: watch::Receiver<()>,
    ) -> Self {
        let mut frames = FrameReader::with_max_len(front.longest_frame());
        *frames.input() = heard;
        let (memory, limits) = (front.memory.clone(), front.limits);
        let (part, read, standing) = (None, READ_LITTLE, Standing::known_to(&memory));
        let (head, idle) = (limits.head, limits.idle);
        Self { stream, opener, raw, frames, memory, part, standing, head, idle, closing, read }
    }

    /// The next frame; none if the client has closed the connection or is silent for too long, or if
    /// the node stops.
    pub(super) async fn next(&mut self) -> io::Result<Option<Heard>> {
        loop {
            let frame = self.frames.next_frame().map_err(no_frame)?;
            if let Some(frame) = frame {
                self.standing.holds(false);
                let arrival = self.stream.input().arrival();
                self.stream.input().renew();
                return Ok(Some(Heard { frame, arrival, part: self.part.take() }));
            }
            self.hold_memory().await?;
            if self.read().await? == 0 {
                let left = self.raw.len() + self.frames.pending();
                return if left == 0 { Ok(None) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
            }
            let opened = self.opener.feed(&mut self.raw, self.frames.input());
            opened.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        }
    }

    /// Waits for memory for all of a large frame before the rest of it is read.
    async fn hold_memory(&mut self) -> io::Result<()> {
        let Some(bytes) = self.frames.declared_len() else { return Ok(()) };
        if self.part.is_none() && bytes > FREE_BYTES {
            let part = timeout(self.head, self.memory.wait_for(bytes)).await;
            self.part = Some(part.map_err(|_| io::Error::from(io::ErrorKind::OutOfMemory))?);
            self.standing.holds(true);
        }
        Ok(())
    }

    /// Reads what arrives next; 0 if nothing more will come.
    async fn read(&mut self) -> io::Result<usize> {
        self.raw.reserve(self.read);
        let room = self.raw.capacity() - self.raw.len();
        let begun = self.raw.len() + self.frames.pending() > 0;
        self.stream.input().set_waiting(begun);
        let patience = if begun { self.head } else { self.idle };
        let read = tokio::select! {
            biased;
            _ = self.closing.changed() => return Ok(0),
            read = timeout(patience, self.stream.read_buf(&mut self.raw)) => read,
            () = self.standing.is_cut_off() => return Err(io::ErrorKind::OutOfMemory.into()),
        };
        let Ok(read) = read else { return Ok(0) };
        let read = read?;
        self.standing.moved(read);
        self.read = if read == room { READ_MUCH } else { READ_LITTLE };
        Ok(read)
    }
}

fn no_frame(error: stator_wire::frame::FrameError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
