//! Finds answers that make no progress because the client accepts nothing.
//!
//! An answer leaves in pieces. It waits for its client from the moment when it is handed over until
//! its last piece has left, except while the next piece is still being made. Every piece that leaves
//! is progress. This works for both versions of HTTP: if a client of HTTP/2 grants no window, one
//! answer stalls while the connection is busy with others, and that is noticed as well.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use crate::listener::QUIET;
use crate::memory::{Holder, Progress};

/// While the server stops, how often to check whether a connection is still busy.
const LOOKS_EVERY: Duration = Duration::from_millis(100);

/// The answers of one connection that have not left yet.
#[derive(Debug)]
pub(super) struct Outflow {
    answers: Mutex<Answers>,
    stalled: Notify,
    closing: watch::Receiver<()>,
}

#[derive(Debug)]
struct Answers {
    next: u64,
    under_way: Vec<Answer>,
    /// Requests that have no answer yet.
    asked: usize,
    /// When the last request arrived or the last answer was made.
    last: Instant,
    is_cut_off: bool,
}

#[derive(Clone, Copy, Debug)]
struct Answer {
    id: u64,
    /// The time of the last progress.
    since: Instant,
    /// Pieces that were handed over but have not left yet.
    pieces: u32,
    /// Whether the next piece is still being made, so that the client can't accept anything.
    is_made: bool,
    /// Whether all pieces were handed over.
    is_ended: bool,
    /// The progress of an answer that holds memory.
    holds: Option<Progress>,
}

impl Answer {
    const fn waits_for_reader(&self) -> bool {
        self.pieces > 0 || !self.is_made
    }

    fn has_stalled(&self, now: Instant, patience: Duration) -> bool {
        self.waits_for_reader() && now.saturating_duration_since(self.since) >= patience
    }
}

impl Holder for Outflow {
    fn stands_still_since(&self) -> Option<Instant> {
        let answers = self.answers();
        let waiting = answers.under_way.iter().filter(|answer| answer.waits_for_reader());
        let progress = waiting.filter_map(|answer| Some(answer.holds?.at()));
        progress.min().filter(|_| !answers.is_cut_off)
    }

    fn cut_off(&self) {
        self.answers().is_cut_off = true;
        self.stalled.notify_one();
    }
}

impl Outflow {
    /// The answers of a new connection. The sender of `closing` is dropped when the server stops.
    pub(super) fn new(closing: watch::Receiver<()>) -> Self {
        let (next, under_way, asked, last) = (0, Vec::new(), 0, Instant::now());
        let answers = Mutex::new(Answers { next, under_way, asked, last, is_cut_off: false });
        Self { answers, stalled: Notify::new(), closing }
    }

    /// Whether the server stops. Then this answer is the connection's last.
    pub(super) fn is_closing(&self) -> bool {
        self.closing.has_changed().is_err()
    }

    /// Waits until the server stops.
    pub(super) async fn closes(&self) {
        // Nothing is ever sent here: this resolves when the server drops the sender.
        let _ = self.closing.clone().changed().await;
    }

    /// Waits until the server stops and the connection has been quiet for a while. A client that was
    /// busy until now is likely to send another request, and should learn from its answer that it is
    /// the last.
    pub(super) async fn closes_and_is_quiet(&self) {
        self.closes().await;
        loop {
            let now = Instant::now();
            let (is_busy, quiet_at) = {
                let answers = self.answers();
                (answers.asked > 0 || !answers.under_way.is_empty(), answers.last + QUIET)
            };
            if !is_busy && now >= quiet_at {
                return;
            }
            sleep_until(quiet_at.max(now + LOOKS_EVERY)).await;
        }
    }

    pub(super) fn is_asked(&self) {
        let mut answers = self.answers();
        answers.asked += 1;
        answers.last = Instant::now();
    }

    /// Records that there is an answer to a request.
    pub(super) fn has_answer(&self) {
        let mut answers = self.answers();
        answers.asked = answers.asked.saturating_sub(1);
        answers.last = Instant::now();
    }

    fn answers(&self) -> MutexGuard<'_, Answers> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an answer that is handed over. Returns its id.
    pub(super) fn begins(&self, holds_memory: bool) -> u64 {
        let mut answers = self.answers();
        answers.next += 1;
        let id = answers.next;
        let since = Instant::now();
        let holds = holds_memory.then(Progress::now);
        let answer = Answer { id, since, pieces: 0, is_made: false, is_ended: false, holds };
        answers.under_way.push(answer);
        id
    }

    fn change(&self, id: u64, change: impl FnOnce(&mut Answer)) {
        let mut answers = self.answers();
        let Some(place) = answers.under_way.iter().position(|answer| answer.id == id) else {
            return;
        };
        let answer = &mut answers.under_way[place];
        change(answer);
        if answer.is_ended && answer.pieces == 0 {
            answers.under_way.swap_remove(place);
            answers.last = Instant::now();
        }
    }

    /// Records that the next piece of an answer is being made.
    pub(super) fn is_making(&self, id: u64) {
        self.change(id, |answer| answer.is_made = true);
    }

    /// Records that a piece of an answer is handed over.
    pub(super) fn hands_over(&self, id: u64) {
        self.change(id, |answer| {
            // The client could accept nothing while it waited for this piece.
            if let Some(progress) = answer.holds.as_mut().filter(|_| answer.pieces == 0) {
                progress.excuse(answer.since.elapsed());
            }
            answer.pieces += 1;
            answer.is_made = false;
            answer.since = Instant::now();
        });
    }

    /// Records that a piece has left, or was dropped with its connection.
    pub(super) fn has_left(&self, id: u64, bytes: usize) {
        self.change(id, |answer| {
            answer.pieces = answer.pieces.saturating_sub(1);
            if let Some(progress) = &mut answer.holds {
                progress.moved(bytes);
            }
            answer.since = Instant::now();
        });
    }

    /// Records that no more pieces of an answer will be handed over.
    pub(super) fn ends(&self, id: u64) {
        self.change(id, |answer| answer.is_ended = true);
    }

    /// Excuses the time for which this process itself stood still, such as on a suspended machine.
    pub(super) fn stood_still(&self, time: Duration) {
        self.answers().under_way.iter_mut().for_each(|answer| answer.since += time);
    }

    /// Ends the connection if one of its answers has made no progress for this long.
    pub(super) fn watch(&self, now: Instant, patience: Duration) {
        let stalled = self.answers().under_way.iter().any(|it| it.has_stalled(now, patience));
        if stalled {
            self.stalled.notify_one();
        }
    }

    /// Waits until an answer has stalled.
    pub(super) async fn stalled(&self) {
        self.stalled.notified().await;
    }
}

#[cfg(test)]
mod tests;
