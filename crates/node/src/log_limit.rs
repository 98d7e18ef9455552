//! Rate-limits log lines that a fault could trigger on every request. The first line after a gap reports how
//! many were suppressed.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The length of the window in which lines are counted.
const WINDOW: Duration = Duration::from_secs(1);

/// A rate limiter for log lines. Used only on error and slow paths.
#[derive(Debug)]
pub struct LogLimit {
    max_per_second: u32,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    window_start: Option<Instant>,
    written: u32,
    suppressed: u64,
}

impl LogLimit {
    /// Allows at most `max_per_second` lines per second.
    pub fn new(max_per_second: u32) -> Self {
        Self { max_per_second, state: Mutex::default() }
    }

    /// If a line may be logged now, returns the number suppressed since the last one.
    pub fn try_acquire(&self, now: Instant) -> Option<u64> {
        let mut state = self.state.lock();
        if state
            .window_start
            .is_none_or(|window_start| now.saturating_duration_since(window_start) >= WINDOW)
        {
            state.window_start = Some(now);
            state.written = 0;
        }
        if state.written >= self.max_per_second {
            state.suppressed += 1;
            return None;
        }
        state.written += 1;
        Some(std::mem::take(&mut state.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_lines_are_suppressed_and_counted() {
        let (limit, start) = (LogLimit::new(2), Instant::now());
        let results: Vec<_> = (0..5).map(|_| limit.try_acquire(start)).collect();
        assert_eq!(results, [Some(0), Some(0), None, None, None]);
        assert_eq!(limit.try_acquire(start + WINDOW / 2), None);
        assert_eq!(
            limit.try_acquire(start + WINDOW),
            Some(4),
            "the next line reports the suppressed count"
        );
        assert_eq!(limit.try_acquire(start + WINDOW), Some(0));
    }
}
