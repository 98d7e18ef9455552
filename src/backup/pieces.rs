//! Long work in short pieces, so that a node on the same machine never waits long for the processor or the disk.
//!
//! A low priority is not enough: Linux lets a running thread finish its time slice, which takes milliseconds.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::Instant;

/// So many bytes take well under a millisecond to compress, hash or write.
pub(super) const PIECE: usize = 128 << 10;
/// The most pieces that are written between two syncs.
const MOST_PER_SYNC: usize = 64;

/// The pieces of some bytes. Waiting threads run before each.
pub(super) fn of(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.chunks(PIECE).inspect(|_| std::thread::yield_now())
}

/// Writes a file durably, whole or not at all.
pub(super) fn write_file(folder: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    if !folder.exists() {
        std::fs::create_dir_all(folder)?;
        File::open(folder.join(".."))?.sync_all()?;
    }
    let unfinished = folder.join(format!("{name}.{}", std::process::id()));
    let written = File::create(&unfinished).and_then(|file| write_synced(file, bytes));
    written.and_then(|()| std::fs::rename(&unfinished, folder.join(name))).inspect_err(|_| {
        // `stator backup prune` deletes what is left otherwise.
        let _ = std::fs::remove_file(&unfinished);
    })?;
    File::open(folder)?.sync_all()
}

/// Syncs often, since a node's sync on the same disk waits for all that is being written. A disk with slow syncs gets
/// more bytes for each.
fn write_synced(mut file: File, bytes: &[u8]) -> io::Result<()> {
    let (mut unsynced, mut fastest_millis) = (0, None);
    for piece in of(bytes) {
        file.write_all(piece)?;
        unsynced += 1;
        if unsynced >= (2 * fastest_millis.unwrap_or(0)).clamp(2, MOST_PER_SYNC) {
            let began = Instant::now();
            file.sync_data()?;
            let millis = began.elapsed().as_millis() as usize;
            (unsynced, fastest_millis) = (0, Some(millis.min(fastest_millis.unwrap_or(millis))));
            // The page cache stays the node's. This is only advice.
            #[cfg(target_os = "linux")]
            let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        }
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
        write_file(&folder, "a", &bytes).expect("writable");
        assert_eq!(std::fs::read(folder.join("a")).expect("it is there"), bytes);
        std::fs::create_dir(folder.join("b")).expect("writable");
        write_file(&folder, "b", &bytes).expect_err("a folder is in the way");
        assert_eq!(std::fs::read_dir(&folder).expect("it is there").count(), 2);
    }
}
