//! Copies the old store into the new one, then removes it.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use stator_core::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, Store, StoreError};

use super::{Stores, directory};
use crate::FjallStore;
use crate::directory::{suspect, write_durably};
use crate::engine::Found;
use crate::file_system;
use crate::salvage::just_after;
use crate::spaces;

/// How far the copy is: a checksum, a keyspace's number and the next key; or [`COMPLETE`]. It may be behind, since
/// what is copied twice changes nothing.
pub(super) const PROGRESS: &str = "moved";
const COMPLETE: &[u8] = b"all";

/// Objects are copied in steps, with a pause after each for the requests of clients. A step has at most so many, and
/// about so many bytes.
const MOST_AT_ONCE: usize = 64;
const STEP_BYTES: usize = 1 << 20;
const PAUSE: Duration = Duration::from_millis(2);
/// Progress is recorded after this many steps.
const RECORDED_EVERY: u32 = 256;
/// How long to wait for room, or for the repair of damaged objects.
const AGAIN: Duration = Duration::from_secs(10);
/// Large files are shortened step by step, since the removal of one holds up the syncs of others.
const SHORTENED_BY: u64 = 16 << 20;

/// Whether everything was copied.
pub(super) fn is_complete(dir: &Path) -> bool {
    fs::read(dir.join(PROGRESS)).is_ok_and(|progress| progress == COMPLETE)
}

/// Runs until the old store is gone, or the store is closed.
pub(super) fn run(stores: &Stores) {
    while !stores.ends.load(Ordering::Acquire) {
        match step(stores) {
            Ok(true) => return,
            Err(error @ StoreError::Damaged(_)) => {
                // The old store takes no more writes. The next start checks both.
                return suspect::note(&stores.dir, &error);
            }
            Err(_) if stores.health().is_err() => return,
            // There is no room, or a damaged object waits for its repair.
            Ok(false) | Err(_) => wait(stores),
        }
    }
}

/// Waits a while, unless the store is being closed.
fn wait(stores: &Stores) {
    if !stores.ends.load(Ordering::Acquire) {
        thread::park_timeout(AGAIN);
    }
}

/// Copies what is left. Returns whether the old store is gone.
fn step(stores: &Stores) -> Result<bool, StoreError> {
    let failed = |error: io::Error| StoreError::Engine(error.to_string());
    if let Some(old) = stores.old() {
        let Some(damaged) = copy_all(stores, &old)? else { return Ok(false) };
        for (keyspace, key) in damaged {
            // The other replicas repair an object, which writes it to the new store.
            while matches!(stores.new.engine.find(keyspace, &key)?, Found::Nothing) {
                if stores.ends.load(Ordering::Acquire) {
                    return Ok(false);
                }
                wait(stores);
            }
        }
        write_durably(&stores.dir, PROGRESS, COMPLETE).map_err(failed)?;
        *stores.old.write().unwrap_or_else(PoisonError::into_inner) = None;
        // Requests may still read it.
        while Arc::strong_count(&old) > 1 {
            thread::sleep(PAUSE);
        }
        stores.new.engine.keep_deletions(false);
    }
    remove(&directory::old(&stores.dir)).map_err(failed)?;
    match file_system::remove_file(&stores.dir.join(PROGRESS)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed(error)),
        _ => Ok(true),
    }
}

/// Copies all but damaged values, whose keys it returns. None if the store was closed, or there is no room.
fn copy_all(
    stores: &Stores,
    old: &FjallStore,
) -> Result<Option<Vec<(Keyspace, Bytes)>>, StoreError> {
    let (first, mut from) = progress(&stores.dir);
    let (mut damaged, mut steps, mut at_once) = (Vec::new(), 0, 1);
    for keyspace in Keyspace::ALL.into_iter().skip(first) {
        loop {
            if stores.ends.load(Ordering::Acquire) || !has_room(stores) {
                return Ok(None);
            }
            let range = KeyRange { from: from.clone(), to: Bytes::new() };
            let items = old.scan(keyspace, &range, at_once)?;
            let Some(last) = items.last() else { break };
            from = just_after(&last.key);
            if keyspace == Keyspace::Objects {
                // Keys begin with hashes.
                let percent = u16::from(from[0]) * 100 / 256;
                stores.percent.store(percent as u8, Ordering::Relaxed);
            }
            let mut batch = Batch::new();
            for item in items {
                match item.value {
                    Ok(value) => batch.put(keyspace, item.key, value),
                    Err(_) => damaged.push((keyspace, item.key)),
                }
            }
            stores.new.write_by(|engine| engine.commit_unknown(&batch))?;
            // The next objects are probably as large as these.
            let fitting = batch.len() * STEP_BYTES / batch.bytes().max(1);
            at_once = fitting.clamp(1, MOST_AT_ONCE.min(2 * at_once));
            steps += 1;
            if damaged.is_empty() && steps % RECORDED_EVERY == 0 {
                let recorded = record(&stores.dir, keyspace, &from);
                recorded.map_err(|error| StoreError::Engine(error.to_string()))?;
            }
            thread::park_timeout(PAUSE);
        }
        from = Bytes::new();
    }
    Ok(Some(damaged))
}

fn record(dir: &Path, keyspace: Keyspace, next: &[u8]) -> io::Result<()> {
    let progress = [&[spaces::number(keyspace)], next].concat();
    let checksum = crc32c::crc32c(&progress).to_le_bytes();
    write_durably(dir, PROGRESS, &[&checksum[..], &progress].concat())
}

/// The keyspace and the key to go on with. Without a valid record, that is the beginning.
fn progress(dir: &Path) -> (usize, Bytes) {
    let recorded = fs::read(dir.join(PROGRESS)).unwrap_or_default();
    let (checksum, progress) = recorded.split_first_chunk().unwrap_or((&[0; 4], &[]));
    match progress.split_first() {
        Some((keyspace, key)) if crc32c::crc32c(progress).to_le_bytes() == *checksum => {
            (usize::from(*keyspace), Bytes::copy_from_slice(key))
        }
        _ => (0, Bytes::new()),
    }
}

/// Whether the disk has room for more than the new store needs for its own work.
fn has_room(stores: &Stores) -> bool {
    let needed = stores.spare_bytes.max(2 * stores.new.stats().compaction_bytes);
    file_system::space(&stores.dir).is_ok_and(|disk| disk.free_bytes > needed)
}

fn remove(dir: &Path) -> io::Result<()> {
    let entries = match file_system::entries(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for path in entries {
        let metadata = file_system::metadata(&path)?;
        if metadata.is_dir() {
            remove(&path)?;
            continue;
        }
        let file = OpenOptions::new().write(true).open(&path)?;
        let mut length = metadata.len();
        while length > SHORTENED_BY {
            length -= SHORTENED_BY;
            file.set_len(length)?;
            thread::sleep(PAUSE);
        }
        file_system::remove_file(&path)?;
    }
    file_system::retry(|| fs::remove_dir(dir))
}
