//! Per-run tuning of background work: how often tombstones are collected, which faults target the rounds, and
//! how often a node reads its disk.
//!
//! In production each partition is scanned every 30 seconds, and few frames overlap the few milliseconds of a
//! round. To exercise those races, most seeds run rounds far more often, find tombstones soon after they are
//! written, make every second client delete, deliver late duplicates of states, and crash or wipe nodes in
//! the middle of a round.

use std::time::Duration;

use stator_core::protocol::collect::COLLECT_INTERVAL;
use stator_core::shard::MAX_SCRUB_BYTES;
use stator_core::time::BytesPerSecond;

use crate::rng::{Chance, Rng};

/// Enough bytes to cache all objects of a run.
const LARGE_CACHE_BYTES: u64 = 1 << 20;
/// A background rate limit low enough for repairs to reach it.
const TIGHT_BUDGET: BytesPerSecond = BytesPerSecond::new(32 << 10).expect("it is not 0");

/// The background work and cache settings of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tuning {
    /// How often a partition is searched for tombstones that can be collected.
    pub collect_interval: Duration,
    /// How often a node scrubs all objects, which also counts tombstones.
    pub scrub_interval: Duration,
    /// The maximum bytes per scrub step. Some runs lower it, since their partitions are small.
    pub max_scrub_bytes: u64,
    /// The usual latency of a read on another thread, or `None` if shards read everything themselves.
    pub read_ahead: Option<Duration>,
    /// The chance that a step finds the page cache empty, and that a read takes up to seconds.
    pub eviction: Chance,
    pub late_read: Chance,
    /// The size from which a row has a summary, or `None` for a store without summaries.
    pub large_row_bytes: Option<usize>,
    /// A shard's cache size. A smaller cache sends more reads to the disk, which may be damaged.
    pub cache_bytes: u64,
    /// A shard's rate limit for background work. Some runs lower it, because no run has enough data to reach
    /// the default.
    pub background: BytesPerSecond,
    /// The faults that target collection rounds, if any.
    pub round_faults: Option<RoundFaults>,
}

/// Faults that target collection rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundFaults {
    /// The chance that a frame carrying a state is delivered again much later.
    pub late_duplicate: Chance,
    /// The mean time between mid-round crashes.
    pub crash_interval: Duration,
}

impl Tuning {
    /// The production settings, but with scrubs frequent enough for a short run.
    pub const DEFAULT: Self = Self {
        collect_interval: COLLECT_INTERVAL,
        scrub_interval: Duration::from_mins(1),
        max_scrub_bytes: MAX_SCRUB_BYTES,
        read_ahead: None,
        eviction: Chance::percent(0),
        late_read: Chance::percent(0),
        large_row_bytes: None,
        cache_bytes: LARGE_CACHE_BYTES,
        background: BytesPerSecond::DEFAULT_CEILING,
        round_faults: None,
    };

    /// Generates the tuning for a seed.
    pub fn random(rng: &mut Rng) -> Self {
        // Use child generators, so that the seed's other draws are unaffected.
        let cache_bytes = *rng.child("cache").pick(&[0, 8 << 10, LARGE_CACHE_BYTES]);
        let millis = *rng.child("read ahead").pick(&[None, Some(0), Some(2), Some(30)]);
        let read_ahead = millis.map(Duration::from_millis);
        let is_tight = rng.child("tight budget").roll(Chance::percent(20));
        let background = if is_tight { TIGHT_BUDGET } else { Self::DEFAULT.background };
        let mut disk_rng = rng.child("cold reads");
        let base = Self {
            read_ahead,
            eviction: Chance::percent(*disk_rng.pick(&[1, 10, 100])),
            late_read: Chance::percent(*disk_rng.pick(&[0, 0, 1])),
            large_row_bytes: *disk_rng.pick(&[None, Some(0), Some(0), Some(60)]),
            cache_bytes,
            background,
            ..Self::DEFAULT
        };
        if rng.roll(Chance::percent(40)) {
            return base;
        }
        let round_faults = RoundFaults {
            late_duplicate: Chance::percent(*rng.pick(&[1, 5, 20])),
            crash_interval: Duration::from_secs(*rng.pick(&[10, 30, 90])),
        };
        Self {
            collect_interval: Duration::from_secs(*rng.pick(&[1, 3, 10])),
            scrub_interval: Duration::from_secs(*rng.pick(&[3, 10])),
            max_scrub_bytes: *rng.pick(&[1, MAX_SCRUB_BYTES]),
            round_faults: Some(round_faults),
            ..base
        }
    }
}
