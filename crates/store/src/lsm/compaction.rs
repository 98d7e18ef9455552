//! Reserves disk space for fjall's compactions, and stalls writers while its background work is behind.
//!
//! A compaction that runs out of space kills fjall's worker, which stops all writes. The node therefore
//! refuses new values while there is still space for the largest compaction ([`headroom_bytes`]).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use fjall::{AbstractTree, Database, Keyspace, PersistMode};
use parking_lot::Mutex;

const MIB: u64 = 1024 * 1024;
/// The size of the largest compaction: eight level 0 tables and all of level 1.
const MAX_COMPACTION_BYTES: u64 = 1024 * MIB;
/// Space for the next flushed tables and the next journal.
const NEW_FILE_BYTES: u64 = 128 * MIB;
/// A compaction also rewrites fragmented value log files: at most `1 / VALUE_REWRITE_DIVISOR` of the value
/// log.
const VALUE_REWRITE_DIVISOR: u64 = 4;
/// The maximum number of write buffers waiting to be flushed.
const MAX_SEALED: usize = 3;
/// The minimum time between the starts of two reclaims.
const MIN_RECLAIM_INTERVAL: Duration = Duration::from_secs(10);
/// Limits reclaims to a tenth of the elapsed time.
const RECLAIM_INTERVAL_FACTOR: u32 = 10;
/// The maximum number of compactions per reclaim. Retries are needed because fjall skips a compaction while
/// another is in progress.
const MAX_ATTEMPTS: usize = 20;

/// The free disk space that compaction may consume before it releases any.
pub(super) fn headroom_bytes(objects: &Keyspace) -> u64 {
    let tables = table_bytes(objects);
    let values = objects.disk_space().saturating_sub(tables);
    (tables + values / VALUE_REWRITE_DIVISOR).min(MAX_COMPACTION_BYTES) + NEW_FILE_BYTES
}

/// The size of the tables, excluding the value log.
fn table_bytes(objects: &Keyspace) -> u64 {
    objects.tree.current_version().iter_levels().fold(0, |sum, level| sum + level.size())
}

/// Seals the write buffer of a keyspace once it is nearly full.
///
/// fjall's worker normally does this, but not while it is writing a table. The buffer would then grow without
/// bound, and the rotation request sent by each write could fill the worker's queue, deadlocking the worker.
///
/// Blocks while [`MAX_SEALED`] buffers are waiting to be flushed. That is one below fjall's own limit, at
/// which it would block without noticing a worker failure.
pub(super) fn seal_if_full(
    database: &Database,
    keyspace: &Keyspace,
    max_bytes: u64,
) -> fjall::Result<()> {
    if keyspace.tree.active_memtable().size() < max_bytes - max_bytes / 8 {
        return Ok(());
    }
    while keyspace.sealed_memtable_count() >= MAX_SEALED {
        // This returns an error if the worker has failed, which ends the wait.
        database.persist(PersistMode::Buffer)?;
        std::thread::sleep(Duration::from_millis(1));
    }
    keyspace.rotate_memtable().map(drop)
}

/// Frees the space of deleted and overwritten objects on a nearly full disk. fjall does that only during
/// compactions, which never start while new values are refused.
#[derive(Debug, Default)]
pub(super) struct Reclaimer {
    /// The number of writes so far.
    writes: AtomicU64,
    /// The value of `writes` when the last reclaim started.
    writes_at_last_run: AtomicU64,
    is_stopped: Arc<AtomicBool>,
    last_run: Mutex<Option<ReclaimRun>>,
}

#[derive(Debug)]
struct ReclaimRun {
    started_at: Instant,
    duration: Arc<OnceLock<Duration>>,
    thread: JoinHandle<()>,
}

impl ReclaimRun {
    fn is_recent(&self) -> bool {
        self.duration.get().is_none_or(|duration| {
            self.started_at.elapsed()
                < MIN_RECLAIM_INTERVAL.max(*duration * RECLAIM_INTERVAL_FACTOR)
        })
    }
}

impl Reclaimer {
    pub(super) fn record_writes(&self, count: usize) {
        self.writes.fetch_add(count as u64, Ordering::Relaxed);
    }

    /// Starts a reclaim in the background. Does nothing if one is running or ran recently, if nothing was
    /// written since the last one, or if the tables are too large for a full compaction.
    pub(super) fn start(&self, database: &Database, objects: &Keyspace) {
        let mut last_run = self.last_run.lock();
        let writes = self.writes.load(Ordering::Relaxed);
        if last_run.as_ref().is_some_and(ReclaimRun::is_recent)
            || writes == self.writes_at_last_run.load(Ordering::Relaxed)
        {
            return;
        }
        if table_bytes(objects) > MAX_COMPACTION_BYTES {
            return;
        }
        self.writes_at_last_run.store(writes, Ordering::Relaxed);
        let (objects, is_stopped) = (objects.clone(), Arc::clone(&self.is_stopped));
        let snapshots = database.supervisor.snapshot_tracker.clone();
        let (started_at, duration) = (Instant::now(), Arc::new(OnceLock::new()));
        let duration_slot = Arc::clone(&duration);
        let builder = std::thread::Builder::new().name("stator-reclaim".to_owned());
        let thread = builder.spawn(move || {
            // Ignore errors: the next write will also fail and report them.
            let _ = compact(&objects, &is_stopped);
            // Release replaced files now. fjall would otherwise keep them for older snapshots until the next
            // write buffer fills up.
            let seqno = snapshots.get();
            if snapshots.open_snapshots() == 0 {
                let _ = objects.tree.get_version_history_lock().maintenance(objects.path(), seqno);
            }
            let _ = duration_slot.set(started_at.elapsed());
        });
        *last_run = thread.ok().map(|thread| ReclaimRun { started_at, duration, thread });
    }
}

impl Drop for Reclaimer {
    /// Joins the thread, since it keeps the store's directory locked.
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        let last_run = self.last_run.get_mut().take();
        if let Some(last_run) = last_run {
            let _ = last_run.thread.join();
        }
    }
}

/// Compacts repeatedly until that frees no more space.
fn compact(objects: &Keyspace, is_stopped: &AtomicBool) -> fjall::Result<()> {
    let state = || (objects.tree.current_version().id(), objects.disk_space());
    objects.rotate_memtable()?;
    while objects.sealed_memtable_count() > 0 && !is_stopped.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(10));
    }
    for _ in 0..MAX_ATTEMPTS {
        let (version, space) = state();
        objects.major_compact()?;
        let (new_version, new_space) = state();
        if new_version != version && new_space >= space || is_stopped.load(Ordering::Relaxed) {
            break;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
