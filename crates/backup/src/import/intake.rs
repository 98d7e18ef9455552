//! Stores the objects that a source hands over one by one, and reports what became of them.
//!
//! Several workers store them. All objects of one name go to the same worker, so that the last one stays.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use stator_client::{Client, StoredValue};
use stator_tool::failure::Failure;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::store::{NotStored, Store, Stored};
use super::totals::Totals;
use crate::progress::Progress;

/// How much of all objects together is in memory at a time. A single larger one may exceed this.
const IN_MEMORY_KIB: usize = 256 << 10;

/// An object of the source.
pub(super) struct Given {
    /// What messages call it: the number of its line, or its key.
    pub(super) place: String,
    pub(super) bucket: Bytes,
    pub(super) key: Bytes,
    pub(super) values: Vec<StoredValue>,
}

/// What became of an object.
enum Told {
    Stored(Stored),
    NotStored(String, NotStored),
    /// Its type is one that Stator does not have.
    LeftOut {
        kind: &'static str,
        place: String,
    },
    /// A remark about the source as a whole.
    Note(String),
}

/// The import has ended early.
#[derive(Debug)]
pub(super) struct Closed;

/// Takes the objects of a source.
pub(super) struct Intake {
    workers: Vec<mpsc::Sender<(Given, OwnedSemaphorePermit)>>,
    names: RandomState,
    /// Limits the objects in memory, in KiB.
    room: Arc<Semaphore>,
    told: mpsc::Sender<Told>,
}

/// Stores everything that `read` hands over.
pub(super) async fn run<Reading>(
    client: Client,
    jobs: usize,
    progress: impl Progress,
    read: impl FnOnce(Intake) -> Reading,
) -> (Totals, Result<(), Failure>)
where
    Reading: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let started = Instant::now();
    let (intake, mut told) = Intake::open(client, jobs);
    let reading = tokio::spawn(read(intake));
    let mut totals = Totals::default();
    let mut unreachable = None;
    while let Some(news) = told.recv().await {
        progress.advance(u64::from(!matches!(news, Told::Note(_))));
        match news {
            Told::Stored(stored) => totals.add(&stored),
            Told::NotStored(place, failure) => {
                progress.failed(&place, &failure.why);
                totals.fail(failure.outcome);
                if failure.is_unreachable {
                    unreachable = Some(failure.why);
                    break;
                }
            }
            Told::LeftOut { kind, place } => totals.leave_out(kind, place),
            Told::Note(text) => progress.note(&text),
        }
    }
    drop(progress);
    totals.end(started.elapsed());
    if let Some(why) = unreachable {
        // The source may be waited for still.
        let failure = Failure::new(format!("the import has stopped: {why}")).try_next(AGAIN);
        return (totals, Err(failure));
    }
    (totals, reading.await.unwrap_or_else(|error| Err(Failure::new(error))))
}

const AGAIN: &str = "run the same import again: objects already stored are skipped";

impl Intake {
    fn open(client: Client, jobs: usize) -> (Self, mpsc::Receiver<Told>) {
        let store = Arc::new(Store::new(client));
        let (told, news) = mpsc::channel(jobs);
        let worker = |_| {
            let (queue, given) = mpsc::channel(1);
            tokio::spawn(work(Arc::clone(&store), given, told.clone()));
            queue
        };
        let workers = (0..jobs).map(worker).collect();
        let room = Arc::new(Semaphore::new(IN_MEMORY_KIB));
        (Self { workers, names: RandomState::new(), room, told }, news)
    }

    /// Stores an object, once there is room for it.
    pub(super) async fn take(&self, given: Given) -> Result<(), Closed> {
        let bytes: usize = given.values.iter().map(|value| value.value.len()).sum();
        let room = ((bytes >> 10) + 1).min(IN_MEMORY_KIB) as u32;
        let room = Arc::clone(&self.room).acquire_many_owned(room).await.map_err(|_| Closed)?;
        let worker = self.names.hash_one((&given.bucket, &given.key)) as usize % self.workers.len();
        self.workers[worker].send((given, room)).await.map_err(|_| Closed)
    }

    /// Reports an object that can't be stored as it is.
    pub(super) async fn refuse(&self, place: String, why: String) -> Result<(), Closed> {
        let failure = NotStored::refused(why);
        self.told.send(Told::NotStored(place, failure)).await.map_err(|_| Closed)
    }

    /// Passes on a remark about the source, unless the import has ended.
    pub(super) async fn note(&self, text: String) {
        let _ = self.told.send(Told::Note(text)).await;
    }

    /// Reports a key whose type Stator does not have.
    pub(super) async fn leave_out(&self, kind: &'static str, place: String) -> Result<(), Closed> {
        self.told.send(Told::LeftOut { kind, place }).await.map_err(|_| Closed)
    }
}

async fn work(
    store: Arc<Store>,
    mut given: mpsc::Receiver<(Given, OwnedSemaphorePermit)>,
    told: mpsc::Sender<Told>,
) {
    while let Some((Given { place, bucket, key, values }, _room)) = given.recv().await {
        let news = match store.store(&bucket, &key, values).await {
            Ok(stored) => Told::Stored(stored),
            Err(failure) => Told::NotStored(place, failure),
        };
        if told.send(news).await.is_err() {
            return;
        }
    }
}
