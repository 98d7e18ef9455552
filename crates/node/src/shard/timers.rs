//! A shard's timers. Timers that nobody waits for any more are dropped before they fire: nearly all
//! requests end long before their deadline, and waking up for each of those would cost one wake-up per
//! request.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use stator_core::protocol::effect::Timer;
use stator_core::time::Instant;

/// The number of queues. Deadlines and hedges are set roughly in order of time, since most requests
/// share a few delays.
const QUEUES: usize = 4;

/// Timers by time; those of the same moment come in no particular order. Nearly every timer is later
/// than those set before it and only passes through a queue. A heap of the same size would cost a search
/// for each.
#[derive(Debug, Default)]
pub(super) struct Timers {
    /// Each queue is in order of time.
    queues: [VecDeque<(Instant, Timer)>; QUEUES],
    /// Timers that fit at the end of no queue.
    heap: BinaryHeap<Reverse<(Instant, Timer)>>,
}

impl Timers {
    pub(super) fn set(&mut self, at: Instant, timer: Timer) {
        // The first queues get the latest timers, which leaves the others for earlier ones.
        let fits = |queue: &&mut VecDeque<_>| queue.back().is_none_or(|(last, _)| *last <= at);
        match self.queues.iter_mut().find(fits) {
            Some(queue) => queue.push_back((at, timer)),
            None => self.heap.push(Reverse((at, timer))),
        }
    }

    /// When to wake: the time of the next timer that is `awaited`. Drops earlier ones that nobody waits
    /// for any more.
    pub(super) fn wake_at(&mut self, awaited: impl Fn(Timer) -> bool) -> Option<Instant> {
        for queue in &mut self.queues {
            while queue.front().is_some_and(|(_, timer)| !awaited(*timer)) {
                queue.pop_front();
            }
        }
        while self.heap.peek().is_some_and(|Reverse((_, timer))| !awaited(*timer)) {
            self.heap.pop();
        }
        self.next_at()
    }

    fn next_at(&self) -> Option<Instant> {
        self.queues.iter().filter_map(front).chain(self.top()).min()
    }

    pub(super) fn pop_due(&mut self, now: Instant) -> Option<Timer> {
        let next = self.next_at().filter(|next| *next <= now)?;
        let of_queue = self.queues.iter_mut().find(|queue| front(queue) == Some(next));
        match of_queue.and_then(VecDeque::pop_front) {
            Some((_, timer)) => Some(timer),
            None => self.heap.pop().map(|Reverse((_, timer))| timer),
        }
    }

    fn top(&self) -> Option<Instant> {
        self.heap.peek().map(|Reverse((at, _))| *at)
    }
}

fn front(queue: &VecDeque<(Instant, Timer)>) -> Option<Instant> {
    queue.front().map(|(at, _)| *at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use stator_core::protocol::message::RequestId;

    #[test]
    fn timers_come_in_order_and_not_early() {
        let mut timers = Timers::default();
        let deadline = |number| Timer::Deadline(RequestId::new(0, number));
        timers.set(Instant::from_micros(20), deadline(2));
        timers.set(Instant::from_micros(10), deadline(1));
        assert_eq!(timers.next_at(), Some(Instant::from_micros(10)));
        assert_eq!(timers.pop_due(Instant::from_micros(9)), None);
        assert_eq!(timers.pop_due(Instant::from_micros(20)), Some(deadline(1)));
        assert_eq!(timers.pop_due(Instant::from_micros(20)), Some(deadline(2)));
        assert_eq!(timers.pop_due(Instant::from_micros(20)), None);
    }

    #[test]
    fn what_nobody_waits_for_any_more_wakes_nobody() {
        let mut timers = Timers::default();
        let deadline = |number| Timer::Deadline(RequestId::new(0, number));
        // These times descend, so the last two fit at the end of no queue.
        for (number, moment) in (0..).zip([60, 50, 40, 30, 20, 10]) {
            timers.set(Instant::from_micros(moment), deadline(number));
        }
        assert_eq!(timers.wake_at(|_| true), Some(Instant::from_micros(10)));
        let is_late = |timer| timer <= deadline(1);
        assert_eq!(timers.wake_at(is_late), Some(Instant::from_micros(50)));
        assert_eq!(
            timers.pop_due(Instant::from_micros(49)),
            None,
            "forgotten, not only passed over"
        );
        assert_eq!(timers.pop_due(Instant::from_micros(60)), Some(deadline(1)));
        assert_eq!(timers.wake_at(|timer| timer != deadline(0)), None);
    }

    #[test]
    fn however_many_delays_there_are_timers_come_in_order() {
        let mut timers = Timers::default();
        // First descending times, which fit at the end of no queue, and then some that do fit.
        let moments = (1..21).rev().chain(21..41).chain([5, 3, 17]);
        for (number, moment) in moments.enumerate() {
            let timer = Timer::Deadline(RequestId::new(0, number as u64));
            timers.set(Instant::from_micros(moment), timer);
        }
        let mut came = Vec::new();
        while let Some(next) = timers.next_at() {
            let before = Instant::from_micros(next.as_micros() - 1);
            assert_eq!(timers.pop_due(before), None);
            assert!(timers.pop_due(next).is_some());
            came.push(next);
        }
        assert!(came.len() == 43 && came.is_sorted(), "{came:?}");
    }
}
