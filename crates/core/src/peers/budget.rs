//! Limits a shard's background work with an allowance in bytes per second, which shrinks while request
//! latency is above its baseline and grows back afterwards.
//!
//! As in section 6.5 of the paper, background tasks get slices of a resource depending on foreground
//! performance (safety rule 20, background budget). Here the resource is the bytes read or sent for hint
//! delivery, exchanges, healing and the scrub. Requests never wait for this budget; they only report their
//! latency.
//!
//! ```text
//! get and put latency -> gauge: tail against baseline -> allowance -> balance <- background work
//! ```
//!
//! Differences from the paper, and why:
//! - There is no preset threshold (the paper uses 50 ms). Latency is compared with its own baseline, since
//!   machines differ by orders of magnitude. The baseline is learned only while there is little background
//!   work, so that a long repair doesn't become the norm.
//! - The allowance never falls below a floor, since replicas that are never repaired lose data. Refills and
//!   backups move whole stores, so they have a separate, higher rate, which grows with the shard's idle time.
//!
//! Work that exceeds the balance is not refused. The balance goes negative instead, and the next task waits.

mod gauge;
mod pulls;

use std::time::Duration;

use crate::protocol::effect::Headroom;
use crate::time::BytesPerSecond;
use crate::time::Instant;

use gauge::{LatencyGauge, LatencyLevel};
use pulls::Pulls;

/// How often the allowance is adjusted.
const WINDOW: Duration = Duration::from_secs(1);
/// The maximum number of seconds of growth that one low-latency window can earn.
const MAX_WINDOW_SECS: u64 = 10;
/// The minimum delay before waking waiting tasks. At least one slice of budget has accrued by the time they
/// run.
const SLICE: Duration = Duration::from_millis(20);
/// Caps the balance at `1 / BURST_DIVISOR` of one second's allowance.
const BURST_DIVISOR: u64 = 4;
/// How long debt may stop background work. Any larger debt is written off.
const MAX_DEBT: Duration = Duration::from_secs(10);
/// Each second of good latency raises the allowance by `allowance / GROWTH_DIVISOR`, or by the floor if that
/// is more. This keeps steps small on a node that tolerates little load. It takes 22 steps to get from the
/// floor to the default ceiling.
const GROWTH_DIVISOR: u64 = 4;
/// Refills and backups are guaranteed one share of `ceiling / BULK_DIVISOR`.
const BULK_DIVISOR: u64 = 16;
/// Refills and backups get up to this many extra shares while the shard has idle time.
const MAX_IDLE_SHARES: u64 = 3;
/// The target number of refill pages per second. Pages are kept small because requests wait while one is
/// merged.
const PAGES_PER_SECOND: u64 = 128;
/// The minimum and maximum size of a refill page.
const PAGE_BYTES: (u64, u64) = (16 << 10, 64 << 10);
/// Microseconds per second. The balance is scaled by this factor, so that fractions of a byte aren't lost to
/// rounding.
const MICROS_PER_SECOND: i128 = 1_000_000;

/// A kind of request whose latency is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foreground {
    Get,
    /// Puts and deletes.
    Put,
}

/// A change of the allowance that is worth reporting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllowanceChange {
    /// The allowance was cut for the first time since it was last at its ceiling.
    Cut(BytesPerSecond),
    /// The allowance is at its ceiling again.
    Restored,
}

/// The rate allowed for background work, and the remaining balance.
#[derive(Clone, Debug)]
pub struct BackgroundBudget {
    floor: BytesPerSecond,
    ceiling: BytesPerSecond,
    allowance: BytesPerSecond,
    /// The spendable bytes, scaled by `MICROS_PER_SECOND`. Negative values are debt.
    balance: i128,
    /// When the balance was last topped up.
    filled_at: Instant,
    gets: LatencyGauge,
    puts: LatencyGauge,
    window: Window,
    /// Whether the allowance was cut since it was last at its ceiling.
    is_cut: bool,
    spent: u64,
    /// Whether a task was refused since the last slice. Later tasks then wait too, so that all are served
    /// fairly.
    is_exhausted: bool,
    /// Whether any task is waiting.
    has_waiters: bool,
    /// When the waiting tasks are woken.
    wake_time: Option<Instant>,
    /// When a backup may read its next page even without a balance.
    backup_due: Instant,
    /// A separate balance for refills, used while their guaranteed rate exceeds the allowance.
    refill_balance: i128,
    pub headroom: Headroom,
    pub pulls: Pulls,
}

/// The period since the allowance was last adjusted.
#[derive(Clone, Copy, Debug)]
struct Window {
    started_at: Instant,
    spent: u64,
    /// When a good window was last counted.
    counted_at: Instant,
}

impl BackgroundBudget {
    /// Creates a shard's budget. The allowance starts at the floor, so that baseline latency can be measured
    /// first.
    pub fn new(ceiling: BytesPerSecond) -> Self {
        let floor = BytesPerSecond::FLOOR.min(ceiling);
        let start = Instant::default();
        Self {
            floor,
            ceiling,
            allowance: floor,
            balance: burst(floor),
            filled_at: start,
            gets: LatencyGauge::default(),
            puts: LatencyGauge::default(),
            window: Window { started_at: start, spent: 0, counted_at: start },
            is_cut: false,
            spent: 0,
            is_exhausted: false,
            has_waiters: false,
            wake_time: None,
            backup_due: start,
            refill_balance: 0,
            headroom: Headroom::NONE,
            pulls: Pulls::default(),
        }
    }

    pub fn allowance(&self) -> BytesPerSecond {
        self.allowance
    }

    pub fn spent(&self) -> u64 {
        self.spent
    }

    /// Records the latency of a request that involved other nodes, or could have.
    pub fn record_latency(&mut self, now: Instant, kind: Foreground, latency: Duration) {
        match kind {
            Foreground::Get => self.gets.add(now, latency),
            Foreground::Put => self.puts.add(now, latency),
        }
    }

    /// Whether background work may proceed now. If not, the caller is woken later ([`Self::wake_at`]).
    pub fn allows(&mut self, now: Instant) -> bool {
        self.fill(now);
        self.is_exhausted |= self.balance <= 0;
        self.has_waiters |= self.is_exhausted;
        !self.is_exhausted
    }

    /// Requests a wake-up, for a task that was not refused but has more work.
    pub fn request_wake(&mut self) {
        self.has_waiters = true;
    }

    /// How many bytes can be spent now without debt.
    pub fn available(&mut self, now: Instant) -> u64 {
        self.fill(now);
        whole_bytes(self.balance)
    }

    /// Charges bytes that background work has read or sent.
    pub fn spend(&mut self, now: Instant, bytes: u64) {
        self.record_spent(now, bytes);
        self.balance = debited(self.balance, bytes, self.allowance);
    }

    fn record_spent(&mut self, now: Instant, bytes: u64) {
        self.fill(now);
        self.spent = self.spent.saturating_add(bytes);
        self.window.spent = self.window.spent.saturating_add(bytes);
    }

    /// The rate guaranteed to refills and backups, regardless of request latency.
    fn bulk_rate(&self) -> BytesPerSecond {
        let share = self.ceiling.0 / BULK_DIVISOR;
        BytesPerSecond((share + self.headroom.scale(MAX_IDLE_SHARES * share)).max(1))
    }

    fn has_refill_rate(&self) -> bool {
        self.bulk_rate() > self.allowance
    }

    /// The highest rate at which this shard may pull states now.
    pub fn pull_rate(&self) -> BytesPerSecond {
        self.bulk_rate().max(self.allowance)
    }

    /// The size of the pages to request for a refill.
    pub fn page_bytes(&self) -> u32 {
        (self.pull_rate().0 / PAGES_PER_SECOND).clamp(PAGE_BYTES.0, PAGE_BYTES.1) as u32
    }

    /// Like [`Self::allows`], but for refills, which copy objects that the receiver lacks entirely.
    pub fn allows_refill(&mut self, now: Instant) -> bool {
        if !self.has_refill_rate() {
            return self.allows(now);
        }
        let has_balance = self.refill_available(now) > 0;
        self.has_waiters |= !has_balance;
        has_balance
    }

    pub fn refill_available(&mut self, now: Instant) -> u64 {
        self.fill(now);
        whole_bytes(if self.has_refill_rate() { self.refill_balance } else { self.balance })
    }

    pub fn spend_on_refill(&mut self, now: Instant, bytes: u64) {
        if !self.has_refill_rate() {
            return self.spend(now, bytes);
        }
        self.record_spent(now, bytes);
        self.refill_balance = debited(self.refill_balance, bytes, self.bulk_rate());
    }

    /// Whether a backup may read a page now.
    pub fn allows_backup(&mut self, now: Instant) -> bool {
        now >= self.backup_due || self.available(now) > 0
    }

    /// Charges for a backup page. Pages within the guaranteed rate don't reduce the balance, which stays
    /// available for repairs.
    pub fn spend_on_backup(&mut self, now: Instant, bytes: u64) {
        if now < self.backup_due {
            return self.spend(now, bytes);
        }
        let micros = bytes.saturating_mul(1_000_000) / self.bulk_rate().0;
        self.backup_due = now.after(Duration::from_micros(micros));
        self.spent = self.spent.saturating_add(bytes);
    }

    /// When to set a timer for the waiting tasks. `None` if no task waits, or if the timer is already set.
    pub fn wake_at(&mut self, now: Instant) -> Option<Instant> {
        if !self.has_waiters || self.wake_time.is_some() {
            return None;
        }
        let deficit = credit(self.allowance, SLICE) - self.balance;
        let micros = deficit.max(0) / i128::from(self.allowance.0) + 1;
        let wait = Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX));
        let at = now.after(wait.max(SLICE));
        self.wake_time = Some(at);
        Some(at)
    }

    pub fn on_wake(&mut self) {
        (self.is_exhausted, self.has_waiters, self.wake_time) = (false, false, None);
    }

    /// Adjusts the allowance once per window. Returns the change if it is worth reporting.
    pub fn adjust(&mut self, now: Instant) -> Option<AllowanceChange> {
        let elapsed = now.since(self.window.started_at);
        if elapsed < WINDOW {
            return None;
        }
        // Credit the elapsed time at the old rate.
        self.fill(now);
        let is_calm =
            credit(self.floor, elapsed) * 2 >= i128::from(self.window.spent) * MICROS_PER_SECOND;
        let levels = [&mut self.gets, &mut self.puts].map(|gauge| gauge.evaluate(now, is_calm));
        let is_gathering = self.gets.is_gathering() || self.puts.is_gathering();
        let change = match levels.into_iter().flatten().max() {
            Some(LatencyLevel::Slow) => self.cut(),
            Some(LatencyLevel::Fair) => None,
            Some(LatencyLevel::Good) => self.grow(self.growth_step(now)),
            None if is_gathering => None,
            // There are no requests that could be slowed down.
            None => self.grow(self.allowance.0),
        };
        let counted_at =
            if is_gathering && levels == [None, None] { self.window.counted_at } else { now };
        self.window = Window { started_at: now, spent: 0, counted_at };
        change
    }

    /// The increase in allowance for the time since the last counted window.
    fn growth_step(&self, now: Instant) -> u64 {
        let seconds = now.since(self.window.counted_at).as_secs().clamp(1, MAX_WINDOW_SECS);
        (self.allowance.0 / GROWTH_DIVISOR).max(self.floor.0).saturating_mul(seconds)
    }

    fn cut(&mut self) -> Option<AllowanceChange> {
        if self.allowance == self.floor {
            return None;
        }
        self.allowance = BytesPerSecond(self.allowance.0 / 2).max(self.floor);
        self.balance = self.balance.min(burst(self.allowance));
        let is_first_cut = !std::mem::replace(&mut self.is_cut, true);
        is_first_cut.then_some(AllowanceChange::Cut(self.allowance))
    }

    fn grow(&mut self, increment: u64) -> Option<AllowanceChange> {
        self.allowance =
            BytesPerSecond(self.allowance.0.saturating_add(increment)).min(self.ceiling);
        let restored = self.is_cut && self.allowance == self.ceiling;
        self.is_cut &= !restored;
        restored.then_some(AllowanceChange::Restored)
    }

    fn fill(&mut self, now: Instant) {
        let elapsed = now.since(self.filled_at);
        let refill = |balance: i128, rate| (balance + credit(rate, elapsed)).min(burst(rate));
        self.balance = refill(self.balance, self.allowance);
        self.refill_balance = refill(self.refill_balance, self.bulk_rate());
        self.filled_at = self.filled_at.max(now);
    }
}

/// The balance that `rate` earns in `duration`, in byte-microseconds.
fn credit(rate: BytesPerSecond, duration: Duration) -> i128 {
    i128::from(rate.0) * i128::try_from(duration.as_micros()).unwrap_or(i128::from(u64::MAX))
}

fn whole_bytes(balance: i128) -> u64 {
    u64::try_from(balance.max(0) / MICROS_PER_SECOND).unwrap_or(u64::MAX)
}

fn debited(balance: i128, bytes: u64, rate: BytesPerSecond) -> i128 {
    (balance - i128::from(bytes) * MICROS_PER_SECOND).max(-credit(rate, MAX_DEBT))
}

fn burst(rate: BytesPerSecond) -> i128 {
    i128::from(rate.0.div_ceil(BURST_DIVISOR)) * MICROS_PER_SECOND
}

#[cfg(test)]
mod tests;
