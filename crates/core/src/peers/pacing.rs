//! Paces copies and exchanges between regions, so that requests find the link's queues short (rule 32).
//!
//! Each direction has a [`Window`]. A copy waits for it briefly, and is then left to an exchange. Requests never wait.

mod window;

use std::collections::VecDeque;
use std::time::Duration;

use crate::protocol::message::{RequestId, ShardMessage};
use crate::time::Instant;

pub use window::{Arrival, Window};

/// A copy that has waited this long for its window is left to an exchange.
const MAX_HOLD: Duration = Duration::from_secs(2);

/// A new write for another region, whose delivery has begun but is not sent yet.
#[derive(Clone, Debug)]
pub struct HeldCopy {
    pub id: RequestId,
    pub message: ShardMessage,
    pub bytes: usize,
    pub since: Instant,
    pub deadline: Instant,
}

/// A shard's transfers with one peer in another region.
#[derive(Clone, Debug, Default)]
pub struct DistantLink {
    /// Copies, and the states that exchanges push.
    pub sends: Window,
    /// The responses that exchanges have requested.
    pub pulls: Window,
    held: VecDeque<HeldCopy>,
    last_push: Option<RequestId>,
}

impl DistantLink {
    pub fn hold(&mut self, copy: HeldCopy) {
        self.held.push_back(copy);
    }

    /// Takes the oldest copy, if the window has room for it.
    pub fn release(&mut self, now: Instant) -> Option<ShardMessage> {
        self.sends.room(now)?;
        let copy = self.held.pop_front_if(|copy| now.since(copy.since) < MAX_HOLD)?;
        self.sends.start(copy.id, copy.bytes, now, copy.deadline);
        Some(copy.message)
    }

    /// Takes the oldest copy, if it has waited too long.
    pub fn take_overdue(&mut self, now: Instant) -> Option<RequestId> {
        self.held.pop_front_if(|copy| now.since(copy.since) >= MAX_HOLD).map(|copy| copy.id)
    }

    /// Whether exchanges may push a state although the window is full. Otherwise a steady flood of copies would stop them.
    pub fn is_push_due(&self, now: Instant) -> bool {
        !self.sends.is_paused(now) && self.last_push.is_none_or(|id| !self.sends.contains(id))
    }

    pub fn start_push(&mut self, id: RequestId, bytes: usize, now: Instant, deadline: Instant) {
        self.last_push = Some(id);
        self.sends.start(id, bytes, now, deadline);
    }

    pub fn expire(&mut self, now: Instant, probe_time: Duration) {
        for window in [&mut self.sends, &mut self.pulls] {
            window.expire(now, probe_time);
            window.review_pause(now, probe_time);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_transfer_frees_its_window_and_one_push_passes_a_full_one() {
        let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
        let mut link = DistantLink::default();
        let large = RequestId::new(0, 1);
        link.sends.start(large, 1 << 20, at(0), at(5));
        assert!(link.sends.room(at(1)).is_none() && link.is_push_due(at(1)));
        link.start_push(RequestId::new(0, 2), 100, at(1), at(6));
        assert!(!link.is_push_due(at(1)));
        link.expire(at(6), Duration::ZERO);
        assert!(link.sends.awaits_large(large) && link.is_push_due(at(6)));
        link.expire(at(125), Duration::ZERO);
        assert!(link.sends.room(at(125)).is_some());
    }

    #[test]
    fn long_pause_ends_once_probes_are_quick_again() {
        let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
        let round_trip = Duration::from_millis(70);
        let probe_time = Duration::from_secs(12);
        let mut link = DistantLink::default();
        let id = RequestId::new(0, 1);
        link.sends.start(id, 1 << 20, at(0), at(13));
        let service_time = Duration::ZERO;
        link.sends.finish(
            id,
            Arrival {
                at: at(12),
                service_time,
                bytes: None,
                round_trip,
                probe_time,
                min_probe_time: None,
            },
        );
        link.expire(at(13), probe_time);
        assert!(link.sends.room(at(60)).is_none());
        link.expire(at(14), round_trip);
        assert!(link.sends.room(at(19)).is_some());
    }
}
