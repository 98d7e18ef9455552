//! The engine's background threads.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use rustix::time::{ClockId, clock_gettime};
use stator_core::protocol::effect::DiskLevel;
use stator_core::protocol::store::StoreError;

use crate::directory::suspect;
use crate::disk::is_repairing;
use crate::engine::Engine;

/// How often an idle thread polls for work.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before retrying a step that ran out of disk space.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// After each chunk of work, the index thread sleeps this many times the chunk's CPU time, unless it has
/// a backlog. Otherwise it would hog a CPU for up to a second at a time and delay requests.
const THROTTLE_FACTOR: u32 = 4;
/// How long a writer waits for disk space.
const DISK_FULL_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Threads {
    dir: PathBuf,
    shared: Arc<Shared>,
    handles: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    is_stopping: bool,
    /// Incremented on every change that a waiting thread may need to see.
    generation: u64,
    /// The most recent out-of-space error. Cleared when a step succeeds.
    space_error: Option<String>,
    disk: DiskLevel,
    /// The index thread's CPU time when it last resumed work.
    busy_since: Duration,
}

impl Threads {
    pub(super) fn start(engine: &Arc<Engine>, dir: &Path) -> io::Result<Self> {
        let mut threads = Self { dir: dir.to_owned(), shared: Arc::default(), handles: Vec::new() };
        let shared = Arc::clone(&threads.shared);
        engine.set_throttle(move |is_urgent| shared.throttle(is_urgent));
        threads.spawn("stator-log", engine, |engine, _| {
            if engine.needs_spare_segments() {
                engine.prepare_segments().map(|()| true)
            } else {
                Ok(false)
            }
        })?;
        threads.spawn("stator-index", engine, |engine, shared| {
            let mut state = shared.state.lock();
            state.busy_since = thread_cpu_time();
            let disk = state.disk;
            drop(state);
            if is_repairing() {
                engine.maintain_beside_repairs(disk)
            } else {
                engine.maintain(disk)
            }
        })?;
        Ok(threads)
    }

    /// Stops and joins the threads.
    pub(super) fn stop(&mut self) {
        self.shared.update(|state| state.is_stopping = true);
        for handle in self.handles.drain(..) {
            // The panic hook has already reported any panic.
            let _ = handle.join();
        }
    }

    /// Spawns a thread that runs `step` while there is work, and sleeps otherwise.
    fn spawn(
        &mut self,
        name: &str,
        engine: &Arc<Engine>,
        step: fn(&Engine, &Shared) -> Result<bool, StoreError>,
    ) -> io::Result<()> {
        let (engine, shared) = (Arc::clone(engine), Arc::clone(&self.shared));
        let dir = self.dir.clone();
        let run = move || {
            let _guard = PanicGuard(&engine);
            loop {
                let generation = shared.state.lock().generation;
                if shared.state.lock().is_stopping || engine.health().is_err() {
                    return shared.update(|_| ());
                }
                match step(&engine, &shared) {
                    Ok(true) => shared.update(|state| state.space_error = None),
                    Ok(false) => shared.wait(POLL_INTERVAL, generation),
                    Err(error) => {
                        // Closing the store joins this thread, so the marker is written before the next
                        // start.
                        suspect::set_if_damaged(&dir, &error);
                        shared.state.lock().space_error = Some(error.to_string());
                        shared.back_off();
                    }
                }
            }
        };
        self.handles.push(thread::Builder::new().name(name.to_owned()).spawn(run)?);
        Ok(())
    }

    /// Blocks while maintenance is far behind. Fails if maintenance is out of disk space.
    pub(super) fn wait_for_maintenance(&self, engine: &Engine) -> Result<(), StoreError> {
        if !engine.should_stall_writes() {
            return Ok(());
        }
        let start = Instant::now();
        let result = self.wait_until(engine, None, || Ok(!engine.should_stall_writes()));
        engine.record_stall(start.elapsed());
        result
    }

    /// Retries `commit` briefly while the disk is full, since maintenance may free some space.
    pub(super) fn wait_for_space(
        &self,
        engine: &Engine,
        commit: impl Fn() -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        // On a copy-on-write file system, a commit can run out of space even though the threads report no
        // error.
        self.wait_until(engine, Some("no space left for a write to the log"), commit)
    }

    /// Waits until `is_done`. Times out only if the threads or the caller are out of disk space.
    fn wait_until(
        &self,
        engine: &Engine,
        caller_error: Option<&str>,
        is_done: impl Fn() -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        let start = Instant::now();
        loop {
            let generation = self.shared.state.lock().generation;
            if is_done()? {
                return Ok(());
            }
            engine.health()?;
            let space_error = self.shared.state.lock().space_error.clone();
            let space_error = space_error.or_else(|| caller_error.map(str::to_owned));
            if let Some(reason) = space_error.filter(|_| start.elapsed() > DISK_FULL_TIMEOUT) {
                return Err(StoreError::Full(reason));
            }
            self.shared.wait(RETRY_INTERVAL, generation);
        }
    }

    /// Wakes the threads if a write has left them something to do.
    pub(super) fn wake(&self, engine: &Engine) {
        if engine.sealed_count() > 0 || engine.needs_spare_segments() {
            self.shared.update(|_| ());
        }
    }

    /// The number of wakeups so far.
    #[cfg(test)]
    pub(super) fn generation(&self) -> u64 {
        self.shared.state.lock().generation
    }

    pub(super) fn set_disk_level(&self, disk: DiskLevel) {
        if self.shared.state.lock().disk != disk {
            self.shared.update(|state| state.disk = disk);
        }
    }
}

impl Shared {
    /// Updates the state and wakes all waiters.
    fn update(&self, update: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        update(&mut state);
        state.generation += 1;
        drop(state);
        self.changed.notify_all();
    }

    /// Waits up to `timeout` for the state to advance past `generation`.
    fn wait(&self, timeout: Duration, generation: u64) {
        let is_unchanged = |state: &mut State| !state.is_stopping && state.generation == generation;
        self.changed.wait_while_for(&mut self.state.lock(), is_unchanged, timeout);
    }

    /// Waits before a step is tried again.
    fn back_off(&self) {
        self.changed.wait_while_for(
            &mut self.state.lock(),
            |state| !state.is_stopping,
            RETRY_INTERVAL,
        );
    }

    /// Sleeps after a chunk of work, unless it is urgent or the disk is low.
    fn throttle(&self, is_urgent: bool) {
        let mut state = self.state.lock();
        let should_sleep =
            |state: &mut State| !is_urgent && !state.is_stopping && state.disk == DiskLevel::Enough;
        let pause = thread_cpu_time().saturating_sub(state.busy_since) * THROTTLE_FACTOR;
        self.changed.wait_while_for(&mut state, should_sleep, pause);
        state.busy_since = thread_cpu_time();
    }
}

/// Excludes the waits for the disk, which need no rest.
fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Poisons the store if its thread panics, so that writers don't wait forever.
struct PanicGuard<'a>(&'a Engine);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.stop("a thread of the store panicked");
        }
    }
}
