//! A shard's timers. Obsolete timers are dropped before they fire: nearly all requests finish long before
//! their deadline, and firing those timers would cost a wake-up per request.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use stator_core::protocol::effect::Timer;
use stator_core::time::Instant;

/// The number of FIFO queues. A few are enough: most requests use the same few delays, so deadline and hedge
/// timers are set roughly in time order.
const QUEUE_COUNT: usize = 4;

/// Timers ordered by time, with ties in no particular order. Nearly every timer is later than its
/// predecessors and just passes through a FIFO queue, which is cheaper than a heap.
#[derive(Debug, Default)]
pub(super) struct Timers {
    /// Each queue is sorted by time.
    queues: [VecDeque<(Instant, Timer)>; QUEUE_COUNT],
    /// Timers that can't be appended to any queue in order.
    heap: BinaryHeap<Reverse<(Instant, Timer)>>,
}

impl Timers {
    pub(super) fn set(&mut self, at: Instant, timer: Timer) {
        // Use the first queue that stays sorted. The most distant timers end up in the first queues, which
        // leaves the rest free for nearer timers.
        let fits = |queue: &&mut VecDeque<_>| queue.back().is_none_or(|(last, _)| *last <= at);
        match self.queues.iter_mut().find(fits) {
            Some(queue) => queue.push_back((at, timer)),
            None => self.heap.push(Reverse((at, timer))),
        }
    }

    /// Returns the due time of the next timer that satisfies `is_needed`, dropping any obsolete timers ahead
    /// of it.
    pub(super) fn wake_at(&mut self, is_needed: impl Fn(Timer) -> bool) -> Option<Instant> {
        for queue in &mut self.queues {
            while queue.front().is_some_and(|(_, timer)| !is_needed(*timer)) {
                queue.pop_front();
            }
        }
        while self.heap.peek().is_some_and(|Reverse((_, timer))| !is_needed(*timer)) {
            self.heap.pop();
        }
        self.next_at()
    }

    fn next_at(&self) -> Option<Instant> {
        self.queues.iter().filter_map(front_time).chain(self.heap_min()).min()
    }

    pub(super) fn pop_due(&mut self, now: Instant) -> Option<Timer> {
        let next = self.next_at().filter(|next| *next <= now)?;
        let due_queue = self.queues.iter_mut().find(|queue| front_time(queue) == Some(next));
        match due_queue.and_then(VecDeque::pop_front) {
            Some((_, timer)) => Some(timer),
            None => self.heap.pop().map(|Reverse((_, timer))| timer),
        }
    }

    fn heap_min(&self) -> Option<Instant> {
        self.heap.peek().map(|Reverse((at, _))| *at)
    }
}

fn front_time(queue: &VecDeque<(Instant, Timer)>) -> Option<Instant> {
    queue.front().map(|(at, _)| *at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use stator_core::protocol::message::RequestId;

    #[test]
    fn timers_fire_in_order_and_never_early() {
        let mut timers = Timers::default();
        let deadline = |id| Timer::Deadline(RequestId::new(0, id));
        timers.set(Instant::from_micros(20), deadline(2));
        timers.set(Instant::from_micros(10), deadline(1));
        assert_eq!(timers.next_at(), Some(Instant::from_micros(10)));
        assert_eq!(timers.pop_due(Instant::from_micros(9)), None);
        assert_eq!(timers.pop_due(Instant::from_micros(20)), Some(deadline(1)));
        assert_eq!(timers.pop_due(Instant::from_micros(20)), Some(deadline(2)));
        assert_eq!(timers.pop_due(Instant::from_micros(20)), None);
    }

    #[test]
    fn obsolete_timers_are_dropped() {
        let mut timers = Timers::default();
        let deadline = |id| Timer::Deadline(RequestId::new(0, id));
        // The times descend, so the last two overflow to the heap.
        for (id, micros) in (0..).zip([60, 50, 40, 30, 20, 10]) {
            timers.set(Instant::from_micros(micros), deadline(id));
        }
        assert_eq!(timers.wake_at(|_| true), Some(Instant::from_micros(10)));
        let is_needed = |timer| timer <= deadline(1);
        assert_eq!(timers.wake_at(is_needed), Some(Instant::from_micros(50)));
        assert_eq!(timers.pop_due(Instant::from_micros(49)), None, "dropped, not just skipped");
        assert_eq!(timers.pop_due(Instant::from_micros(60)), Some(deadline(1)));
        assert_eq!(timers.wake_at(|timer| timer != deadline(0)), None);
    }

    #[test]
    fn order_holds_across_queues_and_heap() {
        let mut timers = Timers::default();
        // Descending times, which overflow to the heap, and then some that fit a queue.
        let times = (1..21).rev().chain(21..41).chain([5, 3, 17]);
        for (id, micros) in times.enumerate() {
            let timer = Timer::Deadline(RequestId::new(0, id as u64));
            timers.set(Instant::from_micros(micros), timer);
        }
        let mut fired = Vec::new();
        while let Some(next) = timers.next_at() {
            let before = Instant::from_micros(next.as_micros() - 1);
            assert_eq!(timers.pop_due(before), None);
            assert!(timers.pop_due(next).is_some());
            fired.push(next);
        }
        assert!(fired.len() == 43 && fired.is_sorted(), "{fired:?}");
    }
}
