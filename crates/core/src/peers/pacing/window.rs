//! Finds a shard's share of a link whose bandwidth nobody knows, and which all nodes of a region use.
//!
//! Like LEDBAT (RFC 6817), a window grows while its transfers hardly queue, and halves when they do. But many shards can
//! fill a link with one value each. So a window that can't shrink further lowers its *duty*: it pauses between transfers.
//!
//! A large value is late even on an empty link, and requests overtake it. It lowers the duty only if probes are late too.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::protocol::message::RequestId;
use crate::time::Instant;

/// A window also starts with this size, since all windows of a region may start at once.
const MIN_BYTES: usize = 8 << 10;
const MAX_BYTES: usize = 16 << 20;
const LARGE_BYTES: usize = 32 << 10;
/// The approximate size of a message without its states.
const MESSAGE_BYTES: usize = 64;

/// The queueing that transfers may cause. A packet that is lost and sent again is later than this, too.
const TARGET_DELAY: Duration = Duration::from_millis(100);
/// A link is crowded if probes queue for longer.
const MAX_PROBE_DELAY: Duration = Duration::from_millis(300);
/// After its first cut, a window grows by at most this fraction in a round trip, so that few transfers meet a full link.
const GROWTH_DIVISOR: usize = 16;
/// It grows faster while the delay is below [`EMPTY_QUEUE_DELAY`].
const FAST_GROWTH_DIVISOR: usize = 4;
const EMPTY_QUEUE_DELAY: Duration = Duration::from_millis(10);

/// The duty of a window without pauses.
const FULL_DUTY: usize = 1 << 12;
const MIN_DUTY: usize = FULL_DUTY / 64;
const MAX_DUTY_DIVISOR: u128 = 8;
/// Pauses never slow a window down below this rate, or last longer than [`MAX_WAIT`].
const MIN_BYTES_PER_SECOND: u64 = 8 << 10;
/// Also limits the wait for a transfer beyond its deadline.
const MAX_WAIT: Duration = Duration::from_mins(2);
/// The longest pause while probes don't queue. A transfer may have been late only because its peer was frozen.
const MAX_IDLE_PAUSE: Duration = Duration::from_secs(5);

/// What TCP sends in the first round trip after it has been idle for [`TCP_IDLE_TIME`].
const TCP_INITIAL_BYTES: usize = 14_000;
const TCP_IDLE_TIME: Duration = Duration::from_millis(200);

/// A window that has not been needed for this long starts again.
const IDLE_TIME: Duration = Duration::from_secs(30);
/// A delay that the smallest window meets throughout this time is taken for a longer route.
const ROUTE_TIME: Duration = Duration::from_secs(10);
/// No route is longer, even by satellite.
const MAX_BASE: Duration = Duration::from_millis(800);

/// Limits the bytes in flight in one direction. It admits a transfer of any size while it isn't full.
#[derive(Clone, Debug)]
pub struct Window {
    limit: usize,
    /// The share of the time in which transfers may be in flight.
    duty: usize,
    /// Whether the limit doubles with each round trip, since it has not been cut yet.
    is_starting: bool,
    in_flight: BTreeMap<RequestId, Transfer>,
    bytes_in_flight: usize,
    /// An estimate of what TCP sends in one round trip.
    tcp_bytes: usize,
    /// The round trip without queueing.
    base: Option<Duration>,
    /// When a transfer last began or ended.
    active_at: Instant,
    /// Since when all transfers of the smallest window have been late, and their shortest round trip.
    detour: Option<(Instant, Duration)>,
    cut_at: Instant,
    /// When at least half of the window was last in use.
    needed_at: Instant,
    paused_until: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Transfer {
    bytes: usize,
    /// The bytes in flight when it was sent, including its own.
    flight: usize,
    /// The round trips that it takes even on an empty link, while TCP doubles its own window.
    round_trips: u32,
    sent_at: Instant,
    deadline: Instant,
}

/// The response that ends a transfer.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    pub at: Instant,
    /// How long the peer has waited for its disk.
    pub service_time: Duration,
    /// The size of a pull's response, which may differ from the expected one.
    pub bytes: Option<usize>,
    /// The estimate from all requests to the peer. A resent request can make it too low, so it is never remembered.
    pub round_trip: Duration,
    /// The round trip of the latest probe.
    pub probe_time: Duration,
    /// The shortest round trip of the recent probes, if there was one.
    pub min_probe_time: Option<Duration>,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            limit: MIN_BYTES,
            duty: FULL_DUTY,
            is_starting: true,
            in_flight: BTreeMap::new(),
            bytes_in_flight: 0,
            tcp_bytes: TCP_INITIAL_BYTES,
            base: None,
            active_at: Instant::default(),
            detour: None,
            cut_at: Instant::default(),
            needed_at: Instant::default(),
            paused_until: Instant::default(),
        }
    }
}

impl Window {
    /// The size that the next transfer should have, or `None` if it must wait.
    pub fn room(&self, now: Instant) -> Option<usize> {
        let is_open = !self.is_paused(now) && self.bytes_in_flight < self.limit;
        is_open.then(|| (self.limit - self.bytes_in_flight).max(MIN_BYTES))
    }

    pub(super) fn is_paused(&self, now: Instant) -> bool {
        now < self.paused_until
    }

    pub(super) fn contains(&self, id: RequestId) -> bool {
        self.in_flight.contains_key(&id)
    }

    /// Whether a large transfer may still be on its way.
    pub fn awaits_large(&self, id: RequestId) -> bool {
        self.in_flight.get(&id).is_some_and(|transfer| transfer.bytes > LARGE_BYTES)
    }

    pub fn start(&mut self, id: RequestId, bytes: usize, now: Instant, deadline: Instant) {
        if self.in_flight.is_empty() {
            if now.since(self.needed_at) > IDLE_TIME {
                self.restart();
            }
            if now.since(self.active_at) > TCP_IDLE_TIME {
                self.tcp_bytes = TCP_INITIAL_BYTES;
            }
        }
        self.active_at = now;
        let bytes = bytes + MESSAGE_BYTES;
        self.bytes_in_flight += bytes;
        let flight = self.bytes_in_flight;
        let round_trips = flight.div_ceil(self.tcp_bytes).ilog2() + 1;
        self.in_flight.insert(id, Transfer { bytes, flight, round_trips, sent_at: now, deadline });
    }

    /// Ends a transfer, if it is in flight.
    pub fn finish(&mut self, id: RequestId, arrival: Arrival) {
        let Some(transfer) = self.in_flight.remove(&id) else { return };
        let now = arrival.at;
        let bytes = arrival.bytes.unwrap_or(transfer.bytes);
        let latency = now.since(transfer.sent_at).saturating_sub(arrival.service_time);
        // The first transfer may already have queued behind those of other shards.
        self.base = self.base.or(arrival.min_probe_time.map(|time| time.min(MAX_BASE)));
        let base = if bytes <= LARGE_BYTES {
            self.update_base(latency, now)
        } else {
            self.base.unwrap_or(arrival.round_trip.min(MAX_BASE))
        };
        let delay = latency.saturating_sub(base * transfer.round_trips);
        let probe_delay = arrival.probe_time.saturating_sub(base);
        if delay <= TARGET_DELAY {
            // Doubling must not rest on the allowance for TCP, which may hide a queue.
            let is_doubling = self.is_starting && bytes <= LARGE_BYTES;
            self.grow(bytes, if is_doubling { latency.saturating_sub(base) } else { delay });
        } else if transfer.sent_at >= self.cut_at {
            // An earlier transfer was already on its way at the last cut.
            self.cut(bytes, probe_delay, now);
        }
        self.pause(bytes.max(transfer.flight), latency, probe_delay, now);
        if self.is_needed() || bytes >= self.limit {
            self.needed_at = now.max(self.paused_until);
        }
        self.active_at = now;
        let decayed = self.tcp_bytes - self.tcp_bytes / GROWTH_DIVISOR;
        self.tcp_bytes = TCP_INITIAL_BYTES.max(decayed).max(2 * transfer.flight);
        self.bytes_in_flight -= transfer.bytes;
    }

    /// Shortens a long pause if the link is clear.
    pub(super) fn review_pause(&mut self, now: Instant, probe_time: Duration) {
        if probe_time <= self.base.unwrap_or(MAX_BASE) + TARGET_DELAY {
            self.paused_until = self.paused_until.min(now.after(MAX_IDLE_PAUSE));
        }
    }

    /// Ends the transfers that are lost. A large one, or one on a crowded link, is only late, and others would queue behind it.
    pub(super) fn expire(&mut self, now: Instant, probe_time: Duration) {
        let is_crowded = probe_time > self.base.unwrap_or_default() + MAX_PROBE_DELAY;
        let grace = |bytes| match bytes {
            _ if is_crowded => MAX_WAIT,
            0..=LARGE_BYTES => Duration::ZERO,
            _ => time_at_min_rate(bytes),
        };
        let is_lost =
            |_: &_, transfer: &mut Transfer| transfer.deadline.after(grace(transfer.bytes)) <= now;
        for (_, transfer) in self.in_flight.extract_if(.., is_lost) {
            self.bytes_in_flight -= transfer.bytes;
        }
    }

    /// Learns from a small transfer.
    fn update_base(&mut self, latency: Duration, now: Instant) -> Duration {
        let is_late = self.base.is_some_and(|base| latency > base + TARGET_DELAY);
        if is_late
            && self.limit == MIN_BYTES
            && latency <= MAX_BASE
            && self.paused_until.since(now) < ROUTE_TIME
        {
            let (since, shortest) = self.detour.get_or_insert((now, latency));
            *shortest = latency.min(*shortest);
            if now.since(*since) >= ROUTE_TIME {
                self.base = Some(*shortest);
                self.detour = None;
                self.restart();
            }
        } else {
            self.detour = None;
        }
        *self.base.insert(self.base.unwrap_or(MAX_BASE).min(latency))
    }

    const fn restart(&mut self) {
        self.limit = MIN_BYTES;
        self.duty = FULL_DUTY;
        self.is_starting = true;
    }

    const fn is_needed(&self) -> bool {
        2 * self.bytes_in_flight >= self.limit
    }

    fn grow(&mut self, bytes: usize, delay: Duration) {
        let slack = TARGET_DELAY.saturating_sub(delay).as_millis() as usize;
        let scale = |most: usize| most * slack / TARGET_DELAY.as_millis() as usize;
        let divisor = if delay < EMPTY_QUEUE_DELAY { FAST_GROWTH_DIVISOR } else { GROWTH_DIVISOR };
        if self.duty < FULL_DUTY {
            // Small transfers prove little.
            let weight = bytes.min(MIN_BYTES);
            self.duty =
                FULL_DUTY.min(self.duty + scale(self.duty * weight / MIN_BYTES / divisor).max(1));
        } else if self.is_needed() {
            let most = if self.is_starting { bytes } else { bytes.min(self.limit) / divisor };
            self.limit = MAX_BYTES.min(self.limit + scale(most));
        }
    }

    fn cut(&mut self, bytes: usize, probe_delay: Duration, now: Instant) {
        let is_smallest = self.limit <= bytes.max(MIN_BYTES);
        if bytes > LARGE_BYTES && probe_delay <= MAX_PROBE_DELAY {
            self.duty = FULL_DUTY.min(self.duty + self.duty / FAST_GROWTH_DIVISOR);
        } else if is_smallest {
            let divisor =
                (probe_delay.as_micros() / MAX_PROBE_DELAY.as_micros()).clamp(2, MAX_DUTY_DIVISOR);
            self.duty = MIN_DUTY.max(self.duty / divisor as usize);
        }
        self.limit = MIN_BYTES.max(self.limit / 2);
        self.is_starting = false;
        self.cut_at = now;
    }

    /// Pauses as the duty demands, and on a crowded link until its queue may have drained.
    fn pause(&mut self, bytes: usize, latency: Duration, probe_delay: Duration, now: Instant) {
        let for_duty = latency * (FULL_DUTY - self.duty) as u32 / self.duty as u32;
        let longest = time_at_min_rate(bytes);
        if for_duty > longest {
            // A lower duty has no effect, but would take a minute to grow back.
            let share = latency.div_duration_f64(latency + longest);
            self.duty = self.duty.max((FULL_DUTY as f64 * share) as usize);
        }
        let for_probes = if probe_delay > MAX_PROBE_DELAY { probe_delay } else { Duration::ZERO };
        let pause = for_duty.min(longest).max(for_probes).min(MAX_WAIT);
        self.paused_until = self.paused_until.max(now.after(pause));
    }
}

fn time_at_min_rate(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 * 1000 / MIN_BYTES_PER_SECOND).min(MAX_WAIT)
}

#[cfg(test)]
mod tests;
