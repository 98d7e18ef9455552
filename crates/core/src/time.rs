//! Time as data. The core never reads a clock: each step gets the current time as an argument.
//!
//! There are two clocks, and they are never mixed. Timeouts, leases and failure detection use the monotonic
//! clock ([`Instant`]), so a wall-clock jump never fires a timeout early. Expiry, last-write-wins stamps and
//! displayed times use the wall clock ([`WallTime`]).

use std::time::Duration;

/// The shortest standstill of a process that counts as a freeze. A busy or throttled machine has shorter ones all the
/// time, and an ordinary request can take as long.
pub const MIN_FREEZE: Duration = Duration::from_millis(100);

/// A time on the node's own monotonic clock, in microseconds since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

impl Instant {
    /// The time `micros` microseconds after the node started.
    pub const fn from_micros(micros: u64) -> Self {
        Self(micros)
    }

    /// Microseconds since the node started.
    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// The time `duration` after this one, saturating on overflow.
    #[inline]
    pub fn after(self, duration: Duration) -> Self {
        let secs_as_micros = duration.as_secs().saturating_mul(1_000_000);
        Self(self.0.saturating_add(secs_as_micros).saturating_add(duration.subsec_micros().into()))
    }

    /// The time `duration` before this one, saturating at zero.
    #[must_use]
    pub fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration.as_micros().try_into().unwrap_or(u64::MAX)))
    }

    /// The time elapsed since `earlier`, saturating at zero.
    #[inline]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

/// The time at which a request times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Deadline(Instant);

impl Deadline {
    /// The longest timeout of a request. Rule 19 (lost data) relies on this limit.
    pub const MAX_TIMEOUT: Duration = Duration::from_secs(10);

    /// The deadline `timeout` after `now`. The timeout is capped at [`Self::MAX_TIMEOUT`].
    #[inline]
    pub fn after(now: Instant, timeout: Duration) -> Self {
        Self(now.after(timeout.min(Self::MAX_TIMEOUT)))
    }

    /// This deadline, or `limit` if that is earlier.
    pub fn no_later_than(self, limit: Instant) -> Self {
        Self(self.0.min(limit))
    }

    /// The time at which the deadline expires.
    pub const fn at(self) -> Instant {
        self.0
    }

    /// Whether the deadline has passed.
    pub fn is_expired(self, now: Instant) -> bool {
        now >= self.0
    }

    /// The remaining time, which is sent along with a request. Zero once the deadline has passed.
    pub fn remaining(self, now: Instant) -> Duration {
        self.0.since(now)
    }
}

/// Wall-clock time in milliseconds since the Unix epoch. It may jump forwards and backwards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WallTime(u64);

impl WallTime {
    #[must_use]
    pub fn before(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration.as_millis().try_into().unwrap_or(u64::MAX)))
    }

    /// The time `millis` milliseconds after the epoch.
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// Milliseconds since the epoch.
    pub const fn as_millis(self) -> u64 {
        self.0
    }

    /// Adds `duration` to this time, saturating on overflow.
    #[inline]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
    }
}

/// The time of one step: both clocks, read once by the shell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    pub instant: Instant,
    pub wall: WallTime,
}

impl Now {
    /// The latest time that has passed on both this node's clock and the dissenting one, if any. A request
    /// may delete only values that have expired by then (rule 25).
    pub fn undisputed_time(self, dissenting_clock: Option<ClockOrigin>) -> WallTime {
        let limit = |clock: ClockOrigin| clock.wall_at(self.instant).after(MAX_CLOCK_SKEW);
        dissenting_clock.map_or(self.wall, |clock| self.wall.min(limit(clock)))
    }
}

/// Two wall clocks agree if they differ by no more than this.
pub const MAX_CLOCK_SKEW: Duration = Duration::from_secs(1);

/// How long expired data is retained, since clock measurements are imprecise.
pub const EXPIRY_GRACE: Duration = MAX_CLOCK_SKEW.saturating_mul(2);

/// The wall time that a majority of members agree on, anchored to this node's monotonic clock (safety rule
/// 7). A system clock jump therefore has no effect unless a majority of the clocks jump too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterClock {
    /// The cluster's wall time when this node started, or `None` if there is no peer to compare with.
    pub origin: Option<ClockOrigin>,
    /// Whether this node has compared its clock with all required, reachable peers since it started.
    pub is_checked: bool,
}

/// The reading of a wall clock at [`Instant::default`], in milliseconds since the Unix epoch. It changes only when that
/// clock steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClockOrigin(pub i64);

impl ClockOrigin {
    /// Stands for clocks that have not been measured, and may be arbitrarily slow.
    pub const UNKNOWN: Self = Self(0);

    pub fn from_now(now: Now) -> Self {
        let wall = i64::try_from(now.wall.0).unwrap_or(i64::MAX);
        Self(wall.saturating_sub_unsigned(now.instant.0 / 1_000))
    }

    /// The clock's reading at this instant.
    pub fn wall_at(self, instant: Instant) -> WallTime {
        WallTime((instant.0 / 1_000).saturating_add_signed(self.0))
    }

    /// The absolute difference between two clocks.
    pub const fn distance(self, other: Self) -> Duration {
        Duration::from_millis(self.0.abs_diff(other.0))
    }
}

impl ClusterClock {
    /// The uncorrected system clock.
    pub const SYSTEM: Self = Self { origin: None, is_checked: true };

    /// How many milliseconds the system clock is ahead of the cluster clock; negative if it is behind.
    pub fn offset_millis(self, system: Now) -> i64 {
        self.origin.map_or(0, |origin| ClockOrigin::from_now(system).0.saturating_sub(origin.0))
    }

    /// Returns the system time if it is within `MAX_CLOCK_SKEW` of cluster time, and cluster time otherwise.
    pub fn correct(self, system: Now) -> Now {
        let offset = self.offset_millis(system);
        if offset.unsigned_abs() <= MAX_CLOCK_SKEW.as_millis() as u64 {
            return system;
        }
        Now {
            wall: WallTime(system.wall.0.saturating_add_signed(offset.saturating_neg())),
            ..system
        }
    }
}

/// A hybrid logical clock reading: 48 bits of wall-clock milliseconds, then a 16-bit counter. The counter
/// distinguishes stamps within a millisecond, and lets a new stamp exceed any stamp seen so far.
///
/// Source: Kulkarni et al., "Logical Physical Clocks" (2014).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp(u64);

impl Stamp {
    /// Creates a stamp from its 64-bit storage and wire representation.
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    pub const fn to_bits(self) -> u64 {
        self.0
    }

    /// The wall-clock part.
    pub const fn wall(self) -> WallTime {
        WallTime(self.0 >> 16)
    }

    /// The first stamp of the millisecond `wall`.
    pub const fn at(wall: WallTime) -> Self {
        Self(wall.0 << 16)
    }

    /// The lowest stamp above this one.
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The highest stamp below this one.
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// Mints a stamp for an event at `wall`, greater than every stamp in `seen`. For a write, `seen` holds
    /// the shard's last stamp, the stored version's stamp and the stamp in the writer's context (safety rule
    /// 7).
    pub fn mint(wall: WallTime, seen: impl IntoIterator<Item = Stamp>) -> Self {
        seen.into_iter().map(Stamp::next).fold(Self::at(wall), Stamp::max)
    }
}

/// A non-zero rate in bytes per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BytesPerSecond(pub(crate) u64);

impl BytesPerSecond {
    /// The per-shard limit on background work in tests and in the simulator: 64 MiB/s. A real node divides
    /// its configured rate among its shards.
    pub const DEFAULT_CEILING: Self = Self(64 << 20);
    /// The rate that a shard may always use, unless its ceiling is lower: 256 KiB/s. It is low enough not to
    /// distort the baseline request latency, even on a node that must refill all its data.
    pub const FLOOR: Self = Self(256 << 10);

    /// Creates a rate of `bytes` per second, or returns `None` if `bytes` is 0.
    pub const fn new(bytes: u64) -> Option<Self> {
        if bytes == 0 { None } else { Some(Self(bytes)) }
    }

    pub const fn get(self) -> u64 {
        self.0
    }

    /// Divides a node's rate evenly among its shards.
    pub fn per_shard(self, shards: u8) -> Self {
        Self((self.0 / u64::from(shards.max(1))).max(1))
    }
}
