//! Monitors free disk space. When only the reserve is left, new values are refused, while reads, deletes and
//! repair continue. This keeps the disk from filling up so far that no space can be freed. Writes resume
//! automatically once free space is well above the reserve.

use std::path::{Path, PathBuf};

use stator_core::protocol::effect::DiskLevel;
use stator_core::protocol::store::Store;
use stator_store::file_system::{self, FsSpace};

use crate::config::DiskReserve;
use crate::stats::DiskSpace;

/// The default size of the reserve.
const DEFAULT_RESERVE_BYTES: u64 = 2 << 30;
/// On small disks, the default reserve is capped at the disk size divided by this value.
const RESERVE_DIVISOR: u64 = 20;
/// Free space is measured again each time this many bytes have been written, because a fast writer can fill a
/// small disk within a second.
const CHECK_INTERVAL_BYTES: usize = 4 << 20;

/// The size of the reserve on a disk of `total` bytes.
fn reserve_bytes(reserve: DiskReserve, total: u64) -> u64 {
    match reserve {
        DiskReserve::Bytes(bytes) => bytes.min(total),
        DiskReserve::Default => DEFAULT_RESERVE_BYTES.min(total / RESERVE_DIVISOR),
    }
}

/// The free space that a node needs to accept writes with a safe margin: twice the reserve.
pub(crate) fn target_free_bytes(path: &Path, reserve: DiskReserve) -> u64 {
    file_system::disk_space(path).map_or(0, |disk| 2 * reserve_bytes(reserve, disk.total_bytes))
}

#[derive(Debug)]
pub(crate) struct DiskGauge {
    path: PathBuf,
    reserve: DiskReserve,
    level: DiskLevel,
    /// Bytes written since the last check.
    written: usize,
    /// The last measurement.
    space: Option<DiskSpace>,
}

impl DiskGauge {
    /// Watches the file system of `path`.
    pub(crate) const fn new(path: PathBuf, reserve: DiskReserve) -> Self {
        Self { path, reserve, level: DiskLevel::Enough, written: 0, space: None }
    }

    pub(crate) const fn space(&self) -> Option<DiskSpace> {
        self.space
    }

    /// Records bytes that are about to be written.
    pub(crate) fn record_write(&mut self, bytes: usize) {
        self.written += bytes;
    }

    /// Whether enough has been written to measure free space again.
    pub(crate) fn is_due(&self) -> bool {
        self.written >= CHECK_INTERVAL_BYTES
    }

    /// Measures free space, and returns the new level if it has changed. Also tells the store, which hurries
    /// to free space on a full disk.
    pub(crate) fn check(&mut self, store: &dyn Store) -> Option<DiskLevel> {
        self.written = 0;
        let new_level = match file_system::disk_space(&self.path) {
            Ok(FsSpace { free_bytes, total_bytes }) => {
                self.update(free_bytes, total_bytes, store.stats().compaction_bytes)
            }
            Err(error) => {
                tracing::warn!(path = %self.path.display(), %error, "free disk space unknown");
                None
            }
        };
        store.set_disk_level(self.level);
        new_level
    }

    /// Updates the level with hysteresis: writes stop below the reserve, and resume at 1.5 times the reserve.
    /// The reserve always covers the space that the store needs for compaction.
    fn update(&mut self, free: u64, total: u64, compaction_bytes: u64) -> Option<DiskLevel> {
        let reserve =
            reserve_bytes(self.reserve, total).max(compaction_bytes + compaction_bytes / 4);
        self.space =
            Some(DiskSpace { free_bytes: free, total_bytes: total, reserve_bytes: reserve });
        let level = match self.level {
            _ if free < compaction_bytes => DiskLevel::Critical,
            _ if free >= DiskLevel::low_threshold(reserve) => DiskLevel::Enough,
            DiskLevel::Enough | DiskLevel::Low if free < reserve => DiskLevel::Reserve,
            DiskLevel::Enough => DiskLevel::Low,
            DiskLevel::Critical if free >= compaction_bytes + compaction_bytes / 8 => {
                DiskLevel::Reserve
            }
            level => level,
        };
        if std::mem::replace(&mut self.level, level) == level {
            return None;
        }
        match level {
            DiskLevel::Low => tracing::warn!(
                free,
                reserve,
                "the disk is filling: partitions no longer move to this node"
            ),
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
        Some(level)
    }
}

#[cfg(test)]
mod tests {
    use stator_store::MemoryDisk;

    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn writes_stop_at_reserve_and_resume_with_hysteresis() {
        let mut huge_reserve = DiskGauge::new(PathBuf::new(), DiskReserve::Bytes(u64::MAX));
        assert_eq!(huge_reserve.update(99 * GIB, 100 * GIB, 0), Some(DiskLevel::Reserve));
        assert_eq!(huge_reserve.update(99 * GIB, 100 * GIB, 0), None);
        let mut gauge = DiskGauge::new(PathBuf::new(), DiskReserve::Bytes(10 * GIB));
        assert_eq!(gauge.update(10 * GIB, 100 * GIB, 0), Some(DiskLevel::Low));
        assert_eq!(gauge.update(10 * GIB - 1, 100 * GIB, 0), Some(DiskLevel::Reserve));
        assert_eq!(gauge.update(14 * GIB, 100 * GIB, 0), None, "it would be full again at once");
        assert_eq!(gauge.update(15 * GIB, 100 * GIB, 0), Some(DiskLevel::Enough));
        assert_eq!(gauge.update(15 * GIB, 100 * GIB, 0), None);
    }

    #[test]
    fn default_reserve_shrinks_on_small_disk() {
        let mut gauge = DiskGauge::new(PathBuf::new(), DiskReserve::Default);
        assert_eq!(gauge.update(GIB, 10 * GIB, 0), None);
        assert_eq!(gauge.update(GIB / 2 - 1, 10 * GIB, 0), Some(DiskLevel::Reserve));
        let mut large_disk = DiskGauge::new(PathBuf::new(), DiskReserve::Default);
        assert_eq!(large_disk.update(2 * GIB, 4000 * GIB, 0), Some(DiskLevel::Low));
        assert_eq!(large_disk.update(2 * GIB - 1, 4000 * GIB, 0), Some(DiskLevel::Reserve));
    }

    #[test]
    fn reserve_covers_compaction_space() {
        let mut gauge = DiskGauge::new(PathBuf::new(), DiskReserve::Bytes(GIB));
        assert_eq!(gauge.update(5 * GIB, 100 * GIB, 4 * GIB), Some(DiskLevel::Low));
        assert_eq!(gauge.update(5 * GIB - 1, 100 * GIB, 4 * GIB), Some(DiskLevel::Reserve));
        assert_eq!(gauge.update(4 * GIB - 1, 100 * GIB, 4 * GIB), Some(DiskLevel::Critical));
        assert_eq!(
            gauge.update(4 * GIB, 100 * GIB, 4 * GIB),
            None,
            "it would be full again at once"
        );
        assert_eq!(gauge.update(5 * GIB, 100 * GIB, 4 * GIB), Some(DiskLevel::Reserve));
        assert_eq!(gauge.update(2 * GIB, 100 * GIB, GIB), Some(DiskLevel::Enough));
    }

    #[test]
    fn measures_real_file_system() {
        let store = MemoryDisk::new().open();
        let mut gauge = DiskGauge::new(std::env::temp_dir(), DiskReserve::Bytes(0));
        assert_eq!(gauge.check(&store), None);
        gauge.reserve = DiskReserve::Bytes(u64::MAX / 2);
        assert_eq!(gauge.check(&store), Some(DiskLevel::Reserve));
    }
}
