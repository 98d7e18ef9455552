//! The log's segment files. New segments are zero-filled and synced in advance, so that a commit overwrites
//! existing blocks and its sync needs no metadata update. With large commits, zero-filling costs more than it
//! saves, so the blocks are only allocated.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};

use crate::disk::{Disk, ReadFile, WriteFile};

/// The number of spare segments to prepare in advance.
const MIN_SPARES: usize = 2;
/// Freed segments are recycled until there are this many spares. The rest are removed.
const MAX_SPARES: usize = 4;
/// A new segment is sized at roughly `1 / GROWTH_DIVISOR` of the log, up to the maximum, so that a small
/// store uses little space and a new store opens quickly.
const GROWTH_DIVISOR: u64 = 8;
/// The ratio of the maximum segment size to the minimum.
const MIN_SIZE_DIVISOR: u64 = 16;
/// Beyond this many segments of the maximum size, they become up to `MAX_GROWTH` times larger. A terabyte thus has about
/// 8,000 files.
const MAX_SEGMENTS: u64 = 4096;
const MAX_GROWTH: u64 = 8;
/// Zeros are written and synced in chunks, to avoid delaying other syncs.
const FILL_CHUNK_BYTES: usize = 256 * 1024;
/// The average frame size at which new segments are no longer zero-filled.
const LARGE_FRAME_BYTES: u64 = 256 * 1024;

/// A segment that is open for writing.
pub(super) struct Segment {
    pub(super) number: u64,
    /// The preallocated size in bytes.
    pub(super) capacity: u64,
    pub(super) file: Box<dyn WriteFile>,
}

pub(super) struct Segments {
    disk: Arc<dyn Disk>,
    /// The maximum size of a regular segment.
    max_bytes: u64,
    readers: RwLock<BTreeMap<u64, Arc<dyn ReadFile>>>,
    spares: Mutex<Spares>,
    /// The combined size of all segment files.
    total_bytes: AtomicU64,
    has_large_frames: AtomicBool,
    is_disk_low: AtomicBool,
    /// Held while preparing a segment, which is slow.
    prepare_lock: Mutex<()>,
}

struct Spares {
    ready: VecDeque<Segment>,
    /// The next segment's number. Numbers are never reused.
    next_number: u64,
}

impl Segments {
    /// Opens all segments. New segments are numbered above both `last_used` and the existing ones.
    pub(super) fn open(disk: Arc<dyn Disk>, max_bytes: u64, last_used: u64) -> io::Result<Self> {
        let numbers = disk.list()?.into_iter().filter_map(|name| parse_name(&name));
        let readers: BTreeMap<u64, _> =
            numbers.map(|number| (number, disk.reader(&name(number)))).collect();
        let next_number = readers.keys().next_back().copied().unwrap_or(0).max(last_used) + 1;
        let lengths = readers.values().map(|file| file.length());
        let total_bytes = lengths.sum::<io::Result<u64>>()?.into();
        let spares = Mutex::new(Spares { ready: VecDeque::new(), next_number });
        let (readers, prepare_lock) = (RwLock::new(readers), Mutex::new(()));
        Ok(Self {
            disk,
            max_bytes,
            readers,
            spares,
            total_bytes,
            has_large_frames: false.into(),
            is_disk_low: false.into(),
            prepare_lock,
        })
    }

    /// Returns a reader for a segment, or `None` if it was freed.
    pub(super) fn get(&self, number: u64) -> Option<Arc<dyn ReadFile>> {
        self.readers.read().get(&number).cloned()
    }

    /// The segment numbers in `range`, in ascending order.
    pub(super) fn numbers(&self, range: impl RangeBounds<u64>) -> Vec<u64> {
        let readers = self.readers.read();
        readers.range(range).map(|(number, _)| *number).collect()
    }

    /// Overwrites part of a segment and syncs it.
    pub(super) fn overwrite(&self, number: u64, bytes: &[u8], offset: u64) -> io::Result<()> {
        let file = self.disk.open(&name(number))?;
        file.write_at(bytes, offset)?;
        file.sync()
    }

    /// The log's disk usage, excluding spare segments.
    pub(super) fn used_bytes(&self) -> u64 {
        let spare_bytes = self.spares.lock().ready.iter().map(|segment| segment.capacity).sum();
        // Saturate, because the two totals are not read atomically.
        self.total_bytes.load(Ordering::Relaxed).saturating_sub(spare_bytes)
    }

    #[cfg(test)]
    pub(super) fn total_bytes(&self) -> u64 {
        self.total_bytes.load(Ordering::Relaxed)
    }

    /// Whether segments should be prepared.
    pub(super) fn needs_spares(&self) -> bool {
        self.spares.lock().ready.len() < MIN_SPARES
    }

    /// Recycles an unreferenced segment as a spare, or removes it if there are enough spares. Its stale
    /// frames can't be mistaken for new ones, since their checksums cover the old segment number.
    pub(super) fn free(&self, number: u64) -> io::Result<()> {
        let _guard = self.prepare_lock.lock();
        let Some(old) = self.get(number) else { return Ok(()) };
        let bytes = old.length()?;
        // Recycle an undersized segment only if that avoids creating a new one, because startup must work
        // without free disk space.
        let is_unwanted = bytes < self.next_size() || self.is_disk_low.load(Ordering::Relaxed);
        let max_spares = if is_unwanted { MIN_SPARES } else { MAX_SPARES };
        if self.spares.lock().ready.len() >= max_spares {
            self.disk.remove(&name(number))?;
            self.readers.write().remove(&number);
            self.total_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Ok(());
        }
        let new_number = self.next_number();
        self.disk.rename(&name(number), &name(new_number))?;
        self.readers.write().remove(&number);
        self.total_bytes.fetch_sub(bytes, Ordering::Relaxed);
        // An extended segment would otherwise grow with each use.
        let capacity = bytes.min(self.largest_size());
        let reopen = || {
            self.disk.sync_dir()?;
            let file = self.disk.open(&name(new_number))?;
            if capacity < bytes {
                file.truncate(capacity)?;
            }
            Ok(file)
        };
        self.add_spare(new_number, capacity, reopen())
    }

    pub(super) fn set_disk_low(&self, is_low: bool) {
        self.is_disk_low.store(is_low, Ordering::Relaxed);
    }

    /// The size of the next segment.
    fn next_size(&self) -> u64 {
        let target = self.total_bytes.load(Ordering::Relaxed) / GROWTH_DIVISOR;
        target.next_power_of_two().clamp(self.max_bytes / MIN_SIZE_DIVISOR, self.largest_size())
    }

    pub(super) fn largest_size(&self) -> u64 {
        let target = self.total_bytes.load(Ordering::Relaxed) / MAX_SEGMENTS;
        target.next_power_of_two().min(MAX_GROWTH * self.max_bytes).max(self.max_bytes)
    }

    /// Reopens a partly filled segment for appending.
    pub(super) fn reopen(&self, number: u64) -> io::Result<Segment> {
        let file = self.disk.open(&name(number))?;
        Ok(Segment { number, capacity: self.disk.reader(&name(number)).length()?, file })
    }

    /// Grows a segment to fit its last frame. Can be retried if the disk is full.
    pub(super) fn extend(&self, segment: &mut Segment, new_len: u64) -> io::Result<()> {
        let file = self.get(segment.number).expect("the active segment is never freed");
        let old_len = file.length()?;
        let result = segment.file.allocate(new_len).and_then(|is_allocated| {
            if is_allocated { Ok(()) } else { zero_fill(&*segment.file, old_len, new_len) }
        });
        self.total_bytes.fetch_add(file.length()?.saturating_sub(old_len), Ordering::Relaxed);
        result?;
        segment.capacity = new_len;
        Ok(())
    }

    /// Records the frame count and size of a full segment, which decide how the next ones are preallocated.
    pub(super) fn on_segment_full(&self, frames: u64, bytes: u64) {
        self.has_large_frames.store(bytes >= frames * LARGE_FRAME_BYTES, Ordering::Relaxed);
    }

    /// Takes the next spare segment for writing. Blocks only if one has to be prepared first.
    pub(super) fn take(&self) -> io::Result<Segment> {
        loop {
            if let Some(segment) = self.spares.lock().ready.pop_front() {
                return Ok(segment);
            }
            self.prepare_one(1)?;
        }
    }

    /// Makes sure that a segment is ready.
    pub(super) fn prepare_next(&self) -> io::Result<()> {
        if self.spares.lock().ready.is_empty() { self.prepare_one(1) } else { Ok(()) }
    }

    /// Prepares segments until there are enough spares. Can be retried if the disk is full.
    pub(super) fn prepare(&self) -> io::Result<()> {
        while self.spares.lock().ready.len() < MIN_SPARES {
            self.prepare_one(MIN_SPARES)?;
        }
        Ok(())
    }

    fn prepare_one(&self, target_spares: usize) -> io::Result<()> {
        let _guard = self.prepare_lock.lock();
        if self.spares.lock().ready.len() >= target_spares {
            return Ok(());
        }
        let (number, bytes) = (self.next_number(), self.next_size());
        self.add_spare(number, bytes, self.create(number, bytes))
    }

    fn next_number(&self) -> u64 {
        let mut spares = self.spares.lock();
        spares.next_number += 1;
        spares.next_number - 1
    }

    /// Adds a prepared segment to the spares. If preparing it failed, removes the file to free its space.
    fn add_spare(
        &self,
        number: u64,
        capacity: u64,
        file: io::Result<Box<dyn WriteFile>>,
    ) -> io::Result<()> {
        let file = file.inspect_err(|_| {
            // If this fails, the next start removes the file.
            let _ = self.disk.remove(&name(number));
        })?;
        self.total_bytes.fetch_add(capacity, Ordering::Relaxed);
        self.readers.write().insert(number, self.disk.reader(&name(number)));
        self.spares.lock().ready.push_back(Segment { number, capacity, file });
        Ok(())
    }

    /// Creates a segment that reads as zeros.
    fn create(&self, number: u64, bytes: u64) -> io::Result<Box<dyn WriteFile>> {
        let file = self.disk.create(&name(number))?;
        if self.has_large_frames.load(Ordering::Relaxed) && file.allocate(bytes)? {
            file.sync()?;
        } else {
            zero_fill(&*file, 0, bytes)?;
        }
        self.disk.sync_dir()?;
        Ok(file)
    }
}

/// Truncates an unused segment by `bytes`, or removes it if nothing would remain. Returns the number of bytes
/// freed.
pub(super) fn shrink(disk: &dyn Disk, number: u64, bytes: u64) -> io::Result<u64> {
    let length = disk.reader(&name(number)).length()?;
    if length <= bytes {
        disk.remove(&name(number))?;
        disk.sync_dir()?;
        return Ok(length);
    }
    let file = disk.open(&name(number))?;
    file.truncate(length - bytes)?;
    file.sync()?;
    Ok(bytes)
}

/// Fills a part of a file with zeros, and syncs it.
fn zero_fill(file: &dyn WriteFile, from: u64, to: u64) -> io::Result<()> {
    let zeros = vec![0; FILL_CHUNK_BYTES.min(to.saturating_sub(from) as usize)];
    let mut offset = from;
    while offset < to {
        let chunk_len = (to - offset).min(zeros.len() as u64);
        file.write_at(&zeros[..chunk_len as usize], offset)?;
        file.sync()?;
        offset += chunk_len;
    }
    Ok(())
}

pub(crate) fn name(number: u64) -> String {
    format!("{number}.log")
}

fn parse_name(name: &str) -> Option<u64> {
    name.strip_suffix(".log")?.parse().ok()
}
