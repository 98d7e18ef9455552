//! The threads that work for the engine in the background.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use stator_core::protocol::store::{Batch, StoreError};

use crate::directory::suspect;
use crate::engine::Engine;

/// How often a thread without work looks for some.
const IDLE: Duration = Duration::from_secs(1);
/// After this time, a step that found no room on the disk is tried again.
const AGAIN: Duration = Duration::from_millis(200);
/// Between its pieces of work, the index rests for so many times as long, unless it is late. Otherwise it would keep
/// processors busy for up to a second at a time, and requests waiting.
const REST: u32 = 4;
/// How long a writer waits for room.
const PATIENCE: Duration = Duration::from_secs(1);
/// Between two reclaims. One that takes long is followed by a pause that is nine times as long.
const RECLAIM_EVERY: Duration = Duration::from_secs(10);

/// Freed bytes are worth a reclaim once they are so many, and half as many as the index has, which a reclaim rewrites.
const MIN_FREED_BYTES: u64 = 32 << 20;

/// A reclaim ends once so much was written beside it. It would never catch up, and merges free the rest by themselves.
const MAX_WRITTEN_BYTES: u64 = 256 << 20;

pub(super) struct Threads {
    dir: PathBuf,
    shared: Arc<Shared>,
    handles: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    /// How many bytes batches have freed and written since the last reclaim began.
    freed: AtomicU64,
    written: AtomicU64,
}

#[derive(Default)]
struct State {
    ends: bool,
    /// Counts what a waiting thread may have to look at.
    changes: u64,
    /// What the last step found no room for, until a step succeeds.
    obstacle: Option<String>,
    /// Since when all space that can be freed is being freed.
    reclaims: Option<Instant>,
    /// Whether the reclaim has yet to begin.
    is_reclaim_new: bool,
    next_reclaim: Option<Instant>,
    /// Since when the index works without a rest; none if it should take none.
    works: Option<Instant>,
}

impl Threads {
    pub(super) fn start(engine: &Arc<Engine>, dir: &Path) -> io::Result<Self> {
        let mut threads = Self { dir: dir.to_owned(), shared: Arc::default(), handles: Vec::new() };
        let shared = Arc::clone(&threads.shared);
        engine.rest_by(move || shared.rest());
        threads.spawn("stator-log", engine, |engine, _| {
            if engine.is_log_short() { engine.prepare().map(|()| true) } else { Ok(false) }
        })?;
        threads.spawn("stator-index", engine, |engine, shared| {
            let freed = shared.freed.load(Ordering::Relaxed);
            if freed >= MIN_FREED_BYTES && freed >= engine.index_bytes() / 2 {
                shared.lock().begin_reclaim();
            }
            let (reclaims, is_new) = shared.reclaims();
            if is_new {
                shared.freed.store(0, Ordering::Relaxed);
                shared.written.store(0, Ordering::Relaxed);
                // Deletions free what they hide once they are in a table.
                engine.seal();
            }
            shared.begin_step(engine.is_late() || reclaims);
            let did_something = engine.work(reclaims)?;
            if reclaims
                && (!did_something || shared.written.load(Ordering::Relaxed) > MAX_WRITTEN_BYTES)
            {
                shared.end_reclaim();
            }
            Ok(did_something)
        })?;
        Ok(threads)
    }

    /// Ends the threads, and waits for them.
    pub(super) fn stop(&mut self) {
        self.shared.change(|state| state.ends = true);
        for handle in self.handles.drain(..) {
            // A thread that panicked has said so.
            let _ = handle.join();
        }
    }

    /// Runs a thread that takes steps for as long as there are any, then waits.
    fn spawn(
        &mut self,
        name: &str,
        engine: &Arc<Engine>,
        step: fn(&Engine, &Shared) -> Result<bool, StoreError>,
    ) -> io::Result<()> {
        let (engine, shared) = (Arc::clone(engine), Arc::clone(&self.shared));
        let dir = self.dir.clone();
        let run = move || {
            let _stops = StopsIfPanicking(&engine);
            loop {
                let seen = shared.lock().changes;
                if shared.lock().ends || engine.health().is_err() {
                    return shared.change(|_| ());
                }
                match step(&engine, &shared) {
                    Ok(true) => shared.change(|state| state.obstacle = None),
                    Ok(false) => shared.wait(IDLE, seen),
                    Err(error) => {
                        // Closing the store waits for this thread, so that the next start finds the mark.
                        suspect::note(&dir, &error);
                        shared.lock().obstacle = Some(error.to_string());
                        shared.pause();
                    }
                }
            }
        };
        self.handles.push(thread::Builder::new().name(name.to_owned()).spawn(run)?);
        Ok(())
    }

    /// Waits while the background work is far behind. It is an error if the threads find no room for it.
    pub(super) fn catch_up(&self, engine: &Engine) -> Result<(), StoreError> {
        self.wait_until(engine, None, || Ok(!engine.is_behind()))
    }

    /// Repeats `commit` for a moment while it finds no room, since the threads may free some.
    pub(super) fn wait_for_room(
        &self,
        engine: &Engine,
        commit: impl Fn() -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        // On a copy-on-write file system, a commit can lack room while the threads need none.
        self.wait_until(engine, Some("there is no room for a write to the log"), commit)
    }

    /// Waits until `is_done`. Gives up if the threads or the caller have an obstacle.
    fn wait_until(
        &self,
        engine: &Engine,
        own_obstacle: Option<&str>,
        is_done: impl Fn() -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        let began = Instant::now();
        loop {
            let seen = self.shared.lock().changes;
            if is_done()? {
                return Ok(());
            }
            engine.health()?;
            let obstacle = self.shared.lock().obstacle.clone();
            let obstacle = obstacle.or_else(|| own_obstacle.map(str::to_owned));
            if let Some(why) = obstacle.filter(|_| began.elapsed() > PATIENCE) {
                return Err(StoreError::Full(why));
            }
            self.shared.wait(AGAIN, seen);
        }
    }

    /// Wakes the threads if a write has left them something to do.
    pub(super) fn wake(&self, engine: &Engine) {
        if engine.sealed() > 0 || engine.is_log_short() {
            self.shared.change(|_| ());
        }
    }

    /// How often a thread was woken.
    #[cfg(test)]
    pub(super) fn changes(&self) -> u64 {
        self.shared.lock().changes
    }

    /// Begins to free all space that can be freed, unless that was done a moment ago.
    pub(super) fn reclaim(&self) {
        self.shared.change(State::begin_reclaim);
    }

    /// Counts committed batches towards the next reclaim.
    pub(super) fn count(&self, batches: &[Batch]) {
        self.shared
            .freed
            .fetch_add(batches.iter().map(|batch| batch.freed_bytes).sum(), Ordering::Relaxed);
        self.shared
            .written
            .fetch_add(batches.iter().map(Batch::bytes).sum::<usize>() as u64, Ordering::Relaxed);
    }
}

impl State {
    fn begin_reclaim(&mut self) {
        let now = Instant::now();
        if self.reclaims.is_none() && self.next_reclaim.is_none_or(|next| next <= now) {
            (self.reclaims, self.is_reclaim_new) = (Some(now), true);
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state, and wakes whoever waits.
    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.lock();
        change(&mut state);
        state.changes += 1;
        drop(state);
        self.changed.notify_all();
    }

    /// Waits until something has changed since `seen`, for `most` of the time.
    fn wait(&self, most: Duration, seen: u64) {
        let is_same = |state: &mut State| !state.ends && state.changes == seen;
        drop(self.changed.wait_timeout_while(self.lock(), most, is_same));
    }

    /// Waits before a step is tried again.
    fn pause(&self) {
        drop(self.changed.wait_timeout_while(self.lock(), AGAIN, |state| !state.ends));
    }

    fn begin_step(&self, is_urgent: bool) {
        self.lock().works = (!is_urgent).then(Instant::now);
    }

    /// Rests after a piece of work, unless the step is urgent.
    fn rest(&self) {
        let state = self.lock();
        let Some(since) = state.works else { return };
        let may_rest = |state: &mut State| !state.ends && state.reclaims.is_none();
        let rested = self.changed.wait_timeout_while(state, since.elapsed() * REST, may_rest);
        drop(rested);
        self.lock().works = Some(Instant::now());
    }

    /// Whether all space that can be freed should be, and whether that has just begun.
    fn reclaims(&self) -> (bool, bool) {
        let mut state = self.lock();
        (state.reclaims.is_some(), std::mem::take(&mut state.is_reclaim_new))
    }

    fn end_reclaim(&self) {
        let mut state = self.lock();
        let took = state.reclaims.take().map_or(Duration::ZERO, |began| began.elapsed());
        state.next_reclaim = Some(Instant::now() + RECLAIM_EVERY.max(9 * took));
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Without this, writers would wait for ever for a thread that has panicked.
struct StopsIfPanicking<'a>(&'a Engine);

impl Drop for StopsIfPanicking<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.stop("a thread of the store panicked");
        }
    }
}
