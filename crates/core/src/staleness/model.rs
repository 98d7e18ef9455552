//! A Monte Carlo model that simulates writes and reads as coordinators execute them, and computes how long
//! after each write a read could miss it.

use std::time::Duration;

use super::{Distribution, WriteDelays};
use crate::quorum::{
    ImpossibleQuorum, Level, QuorumSettings, ReadQuorum, ReplicaCount, WriteQuorum,
};
use crate::random::Random;

/// The number of simulated writes per estimate. A probability of 0.1% is then accurate to about 20%.
const SIMULATED_WRITES: usize = 30_000;

/// The quorum configuration for an estimate: the number of replicas, and how many of them reads and writes
/// wait for. Always valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QuorumSetting {
    n: u8,
    r: u8,
    w: u8,
    dw: u8,
}

impl QuorumSetting {
    /// A setting with `n` replicas, where a read queries `r` and a write waits for `w`, of which `dw` must be
    /// on disk (all if `None`).
    pub fn new(n: u8, r: u8, w: u8, dw: Option<u8>) -> Result<Self, ImpossibleQuorum> {
        let options = QuorumSettings {
            r: Some(Level::Count(r)),
            w: Some(Level::Count(w)),
            dw: dw.map(Level::Count),
            ..QuorumSettings::default()
        };
        Self::from_options(n, &options)
    }

    /// Creates a setting with `n` replicas from a request's quorum options, applying the usual defaults.
    pub fn from_options(n: u8, options: &QuorumSettings) -> Result<Self, ImpossibleQuorum> {
        let count = ReplicaCount { configured: n, existing: n };
        let read = ReadQuorum::resolve(count, options, &QuorumSettings::default())?;
        let write = WriteQuorum::resolve(count, options, &QuorumSettings::default())?;
        Ok(Self { n, r: read.r(), w: write.w(), dw: write.dw() })
    }

    /// The common settings for `n` replicas: all four combinations of R and W being one or a majority.
    pub fn common(n: u8) -> Vec<Self> {
        let majority = n / 2 + 1;
        let mut settings: Vec<Self> = [(1, 1), (1, majority), (majority, 1), (majority, majority)]
            .into_iter()
            .filter_map(|(r, w)| Self::new(n, r, w, None).ok())
            .collect();
        settings.dedup();
        settings
    }

    /// The number of replicas.
    pub const fn n(self) -> u8 {
        self.n
    }

    /// The number of replicas that a read queries.
    pub const fn r(self) -> u8 {
        self.r
    }

    /// How many copies a write waits for.
    pub const fn w(self) -> u8 {
        self.w
    }

    /// How many of those copies must be on disk.
    pub const fn dw(self) -> u8 {
        self.dw
    }
}

/// The delay distributions of one node's writes.
#[derive(Clone, Debug)]
pub struct StalenessModel {
    own_sync: Distribution,
    replicas: Vec<ReplicaModel>,
    /// The number of puts that were measured.
    sample_count: u32,
}

#[derive(Clone, Debug)]
struct ReplicaModel {
    one_way: Distribution,
    sync: Distribution,
}

/// The timeline of one copy of a simulated write, in microseconds since the write started.
#[derive(Clone, Copy, Debug)]
struct CopyTimes {
    /// When the copy becomes visible to reads.
    visible_at: f64,
    /// When the copy is acknowledged as received.
    received_at: f64,
    /// When the copy is acknowledged as on disk.
    durable_at: f64,
    /// How long a read takes to reach the copy.
    read_delay: f64,
}

impl StalenessModel {
    /// Builds the model from measured delays. Returns `None` if no replica has a complete sample.
    pub fn from_delays(delays: &WriteDelays) -> Option<Self> {
        let models = delays.replicas.values().filter_map(|replica| {
            let one_way = Distribution::from_round_trips(&replica.round_trips)?;
            Some(ReplicaModel { one_way, sync: Distribution::from_histogram(&replica.syncs)? })
        });
        let replicas: Vec<ReplicaModel> = models.collect();
        if replicas.is_empty() {
            return None;
        }
        let sample_count = delays.own_syncs.count();
        Some(Self {
            own_sync: Distribution::from_histogram(&delays.own_syncs)?,
            replicas,
            sample_count,
        })
    }

    /// How many measured puts these distributions are based on.
    pub const fn sample_count(&self) -> u32 {
        self.sample_count
    }

    /// Estimates the staleness of reads whose coordinator differs from the write's, in a cluster of `members`
    /// nodes.
    pub fn estimate(
        &self,
        setting: QuorumSetting,
        members: usize,
        random: &mut Random,
    ) -> Estimate {
        let (mut copies, mut read_set) = (Vec::new(), Vec::new());
        let mut stale_windows: Vec<f64> = Vec::new();
        for _ in 0..SIMULATED_WRITES {
            self.sample_write(setting, random, &mut copies);
            let ack_time = acknowledged_at(setting, &copies);
            let reader = sample_read_set(setting, members, random, &mut read_set);
            let stale_window_at = |&index: &usize| {
                let copy: CopyTimes = copies[index];
                let one_way = if Some(index) == reader { 0.0 } else { copy.read_delay };
                copy.visible_at - ack_time - one_way
            };
            let stale_window = read_set.iter().map(stale_window_at).fold(f64::INFINITY, f64::min);
            if stale_window > 0.0 {
                stale_windows.push(stale_window);
            }
        }
        stale_windows.sort_unstable_by(f64::total_cmp);
        Estimate { stale_windows }
    }

    /// Simulates a write coordinated by this node. The local copy comes first in `copies`.
    fn sample_write(
        &self,
        setting: QuorumSetting,
        random: &mut Random,
        copies: &mut Vec<CopyTimes>,
    ) {
        copies.clear();
        copies.push(CopyTimes {
            visible_at: f64::NEG_INFINITY,
            received_at: 0.0,
            durable_at: self.own_sync.sample(random),
            read_delay: 0.0,
        });
        let first = random.below(self.replicas.len() as u32) as usize;
        for offset in 0..usize::from(setting.n) - 1 {
            // If there are more replicas than were measured, some are used twice.
            let replica = &self.replicas[(first + offset) % self.replicas.len()];
            let visible_at = replica.one_way.sample(random);
            copies.push(CopyTimes {
                visible_at,
                received_at: visible_at + replica.one_way.sample(random),
                durable_at: visible_at
                    + replica.sync.sample(random)
                    + replica.one_way.sample(random),
                read_delay: replica.one_way.sample(random),
            });
        }
    }
}

/// The time at which a put completes: `w` copies are acknowledged, `dw` of them as durable. If `dw` is below
/// `w`, receipt is enough for the rest ([`crate::protocol::message::AckMode`]).
fn acknowledged_at(setting: QuorumSetting, copies: &[CopyTimes]) -> f64 {
    let acks_on_receipt = setting.dw < setting.w;
    let ack_time =
        |copy: &CopyTimes| if acks_on_receipt { copy.received_at } else { copy.durable_at };
    let w_met_at = nth_smallest(setting.w, copies.iter().map(ack_time));
    let dw_met_at = nth_smallest(setting.dw, copies.iter().map(|copy| copy.durable_at));
    w_met_at.max(dw_met_at)
}

/// The `nth` smallest number, counted from 1; 0 if `nth` is 0.
fn nth_smallest(nth: u8, values: impl Iterator<Item = f64>) -> f64 {
    let Some(index) = nth.checked_sub(1) else { return 0.0 };
    let mut values: Vec<f64> = values.collect();
    *values.select_nth_unstable_by(usize::from(index), f64::total_cmp).1
}

/// Picks the replicas that a get queries ([`crate::coordinator::get`]), assuming that it has a different
/// coordinator than the write. If the get's coordinator is a replica, it comes first and its index is
/// returned. The other replicas are picked at random. The write's coordinator has index 0.
fn sample_read_set(
    setting: QuorumSetting,
    members: usize,
    random: &mut Random,
    read_set: &mut Vec<usize>,
) -> Option<usize> {
    let n = usize::from(setting.n);
    read_set.clear();
    read_set.extend(0..n);
    let coordinators = members.max(n) - 1;
    let coordinator = 1 + random.below(coordinators as u32) as usize;
    let reader = (coordinator < n).then_some(coordinator);
    if reader.is_some() {
        read_set.swap(0, coordinator);
    }
    for index in usize::from(reader.is_some())..usize::from(setting.r) {
        let other = index + random.below((n - index) as u32) as usize;
        read_set.swap(index, other);
    }
    read_set.truncate(usize::from(setting.r));
    reader
}

/// The staleness of reads in one setting.
#[derive(Clone, Debug, PartialEq)]
pub struct Estimate {
    /// For each simulated write, how many microseconds after its acknowledgement a read can still miss it.
    /// Sorted ascending, without the writes that no read misses.
    stale_windows: Vec<f64>,
}

impl Estimate {
    /// The probability that a get misses a write that was acknowledged `delay` earlier.
    pub fn stale_probability(&self, delay: Duration) -> f64 {
        let micros = delay.as_secs_f64() * 1e6;
        let fresh = self.stale_windows.partition_point(|window| *window <= micros);
        (self.stale_windows.len() - fresh) as f64 / SIMULATED_WRITES as f64
    }

    /// How long after its acknowledgement a write is visible to this fraction of gets.
    pub fn visibility_delay(&self, fraction: f64) -> Duration {
        let missed = ((1.0 - fraction.clamp(0.0, 1.0)) * SIMULATED_WRITES as f64).floor() as usize;
        let index = self.stale_windows.len().checked_sub(missed + 1);
        index.map_or(Duration::ZERO, |index| {
            Duration::from_nanos((self.stale_windows[index] * 1e3).ceil() as u64)
        })
    }
}
