//! The faults of a run: which ones there are, how strong they are, and how often each was injected.
//!
//! Swarm testing: every seed draws its own subset of the faults and the strength of each, so that some
//! runs have a single fault and others many together. The adversary has a limit: between two times at
//! which all primaries have a write, faults destroy at most dw - 1 of its durable copies. A crash loses
//! only unsynced data, and `world/destroy.rs` prevents faults that would destroy more.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::ValueEnum;

use crate::draw::{Chance, Draw};
use crate::pace::Pressure;

/// The name of a value on the command line and in reports, such as that of a fault.
pub fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is hidden").get_name().to_owned()
}

/// The faults, in the order in which a seed draws them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum FaultKind {
    /// A frame takes far longer than usual.
    HeavyTail,
    /// A frame is lost, and the connection does not notice.
    Loss,
    /// A frame arrives twice.
    Duplication,
    /// Later frames overtake a frame.
    Reordering,
    /// The nodes split into two groups that can't reach each other.
    FullPartition,
    /// A few pairs of nodes can't reach each other, although other nodes reach both.
    PartialPartition,
    /// A node's frames to some others are lost, while theirs arrive.
    OneWayPartition,
    /// The connection of two nodes breaks and recovers, again and again.
    Flapping,
    /// A node answers slowly for a while.
    SlowNode,
    /// A node's process is suspended for a while (SIGSTOP).
    Pause,
    /// A node dies at any point and is restarted.
    Crash,
    /// A node dies between the commit of a batch and its sync.
    CrashBeforeSync,
    /// A node dies in the middle of a turn, when only some of its effects were carried out.
    CrashInTurn,
    /// All nodes die at once.
    PowerFailure,
    /// A crash loses committed but unsynced batches.
    LostTail,
    /// A crash leaves half of a batch behind.
    TornTail,
    /// A disk takes long for commits and syncs.
    SlowDisk,
    /// Wall clocks differ from node to node.
    ClockSkew,
    /// A wall clock jumps, either way.
    ClockJump,
    /// A node considers a healthy peer dead.
    FalseSuspicion,
    /// An operator restarts a node, which stops cleanly once everything it has written is synced.
    Restart,
    /// A disk loses everything.
    DiskWipe,
    /// A disk is restored from an old backup.
    OldBackup,
    /// A stored object's bytes change.
    CorruptObject,
    /// A disk accepts no more writes.
    DiskFull,
    /// Nodes join, leave and are replaced.
    RingChange,
    /// A node dies, and its data of one partition becomes unreadable. The next start keeps the rest.
    DamagedBlock,
    /// A frame with a state arrives a second time, long afterwards.
    LateDouble,
    /// A node dies in the middle of a collection round, and may lose its store as well.
    CrashInRound,
    /// A node dies, and its store is put back to a snapshot of the same run.
    Rollback,
    /// A node's disk answers nothing for a while, and its shards wait for it. Its connections and heartbeats work.
    HungDisk,
    /// The wall clock of one member is a year ahead for a while.
    WrongClock,
}

impl FaultKind {
    pub fn all() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied()
    }

    /// Whether the fault exists only in the life with operators.
    pub const fn comes_with_operators(self) -> bool {
        matches!(self, Self::RingChange | Self::WrongClock)
    }

    /// Whether the fault was added later and is drawn separately, so that stored seeds still draw what
    /// they drew.
    const fn draws_apart(self) -> bool {
        matches!(self, Self::DamagedBlock | Self::Rollback | Self::HungDisk | Self::WrongClock)
    }

    /// Whether the fault damages a part of the stored data. Only the life `all` has such faults while rings change.
    pub const fn damages(self) -> bool {
        matches!(self, Self::OldBackup | Self::CorruptObject | Self::DamagedBlock | Self::Rollback)
    }

    /// Whether the fault depends on the pace of collection and is not drawn by itself.
    const fn comes_with_rounds(self) -> bool {
        matches!(self, Self::LateDouble | Self::CrashInRound)
    }

    /// The mean time between two strikes in a cluster with this fault; none if the fault happens to
    /// frames or disks, or during crashes.
    const fn mean_interval(self) -> Option<Duration> {
        let seconds = match self {
            Self::FalseSuspicion | Self::CorruptObject => 15,
            Self::Crash | Self::CrashBeforeSync | Self::CrashInTurn => 25,
            Self::SlowNode | Self::SlowDisk | Self::Pause | Self::ClockJump => 30,
            Self::PartialPartition | Self::OneWayPartition | Self::Flapping => 40,
            Self::FullPartition
            | Self::Restart
            | Self::DiskWipe
            | Self::OldBackup
            | Self::DamagedBlock
            | Self::Rollback
            | Self::HungDisk
            | Self::DiskFull => 60,
            Self::PowerFailure => 180,
            _ => return None,
        };
        Some(Duration::from_secs(seconds))
    }
}

/// What may happen to a frame by chance.
#[derive(Clone, Copy, Debug)]
pub struct Weather {
    /// The shortest delay of a frame.
    pub delay_least: Duration,
    /// The longest usual delay of a frame.
    pub delay_most: Duration,
    /// The chance that a frame is far slower.
    pub heavy_tail: Chance,
    /// The chance that a frame is lost.
    pub loss: Chance,
    /// The chance that a frame arrives twice.
    pub duplication: Chance,
    /// The chance that later frames overtake a frame.
    pub reordering: Chance,
    /// The chance that a frame with a state arrives a second time long afterwards.
    pub late_double: Chance,
}

impl Weather {
    const CALM: Self = Self {
        delay_least: Duration::from_micros(100),
        delay_most: Duration::from_millis(1),
        heavy_tail: Chance::NEVER,
        loss: Chance::NEVER,
        duplication: Chance::NEVER,
        reordering: Chance::NEVER,
        late_double: Chance::NEVER,
    };
}

/// The faults of one run.
#[derive(Clone, Debug)]
pub struct Faults {
    pub weather: Weather,
    /// The largest difference between a wall clock and the true time.
    pub clock_skew: Duration,
    intervals: BTreeMap<FaultKind, Duration>,
    on: BTreeMap<FaultKind, u64>,
    longest_cut: Duration,
    outage: (Duration, Duration),
}

impl Faults {
    /// Draws the faults of a seed.
    pub fn drawn(draw: &mut Draw) -> Self {
        let mut later = draw.child("faults added later");
        let share = Chance::percent(*draw.pick(&[0, 15, 35, 60, 100]));
        let mut on = BTreeMap::new();
        for kind in FaultKind::all().filter(|kind| !kind.comes_with_rounds()) {
            let draw = if kind.draws_apart() { &mut later } else { &mut *draw };
            let drawn = draw.happens(share);
            if drawn && !kind.comes_with_operators() {
                on.insert(kind, 0);
            }
        }
        let mut intervals = BTreeMap::new();
        for (&kind, mean) in on.keys().filter_map(|kind| Some((kind, kind.mean_interval()?))) {
            let draw = if kind.draws_apart() { &mut later } else { &mut *draw };
            intervals.insert(kind, mean.mul_f64(*draw.pick(&[0.3, 1.0, 1.0, 3.0])));
        }
        let mut chance = |kind, choices: &[u32]| {
            let drawn = Chance(*draw.pick(choices));
            if on.contains_key(&kind) { drawn } else { Chance::NEVER }
        };
        let weather = Weather {
            heavy_tail: chance(FaultKind::HeavyTail, &[1_000, 10_000, 50_000]),
            loss: chance(FaultKind::Loss, &[1_000, 10_000, 100_000]),
            duplication: chance(FaultKind::Duplication, &[1_000, 20_000, 100_000]),
            reordering: chance(FaultKind::Reordering, &[5_000, 50_000, 200_000]),
            delay_most: Duration::from_micros(*draw.pick(&[300, 1_000, 5_000, 50_000])),
            ..Weather::CALM
        };
        let skew = Duration::from_millis(*draw.pick(&[5, 500, 60_000]));
        let clock_skew = if on.contains_key(&FaultKind::ClockSkew) { skew } else { Duration::ZERO };
        Self {
            weather,
            clock_skew,
            intervals,
            on,
            longest_cut: Duration::from_secs(30),
            outage: (Duration::from_millis(200), Duration::from_secs(30)),
        }
    }

    /// Adds the faults that are meant to hit collection rounds.
    #[must_use]
    pub fn and_in_rounds(mut self, pressure: &Pressure) -> Self {
        self.on.extend([(FaultKind::LateDouble, 0), (FaultKind::CrashInRound, 0)]);
        self.weather.late_double = pressure.late_double;
        self.intervals.insert(FaultKind::CrashInRound, pressure.crash_every);
        self
    }

    /// Removes the faults that damage parts of the stored data.
    #[must_use]
    pub fn without_damage(mut self) -> Self {
        self.on.retain(|kind, _| !kind.damages());
        self.intervals.retain(|kind, _| !kind.damages());
        self
    }

    /// Adds the faults that need membership: operators who change the ring, and a clock that the others outvote.
    #[must_use]
    pub fn and_changes(mut self) -> Self {
        self.on.insert(FaultKind::RingChange, 0);
        self.intervals.insert(FaultKind::RingChange, Duration::from_secs(15));
        self.on.insert(FaultKind::WrongClock, 0);
        self.intervals.insert(FaultKind::WrongClock, Duration::from_mins(1));
        self
    }

    /// Adds frequent faults that destroy copies.
    #[must_use]
    pub fn and_losses(mut self) -> Self {
        for kind in [FaultKind::DiskWipe, FaultKind::DamagedBlock, FaultKind::CorruptObject] {
            self.on.entry(kind).or_default();
            self.intervals.insert(kind, Duration::from_secs(10));
        }
        self
    }

    /// The faults that five machines and their network cause for a service (the paper, 2 and 6: disks,
    /// machines, routes and whole sites fail all the time), more often than most services will see them.
    /// The times are means for the whole cluster.
    pub fn of_a_service() -> Self {
        let minutes = |kind| {
            Some(match kind {
                FaultKind::SlowNode | FaultKind::SlowDisk | FaultKind::Pause => 60,
                FaultKind::Crash => 120,
                FaultKind::PartialPartition | FaultKind::OneWayPartition => 240,
                FaultKind::Flapping | FaultKind::FullPartition | FaultKind::Restart => 480,
                FaultKind::CorruptObject => 24 * 60,
                FaultKind::DiskWipe | FaultKind::DamagedBlock | FaultKind::DiskFull => 3 * 24 * 60,
                _ => return None,
            })
        };
        let interval = |kind| Some((kind, Duration::from_secs(60 * minutes(kind)?)));
        let intervals: BTreeMap<_, _> = FaultKind::all().filter_map(interval).collect();
        let weather = Weather {
            heavy_tail: Chance(1_000),
            loss: Chance(100),
            reordering: Chance(1_000),
            ..Weather::CALM
        };
        let by_chance = [
            FaultKind::HeavyTail,
            FaultKind::Loss,
            FaultKind::Reordering,
            FaultKind::LostTail,
            FaultKind::TornTail,
            FaultKind::ClockSkew,
        ];
        Self {
            on: intervals.keys().copied().chain(by_chance).map(|kind| (kind, 0)).collect(),
            weather,
            clock_skew: Duration::from_millis(5),
            intervals,
            longest_cut: Duration::from_mins(5),
            outage: (Duration::from_secs(20), Duration::from_hours(2)),
        }
    }

    pub fn none() -> Self {
        Self {
            weather: Weather::CALM,
            clock_skew: Duration::ZERO,
            intervals: BTreeMap::new(),
            on: BTreeMap::new(),
            longest_cut: Duration::ZERO,
            outage: (Duration::ZERO, Duration::ZERO),
        }
    }

    /// The longest time for which a direction of the network is cut. A frame held back by a cut arrives
    /// at most this much later, plus its own delay. The healing at the end waits for that.
    pub const fn longest_cut(&self) -> Duration {
        self.longest_cut
    }

    /// The shortest and the longest time until a dead node is restarted.
    pub const fn outage(&self) -> (Duration, Duration) {
        self.outage
    }

    /// Whether this run has the fault.
    pub fn is_on(&self, kind: FaultKind) -> bool {
        self.on.contains_key(&kind)
    }

    /// The faults that strike by themselves, with the mean time between two strikes.
    pub fn strikes(&self) -> &BTreeMap<FaultKind, Duration> {
        &self.intervals
    }

    pub fn count(&mut self, kind: FaultKind) {
        *self.on.entry(kind).or_default() += 1;
    }

    /// How often each fault of this run occurred.
    pub const fn counts(&self) -> &BTreeMap<FaultKind, u64> {
        &self.on
    }

    /// Ends all faults, so that everything can heal.
    pub fn calm_down(&mut self) {
        self.weather = Weather::CALM;
        self.intervals.clear();
    }
}
