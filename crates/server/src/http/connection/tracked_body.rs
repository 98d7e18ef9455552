//! A response body that is sent in chunks. Each chunk keeps the response's memory reserved until it has been
//! written.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use hyper::body::{Body as _, Frame, SizeHint};

use super::outbound::ResponseTracker;
use crate::memory::ResponseMemory;

/// The maximum chunk size. A client that reads less than one chunk within the write timeout is disconnected.
const MAX_CHUNK_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct TrackedBody {
    body: Body,
    /// The rest of the current frame.
    rest: Bytes,
    handle: Option<TrackerHandle>,
}

/// Links a body to its connection's tracker. Empty and untracked bodies have no handle.
#[derive(Clone, Debug)]
struct TrackerHandle {
    tracker: Arc<ResponseTracker>,
    id: u64,
    _reservation: Option<ResponseMemory>,
}

impl TrackedBody {
    pub(super) fn new(
        body: Body,
        reservation: Option<ResponseMemory>,
        tracker: &Arc<ResponseTracker>,
    ) -> Self {
        let handle = (!body.is_end_stream()).then(|| TrackerHandle {
            tracker: Arc::clone(tracker),
            // A response of unknown length reserves memory as it is produced.
            id: tracker.start(reservation.is_some() || body.size_hint().exact().is_none()),
            _reservation: reservation,
        });
        Self { body, rest: Bytes::new(), handle }
    }

    pub(super) const fn untracked(body: Body) -> Self {
        Self { body, rest: Bytes::new(), handle: None }
    }

    /// Splits the next chunk off the current frame.
    fn next_chunk(&mut self) -> Bytes {
        let bytes = self.rest.split_to(self.rest.len().min(MAX_CHUNK_BYTES));
        let Some(handle) = &self.handle else { return bytes };
        handle.tracker.on_chunk_queued(handle.id);
        Bytes::from_owner(Chunk { bytes, handle: handle.clone() })
    }
}

impl Drop for TrackedBody {
    fn drop(&mut self) {
        if let Some(handle) = &self.handle {
            handle.tracker.finish(handle.id);
        }
    }
}

impl hyper::body::Body for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        while self.rest.is_empty() {
            let frame = Pin::new(&mut self.body).poll_frame(context);
            if let (Poll::Pending, Some(handle)) = (&frame, &self.handle) {
                handle.tracker.on_producing(handle.id);
            }
            match ready!(frame).map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) => self.rest = data,
                Some(Ok(Err(other))) => return Poll::Ready(Some(Ok(other))),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
        Poll::Ready(Some(Ok(Frame::data(self.next_chunk()))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (rest, body) = (self.rest.len() as u64, self.body.size_hint());
        let mut hint = SizeHint::new();
        hint.set_lower(body.lower() + rest);
        if let Some(upper) = body.upper() {
            hint.set_upper(upper + rest);
        }
        hint
    }
}

/// A chunk passed to hyper, which drops it once it is written.
struct Chunk {
    bytes: Bytes,
    handle: TrackerHandle,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.handle.tracker.on_chunk_sent(self.handle.id, self.bytes.len());
    }
}
