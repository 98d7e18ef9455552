//! Store writer statistics: batch counts, and write and sync latencies.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::histogram::{Distribution, LatencyHistogram};
use super::micros;

/// Updated by the store writer alone.
#[derive(Debug, Default)]
pub(crate) struct WriterCounters {
    batches: AtomicU64,
    write: LatencyHistogram,
    sync: LatencyHistogram,
}

impl WriterCounters {
    pub(crate) fn record_sync(&self, batches: usize, write_time: Duration, sync_time: Duration) {
        self.batches.fetch_add(batches as u64, Ordering::Relaxed);
        self.write.add(micros(write_time));
        self.sync.add(micros(sync_time));
    }

    pub(crate) fn read(&self) -> WriterStats {
        WriterStats {
            batches: self.batches.load(Ordering::Relaxed),
            write_micros: self.write.read(),
            sync_micros: self.sync.read(),
        }
    }
}

/// The store writer's statistics since the node started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriterStats {
    pub batches: u64,
    /// The duration of each write before a sync, in microseconds.
    pub write_micros: Distribution,
    /// The duration of each sync, in microseconds.
    pub sync_micros: Distribution,
}
