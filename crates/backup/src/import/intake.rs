//! Stores the objects that a source submits, and accounts for each of them.
//!
//! An import succeeds only if the whole source was read, and the totals account for every record.

use std::cell::RefCell;
use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use stator_tool::bucket::SavedBucket;
use stator_tool::failure::Failure;
use stator_tool::import::{Importer, Object, StoreError, StoreOutcome, Totals};
use stator_tool::pipeline;
use stator_tool::progress::Progress;
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};

use crate::line::Warning;

/// The limit on the total size of objects in memory. A single larger object may exceed it.
const MAX_BUFFERED_KIB: usize = 256 << 10;
/// How far the source may read ahead, so that a whole batch is ready when another ends.
const MAX_QUEUED_ITEMS: usize = 1024;
/// How many warnings of each kind are shown. Further ones are only counted.
const MAX_WARNINGS: u64 = 3;

/// What the user has accepted about a source.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tolerance {
    /// Whether doubtful records are stored as they read, with a warning.
    pub is_lenient: bool,
    /// Whether the source may be only a part of the data, such as one shard.
    pub is_partial: bool,
}

/// Where the objects go.
pub(super) trait Destination {
    async fn prepare(&self, bucket: &Bytes, saved: SavedBucket) -> Result<(), Failure>;

    async fn store(&self, object: Object) -> Result<StoreOutcome, StoreError>;
}

impl Destination for Importer<'_> {
    async fn prepare(&self, bucket: &Bytes, saved: SavedBucket) -> Result<(), Failure> {
        Importer::prepare(self, bucket, saved).await
    }

    async fn store(&self, object: Object) -> Result<StoreOutcome, StoreError> {
        Importer::store(self, object).await
    }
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
    /// No node would accept it.
    TooLarge {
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
    Expected(u64),
    Note(String),
    Warning(String, Warning),
}

enum Item {
    Object {
        location: String,
        object: Object,
        _memory: OwnedSemaphorePermit,
    },
    /// It applies before any later object is stored.
    Bucket(Bytes, SavedBucket),
    Event(Event),
}

/// Accepts a source's records. Its methods fail once the import has stopped.
pub(super) struct Intake {
    items: mpsc::Sender<Item>,
    /// Limits the total size of objects in memory, with one permit per KiB.
    memory: Arc<Semaphore>,
    records_read: Arc<AtomicU64>,
    tolerance: Tolerance,
}

/// An [`Intake`] for a source that blocks its thread.
pub(super) struct BlockingIntake {
    intake: Intake,
    runtime: Handle,
}

/// Stores every record that `read` submits. After `stop`, or a fatal error, only the objects in flight are finished.
pub(super) async fn run<Reading>(
    destination: &impl Destination,
    (jobs, tolerance): (usize, Tolerance),
    progress: &dyn Progress,
    stop: impl Future<Output = Failure>,
    read: impl FnOnce(Intake) -> Reading,
) -> (Totals, Result<(), Failure>)
where
    Reading: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let started_at = Instant::now();
    let (items, mut receiver) = mpsc::channel(MAX_QUEUED_ITEMS);
    let records_read = Arc::new(AtomicU64::new(0));
    let memory = Arc::new(Semaphore::new(MAX_BUFFERED_KIB));
    let reader = tokio::spawn(read(Intake {
        items,
        memory,
        records_read: Arc::clone(&records_read),
        tolerance,
    }));

    let halt = Halt::default();
    let halted = async {
        tokio::select! {
            biased;
            () = halt.signal.notified() => {}
            failure = stop => halt.with(failure),
        }
    };
    let prepare = async |item| match item {
        Item::Bucket(bucket, saved) => {
            if let Err(failure) = Box::pin(destination.prepare(&bucket, saved)).await {
                halt.with(failure);
            }
            None
        }
        other => Some(other),
    };
    // Taken one by one, each item would wake the reader's thread.
    let chunks = stream::poll_fn(|context| {
        let mut chunk = Vec::new();
        let count = receiver.poll_recv_many(context, &mut chunk, MAX_QUEUED_ITEMS);
        count.map(|count| (count > 0).then_some(chunk))
    });
    let items = chunks.flat_map(stream::iter).take_until(halted);
    let tasks = items.filter_map(prepare).map(|item| process(destination, item));
    let mut ledger = Ledger { totals: Totals::default(), progress, warnings: HashMap::new() };
    let mut events = pin!(pipeline::run(tasks, jobs));
    while let Some(event) = events.next().await {
        if let Err(failure) = ledger.record(event) {
            halt.with(failure);
        }
    }

    let mut totals = ledger.totals;
    let result = match halt.cause.take() {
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

/// Why an import takes no more records.
#[derive(Default)]
struct Halt {
    cause: RefCell<Option<Failure>>,
    signal: Notify,
}

impl Halt {
    fn with(&self, failure: Failure) {
        self.cause.borrow_mut().get_or_insert(failure);
        self.signal.notify_one();
    }
}

/// Counts and reports the events of an import.
struct Ledger<'a> {
    totals: Totals,
    progress: &'a dyn Progress,
    /// Warning counts, keyed by their advice text.
    warnings: HashMap<&'static str, u64>,
}

impl Ledger<'_> {
    /// Fails if the event ends the import.
    fn record(&mut self, event: Event) -> Result<(), Failure> {
        if !matches!(event, Event::Expected(_) | Event::Note(_) | Event::Warning(..)) {
            self.progress.advance(1);
        }
        match event {
            Event::Stored(outcome) => self.totals.add(&outcome),
            Event::Failed(location, error) => {
                self.totals.add_failure(&error);
                if let StoreError::Fatal(failure) = error {
                    return Err(failure);
                }
                if let Some(reason) = error.reason() {
                    self.progress.failed(&location, reason);
                }
            }
            Event::Expected(objects) => self.progress.expect(objects),
            Event::Unsupported { location, kind } => self.totals.add_unsupported(kind, location),
            Event::Deleted => self.totals.deleted += 1,
            Event::Note(text) => self.progress.note(&text),
            Event::Warning(location, Warning { finding, advice, .. }) => {
                self.totals.warnings += 1;
                let count = self.warnings.entry(advice).or_default();
                *count += 1;
                if *count <= MAX_WARNINGS {
                    self.progress.warn(&format!("{location}: {finding}: {advice}"));
                }
            }
        }
        Ok(())
    }
}

async fn process(destination: &impl Destination, item: Item) -> Event {
    match item {
        Item::Object { location, object, _memory } => {
            // A panic on one object must not stop the others from being stored.
            let result = AssertUnwindSafe(destination.store(object)).catch_unwind().await;
            match result.unwrap_or_else(|_| Err(StoreError::panicked())) {
                Ok(outcome) => Event::Stored(outcome),
                Err(error) => Event::Failed(location, error),
            }
        }
        Item::Event(event) => event,
        Item::Bucket(..) => unreachable!("a bucket is prepared before the pipeline"),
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
            Record::TooLarge { location, reason } => {
                Event::Failed(location, StoreError::TooLarge(reason))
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

    /// Announces roughly how many more records there are.
    pub(super) async fn expect(&self, records: u64) -> Result<(), Failure> {
        self.send(Event::Expected(records)).await
    }

    /// Fails with this gap in the source, unless the user has accepted a part.
    pub(super) async fn gap(&self, text: String, advice: &str) -> Result<(), Failure> {
        if self.tolerance.is_partial {
            return self.note(text).await;
        }
        Err(Failure::new(text).with_advice(advice))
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
        self.items
            .send(Item::Object { location, object, _memory: memory })
            .await
            .map_err(stopped_error)
    }

    async fn send(&self, event: Event) -> Result<(), Failure> {
        self.items.send(Item::Event(event)).await.map_err(stopped_error)
    }
}

impl BlockingIntake {
    pub(super) fn submit(&self, record: Record) -> Result<(), Failure> {
        self.runtime.block_on(self.intake.submit(record))
    }

    /// Submits an object with the warnings about it, or refuses it if one of them is a doubt.
    pub(super) fn submit_object(
        &self,
        location: String,
        object: Object,
        warnings: Vec<Warning>,
    ) -> Result<(), Failure> {
        if !self.intake.tolerance.is_lenient
            && let Some(Warning { finding, advice, .. }) =
                warnings.iter().find(|warning| warning.is_doubt)
        {
            let reason = format!("{finding}: {advice}; --lenient stores it as it reads");
            return self.submit(Record::Invalid { location, reason });
        }
        warnings.into_iter().try_for_each(|warning| self.warn(&location, warning))?;
        self.submit(Record::Object { location, object })
    }

    /// Gives a bucket the properties of an export, before any later object is stored.
    pub(super) fn prepare(&self, bucket: Bytes, saved: SavedBucket) -> Result<(), Failure> {
        self.intake.items.blocking_send(Item::Bucket(bucket, saved)).map_err(stopped_error)
    }

    pub(super) fn expect(&self, records: u64) -> Result<(), Failure> {
        self.runtime.block_on(self.intake.expect(records))
    }

    pub(super) fn gap(&self, text: String, advice: &str) -> Result<(), Failure> {
        self.runtime.block_on(self.intake.gap(text, advice))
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
