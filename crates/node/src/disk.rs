//! Watches free disk space: when only the reserve is left, new values are refused before the disk is
//! full, while reads, deletes and repair go on (the traps "a full disk" and "space is never freed on a full disk").
//! Writes resume by themselves once there is clearly more space.

use std::path::{Path, PathBuf};

use stator_core::protocol::effect::DiskLevel;
use stator_core::protocol::store::Store;
use stator_store::file_system::{self, FsSpace};

use crate::config::DiskReserve;
use crate::stats::DiskSpace;

/// The default reserve, and the divisor that gives the largest share of a small disk that it may take.
const RESERVE: u64 = 2 << 30;
const MOST_OF_DISK: u64 = 20;
/// After this many written bytes, free space is measured again. A fast writer fills a small disk within a second.
const LOOK_EVERY: usize = 4 << 20;

/// How much of a disk of `total` bytes is the reserve.
fn bytes_of(reserve: DiskReserve, total: u64) -> u64 {
    match reserve {
        DiskReserve::Bytes(bytes) => bytes.min(total),
        DiskReserve::Default => RESERVE.min(total / MOST_OF_DISK),
    }
}

/// How much free space lets a node go on taking writes, with room to spare.
pub(crate) fn comfortable_bytes(path: &Path, reserve: DiskReserve) -> u64 {
    file_system::disk_space(path).map_or(0, |disk| 2 * bytes_of(reserve, disk.total_bytes))
}

#[derive(Debug)]
pub(crate) struct DiskGauge {
    path: PathBuf,
    reserve: DiskReserve,
    room: DiskLevel,
    /// Bytes written since the last look.
    written: usize,
    /// The last measurement.
    space: Option<DiskSpace>,
}

impl DiskGauge {
    /// Watches the file system of `path`.
    pub(crate) const fn new(path: PathBuf, reserve: DiskReserve) -> Self {
        Self { path, reserve, room: DiskLevel::Enough, written: 0, space: None }
    }

    pub(crate) const fn space(&self) -> Option<DiskSpace> {
        self.space
    }

    /// Counts bytes on their way to the disk.
    pub(crate) fn wrote(&mut self, bytes: usize) {
        self.written += bytes;
    }

    /// Whether so much was written that free space should be measured now.
    pub(crate) fn is_due(&self) -> bool {
        self.written >= LOOK_EVERY
    }

    /// Measures free space. Returns the new state if it has changed. On a nearly full disk, also lets the
    /// store free what it can.
    pub(crate) fn look(&mut self, store: &dyn Store) -> Option<DiskLevel> {
        self.written = 0;
        let changed = match file_system::disk_space(&self.path) {
            Ok(FsSpace { free_bytes, total_bytes }) => {
                self.judge(free_bytes, total_bytes, store.stats().compaction_bytes)
            }
            Err(error) => {
                tracing::warn!(path = %self.path.display(), %error, "free disk space unknown");
                None
            }
        };
        if self.room != DiskLevel::Enough {
            store.reclaim();
        }
        changed
    }

    /// Writes stop below the reserve and resume only above one and a half times the reserve, which is at
    /// least what the store needs for its own work.
    fn judge(&mut self, free: u64, total: u64, upkeep: u64) -> Option<DiskLevel> {
        let reserve = bytes_of(self.reserve, total).max(upkeep + upkeep / 4);
        self.space =
            Some(DiskSpace { free_bytes: free, total_bytes: total, reserve_bytes: reserve });
        let room = match self.room {
            _ if free < upkeep => DiskLevel::Critical,
            DiskLevel::Enough if free < reserve => DiskLevel::Reserve,
            DiskLevel::Reserve | DiskLevel::Critical if free >= reserve + reserve / 2 => {
                DiskLevel::Enough
            }
            DiskLevel::Critical if free >= upkeep + upkeep / 8 => DiskLevel::Reserve,
            room => room,
        };
        if std::mem::replace(&mut self.room, room) == room {
            return None;
        }
        match room {
            DiskLevel::Reserve => tracing::error!(
                path = %self.path.display(), free, reserve,
                "the disk is nearly full: new values are refused until there is more space; reads, \
                 deletes and repair continue. Free some space, or give the node a larger disk"
            ),
            DiskLevel::Critical => tracing::error!(
                path = %self.path.display(), free,
                "the disk is so full that this node takes no copies from the others either; reads and deletes \
                 continue. Free some space, or give the node a larger disk"
            ),
            DiskLevel::Enough => tracing::warn!(free, "the disk has space again: writes resume"),
        }
        Some(room)
    }
}

#[cfg(test)]
mod tests {
    use stator_store::MemoryDisk;

    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn writes_end_at_the_reserve_and_come_back_with_room_to_spare() {
        let mut huge = DiskGauge::new(PathBuf::new(), DiskReserve::Bytes(u64::MAX));
        assert_eq!(huge.judge(99 * GIB, 100 * GIB, 0), Some(DiskLevel::Reserve));
        assert_eq!(huge.judge(99 * GIB, 100 * GIB, 0), None);
        let mut gauge = DiskGauge::new(PathBuf::new(), DiskReserve::Bytes(10 * GIB));
        assert_eq!(gauge.judge(10 * GIB, 100 * GIB, 0), None);
        assert_eq!(gauge.judge(10 * GIB - 1, 100 * GIB, 0), Some(DiskLevel::Reserve));
        assert_eq!(gauge.judge(14 * GIB, 100 * GIB, 0), None, "it would be full again at once");
        assert_eq!(gauge.judge(15 * GIB, 100 * GIB, 0), Some(DiskLevel::Enough));
        assert_eq!(gauge.judge(15 * GIB, 100 * GIB, 0), None);
    }

    #[test]
    fn a_small_disk_is_not_all_reserve() {
        let mut gauge = DiskGauge::new(PathBuf::new(), DiskReserve::Default);
        assert_eq!(gauge.judge(GIB, 10 * GIB, 0), None);
        assert_eq!(gauge.judge(GIB / 2 - 1, 10 * GIB, 0), Some(DiskLevel::Reserve));
        let mut large = DiskGauge::new(PathBuf::new(), DiskReserve::Default);
        assert_eq!(large.judge(2 * GIB, 4000 * GIB, 0), None);
        assert_eq!(large.judge(2 * GIB - 1, 4000 * GIB, 0), Some(DiskLevel::Reserve));
    }

    #[test]
    fn the_reserve_covers_what_the_store_needs() {
        let mut gauge = DiskGauge::new(PathBuf::new(), DiskReserve::Bytes(GIB));
        assert_eq!(gauge.judge(5 * GIB, 100 * GIB, 4 * GIB), None);
        assert_eq!(gauge.judge(5 * GIB - 1, 100 * GIB, 4 * GIB), Some(DiskLevel::Reserve));
        assert_eq!(gauge.judge(4 * GIB - 1, 100 * GIB, 4 * GIB), Some(DiskLevel::Critical));
        assert_eq!(
            gauge.judge(4 * GIB, 100 * GIB, 4 * GIB),
            None,
            "it would be full again at once"
        );
        assert_eq!(gauge.judge(5 * GIB, 100 * GIB, 4 * GIB), Some(DiskLevel::Reserve));
        assert_eq!(gauge.judge(2 * GIB, 100 * GIB, GIB), Some(DiskLevel::Enough));
    }

    #[test]
    fn a_real_file_system_has_some_room() {
        let store = MemoryDisk::new().open();
        let mut gauge = DiskGauge::new(std::env::temp_dir(), DiskReserve::Bytes(0));
        assert_eq!(gauge.look(&store), None);
        gauge.reserve = DiskReserve::Bytes(u64::MAX / 2);
        assert_eq!(gauge.look(&store), Some(DiskLevel::Reserve));
    }
}
