//! Stores the objects that a source submits, and accounts for each of them.
//!
//! Several workers store them concurrently. All objects with the same key go to the same worker, so the last
//! one wins.
//!
//! An import succeeds only if the whole source was read, every worker exited normally, and the totals account
//! for every record.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use futures_util::FutureExt;
use stator_client::StoredValue;
use stator_tool::failure::Failure;
use stator_tool::import::Totals;
use stator_tool::import::{StoreError, StoreOutcome};
use stator_tool::progress::Progress;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinSet;

use crate::line::Warning;

/// The limit on the total size of objects in memory. A single larger object may exceed it.
const MAX_BUFFERED_KIB: usize = 256 << 10;
/// The maximum number of workers, which matches a node's default limit on in-flight operations.
const MAX_JOBS: usize = 4096;
/// How many warnings of each kind are shown. Further ones are only counted.
const MAX_WARNINGS: u64 = 3;

/// An object read from the source.
pub(super) struct Object {
    pub(super) bucket: Bytes,
    pub(super) key: Bytes,
    pub(super) values: Vec<StoredValue>,
}

/// One item from a source. `location` identifies it in messages, by line number or key.
pub(super) enum Record {
    Object {
        location: String,
        object: Object,
    },
    /// The record can't be converted to an object.
    Invalid {
        location: String,
        reason: String,
    },
    /// Stator doesn't support the record's type.
    Unsupported {
        location: String,
        kind: &'static str,
    },
    /// The key was deleted from the source after it was listed.
    Deleted,
}

enum Event {
    Stored(StoreOutcome),
    Failed(String, StoreError),
    Unsupported { location: String, kind: &'static str },
    Deleted,
    Note(String),
    Warning(String, Warning),
}

struct Job {
    location: String,
    object: Object,
    _memory: OwnedSemaphorePermit,
}

/// Accepts a source's records. Its methods fail once the import has stopped.
pub(super) struct Intake {
    workers: Vec<mpsc::Sender<Job>>,
    hasher: RandomState,
    /// Limits the total size of objects in memory, with one permit per KiB.
    memory: Arc<Semaphore>,
    events: mpsc::Sender<Event>,
    records_read: Arc<AtomicU64>,
}

/// An [`Intake`] for a source that blocks its thread.
pub(super) struct BlockingIntake {
    intake: Intake,
    runtime: Handle,
}

/// Stores every record that `read` submits.
pub(super) async fn run<Storing, Reading>(
    store: impl Fn(Object) -> Storing + Clone + Send + 'static,
    jobs: usize,
    progress: impl Progress,
    read: impl FnOnce(Intake) -> Reading,
) -> (Totals, Result<(), Failure>)
where
    Storing: Future<Output = Result<StoreOutcome, StoreError>> + Send + 'static,
    Reading: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let started_at = Instant::now();
    let jobs = jobs.min(MAX_JOBS);
    let (sender, mut events) = mpsc::channel(jobs);
    let (stop, is_stopped) = watch::channel(false);
    let mut workers = JoinSet::new();
    let queues = (0..jobs).map(|_| {
        let (queue, jobs) = mpsc::channel(1);
        workers.spawn(run_worker(store.clone(), jobs, sender.clone(), is_stopped.clone()));
        queue
    });
    let records_read = Arc::new(AtomicU64::new(0));
    let reader = tokio::spawn(read(Intake {
        workers: queues.collect(),
        hasher: RandomState::new(),
        memory: Arc::new(Semaphore::new(MAX_BUFFERED_KIB)),
        events: sender,
        records_read: Arc::clone(&records_read),
    }));

    let mut ledger =
        Ledger { totals: Totals::default(), progress, warnings: HashMap::new(), stopped_by: None };
    loop {
        tokio::select! {
            biased;
            joined = workers.join_next() => match joined {
                Some(Ok(())) => {}
                Some(Err(error)) => ledger.stop(internal_error(&error)),
                None => break,
            },
            Some(event) = events.recv() => ledger.record(event),
        }
        if ledger.stopped_by.is_some() {
            stop.send_replace(true);
        }
    }
    events.close();
    while let Some(event) = events.recv().await {
        ledger.record(event);
    }

    let Ledger { mut totals, stopped_by, .. } = ledger;
    let result = match stopped_by {
        // Don't join the reader, since it may block on its input forever.
        Some(failure) => Err(failure),
        None => reader.await.unwrap_or_else(|error| Err(internal_error(&error))),
    };
    let missing = totals.finish(records_read.load(Ordering::SeqCst), started_at.elapsed());
    let unaccounted =
        || internal_error(&format!("{missing} of {} records are not accounted for", totals.read));
    let result = result.and_then(|()| if missing == 0 { Ok(()) } else { Err(unaccounted()) });
    (totals, result)
}

fn internal_error(cause: &dyn std::fmt::Display) -> Failure {
    Failure::new(format!("the import is incomplete: {cause}"))
        .with_advice("this is a bug in Stator: please report it")
}

/// Counts and reports the events of an import.
struct Ledger<P> {
    totals: Totals,
    progress: P,
    /// Warning counts, keyed by their advice text.
    warnings: HashMap<&'static str, u64>,
    stopped_by: Option<Failure>,
}

impl<P: Progress> Ledger<P> {
    fn stop(&mut self, failure: Failure) {
        self.stopped_by.get_or_insert(failure);
    }

    fn record(&mut self, event: Event) {
        self.progress.advance(u64::from(!matches!(event, Event::Note(_) | Event::Warning(..))));
        match event {
            Event::Stored(outcome) => self.totals.add(&outcome),
            Event::Failed(location, failure) => {
                self.totals.add_failure(&failure);
                match failure {
                    StoreError::Failed { reason, .. } | StoreError::Denied(reason) => {
                        self.progress.failed(&location, &reason);
                    }
                    StoreError::BucketFull => {}
                    StoreError::Fatal(failure) => self.stop(failure),
                }
            }
            Event::Unsupported { location, kind } => self.totals.add_unsupported(kind, location),
            Event::Deleted => self.totals.deleted += 1,
            Event::Note(text) => self.progress.note(&text),
            Event::Warning(location, Warning { finding, advice }) => {
                self.totals.warnings += 1;
                let count = self.warnings.entry(advice).or_default();
                *count += 1;
                if *count <= MAX_WARNINGS {
                    self.progress.warn(&format!("{location}: {finding}: {advice}"));
                }
            }
        }
    }
}

async fn run_worker<Storing: Future<Output = Result<StoreOutcome, StoreError>>>(
    store: impl Fn(Object) -> Storing,
    mut jobs: mpsc::Receiver<Job>,
    events: mpsc::Sender<Event>,
    mut is_stopped: watch::Receiver<bool>,
) {
    loop {
        let job = tokio::select! {
            biased;
            _ = is_stopped.changed() => None,
            job = jobs.recv() => job,
        };
        let Some(Job { location, object, _memory }) = job else { return };
        // A panic on one object must not stop the others from being stored.
        let result = AssertUnwindSafe(store(object)).catch_unwind().await;
        let event = match result.unwrap_or_else(|_| Err(StoreError::panicked())) {
            Ok(outcome) => Event::Stored(outcome),
            Err(failure) => Event::Failed(location, failure),
        };
        if events.send(event).await.is_err() {
            return;
        }
    }
}

fn stopped_error<E>(_: E) -> Failure {
    Failure::new("the import has stopped")
}

impl Intake {
    /// Counts a record. If it is an object, queues it as soon as memory is available.
    pub(super) async fn submit(&self, record: Record) -> Result<(), Failure> {
        self.records_read.fetch_add(1, Ordering::SeqCst);
        let event = match record {
            Record::Object { location, object } => return self.enqueue(location, object).await,
            Record::Invalid { location, reason } => {
                Event::Failed(location, StoreError::refused(reason))
            }
            Record::Unsupported { location, kind } => Event::Unsupported { location, kind },
            Record::Deleted => Event::Deleted,
        };
        self.send(event).await
    }

    /// Reports a note about the source to the user.
    pub(super) async fn note(&self, text: String) -> Result<(), Failure> {
        self.send(Event::Note(text)).await
    }

    /// Runs a blocking source on its own thread.
    pub(super) async fn read_blocking(
        self,
        read: impl FnOnce(&BlockingIntake) -> Result<(), Failure> + Send + 'static,
    ) -> Result<(), Failure> {
        let intake = BlockingIntake { intake: self, runtime: Handle::current() };
        let reader = tokio::task::spawn_blocking(move || read(&intake));
        reader.await.unwrap_or_else(|error| Err(internal_error(&error)))
    }

    async fn enqueue(&self, location: String, object: Object) -> Result<(), Failure> {
        let bytes: usize = object.values.iter().map(|value| value.value.len()).sum();
        let kib = ((bytes >> 10) + 1).min(MAX_BUFFERED_KIB) as u32;
        let memory =
            Arc::clone(&self.memory).acquire_many_owned(kib).await.map_err(stopped_error)?;
        let hash = self.hasher.hash_one((&object.bucket, &object.key));
        let worker = &self.workers[hash as usize % self.workers.len()];
        worker.send(Job { location, object, _memory: memory }).await.map_err(stopped_error)
    }

    async fn send(&self, event: Event) -> Result<(), Failure> {
        self.events.send(event).await.map_err(stopped_error)
    }
}

impl BlockingIntake {
    pub(super) fn submit(&self, record: Record) -> Result<(), Failure> {
        self.runtime.block_on(self.intake.submit(record))
    }

    pub(super) fn note(&self, text: String) -> Result<(), Failure> {
        self.runtime.block_on(self.intake.note(text))
    }

    pub(super) fn warn(&self, location: &str, warning: Warning) -> Result<(), Failure> {
        self.runtime.block_on(self.intake.send(Event::Warning(location.to_owned(), warning)))
    }

    pub(super) fn records_read(&self) -> u64 {
        self.intake.records_read.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
pub(super) mod tests;
