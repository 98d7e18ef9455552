//! The faults of a run: which are enabled, at what rates, and how often each was injected.
//!
//! Each seed picks its own subset of the faults and the intensity of each (swarm testing), so some runs have
//! a single fault and others have many.
//!
//! Faults destroy at most dw - 1 durable copies of a write before all its primaries have it again. A crash
//! loses only unsynced data, and `world/destroy.rs` blocks faults that would exceed the limit.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::ValueEnum;

use crate::rng::{Chance, Rng};
use crate::tuning::RoundFaults;

/// The longest time for which a region is cut off.
pub const MAX_REGION_CUT: Duration = Duration::from_secs(90);

/// Returns the name used for an enum value, such as a fault, on the command line and in reports.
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
    /// The connection between two nodes repeatedly breaks and recovers.
    Flapping,
    /// A node answers slowly for a while.
    SlowNode,
    /// A node's process is suspended for a while (SIGSTOP).
    Pause,
    /// A node dies at any point and is restarted.
    Crash,
    /// A node dies between the commit of a batch and its sync.
    CrashBeforeSync,
    /// A node dies in the middle of a step, after executing only some of its effects.
    CrashInTurn,
    /// All nodes die at once.
    PowerFailure,
    /// A crash loses committed but unsynced batches.
    LostTail,
    /// A crash leaves half of a batch behind.
    TornTail,
    /// A disk is slow to commit and sync.
    SlowDisk,
    /// Wall clocks differ from node to node.
    ClockSkew,
    /// A wall clock jumps forward or backward.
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
    /// A node dies, and its store is rolled back to a snapshot from the same run.
    Rollback,
    /// A node's disk hangs for a while, blocking its shards. Its connections and heartbeats keep working.
    HungDisk,
    /// The wall clock of one member is a year ahead for a while.
    WrongClock,
    /// A region can't reach the others.
    RegionCut,
    /// A region joins or leaves.
    RegionChange,
    /// All nodes of a region lose their disks.
    RegionLoss,
}

impl FaultKind {
    pub fn all() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied()
    }

    /// Whether the fault occurs only in lives that have operators.
    pub const fn needs_operators(self) -> bool {
        matches!(self, Self::RingChange | Self::WrongClock)
    }

    pub const fn needs_regions(self) -> bool {
        matches!(self, Self::RegionCut | Self::RegionChange | Self::RegionLoss)
    }

    /// Whether the fault is drawn from a separate generator, so that it doesn't change the runs of stored
    /// seeds.
    const fn uses_separate_rng(self) -> bool {
        matches!(self, Self::DamagedBlock | Self::Rollback | Self::HungDisk | Self::WrongClock)
    }

    /// Whether the fault damages part of the stored data. Only the `all` life combines these faults with ring
    /// changes.
    pub const fn damages_data(self) -> bool {
        matches!(self, Self::OldBackup | Self::CorruptObject | Self::DamagedBlock | Self::Rollback)
    }

    /// Whether the fault targets collection rounds. These faults are enabled by the run's tuning instead of
    /// being drawn individually.
    const fn targets_rounds(self) -> bool {
        matches!(self, Self::LateDouble | Self::CrashInRound)
    }

    /// The mean time between injections in a cluster, or `None` for faults that apply per frame, disk or
    /// crash.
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

/// The delays and fault probabilities of frames.
#[derive(Clone, Copy, Debug)]
pub struct NetworkFaults {
    /// The minimum delay of a frame.
    pub min_delay: Duration,
    /// The maximum delay of a frame without faults.
    pub max_delay: Duration,
    /// The chance that a frame is delayed far longer than usual.
    pub heavy_tail: Chance,
    /// The chance that a frame is lost.
    pub loss: Chance,
    /// The chance that a frame arrives twice.
    pub duplication: Chance,
    /// The chance that later frames overtake a frame.
    pub reordering: Chance,
    /// The chance that a frame carrying a state is delivered again much later.
    pub late_duplicate: Chance,
}

impl NetworkFaults {
    const NONE: Self = Self {
        min_delay: Duration::from_micros(100),
        max_delay: Duration::from_millis(1),
        heavy_tail: Chance::NEVER,
        loss: Chance::NEVER,
        duplication: Chance::NEVER,
        reordering: Chance::NEVER,
        late_duplicate: Chance::NEVER,
    };
}

/// The faults of one run.
#[derive(Clone, Debug)]
pub struct Faults {
    pub network: NetworkFaults,
    /// The largest difference between a wall clock and the true time.
    pub clock_skew: Duration,
    intervals: BTreeMap<FaultKind, Duration>,
    enabled: BTreeMap<FaultKind, u64>,
    max_cut: Duration,
    outage: (Duration, Duration),
}

impl Faults {
    /// Draws a random set of faults.
    pub fn random(rng: &mut Rng) -> Self {
        let mut separate_rng = rng.child("faults added later");
        let share = Chance::percent(*rng.pick(&[0, 15, 35, 60, 100]));
        let mut enabled = BTreeMap::new();
        for kind in FaultKind::all().filter(|kind| !kind.targets_rounds() && !kind.needs_regions())
        {
            let rng = if kind.uses_separate_rng() { &mut separate_rng } else { &mut *rng };
            let is_selected = rng.roll(share);
            if is_selected && !kind.needs_operators() {
                enabled.insert(kind, 0);
            }
        }
        let mut intervals = BTreeMap::new();
        for (&kind, mean) in enabled.keys().filter_map(|kind| Some((kind, kind.mean_interval()?))) {
            let rng = if kind.uses_separate_rng() { &mut separate_rng } else { &mut *rng };
            intervals.insert(kind, mean.mul_f64(*rng.pick(&[0.3, 1.0, 1.0, 3.0])));
        }
        let mut chance = |kind, choices: &[u32]| {
            let chance = Chance(*rng.pick(choices));
            if enabled.contains_key(&kind) { chance } else { Chance::NEVER }
        };
        let network = NetworkFaults {
            heavy_tail: chance(FaultKind::HeavyTail, &[1_000, 10_000, 50_000]),
            loss: chance(FaultKind::Loss, &[1_000, 10_000, 100_000]),
            duplication: chance(FaultKind::Duplication, &[1_000, 20_000, 100_000]),
            reordering: chance(FaultKind::Reordering, &[5_000, 50_000, 200_000]),
            max_delay: Duration::from_micros(*rng.pick(&[300, 1_000, 5_000, 50_000])),
            ..NetworkFaults::NONE
        };
        let skew = Duration::from_millis(*rng.pick(&[5, 500, 60_000]));
        let clock_skew =
            if enabled.contains_key(&FaultKind::ClockSkew) { skew } else { Duration::ZERO };
        Self {
            network,
            clock_skew,
            intervals,
            enabled,
            max_cut: Duration::from_secs(30),
            outage: (Duration::from_millis(200), Duration::from_secs(30)),
        }
    }

    /// Adds the faults that target collection rounds.
    #[must_use]
    pub fn with_round_faults(mut self, round_faults: &RoundFaults) -> Self {
        self.enabled.extend([(FaultKind::LateDouble, 0), (FaultKind::CrashInRound, 0)]);
        self.network.late_duplicate = round_faults.late_duplicate;
        self.intervals.insert(FaultKind::CrashInRound, round_faults.crash_interval);
        self
    }

    /// Removes the faults that damage parts of the stored data.
    #[must_use]
    pub fn without_damage(mut self) -> Self {
        self.enabled.retain(|kind, _| !kind.damages_data());
        self.intervals.retain(|kind, _| !kind.damages_data());
        self
    }

    /// Adds the faults that need membership: ring changes, and a wrong clock that the other nodes outvote.
    #[must_use]
    pub fn with_ring_changes(mut self) -> Self {
        self.enabled.insert(FaultKind::RingChange, 0);
        self.intervals.insert(FaultKind::RingChange, Duration::from_secs(15));
        self.enabled.insert(FaultKind::WrongClock, 0);
        self.intervals.insert(FaultKind::WrongClock, Duration::from_mins(1));
        self
    }

    /// Adds a fault that concerns whole regions.
    #[must_use]
    pub fn with_region_fault(mut self, kind: FaultKind) -> Self {
        self.enabled.insert(kind, 0);
        self.intervals
            .insert(kind, Duration::from_secs(if kind == FaultKind::RegionCut { 40 } else { 20 }));
        self
    }

    /// Adds frequent faults that destroy copies.
    #[must_use]
    pub fn with_data_loss(mut self) -> Self {
        for kind in [FaultKind::DiskWipe, FaultKind::DamagedBlock, FaultKind::CorruptObject] {
            self.enabled.entry(kind).or_default();
            self.intervals.insert(kind, Duration::from_secs(10));
        }
        self
    }

    /// The faults of a five-node production service, at higher rates than most services see (sections 2 and 6
    /// of the paper: disks, machines, routes and whole sites fail all the time). The intervals are means for
    /// the whole cluster.
    pub fn for_service() -> Self {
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
        let network = NetworkFaults {
            heavy_tail: Chance(1_000),
            loss: Chance(100),
            reordering: Chance(1_000),
            ..NetworkFaults::NONE
        };
        let probabilistic = [
            FaultKind::HeavyTail,
            FaultKind::Loss,
            FaultKind::Reordering,
            FaultKind::LostTail,
            FaultKind::TornTail,
            FaultKind::ClockSkew,
        ];
        Self {
            enabled: intervals.keys().copied().chain(probabilistic).map(|kind| (kind, 0)).collect(),
            network,
            clock_skew: Duration::from_millis(5),
            intervals,
            max_cut: Duration::from_mins(5),
            outage: (Duration::from_secs(20), Duration::from_hours(2)),
        }
    }

    pub fn none() -> Self {
        Self {
            network: NetworkFaults::NONE,
            clock_skew: Duration::ZERO,
            intervals: BTreeMap::new(),
            enabled: BTreeMap::new(),
            max_cut: Duration::ZERO,
            outage: (Duration::ZERO, Duration::ZERO),
        }
    }

    /// The maximum duration of a network cut between single nodes.
    pub const fn max_cut(&self) -> Duration {
        self.max_cut
    }

    /// How long any cut may hold back a frame. The final healing phase waits that long.
    pub fn max_hold(&self) -> Duration {
        if self.is_enabled(FaultKind::RegionCut) { MAX_REGION_CUT } else { self.max_cut }
    }

    /// The minimum and maximum downtime of a crashed node.
    pub const fn outage(&self) -> (Duration, Duration) {
        self.outage
    }

    /// Whether the fault is enabled in this run.
    pub fn is_enabled(&self, kind: FaultKind) -> bool {
        self.enabled.contains_key(&kind)
    }

    /// The recurring faults, each with its mean interval.
    pub fn intervals(&self) -> &BTreeMap<FaultKind, Duration> {
        &self.intervals
    }

    pub fn record(&mut self, kind: FaultKind) {
        *self.enabled.entry(kind).or_default() += 1;
    }

    /// How often each fault of this run occurred.
    pub const fn counts(&self) -> &BTreeMap<FaultKind, u64> {
        &self.enabled
    }

    /// Ends all faults, so that everything can heal.
    pub fn disable(&mut self) {
        self.network = NetworkFaults::NONE;
        self.intervals.clear();
    }
}
