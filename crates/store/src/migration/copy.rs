//! Copies the old store into the new one, then removes it.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use stator_core::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, Store, StoreError};

use super::{Stores, directory};
use crate::FjallStore;
use crate::directory::{suspect, write_durably};
use crate::engine::Lookup;
use crate::file_system;
use crate::keyspaces;
use crate::salvage::next_key;

/// The progress file holds either [`COMPLETE`], or a checksum, a keyspace number and the next key. It may
/// lag, since copying is idempotent.
pub(super) const PROGRESS_FILE: &str = "moved";
const COMPLETE: &[u8] = b"all";

/// Objects are copied in steps, bounded by count and approximate size, with a pause after each to make way
/// for client requests.
const MAX_OBJECTS_PER_STEP: usize = 64;
const STEP_BYTES: usize = 1 << 20;
const STEP_DELAY: Duration = Duration::from_millis(2);
/// Progress is recorded after this many steps.
const STEPS_PER_CHECKPOINT: u32 = 256;
/// The retry delay while waiting for disk space or for damaged objects to be repaired.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Large files are truncated in steps of this size, since deleting one outright delays the syncs of other
/// files.
const TRUNCATE_STEP_BYTES: u64 = 16 << 20;

/// Whether everything was copied.
pub(super) fn is_complete(dir: &Path) -> bool {
    fs::read(dir.join(PROGRESS_FILE)).is_ok_and(|progress| progress == COMPLETE)
}

/// Runs until the old store is gone, or the store is closed.
pub(super) fn run(stores: &Stores) {
    while !stores.is_stopping.load(Ordering::Acquire) {
        match try_migrate(stores) {
            Ok(true) => return,
            Err(error @ StoreError::Damaged(_)) => {
                // The old store is now poisoned. The next start checks both stores.
                return suspect::set_if_damaged(&stores.dir, &error);
            }
            Err(_) if stores.health().is_err() => return,
            // The disk is full, or a damaged object is awaiting repair.
            Ok(false) | Err(_) => back_off(stores),
        }
    }
}

/// Sleeps before a retry, unless the store is closing.
fn back_off(stores: &Stores) {
    if !stores.is_stopping.load(Ordering::Acquire) {
        thread::park_timeout(RETRY_INTERVAL);
    }
}

/// Copies the remaining data. Returns whether the old store was removed.
fn try_migrate(stores: &Stores) -> Result<bool, StoreError> {
    let engine_error = |error: io::Error| StoreError::Engine(error.to_string());
    if let Some(old) = stores.old() {
        let Some(damaged_keys) = copy_all(stores, &old)? else { return Ok(false) };
        for (keyspace, key) in damaged_keys {
            // Wait for other replicas to repair the object, which writes it to the new store.
            while matches!(stores.new.engine.lookup(keyspace, &key)?, Lookup::Absent) {
                if stores.is_stopping.load(Ordering::Acquire) {
                    return Ok(false);
                }
                back_off(stores);
            }
        }
        write_durably(&stores.dir, PROGRESS_FILE, COMPLETE).map_err(engine_error)?;
        *stores.old.write() = None;
        // Wait for in-flight reads of the old store.
        while Arc::strong_count(&old) > 1 {
            thread::sleep(STEP_DELAY);
        }
        stores.new.engine.set_keep_deletions(false);
    }
    remove_gradually(&directory::old_dir(&stores.dir)).map_err(engine_error)?;
    match file_system::remove_file(&stores.dir.join(PROGRESS_FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(engine_error(error)),
        _ => Ok(true),
    }
}

/// Copies all intact values and returns the keys of the damaged ones. Returns `None` if the store is closing
/// or disk space is low.
fn copy_all(
    stores: &Stores,
    old: &FjallStore,
) -> Result<Option<Vec<(Keyspace, Bytes)>>, StoreError> {
    let (first_keyspace, mut from) = load_progress(&stores.dir);
    let (mut damaged_keys, mut steps, mut batch_size) = (Vec::new(), 0, 1);
    for keyspace in Keyspace::ALL.into_iter().skip(first_keyspace) {
        loop {
            if stores.is_stopping.load(Ordering::Acquire) || !has_free_space(stores) {
                return Ok(None);
            }
            let range = KeyRange { from: from.clone(), to: Bytes::new() };
            let items = old.scan(keyspace, &range, batch_size)?;
            let Some(last) = items.last() else { break };
            from = next_key(&last.key);
            if keyspace == Keyspace::Objects {
                // Keys start with a hash, so the first byte measures progress.
                let percent = u16::from(from[0]) * 100 / 256;
                stores.percent_copied.store(percent as u8, Ordering::Relaxed);
            }
            let mut batch = Batch::new();
            for item in items {
                match item.value {
                    Ok(value) => batch.put(keyspace, item.key, value),
                    Err(_) => damaged_keys.push((keyspace, item.key)),
                }
            }
            stores.new.write_with(|engine| engine.commit_if_absent(&batch))?;
            // Size the next step on the assumption that its objects are about as large as these.
            let target_size = batch.len() * STEP_BYTES / batch.bytes().max(1);
            batch_size = target_size.clamp(1, MAX_OBJECTS_PER_STEP.min(2 * batch_size));
            steps += 1;
            if damaged_keys.is_empty() && steps % STEPS_PER_CHECKPOINT == 0 {
                let result = save_progress(&stores.dir, keyspace, &from);
                result.map_err(|error| StoreError::Engine(error.to_string()))?;
            }
            thread::park_timeout(STEP_DELAY);
        }
        from = Bytes::new();
    }
    Ok(Some(damaged_keys))
}

fn save_progress(dir: &Path, keyspace: Keyspace, next_key: &[u8]) -> io::Result<()> {
    let progress = [&[keyspaces::number(keyspace)], next_key].concat();
    let checksum = crc32c::crc32c(&progress).to_le_bytes();
    write_durably(dir, PROGRESS_FILE, &[&checksum[..], &progress].concat())
}

/// Returns the keyspace and key to resume from, or the very start if the progress file is invalid.
fn load_progress(dir: &Path) -> (usize, Bytes) {
    let contents = fs::read(dir.join(PROGRESS_FILE)).unwrap_or_default();
    let (checksum, progress) = contents.split_first_chunk().unwrap_or((&[0; 4], &[]));
    match progress.split_first() {
        Some((keyspace, key)) if crc32c::crc32c(progress).to_le_bytes() == *checksum => {
            (usize::from(*keyspace), Bytes::copy_from_slice(key))
        }
        _ => (0, Bytes::new()),
    }
}

/// Whether there is free disk space beyond the new store's maintenance needs.
fn has_free_space(stores: &Stores) -> bool {
    let needed = stores.min_free_bytes.max(2 * stores.new.stats().compaction_bytes);
    file_system::disk_space(&stores.dir).is_ok_and(|disk| disk.free_bytes > needed)
}

fn remove_gradually(dir: &Path) -> io::Result<()> {
    let entries = match file_system::entries(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for path in entries {
        let metadata = file_system::metadata(&path)?;
        if metadata.is_dir() {
            remove_gradually(&path)?;
            continue;
        }
        let file = OpenOptions::new().write(true).open(&path)?;
        let mut length = metadata.len();
        while length > TRUNCATE_STEP_BYTES {
            length -= TRUNCATE_STEP_BYTES;
            file.set_len(length)?;
            thread::sleep(STEP_DELAY);
        }
        file_system::remove_file(&path)?;
    }
    file_system::retry(|| fs::remove_dir(dir))
}
