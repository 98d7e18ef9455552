//! A thread that writes `identity/` on behalf of membership, so that membership never blocks on the disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use stator_core::membership::effect::{Save, SaveId};
use stator_store::file_system;

use super::write_save;
use crate::failure::Failure;
use crate::open_files;

/// How many times a save is retried while file descriptors are exhausted.
const MAX_RETRIES: u32 = 100;
/// The delay between retries of a save.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Membership's queue of saves. It doesn't need a bound, because membership holds back any message that
/// depends on a save until that save completes.
#[derive(Debug)]
pub(crate) struct Saver {
    saves: mpsc::Sender<(SaveId, Save)>,
    /// Dropping this stops the thread if it is waiting for disk space.
    _alive: Arc<()>,
}

impl Saver {
    /// Queues a save. Saves are written in the order of these calls.
    pub(crate) fn save(&self, id: SaveId, save: Save) {
        // After a failed save the thread is gone and the node is failing, so there is nothing to do.
        let _ = self.saves.send((id, save));
    }
}

/// Writes a save, and returns whether it was written. Retries up to `MAX_RETRIES` times if file descriptors
/// are exhausted. If the disk is full, retries until `is_stopping` returns true.
fn write_with_retry(
    directory: &Path,
    save: &Save,
    is_stopping: impl Fn() -> bool,
) -> io::Result<bool> {
    let (mut retries, mut was_full) = (0, false);
    loop {
        match write_save(directory, save) {
            Err(error) if open_files::is_exhausted(&error) && retries < MAX_RETRIES => retries += 1,
            Err(error) if file_system::is_full(&error) => {
                if is_stopping() {
                    return Ok(false);
                }
                if !std::mem::replace(&mut was_full, true) {
                    tracing::error!(
                        path = %directory.display(),
                        "changes of the ring, buckets and users wait, since the disk is full: free some space on it"
                    );
                }
            }
            result => return result.map(|()| true),
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

/// Starts the thread, which calls `on_saved` for each durable save. It exits when the saver is dropped, or on
/// the first permanent error, which fails the node.
pub(crate) fn spawn(
    directory: PathBuf,
    failure: Failure,
    on_saved: impl Fn(SaveId) + Send + 'static,
) -> io::Result<(Saver, JoinHandle<()>)> {
    let (saves, queue) = mpsc::channel::<(SaveId, Save)>();
    let alive = Arc::new(());
    let saver_alive = Arc::downgrade(&alive);
    let thread =
        std::thread::Builder::new().name("stator-identity".to_owned()).spawn(move || {
            let _guard = failure.guard();
            for (id, save) in queue {
                match write_with_retry(&directory, &save, || saver_alive.strong_count() == 0) {
                    Ok(true) => on_saved(id),
                    Ok(false) => return,
                    Err(error) => {
                        failure.fail(format!(
                            "{} can't be written ({error}): the node may not vote or change rings \
                             without it; check the disk, then start the node again",
                            directory.display()
                        ));
                        return;
                    }
                }
            }
        })?;
    Ok((Saver { saves, _alive: alive }, thread))
}
