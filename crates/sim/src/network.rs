//! The simulated network, which decides the fate of each frame between nodes.
//!
//! # Fault model
//!
//! Each frame has its own delay. Frames may be lost, duplicated, delayed for seconds and overtaken, even
//! on healthy connections, which is more than TCP would do. A cut direction loses its frames, or holds
//! them until it heals (as TCP does with unacknowledged bytes). A frame reaches only the process that it
//! was sent to, never one that was started later. Zones may be far apart.

use std::time::Duration;

use stator_core::time::Instant;

use crate::draw::{Chance, Draw};
use crate::faults::{FaultKind, Faults};

/// Nodes stand in this many zones, in turn.
pub const ZONES: usize = 3;
/// The latest that a duplicate arrives.
const LATEST: Duration = Duration::from_secs(30);

/// A direction between two nodes, given by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    draw: Draw,
    cuts: Vec<Cut>,
    /// The additional delay of a frame between zones.
    pub distance: Duration,
    /// How many frames had that delay.
    pub distant_frames: u64,
}

impl Network {
    /// A network without cuts.
    pub const fn new(draw: Draw) -> Self {
        Self { draw, cuts: Vec::new(), distance: Duration::ZERO, distant_frames: 0 }
    }

    /// A network whose zones may be up to 100 ms of round trip apart.
    pub fn with_distance(draw: Draw) -> Self {
        let millis = *draw.child("distance").pick(&[0, 0, 5, 35, 35, 50]);
        Self { distance: Duration::from_millis(millis), ..Self::new(draw) }
    }

    /// Cuts a direction until the given time.
    pub fn cut(&mut self, now: Instant, direction: Direction, until: Instant) {
        self.cuts.retain(|cut| cut.until > now);
        self.cuts.push(Cut { direction, until });
    }

    /// The time at which a cut ends; none if the direction is not cut.
    pub fn cut_until(&self, now: Instant, direction: Direction) -> Option<Instant> {
        let cuts = self.cuts.iter().filter(|cut| cut.direction == direction && cut.until > now);
        cuts.map(|cut| cut.until).max()
    }

    /// Whether frames pass in both directions between two nodes.
    pub fn passes(&self, now: Instant, a: usize, b: usize) -> bool {
        self.cut_until(now, Direction { from: a, to: b }).is_none()
            && self.cut_until(now, Direction { from: b, to: a }).is_none()
    }

    /// Ends all cuts.
    pub fn heal(&mut self) {
        self.cuts.clear();
    }

    /// When a frame with a state arrives a second time, if it does. That is long after the first, as
    /// after a resend on a new connection, or by a peer that was suspended.
    pub fn late_double(&mut self, now: Instant, faults: &mut Faults) -> Option<Instant> {
        let chance = faults.weather.late_double;
        if chance == Chance::NEVER || !self.draw.happens(chance) {
            return None;
        }
        faults.count(FaultKind::LateDouble);
        Some(now.after(self.draw.duration(Duration::from_millis(500), LATEST)))
    }

    /// How much later than other frames a hint arrives, if collection rounds are frequent. Sometimes its
    /// coordinator has long asked another fallback to store the same, while rounds continue.
    pub fn slow_hint(&mut self, faults: &mut Faults) -> Duration {
        let happens = faults.weather.late_double != Chance::NEVER;
        if !happens || !self.draw.happens(Chance::percent(10)) {
            return Duration::ZERO;
        }
        faults.count(FaultKind::HeavyTail);
        self.draw.duration(Duration::from_millis(200), Duration::from_secs(5))
    }

    /// The times at which a frame sent now arrives: none, one or two.
    pub fn arrivals(&mut self, now: Instant, way: Direction, faults: &mut Faults) -> Vec<Instant> {
        let weather = faults.weather;
        let mut start = now;
        if let Some(until) = self.cut_until(now, way) {
            if !self.draw.happens(Chance::percent(30)) {
                return Vec::new();
            }
            start = until;
        }
        if self.draw.happens(weather.loss) {
            faults.count(FaultKind::Loss);
            return Vec::new();
        }
        let mut delay = self.draw.duration(weather.delay_least, weather.delay_most);
        if self.draw.happens(weather.heavy_tail) {
            faults.count(FaultKind::HeavyTail);
            delay = self.draw.heavy(Duration::from_millis(50), Duration::from_secs(12));
        } else if self.draw.happens(weather.reordering) {
            faults.count(FaultKind::Reordering);
            delay += self.draw.wait(weather.delay_most * 8);
        }
        if way.from % ZONES != way.to % ZONES && !self.distance.is_zero() {
            self.distant_frames += 1;
            delay += self.distance;
        }
        let mut arrivals = vec![start.after(delay)];
        if self.draw.happens(weather.duplication) {
            faults.count(FaultKind::Duplication);
            let later = self.draw.heavy(Duration::from_millis(1), Duration::from_secs(12));
            arrivals.push(start.after(delay + later));
        }
        arrivals
    }
}
