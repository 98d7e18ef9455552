//! Limits the background work of a shard: an allowance in bytes per second that shrinks while requests are
//! slower than usual, and grows back afterwards.
//!
//! The paper, 6.5: background tasks get slices of a resource, and watching the foreground decides how many.
//! Rule 20 (background budget). Here the resource is bytes read or sent for hint delivery, exchanges, healing
//! and the scrub. Requests never wait for this budget; they only report how long they took.
//!
//! ```text
//! durations of gets, puts -> Gauge: tail against baseline -> allowance -> balance <- background work
//! ```
//!
//! Differences from the paper, and why:
//! - There is no preset threshold (the paper compares with 50 ms). The foreground is compared with its own
//!   usual speed, since machines differ by orders of magnitude. The usual speed is learned only while there
//!   is little background work, so that a long repair doesn't become the norm.
//! - The allowance never falls below a floor, since replicas that are never repaired lose data. Refills and backups
//!   have a higher rate of their own, since they move whole stores. It grows with the time that the shard is idle.
//!
//! The balance goes into debt rather than refuse something larger than itself. The next task then waits.

mod gauge;
mod pulls;

use std::time::Duration;

use crate::protocol::effect::Headroom;
use crate::time::BytesPerSecond;
use crate::time::Instant;

use gauge::{Gauge, Pace};
use pulls::Pulls;

/// How often the allowance is adjusted.
const WINDOW: Duration = Duration::from_secs(1);
/// The longest time, in seconds, for which one good window may count.
const LONGEST_WINDOW: u64 = 10;
/// The shortest pause before waiting tasks are woken. They then find at least this much time's worth of budget.
const SLICE: Duration = Duration::from_millis(20);
/// While nothing is spent, the balance grows to the allowance of one such part of a second.
const BURST_PARTS: u64 = 4;
/// The longest time for which debt can stop background work. Larger debts are reduced to this.
const LONGEST_DEBT: Duration = Duration::from_secs(10);
/// A good window of one second raises the allowance by one such part of it, or by the floor if that is more. This
/// is little where little is already too much, and 22 such windows lead from the floor to the usual ceiling.
const STEP_PARTS: u64 = 4;
/// A refill or a backup may always move one such part of the ceiling ...
const BULK_PARTS: u64 = 16;
/// ... and up to this many more parts while the shard has time to spare.
const IDLE_PARTS: u64 = 3;
/// A page of a refill has one such part of a second's bytes, within these bounds. Requests wait while it is merged.
const PAGE_PARTS: u64 = 128;
const PAGE_BYTES: (u64, u64) = (16 << 10, 64 << 10);
/// Microseconds in a second. The balance is kept in bytes times microseconds, so that no fraction of
/// a byte is lost.
const SECOND: i128 = 1_000_000;

/// A kind of request whose speed is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foreground {
    Get,
    /// Puts, and deletes.
    Put,
}

/// A change of the allowance that is worth reporting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The allowance was cut for the first time since it was last at its ceiling.
    Cut(BytesPerSecond),
    /// The allowance is at its ceiling again.
    Restored,
}

/// The allowance of background work, and what is left of it.
#[derive(Clone, Debug)]
pub struct Budget {
    floor: BytesPerSecond,
    ceiling: BytesPerSecond,
    allowance: BytesPerSecond,
    /// Bytes times microseconds that may be spent. Negative values are debt.
    balance: i128,
    /// The time up to which the balance has been filled.
    filled: Instant,
    gets: Gauge,
    puts: Gauge,
    window: Window,
    /// Whether the allowance was cut since it was last at its ceiling.
    is_cut: bool,
    spent: u64,
    /// Whether a task was refused since the last slice. Later tasks then wait as well, so that all are
    /// served in turn.
    dry: bool,
    /// Whether any task waits.
    awaited: bool,
    /// When the waiting tasks are woken.
    wakes: Option<Instant>,
    /// When a backup may read its next page even without a balance.
    backup_due: Instant,
    /// The balance of refills, while their own rate is above the allowance.
    refill_balance: i128,
    pub headroom: Headroom,
    pub pulls: Pulls,
}

/// What happened since the allowance was last adjusted.
#[derive(Clone, Copy, Debug)]
struct Window {
    opened: Instant,
    spent: u64,
    /// When a good window was last counted.
    counted: Instant,
}

impl Budget {
    /// The budget of a shard that has just started. It begins at the floor, so that the speed of requests
    /// without background work can be measured first.
    pub fn new(ceiling: BytesPerSecond) -> Self {
        let floor = BytesPerSecond::FLOOR.min(ceiling);
        let start = Instant::default();
        Self {
            floor,
            ceiling,
            allowance: floor,
            balance: burst(floor),
            filled: start,
            gets: Gauge::default(),
            puts: Gauge::default(),
            window: Window { opened: start, spent: 0, counted: start },
            is_cut: false,
            spent: 0,
            dry: false,
            awaited: false,
            wakes: None,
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

    /// A request that reached other nodes, or could have, has ended after `took`.
    pub fn finished(&mut self, now: Instant, what: Foreground, took: Duration) {
        match what {
            Foreground::Get => self.gets.add(now, took),
            Foreground::Put => self.puts.add(now, took),
        }
    }

    /// Whether background work may proceed now. If not, the caller is woken later ([`Self::wake_at`]).
    pub fn allows(&mut self, now: Instant) -> bool {
        self.fill(now);
        self.dry |= self.balance <= 0;
        self.awaited |= self.dry;
        !self.dry
    }

    /// Asks to be woken later, for a task that has more to do although it was not refused.
    pub fn wait(&mut self) {
        self.awaited = true;
    }

    /// How many bytes can be spent now without debt.
    pub fn room(&mut self, now: Instant) -> u64 {
        self.fill(now);
        whole_bytes(self.balance)
    }

    /// Background work has read or sent this many bytes.
    pub fn spend(&mut self, now: Instant, bytes: u64) {
        self.count(now, bytes);
        self.balance = debited(self.balance, bytes, self.allowance);
    }

    fn count(&mut self, now: Instant, bytes: u64) {
        self.fill(now);
        self.spent = self.spent.saturating_add(bytes);
        self.window.spent = self.window.spent.saturating_add(bytes);
    }

    /// The rate that refills and backups get however slow requests are.
    fn bulk_rate(&self) -> BytesPerSecond {
        let part = self.ceiling.0 / BULK_PARTS;
        BytesPerSecond((part + self.headroom.of(IDLE_PARTS * part)).max(1))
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
        (self.pull_rate().0 / PAGE_PARTS).clamp(PAGE_BYTES.0, PAGE_BYTES.1) as u32
    }

    /// [`Self::allows`] for objects that the receiver lacks altogether.
    pub fn allows_refill(&mut self, now: Instant) -> bool {
        if !self.has_refill_rate() {
            return self.allows(now);
        }
        let has_room = self.refill_room(now) > 0;
        self.awaited |= !has_room;
        has_room
    }

    pub fn refill_room(&mut self, now: Instant) -> u64 {
        self.fill(now);
        whole_bytes(if self.has_refill_rate() { self.refill_balance } else { self.balance })
    }

    pub fn spend_on_refill(&mut self, now: Instant, bytes: u64) {
        if !self.has_refill_rate() {
            return self.spend(now, bytes);
        }
        self.count(now, bytes);
        self.refill_balance = debited(self.refill_balance, bytes, self.bulk_rate());
    }

    /// Whether a backup may read a page now.
    pub fn allows_backup(&mut self, now: Instant) -> bool {
        now >= self.backup_due || self.room(now) > 0
    }

    /// A backup has read a page. One that was due anyway leaves the balance to repairs.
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
        if !self.awaited || self.wakes.is_some() {
            return None;
        }
        let missing = worth(self.allowance, SLICE) - self.balance;
        let micros = missing.max(0) / i128::from(self.allowance.0) + 1;
        let wait = Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX));
        let at = now.after(wait.max(SLICE));
        self.wakes = Some(at);
        Some(at)
    }

    pub fn woken(&mut self) {
        (self.dry, self.awaited, self.wakes) = (false, false, None);
    }

    /// Adjusts the allowance if it is time to. Returns a change that is worth reporting.
    pub fn adjust(&mut self, now: Instant) -> Option<Change> {
        let open = now.since(self.window.opened);
        if open < WINDOW {
            return None;
        }
        // The time until now counts at the old rate.
        self.fill(now);
        let calm = worth(self.floor, open) * 2 >= i128::from(self.window.spent) * SECOND;
        let paces = [&mut self.gets, &mut self.puts].map(|gauge| gauge.judge(now, calm));
        let gathering = self.gets.is_gathering() || self.puts.is_gathering();
        let change = match paces.into_iter().flatten().max() {
            Some(Pace::Slow) => self.cut(),
            Some(Pace::Fair) => None,
            Some(Pace::Good) => self.grow(self.step(now)),
            None if gathering => None,
            // There are no requests that could be slowed down.
            None => self.grow(self.allowance.0),
        };
        let counted = if gathering && paces == [None, None] { self.window.counted } else { now };
        self.window = Window { opened: now, spent: 0, counted };
        change
    }

    /// How much the good windows since the last counted one add.
    fn step(&self, now: Instant) -> u64 {
        let seconds = now.since(self.window.counted).as_secs().clamp(1, LONGEST_WINDOW);
        (self.allowance.0 / STEP_PARTS).max(self.floor.0).saturating_mul(seconds)
    }

    fn cut(&mut self) -> Option<Change> {
        if self.allowance == self.floor {
            return None;
        }
        self.allowance = BytesPerSecond(self.allowance.0 / 2).max(self.floor);
        self.balance = self.balance.min(burst(self.allowance));
        let news = !std::mem::replace(&mut self.is_cut, true);
        news.then_some(Change::Cut(self.allowance))
    }

    fn grow(&mut self, by: u64) -> Option<Change> {
        self.allowance = BytesPerSecond(self.allowance.0.saturating_add(by)).min(self.ceiling);
        let restored = self.is_cut && self.allowance == self.ceiling;
        self.is_cut &= !restored;
        restored.then_some(Change::Restored)
    }

    fn fill(&mut self, now: Instant) {
        let elapsed = now.since(self.filled);
        let filled = |balance: i128, rate| (balance + worth(rate, elapsed)).min(burst(rate));
        self.balance = filled(self.balance, self.allowance);
        self.refill_balance = filled(self.refill_balance, self.bulk_rate());
        self.filled = self.filled.max(now);
    }
}

/// The bytes times microseconds that a rate yields in a period.
fn worth(rate: BytesPerSecond, time: Duration) -> i128 {
    i128::from(rate.0) * i128::try_from(time.as_micros()).unwrap_or(i128::from(u64::MAX))
}

fn whole_bytes(balance: i128) -> u64 {
    u64::try_from(balance.max(0) / SECOND).unwrap_or(u64::MAX)
}

fn debited(balance: i128, bytes: u64, rate: BytesPerSecond) -> i128 {
    (balance - i128::from(bytes) * SECOND).max(-worth(rate, LONGEST_DEBT))
}

fn burst(rate: BytesPerSecond) -> i128 {
    i128::from(rate.0.div_ceil(BURST_PARTS)) * SECOND
}

#[cfg(test)]
mod tests;
