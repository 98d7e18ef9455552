//! How long a shard pauses after each page of a backup.
//!
//! A disk that others share, such as a virtual machine's, is at times far slower than usual, and requests then queue behind
//! each read. So a backup backs off after such a stall.

use std::time::Duration;

use stator_core::protocol::effect::Headroom;
use tokio::time::Instant;

/// The pause after a page as a multiple of the time that the page took, on a busy shard and on an idle one.
const PAUSE_PER_WORK: (u64, u64) = (15, 1);
/// The longest pause on a busy shard and on an idle one. Without a limit, a backup from a slow disk would never end.
const MAX_PAUSE_MICROS: (u64, u64) = (20_000, 2_000);
/// A read is a stall if it takes longer than this, and so many times as long as usual.
const STALL: (Duration, u32) = (Duration::from_millis(20), 8);
/// The back-off after a stall is so many times as long, since the 99th percentile allows one part in a hundred ...
const BACK_OFF_PER_STALL: u32 = 100;
/// ... but no longer than this.
const LONGEST_BACK_OFF: Duration = Duration::from_secs(15);
/// Back-offs take at most half of the time, and this much more.
const MOST_DEBT: Duration = Duration::from_mins(1);
/// Each read changes the usual duration by at most one such part.
const USUAL_PARTS: u32 = 16;

/// How long a page took.
#[derive(Clone, Copy, Debug)]
pub(super) struct Took {
    pub(super) disk: Duration,
    pub(super) shard: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Pauses {
    ends: Option<Instant>,
    /// How long a page usually takes to read.
    usual: Option<Duration>,
    /// When the back-offs so far will have taken half of the time.
    repaid: Option<Instant>,
}

impl Pauses {
    /// When the pause after the last page ends.
    pub(super) const fn ends(&self) -> Option<Instant> {
        self.ends
    }

    /// Begins the pause after a page.
    pub(super) fn begin(&mut self, now: Instant, took: Took, headroom: Headroom) {
        let for_headroom = |(busy, idle): (u64, u64)| busy - headroom.scale(busy - idle);
        let pause = ((took.disk + took.shard) * for_headroom(PAUSE_PER_WORK) as u32)
            .min(Duration::from_micros(for_headroom(MAX_PAUSE_MICROS)));
        self.ends = Some(now + pause.max(self.back_off(now, took.disk)));
    }

    fn back_off(&mut self, now: Instant, read: Duration) -> Duration {
        let usual = self.usual.unwrap_or(read).max(Duration::from_micros(100));
        self.usual = Some((usual * (USUAL_PARTS - 1) + read.min(2 * usual)) / USUAL_PARTS);
        if read <= STALL.0.max(usual * STALL.1) {
            return Duration::ZERO;
        }
        let repaid = self.repaid.unwrap_or(now).max(now);
        let credit = MOST_DEBT.saturating_sub((repaid - now) / 2);
        let back_off = (read * BACK_OFF_PER_STALL).min(LONGEST_BACK_OFF).min(credit);
        self.repaid = Some(repaid + 2 * back_off);
        back_off
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pauses after reads, both in milliseconds.
    fn pauses_after(reads: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let (mut pauses, mut now) = (Pauses::default(), Instant::now());
        let pause = |millis| {
            let disk = Duration::from_millis(millis);
            let began = now + disk;
            pauses.begin(began, Took { disk, shard: Duration::ZERO }, Headroom::NONE);
            now = pauses.ends().expect("it has begun");
            (now - began).as_millis() as u64
        };
        reads.into_iter().map(pause).collect()
    }

    #[test]
    fn a_shard_with_time_to_spare_pauses_less() {
        let (now, millis) = (Instant::now(), Duration::from_millis);
        let pause = |read_millis, busy_millis| {
            let (mut pauses, took) =
                (Pauses::default(), Took { disk: millis(read_millis), shard: Duration::ZERO });
            pauses.begin(now, took, Headroom::from_busy_time(millis(busy_millis), millis(1_000)));
            (pauses.ends().expect("it has begun") - now).as_millis()
        };
        assert_eq!([0, 250, 500, 1_000].map(|busy| pause(1, busy)), [1, 8, 15, 15]);
        assert_eq!([0, 250, 500, 1_000].map(|busy| pause(5, busy)), [2, 11, 20, 20]);
    }

    #[test]
    fn a_stall_is_followed_by_a_long_pause() {
        assert_eq!(pauses_after([1, 19, 50, 1, 900, 1]), [15, 20, 5_000, 15, 15_000, 15]);
    }

    #[test]
    fn a_disk_that_is_always_slow_has_no_stalls() {
        assert_eq!(pauses_after([60, 90, 400, 60]), [20; 4]);
        let become_slow = pauses_after([1].into_iter().chain([60; 100]));
        assert_eq!((become_slow[1], &become_slow[50..]), (6_000, &[20; 51][..]));
    }

    #[test]
    fn frequent_stalls_at_most_double_the_time_of_a_backup() {
        let reads = || (1..=100_000).map(|page| if page % 20 == 0 { 100 } else { 1 });
        let without: u64 = reads().map(|read| read + (15 * read).min(20)).sum();
        let with = reads().sum::<u64>() + pauses_after(reads()).iter().sum::<u64>();
        assert!((without * 18 / 10..=2 * without + 120_000).contains(&with), "{with} {without}");
    }
}
