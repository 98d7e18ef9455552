//! Detects responses that stall because the client has stopped reading.
//!
//! A response is sent in chunks, and each chunk written counts as progress. The stall timer runs from the
//! start of the response until its last chunk is written, except while the server is still producing the next
//! chunk. Tracking each response separately also covers HTTP/2, where one stream can stall on flow control
//! while others keep the connection busy. Small responses aren't tracked, but a blocked socket counts as a response.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use crate::listener::SHUTDOWN_IDLE_TIMEOUT;
use crate::memory::{Holder, Progress};

/// How often to check whether a connection is still busy during shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Tracks a connection's unsent responses.
#[derive(Debug)]
pub(super) struct ResponseTracker {
    responses: Mutex<Responses>,
    stalled: Notify,
    closing: watch::Receiver<()>,
}

#[derive(Debug)]
struct Responses {
    next_id: u64,
    in_flight: Vec<ResponseState>,
    /// Requests that have no response yet.
    pending_requests: usize,
    /// The time of the last response.
    last_activity: Instant,
    is_evicted: bool,
}

#[derive(Clone, Copy, Debug)]
struct ResponseState {
    id: u64,
    /// When the response last made progress.
    last_progress: Instant,
    /// Chunks passed to hyper but not yet written.
    queued_chunks: u32,
    /// Whether the server is still producing the next chunk, so the client has nothing to read.
    is_producing: bool,
    /// Whether all chunks have been queued.
    is_finished: bool,
    /// The progress used for eviction decisions. Only set if the response holds reserved memory.
    memory_progress: Option<Progress>,
}

impl ResponseState {
    const fn waits_for_reader(&self) -> bool {
        self.queued_chunks > 0 || !self.is_producing
    }

    fn has_stalled(&self, now: Instant, timeout: Duration) -> bool {
        self.waits_for_reader() && now.saturating_duration_since(self.last_progress) >= timeout
    }
}

impl Holder for ResponseTracker {
    fn stalled_since(&self) -> Option<Instant> {
        let responses = self.responses.lock();
        let waiting = responses.in_flight.iter().filter(|response| response.waits_for_reader());
        let progress = waiting.filter_map(|response| Some(response.memory_progress?.at()));
        progress.min().filter(|_| !responses.is_evicted)
    }

    fn evict(&self) {
        self.responses.lock().is_evicted = true;
        self.stalled.notify_one();
    }
}

impl ResponseTracker {
    /// Creates the tracker for a new connection. The sender of `closing` is dropped on shutdown.
    pub(super) fn new(closing: watch::Receiver<()>) -> Self {
        let (next_id, in_flight, pending_requests, last_activity) =
            (0, Vec::new(), 0, Instant::now());
        let responses = Mutex::new(Responses {
            next_id,
            in_flight,
            pending_requests,
            last_activity,
            is_evicted: false,
        });
        Self { responses, stalled: Notify::new(), closing }
    }

    /// Whether the server is shutting down, which makes the current response the connection's last.
    pub(super) fn is_closing(&self) -> bool {
        self.closing.has_changed().is_err()
    }

    /// Waits until the server starts shutting down.
    pub(super) async fn wait_closing(&self) {
        // Nothing is ever sent here: this resolves when the server drops the sender.
        let _ = self.closing.clone().changed().await;
    }

    /// Waits until the server is shutting down and the connection has been idle for a while. A recently
    /// active client will probably send another request, whose response can announce the close.
    pub(super) async fn wait_closing_and_idle(&self) {
        self.wait_closing().await;
        loop {
            let now = Instant::now();
            let (is_busy, idle_at) = {
                let responses = self.responses.lock();
                (
                    responses.pending_requests > 0 || !responses.in_flight.is_empty(),
                    responses.last_activity + SHUTDOWN_IDLE_TIMEOUT,
                )
            };
            if !is_busy && now >= idle_at {
                return;
            }
            sleep_until(idle_at.max(now + POLL_INTERVAL)).await;
        }
    }

    pub(super) fn on_request(&self) {
        self.responses.lock().pending_requests += 1;
    }

    /// Records that a request's response is ready.
    pub(super) fn on_response(&self) {
        let mut responses = self.responses.lock();
        responses.pending_requests = responses.pending_requests.saturating_sub(1);
        responses.last_activity = Instant::now();
    }

    /// Starts tracking a response and returns its id.
    pub(super) fn start(&self, holds_memory: bool) -> u64 {
        let mut responses = self.responses.lock();
        responses.next_id += 1;
        let id = responses.next_id;
        let last_progress = Instant::now();
        let memory_progress = holds_memory.then(Progress::now);
        let response = ResponseState {
            id,
            last_progress,
            queued_chunks: 0,
            is_producing: false,
            is_finished: false,
            memory_progress,
        };
        responses.in_flight.push(response);
        id
    }

    fn update(&self, id: u64, apply: impl FnOnce(&mut ResponseState)) {
        let mut responses = self.responses.lock();
        let Some(index) = responses.in_flight.iter().position(|response| response.id == id) else {
            return;
        };
        let response = &mut responses.in_flight[index];
        apply(response);
        if response.is_finished && response.queued_chunks == 0 {
            responses.in_flight.swap_remove(index);
            responses.last_activity = Instant::now();
        }
    }

    /// Records that the server is producing the next chunk.
    pub(super) fn on_producing(&self, id: u64) {
        self.update(id, |response| response.is_producing = true);
    }

    /// Records that a chunk was passed to hyper.
    pub(super) fn on_chunk_queued(&self, id: u64) {
        self.update(id, |response| {
            // Time spent waiting for this chunk doesn't count against the client.
            if let Some(progress) =
                response.memory_progress.as_mut().filter(|_| response.queued_chunks == 0)
            {
                progress.discount(response.last_progress.elapsed());
            }
            response.queued_chunks += 1;
            response.is_producing = false;
            response.last_progress = Instant::now();
        });
    }

    /// Records that a chunk was written, or dropped with its connection.
    pub(super) fn on_chunk_sent(&self, id: u64, bytes: usize) {
        self.update(id, |response| {
            response.queued_chunks = response.queued_chunks.saturating_sub(1);
            if let Some(progress) = &mut response.memory_progress {
                progress.record(bytes);
            }
            response.last_progress = Instant::now();
        });
    }

    /// Records that the response has no more chunks.
    pub(super) fn finish(&self, id: u64) {
        self.update(id, |response| response.is_finished = true);
    }

    /// Discounts time during which this process was frozen, for example on a suspended machine.
    pub(super) fn discount_freeze(&self, duration: Duration) {
        self.responses
            .lock()
            .in_flight
            .iter_mut()
            .for_each(|response| response.last_progress += duration);
    }

    /// Closes the connection if any response has made no progress for `timeout`.
    pub(super) fn check_stalled(&self, now: Instant, timeout: Duration) {
        let stalled = self
            .responses
            .lock()
            .in_flight
            .iter()
            .any(|response| response.has_stalled(now, timeout));
        if stalled {
            self.stalled.notify_one();
        }
    }

    /// Waits until a response has stalled.
    pub(super) async fn stalled(&self) {
        self.stalled.notified().await;
    }
}

#[cfg(test)]
mod tests;
