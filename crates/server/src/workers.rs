//! Worker threads for expensive computations. Connections run on the shards' threads, where expensive work
//! would delay requests for all of the shard's keys. A future that exhausts its budget moves to a worker,
//! where it only competes with other expensive work.

use std::future::poll_fn;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::Poll;

use futures_util::future::BoxFuture;
use stator_node::RequestTag;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

/// The worker runtime. It has one thread per two CPUs, and at least two, so that one long computation doesn't
/// delay all others. `None` if the threads can't be spawned, in which case expensive work stays on its thread
/// and just yields.
static WORKERS: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads((processors / 2).max(2)).thread_name("stator-worker");
    builder.on_thread_start(lower_priority).enable_all().build().ok()
});

/// Gives the shards priority over this thread. Only Linux has per-thread niceness.
fn lower_priority() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::nice(5);
}

/// The future can't move, for example because it isn't running inside [`Placement::run`].
const FIXED: u8 = 0;
const LOCAL: u8 = 1;
const MOVING: u8 = 2;
const ON_WORKER: u8 = 3;

/// Controls whether a future runs on its original thread or on a worker.
#[derive(Clone, Debug, Default)]
pub(crate) struct Placement(Arc<AtomicU8>);

impl Placement {
    fn get(&self) -> u8 {
        self.0.load(Ordering::Relaxed)
    }

    fn set(&self, state: u8) {
        self.0.store(state, Ordering::Relaxed);
    }

    /// Runs a future, moving it to and from a worker on request.
    pub(crate) async fn run<T: Send + 'static>(&self, mut future: BoxFuture<'static, T>) -> T {
        self.set(LOCAL);
        let output = loop {
            if let Some(output) = self.poll_while(LOCAL, &mut future).await {
                break output;
            }
            let (placement, Some(workers)) = (self.clone(), &*WORKERS) else {
                self.set(FIXED);
                break future.await;
            };
            self.set(ON_WORKER);
            let on_worker =
                async move { placement.poll_while(ON_WORKER, &mut future).await.ok_or(future) };
            match run_on(workers.handle(), Box::pin(on_worker)).await {
                Ok(output) => break output,
                Err(unfinished) => future = unfinished,
            }
        };
        self.set(FIXED);
        output
    }

    fn poll_while<T>(
        &self,
        state: u8,
        future: &mut BoxFuture<'static, T>,
    ) -> impl Future<Output = Option<T>> {
        poll_fn(move |context| match future.as_mut().poll(context) {
            Poll::Pending if self.get() != state => Poll::Ready(None),
            poll => poll.map(Some),
        })
    }

    /// Yields, and resumes on a worker.
    pub(crate) async fn move_to_worker(&self) {
        if self.get() == LOCAL {
            self.set(MOVING);
        }
        tokio::task::yield_now().await;
        // Keep yielding, since a combinator may poll its inner futures again before the outer future has
        // moved.
        while self.get() == MOVING {
            tokio::task::yield_now().await;
        }
    }

    /// Moves the future back to its original thread the next time it is pending.
    pub(crate) fn move_back(&self) {
        if self.get() == ON_WORKER {
            self.set(LOCAL);
        }
    }
}

/// Runs a future on another runtime, under the current request id. Dropping the returned future cancels it.
pub(crate) async fn run_on<T: Send + 'static>(runtime: &Handle, work: BoxFuture<'static, T>) -> T {
    let mut task = JoinSet::new();
    match RequestTag::current() {
        Some(tag) => task.spawn_on(tag.scope(work), runtime),
        None => task.spawn_on(work, runtime),
    };
    match task.join_next().await.expect("one task was spawned") {
        Ok(output) => output,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and the process with it.
            Err(_cancelled) => std::future::pending().await,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_on_worker() -> bool {
        std::thread::current().name() == Some("stator-worker")
    }

    #[tokio::test]
    async fn future_moves_to_worker_and_back() {
        let placement = Placement::default();
        let inner = placement.clone();
        let on_worker = placement.run(Box::pin(async move {
            let first = is_on_worker();
            inner.move_to_worker().await;
            let second = is_on_worker();
            inner.move_back();
            tokio::task::yield_now().await;
            [first, second, is_on_worker()]
        }));
        assert_eq!(on_worker.await, [false, true, false]);
        placement.move_to_worker().await;
        assert!(!is_on_worker(), "nothing moves outside a run");
    }
}
