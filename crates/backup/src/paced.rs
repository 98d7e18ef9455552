//! Writes files at an even rate and in small steps, to avoid stalling a node on the same disk.
//!
//! Bursts must be avoided because a throughput-limited disk, such as a cloud volume, responds by throttling
//! all its users.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use stator_tool::backup::WriteRate;

use crate::background::CHUNK_BYTES;
use crate::seal::random;
use crate::store::CreateOutcome;

/// The maximum number of chunks written between two syncs.
const MAX_CHUNKS_PER_SYNC: usize = 64;

/// Writes `file` atomically and durably. `root` is the backup target's root directory.
pub(crate) fn write_file(
    root: &Path,
    file: &Path,
    bytes: &[u8],
    rate: WriteRate,
) -> io::Result<()> {
    let dir = file.parent().unwrap_or(root);
    let partial = write_partial(root, bytes, rate)?;
    create_dir_synced(dir).and_then(|()| std::fs::rename(&partial, file)).inspect_err(|_| {
        let _ = std::fs::remove_file(&partial);
    })?;
    File::open(dir)?.sync_all()
}

/// Like [`write_file`], but never overwrites an existing file.
pub(crate) fn create_file(root: &Path, file: &Path, bytes: &[u8]) -> io::Result<CreateOutcome> {
    let dir = file.parent().unwrap_or(root);
    create_dir_synced(dir)?;
    let partial = write_partial(root, bytes, WriteRate::default())?;
    let result = std::fs::hard_link(&partial, file);
    let _ = std::fs::remove_file(&partial);
    match result {
        Ok(()) => File::open(dir)?.sync_all().map(|()| CreateOutcome::Written),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(CreateOutcome::Exists),
        // File systems without hard links return various errors. If the cause is something else, the fallback
        // write will report it.
        Err(_) => Ok(CreateOutcome::Unsupported),
    }
}

/// Writes a temporary file in `packs/`, so that `stator backup prune` removes it if this process is killed.
fn write_partial(root: &Path, bytes: &[u8], rate: WriteRate) -> io::Result<PathBuf> {
    let packs = root.join("packs");
    create_dir_synced(&packs)?;
    let partial = packs.join(partial_name()?);
    File::create(&partial).and_then(|file| write_synced(file, bytes, rate)).inspect_err(|_| {
        let _ = std::fs::remove_file(&partial);
    })?;
    Ok(partial)
}

fn create_dir_synced(dir: &Path) -> io::Result<()> {
    if dir.exists() {
        return Ok(());
    }
    std::fs::create_dir_all(dir)?;
    File::open(dir.join(".."))?.sync_all()
}

/// A random name for an incomplete file.
pub(crate) fn partial_name() -> io::Result<String> {
    Ok(format!("{:016x}.part", u64::from_be_bytes(random()?)))
}

/// Whether `name` came from [`partial_name`].
pub(crate) fn is_partial(name: &str) -> bool {
    let number = name.strip_suffix(".part");
    number.is_some_and(|number| number.len() == 16 && u64::from_str_radix(number, 16).is_ok())
}

/// Writes `bytes` with frequent syncs, because a node's sync on the same disk has to wait for all pending
/// writes. Disks with slower syncs get more bytes per sync.
fn write_synced(mut file: File, bytes: &[u8], rate: WriteRate) -> io::Result<()> {
    // Pace each step separately, since catching up after a stall would cause a burst.
    let pace = |chunks: usize, start: Instant| {
        std::thread::sleep(rate.time_for(chunks * CHUNK_BYTES).saturating_sub(start.elapsed()));
    };
    let mut unsynced = 0;
    let mut fastest_millis = None;
    let mut step_start = Instant::now();
    for chunk in bytes.chunks(CHUNK_BYTES) {
        file.write_all(chunk)?;
        unsynced += 1;
        if unsynced < (2 * fastest_millis.unwrap_or(0)).clamp(2, MAX_CHUNKS_PER_SYNC) {
            continue;
        }
        let sync_start = Instant::now();
        file.sync_data()?;
        let millis = sync_start.elapsed().as_millis() as usize;
        fastest_millis = Some(millis.min(fastest_millis.unwrap_or(millis)));
        // Best effort: drop the written pages, so that they don't displace the node's page cache.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        pace(unsynced, step_start);
        unsynced = 0;
        step_start = Instant::now();
    }
    file.sync_all()?;
    pace(unsynced, step_start);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn write_leaves_no_partial_file() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let packs = dir.path().join("packs");
        let bytes: Vec<u8> = (0..5 * CHUNK_BYTES + 7).map(|i| (i % 251) as u8).collect();
        write_file(dir.path(), &packs.join("a"), &bytes, WriteRate::default()).expect("writable");
        assert_eq!(std::fs::read(packs.join("a")).expect("it is there"), bytes);
        std::fs::create_dir(packs.join("b")).expect("writable");
        write_file(dir.path(), &packs.join("b"), &bytes, WriteRate::default())
            .expect_err("a folder is in the way");
        assert_eq!(std::fs::read_dir(&packs).expect("it is there").count(), 2);
    }

    #[test]
    fn rate_has_headroom_and_minimum() {
        let millis = |seconds| {
            let rate = WriteRate::for_arrivals(60_000_000, Duration::from_secs(seconds));
            (rate.time_for(16_000_000).as_secs_f64() * 1e3).round() as u64
        };
        assert_eq!([0, 1, 9, 3_600].map(millis), [0, 178, 1_600, 2_000]);
    }

    #[test]
    fn write_respects_rate() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let rate = WriteRate::for_arrivals(8_000_000, Duration::from_secs(2));
        // One chunk is less than a step.
        for chunks in [1, 25] {
            let bytes = vec![1; chunks * CHUNK_BYTES];
            let started_at = Instant::now();
            write_file(dir.path(), &dir.path().join("a"), &bytes, rate).expect("writable");
            assert!(started_at.elapsed() >= Duration::from_millis(16 * chunks as u64));
        }
    }
}
