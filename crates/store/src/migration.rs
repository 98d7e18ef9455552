//! Converts a store from fjall to Stator's own engine, before its node serves.
//!
//! ```text
//! store/version, store/data/   the new store
//! store/fjall/                 the old one
//! store/moved                  the progress of the copy
//! ```
//!
//! The copy skips each key that has an entry in the new store, even a deletion. So it can be interrupted at any
//! point. That also finishes the conversions of 0.2.0 and 0.3.0, which wrote to the new store meanwhile.

mod directory;
mod view;

use std::fs;
use std::io;
use std::path::Path;

use bytes::Bytes;
use stator_core::protocol::store::{Batch, KeyRange, Keyspace, Store, StoreError};

use self::directory::{COMPLETE, PROGRESS_FILE, Stage, old_dir};
use crate::directory::{suspect, write_durably};
use crate::engine::Lookup;
use crate::lsm::{self, FjallStore};
use crate::salvage::next_key;
use crate::{LogStore, OpenError, file_system, keyspaces};

/// Objects are copied in batches, bounded by count and approximate size.
const MAX_BATCH_OBJECTS: usize = 1024;
const BATCH_BYTES: usize = 1 << 20;
/// Progress is recorded after this many batches.
const BATCHES_PER_CHECKPOINT: u32 = 64;

/// An old store, and the new one that overlays it once the conversion has begun.
pub(crate) struct Layers {
    pub(crate) old: FjallStore,
    pub(crate) new: Option<LogStore>,
}

impl Layers {
    /// Opens a store that is not converted completely.
    pub(crate) fn open(dir: &Path) -> Result<Self, OpenError> {
        if !LogStore::exists_in(dir) {
            return Ok(Self { old: FjallStore::open(dir)?, new: None });
        }
        directory::move_fjall_files(dir)?;
        if !lsm::exists_in(&old_dir(dir)) {
            let detail = "its directory \"fjall\" is missing, but was only partly copied";
            return Err(OpenError::damaged(dir, detail.to_owned()));
        }
        let old = FjallStore::open(&old_dir(dir)).map_err(|error| error.with_store_dir(dir))?;
        Ok(Self { old, new: Some(LogStore::open_overlay(dir)?) })
    }
}

/// Whether the store in `dir` still has data in the engine of the first release.
pub fn needs_conversion(dir: &Path) -> Result<bool, OpenError> {
    Ok(matches!(Stage::detect(dir)?, Stage::Old | Stage::Copying))
}

/// Fails unless the disk has room to convert the store in `dir`, with `min_free_bytes` to spare. Changes nothing.
pub fn check_room_to_convert(dir: &Path, min_free_bytes: u64) -> Result<(), OpenError> {
    let io_error = |error| OpenError::from_io(dir, error);
    let remaining = match Stage::detect(dir)? {
        Stage::Old => directory::disk_usage(dir).map_err(io_error)?,
        Stage::Copying => {
            // The copy may have no files yet.
            let copied = directory::disk_usage(&dir.join("data")).unwrap_or(0);
            directory::disk_usage(dir).map_err(io_error)?.saturating_sub(2 * copied)
        }
        Stage::Copied | Stage::New => return Ok(()),
    };
    let free_bytes = file_system::disk_space(dir).map_err(io_error)?.free_bytes;
    match remaining.saturating_add(min_free_bytes).saturating_sub(free_bytes) {
        0 => Ok(()),
        missing_bytes => Err(OpenError::NoRoomToConvert { dir: dir.to_owned(), missing_bytes }),
    }
}

/// Converts the store in `dir`, if it needs that, and reports the progress in percent. A damaged store stays
/// unconverted, and is marked as suspect.
pub fn convert(dir: &Path, mut on_progress: impl FnMut(u8)) -> Result<(), OpenError> {
    let io_error = |error| OpenError::from_io(dir, error);
    let stage = Stage::detect(dir)?;
    if stage == Stage::Old {
        // The first release can still use a store that turns out not to open.
        drop(FjallStore::open(dir)?);
        directory::move_fjall_files(dir)?;
    }
    if matches!(stage, Stage::Old | Stage::Copying) {
        let Layers { old, new } = Layers::open(dir)?;
        let new = new.expect("the conversion has begun");
        if new.engine.gap().is_some() {
            return Ok(());
        }
        match copy_all(dir, &old, &new, &mut on_progress) {
            Ok(()) => write_durably(dir, PROGRESS_FILE, COMPLETE).map_err(io_error)?,
            Err(error @ (StoreError::Damaged(_) | StoreError::Corrupt { .. })) => {
                return suspect::set(dir, &error.to_string()).map_err(io_error);
            }
            Err(source) => return Err(OpenError::Conversion { dir: dir.to_owned(), source }),
        }
    }
    if stage == Stage::New { Ok(()) } else { directory::remove_old_store(dir).map_err(io_error) }
}

fn copy_all(
    dir: &Path,
    old: &FjallStore,
    new: &LogStore,
    on_progress: &mut impl FnMut(u8),
) -> Result<(), StoreError> {
    let (first_keyspace, mut from) = load_progress(dir);
    let mut batch_count = 0;
    let mut batch_size = 1;
    for keyspace in Keyspace::ALL.into_iter().skip(first_keyspace) {
        loop {
            let range = KeyRange { from: from.clone(), to: Bytes::new() };
            let items = old.scan(keyspace, &range, batch_size)?;
            let Some(last) = items.last() else { break };
            from = next_key(&last.key);
            let mut batch = Batch::new();
            for item in items {
                match item.value {
                    Ok(value) => batch.put(keyspace, item.key, value),
                    // A repair may have replaced the damaged value.
                    Err(_)
                        if !matches!(new.engine.lookup(keyspace, &item.key)?, Lookup::Absent) => {}
                    Err(error) => return Err(error),
                }
            }
            new.write_with(|engine| engine.commit_if_absent(&batch))?;
            // Size the next batch on the assumption that its objects are about as large as these.
            let target_size = batch.len() * BATCH_BYTES / batch.bytes().max(1);
            batch_size = target_size.clamp(1, MAX_BATCH_OBJECTS.min(2 * batch_size));
            batch_count += 1;
            if batch_count % BATCHES_PER_CHECKPOINT == 0 {
                let result = save_progress(dir, keyspace, &from);
                result.map_err(|error| StoreError::Engine(error.to_string()))?;
            }
            if keyspace == Keyspace::Objects {
                // Keys start with a hash, so the first byte measures progress.
                on_progress((u16::from(from[0]) * 100 / 256) as u8);
            }
        }
        from = Bytes::new();
    }
    new.sync()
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

#[cfg(test)]
mod tests;
