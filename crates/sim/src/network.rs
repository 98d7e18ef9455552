//! The simulated network, which decides whether and when each frame arrives.
//!
//! # Fault model
//!
//! Each frame has its own delay. Unlike in TCP, frames may be lost, duplicated, delayed for seconds or
//! reordered even on healthy connections. A cut link either drops a frame or holds it until the link heals,
//! as TCP does with unacknowledged bytes. A frame reaches only the process that it was sent to, never a later
//! incarnation. Frames between zones or regions may have extra latency, and the shards' frames between two regions
//! may share a limited bandwidth.

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::time::Instant;

use crate::faults::{FaultKind, Faults};
use crate::rng::{Chance, Rng};

/// The number of zones. Nodes are assigned to them round-robin.
pub const ZONES: usize = 3;
/// The maximum delay of a late duplicate.
const MAX_DUPLICATE_DELAY: Duration = Duration::from_secs(30);

/// A region's number in a run. Unlike its id, it is known before the region joins.
pub type Site = usize;

/// One direction of the link between two nodes, which are given by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Direction {
    pub from: usize,
    pub to: usize,
}

#[derive(Clone, Copy, Debug)]
struct Cut {
    direction: Direction,
    until: Instant,
}

#[derive(Debug)]
pub struct Network {
    rng: Rng,
    cuts: Vec<Cut>,
    /// The additional delay of a frame between zones.
    pub zone_delay: Duration,
    /// The number of frames that were delayed by `zone_delay`.
    pub cross_zone_frames: u64,
    /// Each node's site. Empty without regions.
    sites: Vec<Site>,
    /// The additional delay of a frame between regions.
    pub region_delay: Duration,
    /// The bytes per second from one region to another, if they are limited.
    pub region_bandwidth: Option<u64>,
    /// When each such link has sent its queue.
    busy_until: BTreeMap<(Site, Site), Instant>,
    /// The additional delay of the frames in some directions.
    pub lags: BTreeMap<Direction, Duration>,
}

impl Network {
    /// A network without cuts.
    pub const fn new(rng: Rng) -> Self {
        Self {
            rng,
            cuts: Vec::new(),
            zone_delay: Duration::ZERO,
            cross_zone_frames: 0,
            sites: Vec::new(),
            region_delay: Duration::ZERO,
            region_bandwidth: None,
            busy_until: BTreeMap::new(),
            lags: BTreeMap::new(),
        }
    }

    /// Creates a network with a random round-trip time of up to 100 ms between zones.
    pub fn with_zone_delay(rng: Rng) -> Self {
        let millis = *rng.child("distance").pick(&[0, 0, 5, 35, 35, 50]);
        Self { zone_delay: Duration::from_millis(millis), ..Self::new(rng) }
    }

    /// Creates a network with a random round-trip time of up to 300 ms between regions.
    pub fn with_regions(rng: Rng, sites: Vec<Site>) -> Self {
        let millis = *rng.child("distance").pick(&[1, 35, 35, 75, 150]);
        let region_bandwidth =
            *rng.child("bandwidth").pick(&[None, None, Some(625_000), Some(12_500_000)]);
        Self {
            sites,
            region_delay: Duration::from_millis(millis),
            region_bandwidth,
            ..Self::new(rng)
        }
    }

    /// Cuts one direction of a link until the given time.
    pub fn cut(&mut self, now: Instant, direction: Direction, until: Instant) {
        self.cuts.retain(|cut| cut.until > now);
        self.cuts.push(Cut { direction, until });
    }

    /// Returns when the cut in `direction` ends, or `None` if there is no cut.
    pub fn cut_until(&self, now: Instant, direction: Direction) -> Option<Instant> {
        let cuts = self.cuts.iter().filter(|cut| cut.direction == direction && cut.until > now);
        cuts.map(|cut| cut.until).max()
    }

    /// Whether frames pass in both directions between two nodes.
    pub fn is_connected(&self, now: Instant, a: usize, b: usize) -> bool {
        self.cut_until(now, Direction { from: a, to: b }).is_none()
            && self.cut_until(now, Direction { from: b, to: a }).is_none()
    }

    /// Ends all cuts.
    pub fn heal(&mut self) {
        self.cuts.clear();
    }

    /// Decides whether a frame carrying a state is duplicated, and returns the duplicate's arrival time. The
    /// duplicate arrives long after the original, as if resent on a new connection or by a peer that was
    /// suspended.
    pub fn late_duplicate(&mut self, now: Instant, faults: &mut Faults) -> Option<Instant> {
        let chance = faults.network.late_duplicate;
        if chance == Chance::NEVER || !self.rng.roll(chance) {
            return None;
        }
        faults.record(FaultKind::LateDouble);
        Some(now.after(self.rng.duration(Duration::from_millis(500), MAX_DUPLICATE_DELAY)))
    }

    /// Returns an extra delay for a hint in runs with frequent collection. The hint can then arrive several
    /// rounds after its coordinator has switched to another fallback.
    pub fn hint_delay(&mut self, faults: &mut Faults) -> Duration {
        let is_enabled = faults.network.late_duplicate != Chance::NEVER;
        if !is_enabled || !self.rng.roll(Chance::percent(10)) {
            return Duration::ZERO;
        }
        faults.record(FaultKind::HeavyTail);
        self.rng.duration(Duration::from_millis(200), Duration::from_secs(5))
    }

    /// Queues a frame behind the others between the same regions, and returns how long it takes to leave.
    pub fn enqueue(
        &mut self,
        now: Instant,
        direction: Direction,
        bytes: impl FnOnce() -> usize,
    ) -> Duration {
        let Some(bandwidth) = self.region_bandwidth else { return Duration::ZERO };
        let link = (self.sites[direction.from], self.sites[direction.to]);
        if link.0 == link.1 {
            return Duration::ZERO;
        }
        let time = Duration::from_micros(bytes() as u64 * 1_000_000 / bandwidth);
        let busy_until = self.busy_until.entry(link).or_default();
        *busy_until = now.max(*busy_until).after(time);
        busy_until.since(now)
    }

    /// Samples the arrival times of a frame sent now: usually one, none if it is lost, or two if it is
    /// duplicated.
    pub fn arrivals(
        &mut self,
        now: Instant,
        direction: Direction,
        faults: &mut Faults,
    ) -> Vec<Instant> {
        let network = faults.network;
        let mut start = now;
        if let Some(until) = self.cut_until(now, direction) {
            if !self.rng.roll(Chance::percent(30)) {
                return Vec::new();
            }
            start = until;
        }
        if self.rng.roll(network.loss) {
            faults.record(FaultKind::Loss);
            return Vec::new();
        }
        let mut delay = self.rng.duration(network.min_delay, network.max_delay);
        if self.rng.roll(network.heavy_tail) {
            faults.record(FaultKind::HeavyTail);
            delay = self.rng.pareto(Duration::from_millis(50), Duration::from_secs(12));
        } else if self.rng.roll(network.reordering) {
            faults.record(FaultKind::Reordering);
            delay += self.rng.exponential(network.max_delay * 8);
        }
        if direction.from % ZONES != direction.to % ZONES && !self.zone_delay.is_zero() {
            self.cross_zone_frames += 1;
            delay += self.zone_delay;
        }
        if self.sites.get(direction.from) != self.sites.get(direction.to) {
            delay += self.region_delay;
        }
        delay += self.lags.get(&direction).copied().unwrap_or_default();
        let mut arrivals = vec![start.after(delay)];
        if self.rng.roll(network.duplication) {
            faults.record(FaultKind::Duplication);
            let extra_delay = self.rng.pareto(Duration::from_millis(1), Duration::from_secs(12));
            arrivals.push(start.after(delay + extra_delay));
        }
        arrivals
    }
}
