//! Decrypts a client's input and splits it into frames, with size, memory and time limits.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use stator_db::input::Reading;
use stator_wire::frame::FrameReader;
use stator_wire::transport::Opener;
use tokio::io::AsyncReadExt;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::watch;
use tokio::time::timeout;

use super::super::api_state::SharedApi;
use crate::backend::DEFAULT_TIMEOUT;
use crate::input::{Arrival, Queue, TrackedSocket};
use crate::memory::{Memory, Reservation, StallTracker};

/// The read size for quiet connections, kept small to save memory.
const SMALL_READ_SIZE: usize = 8 * 1024;
/// The read size for busy connections.
const LARGE_READ_SIZE: usize = 64 * 1024;
/// Calls up to this size are read without reserving memory.
const MAX_UNRESERVED_BYTES: usize = 16 * 1024;

/// The read half of a client's connection.
pub(super) struct Reader {
    stream: TrackedSocket<OwnedReadHalf>,
    opener: Opener,
    /// Received bytes that are not decrypted yet.
    raw: BytesMut,
    frames: FrameReader,
    memory: Memory,
    /// The memory reserved for the frame that is being read.
    reservation: Option<Reservation>,
    stall_tracker: Arc<StallTracker>,
    /// The read timeout in the middle of a frame.
    frame_timeout: Duration,
    /// The read timeout between frames.
    idle_timeout: Duration,
    closing: watch::Receiver<()>,
    read_size: usize,
}

/// A frame, and the memory reserved for it.
pub(super) struct IncomingFrame {
    pub(super) frame: Bytes,
    pub(super) arrival: Arrival,
    pub(super) reservation: Option<Reservation>,
}

impl Reader {
    /// Takes over the handshake's leftover input: `raw` is still encrypted, and `plaintext` is already
    /// decrypted.
    pub(super) fn new(
        stream: TrackedSocket<OwnedReadHalf>,
        opener: Opener,
        raw: BytesMut,
        plaintext: BytesMut,
        api: &SharedApi,
        closing: watch::Receiver<()>,
    ) -> Self {
        let mut frames = FrameReader::with_max_len(api.max_frame_len());
        *frames.input() = plaintext;
        let (memory, limits) = (api.memory.clone(), api.limits);
        let (reservation, read_size, stall_tracker) =
            (None, SMALL_READ_SIZE, StallTracker::register(&memory));
        let (frame_timeout, idle_timeout) = (limits.head_timeout, limits.idle_timeout);
        Self {
            stream,
            opener,
            raw,
            frames,
            memory,
            reservation,
            stall_tracker,
            frame_timeout,
            idle_timeout,
            closing,
            read_size,
        }
    }

    /// Reads the next frame. Returns `None` on EOF, idle timeout or shutdown.
    pub(super) async fn next(&mut self) -> io::Result<Option<IncomingFrame>> {
        // The connection may have waited for a free slot since the last call.
        self.stream.on_contact(DEFAULT_TIMEOUT);
        loop {
            let frame = self.frames.next_frame().map_err(invalid_frame)?;
            if let Some(frame) = frame {
                self.stall_tracker.set_holding(false);
                let input = self.stream.input();
                let queue = Queue::Concurrent(Arc::clone(input));
                let arrival = Arrival::new(input.for_request(), Some(queue));
                input.age().renew();
                return Ok(Some(IncomingFrame {
                    frame,
                    arrival,
                    reservation: self.reservation.take(),
                }));
            }
            self.reserve_memory().await?;
            if self.read().await? == 0 {
                let buffered = self.raw.len() + self.frames.pending();
                return if buffered == 0 {
                    Ok(None)
                } else {
                    Err(io::ErrorKind::UnexpectedEof.into())
                };
            }
            let result = self.opener.feed(&mut self.raw, self.frames.input());
            result.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        }
    }

    /// Reserves memory for a whole large frame before reading the rest of it.
    async fn reserve_memory(&mut self) -> io::Result<()> {
        let Some(bytes) = self.frames.declared_len() else { return Ok(()) };
        if self.reservation.is_none() && bytes > MAX_UNRESERVED_BYTES {
            let reservation = timeout(self.frame_timeout, self.memory.wait_for(bytes)).await;
            self.reservation =
                Some(reservation.map_err(|_| io::Error::from(io::ErrorKind::OutOfMemory))?);
            self.stall_tracker.set_holding(true);
            self.stream.on_contact(DEFAULT_TIMEOUT);
        }
        Ok(())
    }

    /// Reads from the socket. Returns 0 on EOF, timeout or shutdown.
    async fn read(&mut self) -> io::Result<usize> {
        self.raw.reserve(self.read_size);
        let capacity = self.raw.capacity() - self.raw.len();
        let is_mid_frame = self.raw.len() + self.frames.pending() > 0;
        let reading = if is_mid_frame { Reading::MidRequest } else { Reading::BetweenRequests };
        self.stream.input().age().set_reading(reading);
        let read_timeout = if is_mid_frame { self.frame_timeout } else { self.idle_timeout };
        let read = tokio::select! {
            biased;
            _ = self.closing.changed() => return Ok(0),
            read = timeout(read_timeout, self.stream.read_buf(&mut self.raw)) => read,
            () = self.stall_tracker.evicted() => return Err(io::ErrorKind::OutOfMemory.into()),
        };
        let Ok(read) = read else { return Ok(0) };
        let read = read?;
        self.stall_tracker.record(read);
        self.read_size = if read == capacity { LARGE_READ_SIZE } else { SMALL_READ_SIZE };
        Ok(read)
    }
}

fn invalid_frame(error: stator_wire::frame::FrameError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
