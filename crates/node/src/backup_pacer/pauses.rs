//! How long a shard pauses after each page of a backup.
//!
//! A shared disk, such as a virtual machine's, sometimes stalls, and requests then queue behind each backup
//! read. So a backup backs off after a stall.

use std::time::Duration;

use stator_core::protocol::effect::Headroom;
use tokio::time::Instant;

/// The pause after a page, as a multiple of the time that the page took: `(busy shard, idle shard)`.
const PAUSE_FACTOR: (u64, u64) = (15, 1);
/// The longest pause: `(busy shard, idle shard)`. Without a limit, a backup from a slow disk would never
/// finish.
const MAX_PAUSE_MICROS: (u64, u64) = (20_000, 2_000);
/// `(minimum, factor)`: a read counts as a stall if it takes longer than both `minimum` and `factor` times
/// the typical read.
const STALL_THRESHOLD: (Duration, u32) = (Duration::from_millis(20), 8);
/// The backoff, as a multiple of the stall's duration. This limits stalls to 1% of the time, which keeps them
/// out of the p99 latency.
const BACKOFF_FACTOR: u32 = 100;
/// The limit for a single backoff.
const MAX_BACKOFF: Duration = Duration::from_secs(15);
/// Total backoff time is limited to half of the elapsed time, plus this allowance.
const MAX_BACKOFF_DEBT: Duration = Duration::from_mins(1);
/// The inverse weight of each read in the moving average of read times.
const SMOOTHING_DIVISOR: u32 = 16;

/// How long a page took.
#[derive(Clone, Copy, Debug)]
pub(super) struct PageTiming {
    pub(super) disk: Duration,
    pub(super) shard: Duration,
}

#[derive(Debug, Default)]
pub(super) struct PauseSchedule {
    resume_at: Option<Instant>,
    /// The moving average of page read times.
    typical_read: Option<Duration>,
    /// The time at which past backoffs will amount to half of the elapsed time.
    debt_repaid_at: Option<Instant>,
}

impl PauseSchedule {
    /// When the pause after the last page ends.
    pub(super) const fn resume_at(&self) -> Option<Instant> {
        self.resume_at
    }

    /// Starts the pause after a page.
    pub(super) fn start(&mut self, now: Instant, timing: PageTiming, headroom: Headroom) {
        let interpolate = |(busy, idle): (u64, u64)| busy - headroom.scale(busy - idle);
        let pause = ((timing.disk + timing.shard) * interpolate(PAUSE_FACTOR) as u32)
            .min(Duration::from_micros(interpolate(MAX_PAUSE_MICROS)));
        self.resume_at = Some(now + pause.max(self.backoff(now, timing.disk)));
    }

    fn backoff(&mut self, now: Instant, read_time: Duration) -> Duration {
        let typical_read = self.typical_read.unwrap_or(read_time).max(Duration::from_micros(100));
        self.typical_read = Some(
            (typical_read * (SMOOTHING_DIVISOR - 1) + read_time.min(2 * typical_read))
                / SMOOTHING_DIVISOR,
        );
        if read_time <= STALL_THRESHOLD.0.max(typical_read * STALL_THRESHOLD.1) {
            return Duration::ZERO;
        }
        let debt_repaid_at = self.debt_repaid_at.unwrap_or(now).max(now);
        let credit = MAX_BACKOFF_DEBT.saturating_sub((debt_repaid_at - now) / 2);
        let backoff = (read_time * BACKOFF_FACTOR).min(MAX_BACKOFF).min(credit);
        self.debt_repaid_at = Some(debt_repaid_at + 2 * backoff);
        backoff
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates reads of the given durations and returns the pause after each. All times are in
    /// milliseconds.
    fn pauses_after(reads: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let (mut pauses, mut now) = (PauseSchedule::default(), Instant::now());
        let pause = |millis| {
            let disk = Duration::from_millis(millis);
            let started_at = now + disk;
            pauses.start(started_at, PageTiming { disk, shard: Duration::ZERO }, Headroom::NONE);
            now = pauses.resume_at().expect("a pause has started");
            (now - started_at).as_millis() as u64
        };
        reads.into_iter().map(pause).collect()
    }

    #[test]
    fn more_headroom_shortens_pause() {
        let (now, millis) = (Instant::now(), Duration::from_millis);
        let pause = |read_millis, busy_millis| {
            let (mut pauses, timing) = (
                PauseSchedule::default(),
                PageTiming { disk: millis(read_millis), shard: Duration::ZERO },
            );
            pauses.start(now, timing, Headroom::from_busy_time(millis(busy_millis), millis(1_000)));
            (pauses.resume_at().expect("a pause has started") - now).as_millis()
        };
        assert_eq!([0, 250, 500, 1_000].map(|busy| pause(1, busy)), [1, 8, 15, 15]);
        assert_eq!([0, 250, 500, 1_000].map(|busy| pause(5, busy)), [2, 11, 20, 20]);
    }

    #[test]
    fn stall_triggers_backoff() {
        assert_eq!(pauses_after([1, 19, 50, 1, 900, 1]), [15, 20, 5_000, 15, 15_000, 15]);
    }

    #[test]
    fn consistently_slow_disk_triggers_no_backoff() {
        assert_eq!(pauses_after([60, 90, 400, 60]), [20; 4]);
        let after_slowdown = pauses_after([1].into_iter().chain([60; 100]));
        assert_eq!((after_slowdown[1], &after_slowdown[50..]), (6_000, &[20; 51][..]));
    }

    #[test]
    fn frequent_stalls_at_most_double_backup_time() {
        let reads = || (1..=100_000).map(|page| if page % 20 == 0 { 100 } else { 1 });
        let baseline: u64 = reads().map(|read| read + (15 * read).min(20)).sum();
        let actual = reads().sum::<u64>() + pauses_after(reads()).iter().sum::<u64>();
        assert!(
            (baseline * 18 / 10..=2 * baseline + 120_000).contains(&actual),
            "{actual} {baseline}"
        );
    }
}
