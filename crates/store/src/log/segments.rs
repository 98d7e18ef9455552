//! The log's files. New ones are prepared ahead of need: filled with zeros and synced, so that a commit writes
//! over blocks that exist already, and its sync changes nothing but data. While commits are large, the zeros would cost
//! more than that saves, so the blocks are only reserved.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::RangeBounds;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockWriteGuard};

use crate::disk::{Disk, ReadFile, WriteFile};

/// How many segments are ready ahead of need.
const AHEAD: usize = 2;
/// How many freed ones are kept at most. The others are removed.
const MOST_READY: usize = 4;
/// A store has about so many segments before they grow, up to the usual size. So a small one takes little room, and a
/// new one is there at once.
const PARTS: u64 = 8;
/// The first segments have such a part of the usual size.
const SMALLEST: u64 = 16;
/// Zeros are written and synced in steps, so that they hold up nobody else's sync.
const STEP: usize = 256 * 1024;
/// Frames of this size on average are large.
const LARGE: u64 = 256 * 1024;

/// A segment for new frames.
pub(super) struct Segment {
    pub(super) number: u64,
    /// How many bytes are there to be written over.
    pub(super) bytes: u64,
    pub(super) file: Box<dyn WriteFile>,
}

pub(super) struct Segments {
    disk: Arc<dyn Disk>,
    /// The usual size of a segment.
    bytes: u64,
    readers: RwLock<BTreeMap<u64, Arc<dyn ReadFile>>>,
    spares: Mutex<Spares>,
    /// How many bytes all files have.
    total: AtomicU64,
    has_large_frames: AtomicBool,
    /// Held while a segment is prepared, which takes its time.
    preparing: Mutex<()>,
}

struct Spares {
    ready: VecDeque<Segment>,
    /// The number of the next segment. None is used twice.
    next: u64,
}

impl Segments {
    /// Opens all segments. New ones get numbers above `used` and those that exist.
    pub(super) fn open(disk: Arc<dyn Disk>, bytes: u64, used: u64) -> io::Result<Self> {
        let numbers = disk.names()?.into_iter().filter_map(|name| number(&name));
        let readers: BTreeMap<u64, _> =
            numbers.map(|number| (number, disk.reader(&name(number)))).collect();
        let next = readers.keys().next_back().copied().unwrap_or(0).max(used) + 1;
        let lengths = readers.values().map(|file| file.length());
        let total = lengths.sum::<io::Result<u64>>()?.into();
        let spares = Mutex::new(Spares { ready: VecDeque::new(), next });
        let (readers, preparing) = (RwLock::new(readers), Mutex::new(()));
        Ok(Self { disk, bytes, readers, spares, total, has_large_frames: false.into(), preparing })
    }

    /// A segment to read; none if it was freed.
    pub(super) fn get(&self, number: u64) -> Option<Arc<dyn ReadFile>> {
        self.readers.read().unwrap_or_else(PoisonError::into_inner).get(&number).cloned()
    }

    /// The numbers of the segments in a range, in their order.
    pub(super) fn numbers(&self, range: impl RangeBounds<u64>) -> Vec<u64> {
        let readers = self.readers.read().unwrap_or_else(PoisonError::into_inner);
        readers.range(range).map(|(number, _)| *number).collect()
    }

    /// Writes over a part of a segment.
    pub(super) fn write_over(&self, number: u64, bytes: &[u8], at: u64) -> io::Result<()> {
        let file = self.disk.open(&name(number))?;
        file.write_at(bytes, at)?;
        file.sync()
    }

    /// How many bytes of the disk the log uses, without what is ready for new frames.
    pub(super) fn used_bytes(&self) -> u64 {
        let ready = self.spares().ready.iter().map(|segment| segment.bytes).sum();
        self.total.load(Ordering::Relaxed).saturating_sub(ready)
    }

    #[cfg(test)]
    pub(super) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    /// Whether segments should be prepared.
    pub(super) fn are_short(&self) -> bool {
        self.spares().ready.len() < AHEAD
    }

    /// Makes a segment that nothing refers to ready for new frames, unless enough are ready. Its old frames
    /// can't be taken for new ones, since their checksums cover its old number.
    pub(super) fn free(&self, number: u64) -> io::Result<()> {
        let _alone = self.preparing.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(old) = self.get(number) else { return Ok(()) };
        let bytes = old.length()?;
        // Smaller ones are kept only where one would have to be created, since a start needs no room.
        let most = if bytes < self.next_bytes() { AHEAD } else { MOST_READY };
        if self.spares().ready.len() >= most || bytes > self.bytes {
            self.disk.remove(&name(number))?;
            self.changing().remove(&number);
            self.total.fetch_sub(bytes, Ordering::Relaxed);
            return Ok(());
        }
        let next = self.next_number();
        self.disk.rename(&name(number), &name(next))?;
        self.changing().remove(&number);
        self.total.fetch_sub(bytes, Ordering::Relaxed);
        let file = self.disk.sync_names().and_then(|()| self.disk.open(&name(next)));
        self.add(next, bytes, file)
    }

    /// The size of the next segment.
    fn next_bytes(&self) -> u64 {
        let part = self.total.load(Ordering::Relaxed) / PARTS;
        part.next_power_of_two().clamp(self.bytes / SMALLEST, self.bytes)
    }

    /// A segment with frames, to go on behind the last one.
    pub(super) fn reopen(&self, number: u64) -> io::Result<Segment> {
        let file = self.disk.open(&name(number))?;
        Ok(Segment { number, bytes: self.disk.reader(&name(number)).length()?, file })
    }

    /// Makes room in a segment for a frame that is larger. What fails for want of room can be tried again.
    pub(super) fn extend(&self, segment: &mut Segment, to: u64) -> io::Result<()> {
        let Some(file) = self.get(segment.number) else { return Ok(()) };
        let before = file.length()?;
        let filled = fill(&*segment.file, before, to);
        self.total.fetch_add(file.length()?.saturating_sub(before), Ordering::Relaxed);
        filled?;
        segment.bytes = to;
        Ok(())
    }

    /// Notes that a segment is full with so many frames and bytes.
    pub(super) fn filled(&self, frames: u64, bytes: u64) {
        self.has_large_frames.store(bytes >= frames * LARGE, Ordering::Relaxed);
    }

    /// The next segment to write. Waits only if none is ready.
    pub(super) fn take(&self) -> io::Result<Segment> {
        loop {
            if let Some(segment) = self.spares().ready.pop_front() {
                return Ok(segment);
            }
            self.prepare_one(1)?;
        }
    }

    /// Makes sure that a segment is ready.
    pub(super) fn prepare_next(&self) -> io::Result<()> {
        if self.spares().ready.is_empty() { self.prepare_one(1) } else { Ok(()) }
    }

    /// Prepares segments until enough are ready. What fails for want of room can be tried again.
    pub(super) fn prepare(&self) -> io::Result<()> {
        while self.spares().ready.len() < AHEAD {
            self.prepare_one(AHEAD)?;
        }
        Ok(())
    }

    fn prepare_one(&self, most: usize) -> io::Result<()> {
        let _alone = self.preparing.lock().unwrap_or_else(PoisonError::into_inner);
        if self.spares().ready.len() >= most {
            return Ok(());
        }
        let (number, bytes) = (self.next_number(), self.next_bytes());
        self.add(number, bytes, self.create(number, bytes))
    }

    fn next_number(&self) -> u64 {
        let mut spares = self.spares();
        spares.next += 1;
        spares.next - 1
    }

    /// Keeps a segment that is ready. One that is not takes room and is of no use.
    fn add(&self, number: u64, bytes: u64, file: io::Result<Box<dyn WriteFile>>) -> io::Result<()> {
        let file = file.inspect_err(|_| {
            // If it can't be removed, the next start does so.
            let _ = self.disk.remove(&name(number));
        })?;
        self.total.fetch_add(bytes, Ordering::Relaxed);
        self.changing().insert(number, self.disk.reader(&name(number)));
        self.spares().ready.push_back(Segment { number, bytes, file });
        Ok(())
    }

    /// Creates a segment that reads as zeros.
    fn create(&self, number: u64, bytes: u64) -> io::Result<Box<dyn WriteFile>> {
        let file = self.disk.create(&name(number))?;
        if self.has_large_frames.load(Ordering::Relaxed) && file.allocate(bytes)? {
            file.sync()?;
        } else {
            fill(&*file, 0, bytes)?;
        }
        self.disk.sync_names()?;
        Ok(file)
    }

    fn changing(&self) -> RwLockWriteGuard<'_, BTreeMap<u64, Arc<dyn ReadFile>>> {
        self.readers.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn spares(&self) -> MutexGuard<'_, Spares> {
        self.spares.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Shortens a segment without frames by `bytes`, or removes it if it has no more. Returns how much was freed.
pub(super) fn shrink(disk: &dyn Disk, number: u64, bytes: u64) -> io::Result<u64> {
    let length = disk.reader(&name(number)).length()?;
    if length <= bytes {
        disk.remove(&name(number))?;
        disk.sync_names()?;
        return Ok(length);
    }
    let file = disk.open(&name(number))?;
    file.truncate(length - bytes)?;
    file.sync()?;
    Ok(bytes)
}

/// Fills a part of a file with zeros, and syncs it.
fn fill(file: &dyn WriteFile, from: u64, to: u64) -> io::Result<()> {
    let zeros = vec![0; STEP.min(to.saturating_sub(from) as usize)];
    let mut done = from;
    while done < to {
        let step = (to - done).min(zeros.len() as u64);
        file.write_at(&zeros[..step as usize], done)?;
        file.sync()?;
        done += step;
    }
    Ok(())
}

pub(crate) fn name(number: u64) -> String {
    format!("{number}.log")
}

fn number(name: &str) -> Option<u64> {
    name.strip_suffix(".log")?.parse().ok()
}
