//! Long work in the background, so that a node on the same machine never waits long for a processor or the disk.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

/// So many bytes take well under a millisecond to compress, hash or write.
pub(super) const PIECE: usize = 128 << 10;
/// The most pieces that are written between two syncs.
const MOST_PER_SYNC: usize = 64;
/// Work on fewer bytes holds up nobody.
const LITTLE: usize = 1 << 20;
/// Work that takes longer shows that the machine has no idle time.
const STARVED: Duration = Duration::from_secs(10);

/// For how long work gives way between its pieces. On a busy machine, each time is a long wait.
const GIVES_WAY: Duration = Duration::from_secs(1);

/// Runs work in the time that processors would be idle, as long as there is such time.
#[derive(Debug, Default)]
pub(super) struct Background {
    is_starved: AtomicBool,
}

impl Background {
    /// Does work on so many bytes. It gets a new thread, since only root can raise a thread's priority again.
    ///
    /// Between its pieces, the work calls a function that gives way: Linux sometimes runs an idle thread while another
    /// waits, until the next tick.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce(&dyn Fn()) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let yields = bytes >= LITTLE && !self.is_starved.load(Ordering::Relaxed);
        let (began, (done, result)) = (Instant::now(), oneshot::channel());
        std::thread::Builder::new().spawn(move || {
            if yields {
                yield_to_all();
            }
            // Nobody waits if the backup was interrupted.
            let _ = done.send(work(&|| {
                if yields && began.elapsed() < GIVES_WAY {
                    std::thread::yield_now();
                }
            }));
        })?;
        let result = result.await.map_err(io::Error::other)?;
        self.is_starved.fetch_or(began.elapsed() > STARVED, Ordering::Relaxed);
        result
    }
}

/// Lets any other thread interrupt this one at once. A nice thread would finish its time slice, which takes milliseconds.
fn yield_to_all() {
    #[cfg(target_os = "linux")]
    {
        use thread_priority::{NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy};
        let idle = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle);
        let thread = thread_priority::thread_native_id();
        // The work is done either way.
        let _ = thread_priority::set_thread_priority_and_policy(thread, ThreadPriority::Min, idle);
    }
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
    for piece in bytes.chunks(PIECE) {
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

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn only_long_work_gets_idle_time_and_only_while_there_is_some() {
        use thread_priority::{
            NormalThreadSchedulePolicy, ThreadSchedulePolicy, thread_schedule_policy,
        };
        let policy = |_: &dyn Fn()| thread_schedule_policy().map_err(io::Error::other);
        let (usual, idle) =
            (policy(&|| ()).ok(), ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle));
        assert_eq!(Background::default().run(LITTLE, policy).await.ok(), Some(idle));
        assert_eq!(Background::default().run(LITTLE - 1, policy).await.ok(), usual);
        let starved = Background { is_starved: true.into() };
        assert_eq!(starved.run(LITTLE, policy).await.ok(), usual);
    }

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
