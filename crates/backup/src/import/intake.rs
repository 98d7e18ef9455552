//! Stores the objects that a source hands over one by one, and accounts for each of them.
//!
//! Several workers store them. All objects of one name go to the same worker, so that the last one stays.
//!
//! An import succeeds only if the source was read to its end, every worker has ended normally, and every record that
//! was read is in the totals.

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
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::task::JoinSet;

use super::store::{NotStored, Stored};
use super::totals::Totals;
use crate::line::Warning;
use crate::progress::Progress;

/// How much of all objects together is in memory at a time. A single larger one may exceed this.
const IN_MEMORY_KIB: usize = 256 << 10;
/// No node has more operations in flight by default.
const MAX_JOBS: usize = 4096;
/// How many warnings of each kind are shown. Further ones are only counted.
const MAX_WARNINGS: u64 = 3;

/// An object of the source.
pub(super) struct Object {
    pub(super) bucket: Bytes,
    pub(super) key: Bytes,
    pub(super) values: Vec<StoredValue>,
}

/// Anything that a source has read. `place` is its name in messages: the number of its line, or its key.
pub(super) enum Record {
    Object {
        place: String,
        object: Object,
    },
    /// It can't be stored as it is.
    Invalid {
        place: String,
        why: String,
    },
    /// Its type is one that Stator does not have.
    LeftOut {
        place: String,
        kind: &'static str,
    },
    /// The source has deleted it since it was listed.
    Deleted,
}

enum Event {
    Stored(Stored),
    NotStored(String, NotStored),
    LeftOut { place: String, kind: &'static str },
    Deleted,
    Note(String),
    Warning(String, Warning),
}

struct Job {
    place: String,
    object: Object,
    _memory: OwnedSemaphorePermit,
}

/// Takes the records of a source. Its methods fail once the import has stopped.
pub(super) struct Intake {
    workers: Vec<mpsc::Sender<Job>>,
    names: RandomState,
    /// Limits the objects in memory, in KiB.
    memory: Arc<Semaphore>,
    events: mpsc::Sender<Event>,
    read: Arc<AtomicU64>,
}

/// An [`Intake`] for a source that blocks its thread.
pub(super) struct BlockingIntake {
    intake: Intake,
    runtime: Handle,
}

/// Stores everything that `read` hands over.
pub(super) async fn run<Storing, Reading>(
    store: impl Fn(Object) -> Storing + Clone + Send + 'static,
    jobs: usize,
    progress: impl Progress,
    read: impl FnOnce(Intake) -> Reading,
) -> (Totals, Result<(), Failure>)
where
    Storing: Future<Output = Result<Stored, NotStored>> + Send + 'static,
    Reading: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let started = Instant::now();
    let jobs = jobs.min(MAX_JOBS);
    let (sender, mut events) = mpsc::channel(jobs);
    let (stop, is_stopped) = watch::channel(false);
    let mut workers = JoinSet::new();
    let queues = (0..jobs).map(|_| {
        let (queue, jobs) = mpsc::channel(1);
        workers.spawn(work(store.clone(), jobs, sender.clone(), is_stopped.clone()));
        queue
    });
    let records_read = Arc::new(AtomicU64::new(0));
    let reader = tokio::spawn(read(Intake {
        workers: queues.collect(),
        names: RandomState::new(),
        memory: Arc::new(Semaphore::new(IN_MEMORY_KIB)),
        events: sender,
        read: Arc::clone(&records_read),
    }));

    let mut ledger =
        Ledger { totals: Totals::default(), progress, warnings: HashMap::new(), stopped_by: None };
    loop {
        tokio::select! {
            biased;
            joined = workers.join_next() => match joined {
                Some(Ok(())) => {}
                Some(Err(error)) => ledger.stop(bug(&error)),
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
        // The reader is not joined, since it may wait for its input for ever.
        Some(failure) => Err(failure),
        None => reader.await.unwrap_or_else(|error| Err(bug(&error))),
    };
    let missing = totals.end(records_read.load(Ordering::SeqCst), started.elapsed());
    let gap = || bug(&format!("{missing} of {} records are not accounted for", totals.read));
    let result = result.and_then(|()| if missing == 0 { Ok(()) } else { Err(gap()) });
    (totals, result)
}

fn bug(cause: &dyn std::fmt::Display) -> Failure {
    Failure::new(format!("the import is incomplete: {cause}"))
        .try_next("this is a bug in Stator: please report it")
}

/// Counts and reports the events of an import.
struct Ledger<P> {
    totals: Totals,
    progress: P,
    /// The number of warnings, by their advice.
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
            Event::Stored(stored) => self.totals.add(&stored),
            Event::NotStored(place, failure) => {
                self.totals.fail(&failure);
                match failure {
                    NotStored::Failed { why, .. } | NotStored::Denied(why) => {
                        self.progress.failed(&place, &why);
                    }
                    NotStored::BucketIsFull => {}
                    NotStored::Fatal(failure) => self.stop(failure),
                }
            }
            Event::LeftOut { place, kind } => self.totals.leave_out(kind, place),
            Event::Deleted => self.totals.deleted += 1,
            Event::Note(text) => self.progress.note(&text),
            Event::Warning(place, Warning { finding, advice }) => {
                self.totals.warnings += 1;
                let count = self.warnings.entry(advice).or_default();
                *count += 1;
                if *count <= MAX_WARNINGS {
                    self.progress.warn(&format!("{place}: {finding}: {advice}"));
                }
            }
        }
    }
}

async fn work<Storing: Future<Output = Result<Stored, NotStored>>>(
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
        let Some(Job { place, object, _memory }) = job else { return };
        // One object that triggers a bug must not keep the others out.
        let stored = AssertUnwindSafe(store(object)).catch_unwind().await;
        let event = match stored.unwrap_or_else(|_| Err(NotStored::panicked())) {
            Ok(stored) => Event::Stored(stored),
            Err(failure) => Event::NotStored(place, failure),
        };
        if events.send(event).await.is_err() {
            return;
        }
    }
}

fn stopped<E>(_: E) -> Failure {
    Failure::new("the import has stopped")
}

impl Intake {
    /// Counts a record, and stores it if it is an object, once there is memory for it.
    pub(super) async fn take(&self, record: Record) -> Result<(), Failure> {
        self.read.fetch_add(1, Ordering::SeqCst);
        let event = match record {
            Record::Object { place, object } => return self.enqueue(place, object).await,
            Record::Invalid { place, why } => Event::NotStored(place, NotStored::refused(why)),
            Record::LeftOut { place, kind } => Event::LeftOut { place, kind },
            Record::Deleted => Event::Deleted,
        };
        self.send(event).await
    }

    /// Passes on a remark about the source.
    pub(super) async fn note(&self, text: String) -> Result<(), Failure> {
        self.send(Event::Note(text)).await
    }

    /// Runs a source that blocks, on a thread of its own.
    pub(super) async fn read_blocking(
        self,
        read: impl FnOnce(&BlockingIntake) -> Result<(), Failure> + Send + 'static,
    ) -> Result<(), Failure> {
        let intake = BlockingIntake { intake: self, runtime: Handle::current() };
        let reader = tokio::task::spawn_blocking(move || read(&intake));
        reader.await.unwrap_or_else(|error| Err(bug(&error)))
    }

    async fn enqueue(&self, place: String, object: Object) -> Result<(), Failure> {
        let bytes: usize = object.values.iter().map(|value| value.value.len()).sum();
        let kib = ((bytes >> 10) + 1).min(IN_MEMORY_KIB) as u32;
        let memory = Arc::clone(&self.memory).acquire_many_owned(kib).await.map_err(stopped)?;
        let hash = self.names.hash_one((&object.bucket, &object.key));
        let worker = &self.workers[hash as usize % self.workers.len()];
        worker.send(Job { place, object, _memory: memory }).await.map_err(stopped)
    }

    async fn send(&self, event: Event) -> Result<(), Failure> {
        self.events.send(event).await.map_err(stopped)
    }
}

impl BlockingIntake {
    pub(super) fn take(&self, record: Record) -> Result<(), Failure> {
        self.runtime.block_on(self.intake.take(record))
    }

    pub(super) fn note(&self, text: String) -> Result<(), Failure> {
        self.runtime.block_on(self.intake.note(text))
    }

    pub(super) fn warn(&self, place: &str, warning: Warning) -> Result<(), Failure> {
        self.runtime.block_on(self.intake.send(Event::Warning(place.to_owned(), warning)))
    }

    pub(super) fn records_read(&self) -> u64 {
        self.intake.read.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
pub(super) mod tests;
