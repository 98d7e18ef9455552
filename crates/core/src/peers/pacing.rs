//! Paces copies and exchanges between regions, so that requests find the link's queues short (rule 32).
//!
//! Nobody knows a link's bandwidth, and all shards and nodes of a region share it. So each shard watches how long its own
//! transfers queue, like LEDBAT (RFC 6817). Its [`Window`] grows while that delay is short, and halves when it is not.
//! Requests never wait for a window.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::protocol::message::{RequestId, ShardMessage};
use crate::time::Instant;

/// The queueing that transfers may cause. A packet that is lost and sent again is later than this, too.
const TARGET_DELAY: Duration = Duration::from_millis(100);
const MIN_BYTES: usize = 512;
/// Smaller requests would spend the link on their overhead.
const MIN_REQUEST_BYTES: usize = 8 << 10;
/// After its first cut, a window usually grows by at most this fraction in a round trip. So few transfers meet a full link.
const GROWTH_DIVISOR: u128 = 16;
const INITIAL_BYTES: usize = 32 << 10;
const MAX_BYTES: usize = 16 << 20;
/// It grows faster while the delay is below this.
const EMPTY_QUEUE_DELAY: Duration = Duration::from_millis(10);
const FAST_GROWTH_DIVISOR: u128 = 4;
/// What TCP sends in the first round trip after it has been idle for [`TCP_IDLE_TIME`].
const TCP_INITIAL_BYTES: usize = 14_000;
const TCP_IDLE_TIME: Duration = Duration::from_millis(200);
/// A large transfer may take this long for each byte, without counting as queued: 10 MB/s.
const NANOS_PER_BYTE: u64 = 100;
/// The approximate size of a message without its states.
const MESSAGE_BYTES: usize = 64;
/// The longest pause between two transfers.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// A window that has not been needed for this long starts again.
const IDLE_TIME: Duration = Duration::from_secs(30);
/// A delay that outlasts the smallest window by this long is taken for a longer route.
const ROUTE_TIME: Duration = Duration::from_mins(5);
/// A copy that has waited this long for its window is left to an exchange.
const MAX_HOLD: Duration = Duration::from_secs(2);

/// Limits the bytes in flight in one direction. It admits a transfer of any size while it isn't full, and pauses
/// after one that was larger: many shards can fill a link with one transfer each.
#[derive(Clone, Debug)]
pub struct Window {
    limit: usize,
    /// Whether the window doubles with each round trip, since it has not met the link's limit yet.
    is_starting: bool,
    in_flight: BTreeMap<RequestId, Transfer>,
    bytes_in_flight: usize,
    /// An estimate of what TCP sends in one round trip.
    tcp_bytes: usize,
    last_sent_at: Instant,
    /// The round trip without queueing.
    base: Duration,
    /// When a transfer last ended within the target.
    on_time_at: Instant,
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
    /// The size of a pull's response, which may be smaller than expected.
    pub bytes: Option<usize>,
    /// The recent round trip of any requests to the peer.
    pub round_trip: Duration,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            limit: INITIAL_BYTES,
            is_starting: true,
            in_flight: BTreeMap::new(),
            bytes_in_flight: 0,
            tcp_bytes: TCP_INITIAL_BYTES,
            last_sent_at: Instant::default(),
            base: Duration::MAX,
            on_time_at: Instant::default(),
            cut_at: Instant::default(),
            needed_at: Instant::default(),
            paused_until: Instant::default(),
        }
    }
}

impl Window {
    /// The size that the next transfer should have, or `None` if it must wait.
    pub fn room(&self, now: Instant) -> Option<usize> {
        let is_open = now >= self.paused_until && self.bytes_in_flight < self.limit;
        is_open.then(|| (self.limit - self.bytes_in_flight).max(MIN_REQUEST_BYTES))
    }

    pub fn start(&mut self, id: RequestId, bytes: usize, now: Instant, deadline: Instant) {
        if now.since(self.needed_at) > IDLE_TIME {
            self.limit = INITIAL_BYTES;
            self.is_starting = true;
        }
        if self.in_flight.is_empty()
            && now.since(self.last_sent_at) > TCP_IDLE_TIME + self.base.min(MAX_PAUSE)
        {
            self.tcp_bytes = TCP_INITIAL_BYTES;
        }
        self.last_sent_at = now;
        let bytes = bytes + MESSAGE_BYTES;
        self.bytes_in_flight += bytes;
        let flight = self.bytes_in_flight;
        let round_trips = flight.div_ceil(self.tcp_bytes).ilog2() + 1;
        self.in_flight.insert(id, Transfer { bytes, flight, round_trips, sent_at: now, deadline });
        if self.is_needed() {
            self.needed_at = now;
        }
    }

    /// Ends a transfer, if it is in flight.
    pub fn finish(&mut self, id: RequestId, arrival: Arrival) {
        let Some(transfer) = self.in_flight.remove(&id) else { return };
        let now = arrival.at;
        let latency = now.since(transfer.sent_at).saturating_sub(arrival.service_time);
        if self.limit == MIN_BYTES && now.since(self.on_time_at) > ROUTE_TIME {
            self.base = Duration::MAX;
        }
        self.base = self.base.min(latency);
        if !arrival.round_trip.is_zero() {
            self.base = self.base.min(arrival.round_trip);
        }
        let bytes = arrival.bytes.unwrap_or(transfer.bytes);
        let unqueued =
            self.base * transfer.round_trips + Duration::from_nanos(bytes as u64 * NANOS_PER_BYTE);
        let delay = latency.saturating_sub(unqueued);
        if delay <= TARGET_DELAY {
            self.on_time_at = now;
            self.grow(bytes, delay);
        } else {
            self.cut(transfer.sent_at, now);
        }
        self.tcp_bytes = TCP_INITIAL_BYTES.max(2 * transfer.flight);
        self.bytes_in_flight -= transfer.bytes;
        if bytes > self.limit && !self.is_starting {
            // Twice the window is worth two round trips.
            let round_trip = self.base + TARGET_DELAY / 2;
            let micros = round_trip.as_micros() * (bytes - self.limit) as u128 / self.limit as u128;
            self.paused_until = now.after(Duration::from_micros(micros as u64).min(MAX_PAUSE));
        }
    }

    /// Ends the transfers that got no response in time.
    fn expire(&mut self, now: Instant) {
        let is_late = |_: &_, transfer: &mut Transfer| transfer.deadline <= now;
        let late: Vec<_> = self.in_flight.extract_if(.., is_late).collect();
        for (_, transfer) in late {
            self.bytes_in_flight -= transfer.bytes;
            self.cut(transfer.sent_at, now);
        }
    }

    const fn is_needed(&self) -> bool {
        2 * self.bytes_in_flight >= self.limit
    }

    fn grow(&mut self, bytes: usize, delay: Duration) {
        if !self.is_needed() {
            return;
        }
        let divisor = if delay < EMPTY_QUEUE_DELAY { FAST_GROWTH_DIVISOR } else { GROWTH_DIVISOR };
        let most =
            if self.is_starting { bytes as u128 } else { bytes.min(self.limit) as u128 / divisor };
        let growth =
            most * TARGET_DELAY.saturating_sub(delay).as_micros() / TARGET_DELAY.as_micros();
        self.limit = MAX_BYTES.min(self.limit + growth as usize);
    }

    fn cut(&mut self, sent_at: Instant, now: Instant) {
        // The last cut couldn't help a transfer that was already on its way.
        if sent_at < self.cut_at {
            return;
        }
        self.is_starting = false;
        self.limit = MIN_BYTES.max(self.limit / 2);
        self.cut_at = now;
    }
}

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
        now >= self.sends.paused_until
            && self.last_push.is_none_or(|id| !self.sends.in_flight.contains_key(&id))
    }

    pub fn start_push(&mut self, id: RequestId, bytes: usize, now: Instant, deadline: Instant) {
        self.last_push = Some(id);
        self.sends.start(id, bytes, now, deadline);
    }

    pub fn expire(&mut self, now: Instant) {
        self.sends.expire(now);
        self.pulls.expire(now);
    }
}

#[cfg(test)]
mod tests;
