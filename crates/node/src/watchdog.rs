//! Detects a hung disk, which reports no error: calls to it just never return.
//!
//! Each thread that uses the disk has a [`Pulse`]. The watchdog counts checks instead of seconds, so that a
//! pause of the whole process isn't mistaken for a hung disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The number of clients' disk reads that a node has in flight.
pub(crate) const MAX_READERS: usize = 64;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of consecutive checks without progress after which the disk counts as stalled.
const MAX_STALLED_CHECKS: u32 = 5;

/// A counter that a thread increments before and after work that may block on the disk. It is odd during that
/// work.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct Pulse(AtomicU64);

impl Pulse {
    fn enter(&self) {
        self.0.store(self.0.load(Ordering::Relaxed) | 1, Ordering::Relaxed);
    }

    fn exit(&self) {
        self.0.store((self.0.load(Ordering::Relaxed) | 1) + 1, Ordering::Relaxed);
    }

    /// Shows that the tracked work is advancing.
    pub(crate) fn beat(&self) {
        self.exit();
        self.enter();
    }

    pub(crate) fn track<T>(&self, work: impl FnOnce() -> T) -> T {
        self.enter();
        let result = work();
        self.exit();
        result
    }
}

#[derive(Debug)]
pub(crate) struct Watchdog {
    pub(crate) writer: Arc<Pulse>,
    pub(crate) shards: Box<[Pulse]>,
    /// One for each concurrent read of a client.
    pub(crate) readers: Vec<Pulse>,
    is_stalled: AtomicBool,
}

impl Watchdog {
    pub(crate) fn new(shards: u8) -> Self {
        let shards = (0..shards).map(|_| Pulse::default()).collect();
        let readers = (0..MAX_READERS).map(|_| Pulse::default()).collect();
        Self { writer: Arc::default(), shards, readers, is_stalled: AtomicBool::new(false) }
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    /// Checks the pulses forever. Must run on a thread that never uses the disk.
    pub(crate) async fn run(&self) {
        let mut history = vec![(0, 0); self.shards.len() + 1 + MAX_READERS];
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.check(&mut history);
        }
    }

    /// Updates the stall flag. `history` holds each pulse's last count and the number of checks it has been
    /// stuck for.
    fn check(&self, history: &mut [(u64, u32)]) {
        for (pulse, (last, stalled_checks)) in
            self.shards.iter().chain([&*self.writer]).chain(&self.readers).zip(&mut *history)
        {
            let count = pulse.0.load(Ordering::Relaxed);
            *stalled_checks =
                if count == *last && count % 2 == 1 { stalled_checks.saturating_add(1) } else { 0 };
            *last = count;
        }
        let is_stalled =
            history.iter().any(|&(_, stalled_checks)| stalled_checks >= MAX_STALLED_CHECKS);
        match (self.is_stalled.swap(is_stalled, Ordering::Relaxed), is_stalled) {
            (false, true) => tracing::error!(
                "the disk has not answered for {MAX_STALLED_CHECKS} s: this node is not ready until it does, and other \
                 nodes avoid it; check the disk"
            ),
            (true, false) => tracing::warn!("the disk answers again"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unfinished_work_counts_as_stall() {
        let (watchdog, mut history) = (Watchdog::new(1), [(0, 0); 2 + MAX_READERS]);
        let mut stalls = |between_checks: &dyn Fn()| {
            for _ in 0..=MAX_STALLED_CHECKS {
                between_checks();
                watchdog.check(&mut history);
            }
            watchdog.is_stalled()
        };
        assert!(!stalls(&|| ()), "idle");
        assert!(!stalls(&|| watchdog.writer.beat()), "always busy");
        assert!(stalls(&|| ()), "the last sync hangs");
        watchdog.writer.exit();
        assert!(!stalls(&|| ()));
        watchdog.shards[0].enter();
        assert!(stalls(&|| ()), "a read hangs");
        watchdog.shards[0].exit();
        watchdog.readers[MAX_READERS - 1].enter();
        assert!(stalls(&|| ()), "a read on another thread hangs");
    }
}
