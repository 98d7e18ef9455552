//! An in-memory disk with the failure modes of a real one: a power failure tears and loses unsynced writes,
//! and any call can fail.
//!
//! Cached and durable contents are tracked separately. As on Linux, a failed sync drops the file's unsynced
//! writes, although they remain readable and the next sync succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use stator_core::random::Random;

use super::{Disk, ReadFile, WriteFile};

/// The unit of atomic writes. After a power failure, each sector is either old or new.
const SECTOR_BYTES: usize = 512;

/// A fault injected into a call that modifies the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The call fails with an I/O error. Later calls succeed.
    Error,
    /// The call fails with `ENOSPC`. Later calls succeed.
    FullOnce,
    /// The call and all later ones fail with `ENOSPC`.
    Full,
    /// Like [`Self::Full`], but allocated blocks can still be overwritten, as on most real disks.
    FullExceptOverwrites,
    /// Every write needs new space, as on btrfs and ZFS. Only space freed after the fault was set is
    /// available.
    FullCopyOnWrite,
    /// The power fails: this call and all later ones fail, until [`SimulatedDisk::restart`].
    PowerFailure,
}

/// A disk in memory. Clones are handles to the same disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimulatedDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    files: Vec<Contents>,
    visible: BTreeMap<String, usize>,
    durable: BTreeMap<String, usize>,
    /// Directory changes since the last directory sync, grouped by call, oldest first.
    unsynced: Vec<Vec<NameChange>>,
    /// The number of modifying calls so far.
    calls: u64,
    fault: Option<(u64, Fault)>,
    /// The bytes freed since the fault was set, minus those that have been reused.
    freed_bytes: usize,
    largest_sync: usize,
    written_bytes: u64,
}

/// A name and the file it now refers to, or `None` to remove the name.
type NameChange = (String, Option<usize>);

#[derive(Debug, Default)]
struct Contents {
    visible: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<(usize, Vec<u8>)>,
    /// Sectors that can't be read until they are written again.
    unreadable: BTreeSet<usize>,
}

impl State {
    fn find(&self, name: &str) -> io::Result<usize> {
        self.visible.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl SimulatedDisk {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// The number of modifying calls so far. A fault can be injected into any of them.
    pub(crate) fn calls(&self) -> u64 {
        self.state().calls
    }

    /// The size of the largest sync so far, in bytes.
    pub(crate) fn largest_sync(&self) -> usize {
        self.state().largest_sync
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.state().written_bytes
    }

    /// Makes the call with this number fail.
    pub(crate) fn fail_at(&self, call: u64, fault: Fault) {
        let mut state = self.state();
        (state.fault, state.freed_bytes) = (Some((call, fault)), 0);
    }

    /// Simulates a power cycle. A random subset of the unsynced sectors and directory changes survives.
    pub(crate) fn restart(&self, random: &mut Random) {
        let mut state = self.state();
        let State { files, visible, durable, unsynced, fault, .. } = &mut *state;
        *fault = None;
        let surviving = unsynced.drain(..).filter(|_| random.below(2) == 0);
        surviving.flatten().for_each(|change| apply_name_change(durable, change));
        visible.clone_from(durable);
        let linked_ids: BTreeSet<usize> = durable.values().copied().collect();
        for (id, file) in files.iter_mut().enumerate() {
            if !linked_ids.contains(&id) {
                // The file is unlinked, so free its memory.
                *file = Contents::default();
            }
            for (offset, bytes) in std::mem::take(&mut file.unsynced) {
                let mut position = 0;
                while position < bytes.len() {
                    let chunk_len = (SECTOR_BYTES - (offset + position) % SECTOR_BYTES)
                        .min(bytes.len() - position);
                    if random.below(2) == 0 {
                        write_bytes(
                            &mut file.durable,
                            offset + position,
                            &bytes[position..position + chunk_len],
                        );
                    }
                    position += chunk_len;
                }
            }
            file.visible.clone_from(&file.durable);
        }
    }

    /// Permanently flips a bit in a file, as a failing disk would.
    pub(crate) fn flip_bit(&self, name: &str, offset: usize) {
        let mut state = self.state();
        let file = state.visible[name];
        let file = &mut state.files[file];
        file.visible[offset] ^= 0x10;
        file.durable[offset] ^= 0x10;
    }

    /// Makes a sector of a file unreadable, as a failing disk does.
    pub(crate) fn make_unreadable(&self, name: &str, offset: usize) {
        let mut state = self.state();
        let file = state.visible[name];
        state.files[file].unreadable.insert(offset / SECTOR_BYTES);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Counts a modifying call, and returns the injected fault if one is due.
    fn start_call(&self) -> Result<MutexGuard<'_, State>, (MutexGuard<'_, State>, io::Error)> {
        self.start_write(0, |_| false)
    }

    /// Like [`Self::start_call`], for a call that writes `bytes` and may need new space.
    fn start_write(
        &self,
        bytes: usize,
        needs_space: impl FnOnce(&State) -> bool,
    ) -> Result<MutexGuard<'_, State>, (MutexGuard<'_, State>, io::Error)> {
        let mut state = self.state();
        let call = state.calls;
        state.calls += 1;
        let error = match state.fault {
            Some((fault_call, Fault::Error)) if call == fault_call => {
                io::Error::other("input/output error")
            }
            Some((fault_call, Fault::FullOnce)) if call == fault_call => {
                io::ErrorKind::StorageFull.into()
            }
            Some((fault_call, Fault::Full)) if call >= fault_call => {
                io::ErrorKind::StorageFull.into()
            }
            Some((fault_call, Fault::FullExceptOverwrites))
                if call >= fault_call && needs_space(&state) =>
            {
                io::ErrorKind::StorageFull.into()
            }
            Some((fault_call, Fault::FullCopyOnWrite)) if call >= fault_call => {
                if let Some(remaining) = state.freed_bytes.checked_sub(bytes) {
                    state.freed_bytes = remaining;
                    return Ok(state);
                }
                io::ErrorKind::StorageFull.into()
            }
            Some((fault_call, Fault::PowerFailure)) if call >= fault_call => {
                io::Error::other("no power")
            }
            _ => return Ok(state),
        };
        Err((state, error))
    }

    fn update_dir(
        &self,
        creates_file: bool,
        changes: impl FnOnce(&mut State) -> io::Result<Vec<NameChange>>,
    ) -> io::Result<()> {
        let mut state = self.start_write(0, |_| creates_file).map_err(|(_, error)| error)?;
        let changes = changes(&mut state)?;
        changes.iter().cloned().for_each(|change| apply_name_change(&mut state.visible, change));
        state.unsynced.push(changes);
        Ok(())
    }
}

fn apply_name_change(names: &mut BTreeMap<String, usize>, (name, file): NameChange) {
    match file {
        Some(file) => names.insert(name, file),
        None => names.remove(&name),
    };
}

/// Writes into a file, zero-extending it if necessary.
fn write_bytes(file: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    if file.len() < offset + bytes.len() {
        file.resize(offset + bytes.len(), 0);
    }
    file[offset..offset + bytes.len()].copy_from_slice(bytes);
}

impl Disk for SimulatedDisk {
    fn create(&self, name: &str) -> io::Result<Box<dyn WriteFile>> {
        self.update_dir(true, |state| {
            state.files.push(Contents::default());
            Ok(vec![(name.to_owned(), Some(state.files.len() - 1))])
        })?;
        self.open(name)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn WriteFile>> {
        let id = self.state().find(name)?;
        Ok(Box::new(Writer { disk: self.clone(), id }))
    }

    fn reader(&self, name: &str) -> Arc<dyn ReadFile> {
        Arc::new(Reader { disk: self.clone(), name: name.to_owned() })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.update_dir(false, |state| {
            state.freed_bytes += state.files[state.find(name)?].durable.len();
            Ok(vec![(name.to_owned(), None)])
        })
    }

    fn rename(&self, name: &str, new_name: &str) -> io::Result<()> {
        self.update_dir(false, |state| {
            let file = state.find(name)?;
            Ok(vec![(name.to_owned(), None), (new_name.to_owned(), Some(file))])
        })
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.state().visible.keys().cloned().collect())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.start_call().map_err(|(_, error)| error)?;
        state.unsynced.clear();
        state.durable = state.visible.clone();
        Ok(())
    }
}

/// A reader that looks up its file by name on every read.
struct Reader {
    disk: SimulatedDisk,
    name: String,
}

impl ReadFile for Reader {
    fn length(&self) -> io::Result<u64> {
        let state = self.disk.state();
        Ok(state.files[state.find(&self.name)?].visible.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let state = self.disk.state();
        let offset = offset as usize;
        let file = &state.files[state.find(&self.name)?];
        let next_bad_sector = file.unreadable.range(offset / SECTOR_BYTES..).next();
        let bytes = file.visible.get(offset..offset + buffer.len());
        let bytes = bytes.filter(|_| {
            next_bad_sector.is_none_or(|sector| sector * SECTOR_BYTES >= offset + buffer.len())
        });
        buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::InvalidData)?);
        Ok(())
    }
}

struct Writer {
    disk: SimulatedDisk,
    id: usize,
}

impl WriteFile for Writer {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        // A failed write may be partially applied.
        let grows =
            |state: &State| state.files[self.id].visible.len() < offset as usize + bytes.len();
        let (mut state, outcome, written) = match self.disk.start_write(bytes.len(), grows) {
            Ok(state) => (state, Ok(()), bytes),
            Err((state, error)) => (state, Err(error), &bytes[..bytes.len() / 2]),
        };
        state.written_bytes += written.len() as u64;
        let file = &mut state.files[self.id];
        write_bytes(&mut file.visible, offset as usize, written);
        let sectors = offset as usize / SECTOR_BYTES
            ..(offset as usize + written.len()).div_ceil(SECTOR_BYTES);
        file.unreadable.retain(|sector| !sectors.contains(sector));
        file.unsynced.push((offset as usize, written.to_vec()));
        outcome
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        let mut state = self.disk.start_call().map_err(|(_, error)| error)?;
        let file = &mut state.files[self.id];
        let freed = file.durable.len().saturating_sub(length as usize);
        file.visible.truncate(length as usize);
        file.durable.truncate(length as usize);
        state.freed_bytes += freed;
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        match self.disk.start_call() {
            Ok(mut state) => {
                let file = &mut state.files[self.id];
                let unsynced = std::mem::take(&mut file.unsynced);
                for (offset, bytes) in &unsynced {
                    write_bytes(&mut file.durable, *offset, bytes);
                }
                let bytes = unsynced.iter().map(|(_, bytes)| bytes.len()).sum();
                state.largest_sync = state.largest_sync.max(bytes);
                Ok(())
            }
            Err((mut state, error)) => {
                let is_powered_off = matches!(state.fault, Some((_, Fault::PowerFailure)));
                if !is_powered_off {
                    state.files[self.id].unsynced.clear();
                }
                Err(error)
            }
        }
    }
}
