//! A disk in memory that behaves as badly as a real one may: a power failure tears and loses what was not
//! synced, and any single call can fail.
//!
//! What programs see and what is on the platter are stored apart. A failed sync loses the file's unsynced
//! writes, while they can still be read and the next sync succeeds, as on Linux.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use stator_core::random::Random;

use super::{Disk, ReadFile, WriteFile};

/// What a disk writes at once. A power failure leaves each sector old or new.
const SECTOR: usize = 512;

/// What goes wrong at one call that changes the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The call fails with an input/output error, and later calls work.
    Error,
    /// The call finds no space, and later calls do.
    FullOnce,
    /// The call and all later ones find no space.
    Full,
    /// The same, but what has its space can still be written, as on most real disks.
    FullToNewData,
    /// Every write needs space, as on btrfs and ZFS. There is only as much as was freed since.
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
    seen: BTreeMap<String, usize>,
    durable: BTreeMap<String, usize>,
    /// Calls that changed names since the last sync of the folder, oldest first.
    unsynced: Vec<Vec<NameChange>>,
    /// How many calls have changed the disk.
    calls: u64,
    fault: Option<(u64, Fault)>,
    /// The bytes that were freed and not written again since the fault was set.
    freed: usize,
    largest_sync: usize,
}

/// A name, and its new file. None removes the name.
type NameChange = (String, Option<usize>);

#[derive(Debug, Default)]
struct Contents {
    seen: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<(usize, Vec<u8>)>,
    /// Sectors that can't be read until they are written again.
    unreadable: BTreeSet<usize>,
}

impl State {
    fn find(&self, name: &str) -> io::Result<usize> {
        self.seen.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl SimulatedDisk {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// How many calls have changed the disk so far. Each can be made to fail.
    pub(crate) fn calls(&self) -> u64 {
        self.state().calls
    }

    /// The most bytes that one sync has made durable.
    pub(crate) fn largest_sync(&self) -> usize {
        self.state().largest_sync
    }

    /// Makes the call with this number fail.
    pub(crate) fn fail_at(&self, call: u64, fault: Fault) {
        let mut state = self.state();
        (state.fault, state.freed) = (Some((call, fault)), 0);
    }

    /// Switches the machine off and on again: of what was not synced, `random` sectors and changes to names
    /// are on the disk.
    pub(crate) fn restart(&self, random: &mut Random) {
        let mut state = self.state();
        let State { files, seen, durable, unsynced, fault, .. } = &mut *state;
        *fault = None;
        let kept = unsynced.drain(..).filter(|_| random.below(2) == 0);
        kept.flatten().for_each(|changed| change(durable, changed));
        seen.clone_from(durable);
        let named: BTreeSet<usize> = durable.values().copied().collect();
        for (id, file) in files.iter_mut().enumerate() {
            if !named.contains(&id) {
                // Nobody can open it any more.
                *file = Contents::default();
            }
            for (at, bytes) in std::mem::take(&mut file.unsynced) {
                let mut done = 0;
                while done < bytes.len() {
                    let next = (SECTOR - (at + done) % SECTOR).min(bytes.len() - done);
                    if random.below(2) == 0 {
                        put(&mut file.durable, at + done, &bytes[done..done + next]);
                    }
                    done += next;
                }
            }
            file.seen.clone_from(&file.durable);
        }
    }

    /// Changes one byte of a file for good, as a failing disk does.
    pub(crate) fn flip(&self, name: &str, at: usize) {
        let mut state = self.state();
        let file = state.seen[name];
        let file = &mut state.files[file];
        file.seen[at] ^= 0x10;
        file.durable[at] ^= 0x10;
    }

    /// Makes a sector of a file unreadable, as a failing disk does.
    pub(crate) fn spoil(&self, name: &str, at: usize) {
        let mut state = self.state();
        let file = state.seen[name];
        state.files[file].unreadable.insert(at / SECTOR);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a call that changes the disk. Fails if it is due to fail.
    fn changing(&self) -> Result<MutexGuard<'_, State>, (MutexGuard<'_, State>, io::Error)> {
        self.changing_with(0, |_| false)
    }

    /// The same for a call that writes `bytes` and may need space.
    fn changing_with(
        &self,
        bytes: usize,
        needs_space: impl FnOnce(&State) -> bool,
    ) -> Result<MutexGuard<'_, State>, (MutexGuard<'_, State>, io::Error)> {
        let mut state = self.state();
        let call = state.calls;
        state.calls += 1;
        let error = match state.fault {
            Some((at, Fault::Error)) if call == at => io::Error::other("input/output error"),
            Some((at, Fault::FullOnce)) if call == at => io::ErrorKind::StorageFull.into(),
            Some((at, Fault::Full)) if call >= at => io::ErrorKind::StorageFull.into(),
            Some((at, Fault::FullToNewData)) if call >= at && needs_space(&state) => {
                io::ErrorKind::StorageFull.into()
            }
            Some((at, Fault::FullCopyOnWrite)) if call >= at => {
                if let Some(left) = state.freed.checked_sub(bytes) {
                    state.freed = left;
                    return Ok(state);
                }
                io::ErrorKind::StorageFull.into()
            }
            Some((at, Fault::PowerFailure)) if call >= at => io::Error::other("no power"),
            _ => return Ok(state),
        };
        Err((state, error))
    }

    fn change_names(
        &self,
        is_new: bool,
        changes: impl FnOnce(&mut State) -> io::Result<Vec<NameChange>>,
    ) -> io::Result<()> {
        let mut state = self.changing_with(0, |_| is_new).map_err(|(_, error)| error)?;
        let changes = changes(&mut state)?;
        changes.iter().cloned().for_each(|changed| change(&mut state.seen, changed));
        state.unsynced.push(changes);
        Ok(())
    }
}

fn change(names: &mut BTreeMap<String, usize>, (name, file): NameChange) {
    match file {
        Some(file) => names.insert(name, file),
        None => names.remove(&name),
    };
}

/// Writes into a file, which grows with zeros.
fn put(file: &mut Vec<u8>, at: usize, bytes: &[u8]) {
    if file.len() < at + bytes.len() {
        file.resize(at + bytes.len(), 0);
    }
    file[at..at + bytes.len()].copy_from_slice(bytes);
}

impl Disk for SimulatedDisk {
    fn create(&self, name: &str) -> io::Result<Box<dyn WriteFile>> {
        self.change_names(true, |state| {
            state.files.push(Contents::default());
            Ok(vec![(name.to_owned(), Some(state.files.len() - 1))])
        })?;
        self.open(name)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn WriteFile>> {
        let id = self.state().find(name)?;
        Ok(Box::new(Open { disk: self.clone(), id }))
    }

    fn reader(&self, name: &str) -> Arc<dyn ReadFile> {
        Arc::new(Reader { disk: self.clone(), name: name.to_owned() })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.change_names(false, |state| {
            state.freed += state.files[state.find(name)?].durable.len();
            Ok(vec![(name.to_owned(), None)])
        })
    }

    fn rename(&self, name: &str, new: &str) -> io::Result<()> {
        self.change_names(false, |state| {
            let file = state.find(name)?;
            Ok(vec![(name.to_owned(), None), (new.to_owned(), Some(file))])
        })
    }

    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.state().seen.keys().cloned().collect())
    }

    fn sync_names(&self) -> io::Result<()> {
        let mut state = self.changing().map_err(|(_, error)| error)?;
        state.unsynced.clear();
        state.durable = state.seen.clone();
        Ok(())
    }
}

/// A file that is opened anew for each read.
struct Reader {
    disk: SimulatedDisk,
    name: String,
}

impl ReadFile for Reader {
    fn length(&self) -> io::Result<u64> {
        let state = self.disk.state();
        Ok(state.files[state.find(&self.name)?].seen.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()> {
        let state = self.disk.state();
        let at = at as usize;
        let file = &state.files[state.find(&self.name)?];
        let is_unreadable = file.unreadable.range(at / SECTOR..).next();
        let found = file.seen.get(at..at + buffer.len());
        let found = found
            .filter(|_| is_unreadable.is_none_or(|sector| sector * SECTOR >= at + buffer.len()));
        buffer.copy_from_slice(found.ok_or(io::ErrorKind::InvalidData)?);
        Ok(())
    }
}

struct Open {
    disk: SimulatedDisk,
    id: usize,
}

impl WriteFile for Open {
    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        // A failed write may have written a part.
        let grows = |state: &State| state.files[self.id].seen.len() < at as usize + bytes.len();
        let (mut state, outcome, written) = match self.disk.changing_with(bytes.len(), grows) {
            Ok(state) => (state, Ok(()), bytes),
            Err((state, error)) => (state, Err(error), &bytes[..bytes.len() / 2]),
        };
        let file = &mut state.files[self.id];
        put(&mut file.seen, at as usize, written);
        let sectors = at as usize / SECTOR..(at as usize + written.len()).div_ceil(SECTOR);
        file.unreadable.retain(|sector| !sectors.contains(sector));
        file.unsynced.push((at as usize, written.to_vec()));
        outcome
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        let mut state = self.disk.changing().map_err(|(_, error)| error)?;
        let file = &mut state.files[self.id];
        let freed = file.durable.len().saturating_sub(length as usize);
        file.seen.truncate(length as usize);
        file.durable.truncate(length as usize);
        state.freed += freed;
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        match self.disk.changing() {
            Ok(mut state) => {
                let file = &mut state.files[self.id];
                let unsynced = std::mem::take(&mut file.unsynced);
                for (at, bytes) in &unsynced {
                    put(&mut file.durable, *at, bytes);
                }
                let bytes = unsynced.iter().map(|(_, bytes)| bytes.len()).sum();
                state.largest_sync = state.largest_sync.max(bytes);
                Ok(())
            }
            Err((mut state, error)) => {
                let is_off = matches!(state.fault, Some((_, Fault::PowerFailure)));
                if !is_off {
                    state.files[self.id].unsynced.clear();
                }
                Err(error)
            }
        }
    }
}
