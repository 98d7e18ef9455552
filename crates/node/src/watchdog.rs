//! Notices a disk that hangs. Such a disk reports no error: the threads that use it just don't return.
//!
//! Each of these threads has a [`Pulse`]. The watchdog counts its own looks instead of seconds, so that a pause of the
//! whole process is not taken for a hung disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// After how many looks at the same unfinished work the disk counts as stalled.
const MAX_LOOKS: u32 = 5;

/// Counts how often one thread has begun or ended work that may wait for the disk. Odd while it works.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct Pulse(AtomicU64);

impl Pulse {
    fn begin(&self) {
        self.0.store(self.0.load(Ordering::Relaxed) | 1, Ordering::Relaxed);
    }

    fn end(&self) {
        self.0.store((self.0.load(Ordering::Relaxed) | 1) + 1, Ordering::Relaxed);
    }

    pub(crate) fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        self.begin();
        let result = work();
        self.end();
        result
    }
}

#[derive(Debug)]
pub(crate) struct Watchdog {
    pub(crate) writer: Arc<Pulse>,
    pub(crate) shards: Box<[Pulse]>,
    is_stalled: AtomicBool,
}

impl Watchdog {
    pub(crate) fn new(shards: u8) -> Self {
        let shards = (0..shards).map(|_| Pulse::default()).collect();
        Self { writer: Arc::default(), shards, is_stalled: AtomicBool::new(false) }
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    /// Runs for ever, on a thread that never uses the disk.
    pub(crate) async fn run(&self) {
        let mut seen = vec![(0, 0); self.shards.len() + 1];
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.look(&mut seen);
        }
    }

    /// `seen` has the last count of each pulse, and how often that was seen.
    fn look(&self, seen: &mut [(u64, u32)]) {
        for (pulse, (last, looks)) in self.shards.iter().chain([&*self.writer]).zip(&mut *seen) {
            let count = pulse.0.load(Ordering::Relaxed);
            *looks = if count == *last && count % 2 == 1 { looks.saturating_add(1) } else { 0 };
            *last = count;
        }
        let is_stalled = seen.iter().any(|&(_, looks)| looks >= MAX_LOOKS);
        match (self.is_stalled.swap(is_stalled, Ordering::Relaxed), is_stalled) {
            (false, true) => tracing::error!(
                "the disk has not answered for {MAX_LOOKS} s: this node is not ready until it does, and other \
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
    fn only_work_that_does_not_end_is_a_stall() {
        let (watchdog, mut seen) = (Watchdog::new(1), [(0, 0); 2]);
        let mut stalls = |between: &dyn Fn()| {
            for _ in 0..=MAX_LOOKS {
                between();
                watchdog.look(&mut seen);
            }
            watchdog.is_stalled()
        };
        assert!(!stalls(&|| ()), "idle");
        let next = || {
            watchdog.writer.end();
            watchdog.writer.begin();
        };
        assert!(!stalls(&next), "always busy");
        assert!(stalls(&|| ()), "the last sync hangs");
        watchdog.writer.end();
        assert!(!stalls(&|| ()));
        watchdog.shards[0].begin();
        assert!(stalls(&|| ()), "a read hangs");
    }
}
