//! Exponential backoff with jitter for redialling a peer.

use std::time::Duration;

use rand::Rng;

const INITIAL_DELAY: Duration = Duration::from_millis(50);
const MAX_DELAY: Duration = Duration::from_secs(2);
/// A connection that lasts this long counts as stable, and resets the backoff.
const MIN_STABLE_DURATION: Duration = MAX_DELAY;

/// Delays double from 50 ms to 2 s, with up to 50% subtracted as jitter. An incoming connection from the peer
/// may skip one delay per stable connection. Without that limit, two nodes that refuse each other would
/// redial in a tight loop.
#[derive(Debug)]
pub(super) struct Backoff {
    next: Duration,
    can_skip: bool,
}

impl Backoff {
    pub(super) fn new() -> Self {
        Self { next: INITIAL_DELAY, can_skip: true }
    }

    /// Resets the backoff if the connection was stable. A short-lived one doesn't count, or two nodes that
    /// reject each other would reconnect in a tight loop.
    pub(super) fn on_disconnect(&mut self, uptime: Duration) {
        if uptime >= MIN_STABLE_DURATION {
            *self = Self::new();
        }
    }

    /// Called when the peer is seen to be up. Returns whether to skip the current delay.
    pub(super) fn try_skip(&mut self) -> bool {
        std::mem::replace(&mut self.can_skip, false)
    }

    pub(super) fn next_delay(&mut self) -> Duration {
        let base = self.next;
        self.next = (base * 2).min(MAX_DELAY);
        base.mul_f64(rand::rng().random_range(0.5..=1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_is_capped_and_resets_after_stable_connection() {
        let mut backoff = Backoff::new();
        let mut delays = Vec::new();
        for _ in 0..20 {
            let delay = backoff.next_delay();
            assert!(delay >= INITIAL_DELAY / 2 && delay <= MAX_DELAY, "{delay:?}");
            delays.push(delay);
        }
        assert!(delays[19] >= MAX_DELAY / 2);
        backoff.on_disconnect(Duration::from_millis(1));
        assert!(backoff.next_delay() >= MAX_DELAY / 2, "a short connection changes nothing");
        backoff.on_disconnect(MIN_STABLE_DURATION);
        assert!(backoff.next_delay() <= INITIAL_DELAY);
    }

    #[test]
    fn allows_one_skip_per_stable_connection() {
        let mut backoff = Backoff::new();
        assert!(backoff.try_skip());
        assert!(!backoff.try_skip(), "a second sign of life changes nothing");
        backoff.on_disconnect(Duration::from_millis(1));
        assert!(!backoff.try_skip());
        backoff.on_disconnect(MIN_STABLE_DURATION);
        assert!(backoff.try_skip());
    }
}
