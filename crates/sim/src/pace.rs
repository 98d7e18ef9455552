//! How often a run collects tombstones, which faults are meant to hit the rounds, and how often a node
//! reads its disk.
//!
//! In production each partition is searched every half minute, and few frames cross the few milliseconds
//! of a round. So in most seeds rounds are far more frequent, tombstones are found soon after they were
//! written, every second client deletes, states arrive a second time long after they were sent, and
//! nodes die or lose their stores in the middle of a round.

use std::time::Duration;

use stator_core::protocol::collect::COLLECT_INTERVAL;
use stator_core::shard::MAX_SCRUB_BYTES;
use stator_core::time::BytesPerSecond;

use crate::draw::{Chance, Draw};

/// Enough bytes to cache all objects of a run.
const ENOUGH: u64 = 1 << 20;
/// A ceiling of background work that repairs reach.
const TIGHT_BUDGET: BytesPerSecond = BytesPerSecond::new(32 << 10).expect("it is not 0");

/// The pace of collection in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// How often a partition is searched for tombstones that can be collected.
    pub collect_every: Duration,
    /// How often a node looks at every object, and so counts tombstones.
    pub look_every: Duration,
    /// The most bytes that one step of that reads, since partitions are small in a short run.
    pub scrub_at_most: u64,
    /// How long a scan waits for each page to be read ahead; none if it does not.
    pub read_ahead: Option<Duration>,
    /// A shard's cache in bytes. The smaller it is, the more is read from disks, damaged or not.
    pub cache_bytes: u64,
    /// The ceiling of a shard's background work. No run has enough data to reach the default, so some have a low one.
    pub background: BytesPerSecond,
    /// The faults that are meant to hit rounds, if any.
    pub pressure: Option<Pressure>,
}

/// Faults that are meant to hit collection rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pressure {
    /// The chance that a frame with a state arrives a second time, long afterwards.
    pub late_double: Chance,
    /// The mean time between two deaths in the middle of a round.
    pub crash_every: Duration,
}

impl Pace {
    /// The pace of production, but with looks frequent enough for a short run.
    pub const USUAL: Self = Self {
        collect_every: COLLECT_INTERVAL,
        look_every: Duration::from_mins(1),
        scrub_at_most: MAX_SCRUB_BYTES,
        read_ahead: None,
        cache_bytes: ENOUGH,
        background: BytesPerSecond::DEFAULT_CEILING,
        pressure: None,
    };

    /// Draws the pace of a seed.
    pub fn drawn(draw: &mut Draw) -> Self {
        // Drawn from children of their own, so that all other draws of a seed stay the same.
        let cache_bytes = *draw.child("cache").pick(&[0, 8 << 10, ENOUGH]);
        let millis = *draw.child("read ahead").pick(&[None, Some(0), Some(2), Some(30)]);
        let read_ahead = millis.map(Duration::from_millis);
        let is_tight = draw.child("tight budget").happens(Chance::percent(20));
        let background = if is_tight { TIGHT_BUDGET } else { Self::USUAL.background };
        if draw.happens(Chance::percent(40)) {
            return Self { read_ahead, cache_bytes, background, ..Self::USUAL };
        }
        let pressure = Pressure {
            late_double: Chance::percent(*draw.pick(&[1, 5, 20])),
            crash_every: Duration::from_secs(*draw.pick(&[10, 30, 90])),
        };
        Self {
            collect_every: Duration::from_secs(*draw.pick(&[1, 3, 10])),
            look_every: Duration::from_secs(*draw.pick(&[3, 10])),
            scrub_at_most: *draw.pick(&[1, MAX_SCRUB_BYTES]),
            read_ahead,
            cache_bytes,
            background,
            pressure: Some(pressure),
        }
    }
}
