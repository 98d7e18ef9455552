//! Threads for long work. Connections run on the shards' threads, where a long computation would hold up everybody's keys.
//! So a future that has used up its share moves here, where it competes only with other long work.

use std::future::poll_fn;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::Poll;

use futures_util::future::BoxFuture;
use stator_node::RequestTag;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

/// One thread for two processors, and at least two, so that one long computation doesn't delay all others. None if the system
/// refuses threads: long work then only yields.
static WORKERS: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads((processors / 2).max(2)).thread_name("stator-worker");
    builder.on_thread_start(lower_priority).enable_all().build().ok()
});

/// Lets shards go first. Only Linux has priorities for single threads.
fn lower_priority() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::nice(5);
}

/// Outside [`Placement::run`].
const FIXED: u8 = 0;
const HOME: u8 = 1;
const LEAVING: u8 = 2;
const AWAY: u8 = 3;

/// Where a future runs: on its own thread, or on a worker.
#[derive(Clone, Debug, Default)]
pub(crate) struct Placement(Arc<AtomicU8>);

impl Placement {
    fn get(&self) -> u8 {
        self.0.load(Ordering::Relaxed)
    }

    fn set(&self, state: u8) {
        self.0.store(state, Ordering::Relaxed);
    }

    /// Runs a future, and moves it whenever it asks.
    pub(crate) async fn run<T: Send + 'static>(&self, mut future: BoxFuture<'static, T>) -> T {
        self.set(HOME);
        let output = loop {
            if let Some(output) = self.poll_while(HOME, &mut future).await {
                break output;
            }
            let (placement, Some(workers)) = (self.clone(), &*WORKERS) else {
                self.set(FIXED);
                break future.await;
            };
            self.set(AWAY);
            let away = async move { placement.poll_while(AWAY, &mut future).await.ok_or(future) };
            match run_on(workers.handle(), Box::pin(away)).await {
                Ok(output) => break output,
                Err(returned) => future = returned,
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
            polled => polled.map(Some),
        })
    }

    /// Lets others run, and continues on a worker.
    pub(crate) async fn leave(&self) {
        if self.get() == HOME {
            self.set(LEAVING);
        }
        tokio::task::yield_now().await;
        // A combinator may poll its parts again before the whole future has moved.
        while self.get() == LEAVING {
            tokio::task::yield_now().await;
        }
    }

    /// Returns to the future's own thread at its next wait.
    pub(crate) fn come_back(&self) {
        if self.get() == AWAY {
            self.set(HOME);
        }
    }
}

/// Runs a future on another runtime, under the id of the current request. It ends if nobody waits for it any more.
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

    fn is_on_a_worker() -> bool {
        std::thread::current().name() == Some("stator-worker")
    }

    #[tokio::test]
    async fn a_future_moves_to_a_worker_and_back() {
        let placement = Placement::default();
        let inner = placement.clone();
        let places = placement.run(Box::pin(async move {
            let first = is_on_a_worker();
            inner.leave().await;
            let second = is_on_a_worker();
            inner.come_back();
            tokio::task::yield_now().await;
            [first, second, is_on_a_worker()]
        }));
        assert_eq!(places.await, [false, true, false]);
        placement.leave().await;
        assert!(!is_on_a_worker(), "nothing moves outside a run");
    }
}
