//! Writes files evenly and in small steps, so that a node on the same disk never waits long for it.
//!
//! A disk with a limit of bytes per second, such as a cloud's volume, stops all its users after a burst.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::background::PIECE;
use crate::seal::random;
use crate::store::Created;

/// The most pieces that are written between two syncs.
const MAX_PER_SYNC: usize = 64;
/// The lowest pace in bytes per second, so that an interrupted backup ends within seconds.
const SLOWEST: f64 = 8e6;
/// Writing is so many times as fast as objects arrive, so that it never holds them up.
const HEADROOM: f64 = 1.5;

/// How fast a file is written. By default, as fast as the disk can.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pace {
    seconds_per_byte: f64,
}

impl Pace {
    /// The pace that keeps up if so many bytes arrive in this time.
    pub(crate) fn for_arrivals(bytes: u64, time: Duration) -> Self {
        let seconds_per_byte = time.as_secs_f64() / bytes.max(1) as f64 / HEADROOM;
        Self { seconds_per_byte: seconds_per_byte.min(1.0 / SLOWEST) }
    }

    fn time_for(self, bytes: usize) -> Duration {
        Duration::from_secs_f64(self.seconds_per_byte * bytes as f64)
    }
}

/// Writes a file of the target at `root` durably, whole or not at all.
pub(crate) fn write_file(root: &Path, file: &Path, bytes: &[u8], pace: Pace) -> io::Result<()> {
    let folder = file.parent().unwrap_or(root);
    let partial = write_partial(root, bytes, pace)?;
    create_folder(folder).and_then(|()| std::fs::rename(&partial, file)).inspect_err(|_| {
        let _ = std::fs::remove_file(&partial);
    })?;
    File::open(folder)?.sync_all()
}

/// The same, unless the file exists.
pub(crate) fn create_file(root: &Path, file: &Path, bytes: &[u8]) -> io::Result<Created> {
    let folder = file.parent().unwrap_or(root);
    create_folder(folder)?;
    let partial = write_partial(root, bytes, Pace::default())?;
    let linked = std::fs::hard_link(&partial, file);
    let _ = std::fs::remove_file(&partial);
    match linked {
        Ok(()) => File::open(folder)?.sync_all().map(|()| Created::Written),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(Created::Exists),
        // File systems without hard links report that in many ways. A plain write reports any other cause.
        Err(_) => Ok(Created::Unsupported),
    }
}

/// Until a file is whole, it is among the packs, where `stator backup prune` deletes what a killed process has left.
fn write_partial(root: &Path, bytes: &[u8], pace: Pace) -> io::Result<PathBuf> {
    let packs = root.join("packs");
    create_folder(&packs)?;
    let partial = packs.join(partial_name()?);
    File::create(&partial).and_then(|file| write_synced(file, bytes, pace)).inspect_err(|_| {
        let _ = std::fs::remove_file(&partial);
    })?;
    Ok(partial)
}

fn create_folder(folder: &Path) -> io::Result<()> {
    if folder.exists() {
        return Ok(());
    }
    std::fs::create_dir_all(folder)?;
    File::open(folder.join(".."))?.sync_all()
}

/// A new name for a file that is not whole yet.
pub(crate) fn partial_name() -> io::Result<String> {
    Ok(format!("{:016x}.part", u64::from_be_bytes(random()?)))
}

/// Whether this name is one of [`partial_name`].
pub(crate) fn is_partial(name: &str) -> bool {
    let number = name.strip_suffix(".part");
    number.is_some_and(|number| number.len() == 16 && u64::from_str_radix(number, 16).is_ok())
}

/// Syncs often, since a node's sync on the same disk waits for all that is being written. A disk with slow syncs gets
/// more bytes for each.
fn write_synced(mut file: File, bytes: &[u8], pace: Pace) -> io::Result<()> {
    let (mut unsynced, mut fastest_millis, mut step_began) = (0, None, Instant::now());
    for piece in bytes.chunks(PIECE) {
        file.write_all(piece)?;
        unsynced += 1;
        if unsynced < (2 * fastest_millis.unwrap_or(0)).clamp(2, MAX_PER_SYNC) {
            continue;
        }
        let began = Instant::now();
        file.sync_data()?;
        let millis = began.elapsed().as_millis() as usize;
        fastest_millis = Some(millis.min(fastest_millis.unwrap_or(millis)));
        // The page cache stays the node's. This is only advice.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        // Each step counts on its own: catching up after a stall would be a burst.
        std::thread::sleep(pace.time_for(unsynced * PIECE).saturating_sub(step_began.elapsed()));
        (unsynced, step_began) = (0, Instant::now());
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_written_whole_and_nothing_is_left_beside_it() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let folder = dir.path().join("packs");
        let bytes: Vec<u8> = (0..5 * PIECE + 7).map(|at| (at % 251) as u8).collect();
        write_file(dir.path(), &folder.join("a"), &bytes, Pace::default()).expect("writable");
        assert_eq!(std::fs::read(folder.join("a")).expect("it is there"), bytes);
        std::fs::create_dir(folder.join("b")).expect("writable");
        write_file(dir.path(), &folder.join("b"), &bytes, Pace::default())
            .expect_err("a folder is in the way");
        assert_eq!(std::fs::read_dir(&folder).expect("it is there").count(), 2);
    }

    #[test]
    fn the_pace_is_a_little_above_that_of_arrivals_but_never_very_low() {
        let millis = |seconds| {
            let pace = Pace::for_arrivals(60_000_000, Duration::from_secs(seconds));
            (pace.time_for(16_000_000).as_secs_f64() * 1e3).round() as u64
        };
        assert_eq!([0, 1, 9, 3_600].map(millis), [0, 178, 1_600, 2_000]);
    }

    #[test]
    fn a_file_is_written_no_faster_than_its_pace() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (pace, began) = (Pace { seconds_per_byte: 0.2 / PIECE as f64 }, Instant::now());
        write_file(dir.path(), &dir.path().join("a"), &vec![1; 2 * PIECE], pace).expect("writable");
        assert!(began.elapsed() >= Duration::from_millis(399));
    }
}
