//! Keeps many objects in flight, and gathers their requests into batches.
//!
//! A command states what happens to one object, as if it were alone. [`run`] works on hundreds at a time, and the reads
//! and puts that they make together share a request. Whatever a node refuses in a batch is sent again by itself, so one
//! bad object, a rate limit or an older node slows a command down, but changes no outcome.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;

use futures_util::future::poll_fn;
use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use stator_client::{ClientError, Context, Outcome, StoredGet, StoredObject, StoredPut};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::coop::unconstrained;

use crate::cluster::{Horizon, Remote, Reply};

/// A node runs this many operations of a batch at a time.
const OBJECTS_PER_JOB: usize = 32;
const MAX_OBJECTS_IN_FLIGHT: usize = 1024;
const MAX_BATCH_OPERATIONS: usize = 128;
const MAX_BATCH_BYTES: usize = 1 << 20;
/// A larger value is cheaper to send alone than in base64.
const MAX_BATCHED_VALUE_BYTES: usize = 32 << 10;
/// A batch would take more entries than fit into the headers of a later get.
const MAX_BATCHED_META_ENTRIES: usize = 32;

/// Runs a task for each object, as many at a time as keep `jobs` requests busy. They start in order.
pub fn run<T>(tasks: impl Stream<Item: Future<Output = T>>, jobs: usize) -> impl Stream<Item = T> {
    let window = jobs.saturating_mul(OBJECTS_PER_JOB).min(MAX_OBJECTS_IN_FLIGHT);
    let mut results = Box::pin(tasks.buffer_unordered(window));
    // The runtime would otherwise suspend the tasks after a few dozen, and their batch would leave half empty.
    stream::poll_fn(move |context| pin!(unconstrained(results.next())).poll(context))
}

/// The requests of one command.
pub(crate) struct Pipeline {
    cluster: Remote,
    /// One for each request that may be under way.
    slots: Semaphore,
    gets: Gatherer<StoredGet, StoredObject>,
    puts: Gatherer<(StoredPut, Option<Horizon>), Option<Context>>,
    is_stopped: AtomicBool,
}

impl Pipeline {
    pub(crate) fn new(cluster: Remote, jobs: usize) -> Self {
        Self {
            cluster,
            slots: Semaphore::new(jobs.min(MAX_OBJECTS_IN_FLIGHT)),
            gets: Gatherer(Mutex::default()),
            puts: Gatherer(Mutex::default()),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Fails all further requests with [`ClientError::NotSent`].
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    /// Fails once it is stopped.
    pub(crate) fn check(&self) -> Reply<()> {
        if self.is_stopped.load(Ordering::Relaxed) { Err(ClientError::NotSent) } else { Ok(()) }
    }

    /// Sends a request by itself, and repeats it after a transient refusal.
    pub(crate) async fn request<T, F: Future<Output = Reply<T>>>(
        &self,
        attempt: impl FnMut() -> F,
    ) -> Reply<T> {
        self.in_slot(async || self.cluster.retry(attempt).await).await
    }

    async fn in_slot<T>(&self, send: impl AsyncFnOnce() -> Reply<T>) -> Reply<T> {
        let _slot = self.slots.acquire().await;
        self.check()?;
        send().await
    }

    /// Reads an object of about `bytes` in a batch. Returns `None` if it needs a request of its own.
    pub(crate) async fn get(&self, get: StoredGet, bytes: usize) -> Option<StoredObject> {
        let bytes = bytes + get.key.len();
        let send = async |gets: Vec<StoredGet>| self.cluster.get_many(&gets).await;
        self.gets.submit(self, get, bytes, send).await.ok()
    }

    /// Stores a value in a batch. Returns `None` if nothing was written, and it needs a request of its own.
    pub(crate) async fn put(
        &self,
        put: StoredPut,
        yields_since: Option<Horizon>,
    ) -> Option<Reply<Option<Context>>> {
        let bytes = put.value.value.len() + put.key.len();
        if bytes > MAX_BATCHED_VALUE_BYTES || put.value.meta.len() > MAX_BATCHED_META_ENTRIES {
            return None;
        }
        let send = async |puts: Vec<(StoredPut, Option<Horizon>)>| {
            let with_period = |(mut put, since): (StoredPut, Option<Horizon>)| {
                put.yielding = since.map(|since| since.to_yield(&*self.cluster));
                put
            };
            self.cluster.put_many(&puts.into_iter().map(with_period).collect::<Vec<_>>()).await
        };
        match self.puts.submit(self, (put, yields_since), bytes, send).await {
            Err(error) if error.outcome() == Outcome::Refused => None,
            result => Some(result),
        }
    }
}

/// The batch that still takes operations. It belongs to the task that has opened it, and will send it.
struct Gatherer<T, R>(Mutex<Weak<Mutex<Batch<T, R>>>>);

struct Batch<T, R> {
    operations: Vec<(T, oneshot::Sender<Reply<R>>)>,
    bytes: usize,
}

impl<T, R> Batch<T, R> {
    /// An empty one has been sent.
    fn has_room(&self, bytes: usize) -> bool {
        (1..MAX_BATCH_OPERATIONS).contains(&self.operations.len())
            && self.bytes + bytes <= MAX_BATCH_BYTES
    }
}

impl<T, R> Gatherer<T, R> {
    async fn submit(
        &self,
        pipeline: &Pipeline,
        operation: T,
        bytes: usize,
        send: impl AsyncFnOnce(Vec<T>) -> Reply<Vec<Reply<R>>>,
    ) -> Reply<R> {
        let (sender, reply) = oneshot::channel();
        if let Some(batch) = self.add(operation, sender, bytes) {
            // Boxed, since every task would otherwise carry the state of a request.
            Box::pin(Self::lead(pipeline, batch, send)).await;
        }
        reply.await.expect("the tasks of a pipeline end together")
    }

    /// Returns the batch if the operation has opened a new one.
    fn add(
        &self,
        operation: T,
        sender: oneshot::Sender<Reply<R>>,
        bytes: usize,
    ) -> Option<Arc<Mutex<Batch<T, R>>>> {
        let mut open = self.0.lock();
        if let Some(batch) = open.upgrade()
            && let mut batch = batch.lock()
            && batch.has_room(bytes)
        {
            batch.operations.push((operation, sender));
            batch.bytes += bytes;
            return None;
        }
        let batch = Arc::new(Mutex::new(Batch { operations: vec![(operation, sender)], bytes }));
        *open = Arc::downgrade(&batch);
        Some(batch)
    }

    /// Sends a batch once the other tasks have had their turn, and hands out the results.
    async fn lead(
        pipeline: &Pipeline,
        batch: Arc<Mutex<Batch<T, R>>>,
        send: impl AsyncFnOnce(Vec<T>) -> Reply<Vec<Reply<R>>>,
    ) {
        let_others_run().await;
        let mut senders = Vec::new();
        let request = async || {
            let operations;
            (operations, senders) =
                std::mem::take(&mut batch.lock().operations).into_iter().unzip();
            send(operations).await
        };
        match pipeline.in_slot(request).await {
            // A task is gone only if its whole pipeline is.
            Ok(replies) => {
                std::iter::zip(senders, replies).for_each(|(to, reply)| _ = to.send(reply));
            }
            Err(error) => {
                senders.extend(batch.lock().operations.drain(..).map(|(_, sender)| sender));
                for sender in senders {
                    _ = sender.send(Err(error.clone()));
                }
            }
        }
    }
}

/// Goes to the end of the queue of ready tasks.
async fn let_others_run() {
    let mut has_waited = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
