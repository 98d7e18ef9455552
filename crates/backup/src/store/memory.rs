//! An in-memory store, and simulated processes that step through its operations one at a time.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use parking_lot::{Mutex, MutexGuard};
use stator_tool::failure::Failure;

use super::{CreateOutcome, Entry, Store};

/// How a store handles conditional writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ConditionalWrites {
    #[default]
    Honoured,
    Ignored,
    Unsupported,
}

/// An in-memory store. Clones share the same files.
#[derive(Clone, Default)]
pub(crate) struct MemoryStore {
    files: Arc<Mutex<BTreeMap<String, Bytes>>>,
    conditions: ConditionalWrites,
    /// A flag that is set when the process pauses. `None` if operations don't pause.
    paused: Option<Arc<AtomicBool>>,
}

impl MemoryStore {
    pub(crate) fn new(conditions: ConditionalWrites) -> Self {
        Self { conditions, ..Self::default() }
    }

    pub(crate) fn files(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.files.lock()
    }

    async fn pause(&self) {
        let Some(paused) = &self.paused else { return };
        let mut is_resumed = false;
        poll_fn(|_| {
            if std::mem::replace(&mut is_resumed, true) {
                return Poll::Ready(());
            }
            paused.store(true, Ordering::Relaxed);
            Poll::Pending
        })
        .await;
    }
}

#[async_trait]
impl Store for MemoryStore {
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        self.pause().await;
        Ok(self.files().get(name).cloned())
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        self.pause().await;
        self.files().insert(name.to_owned(), bytes);
        Ok(())
    }

    async fn create(&self, name: &str, bytes: Bytes) -> Result<CreateOutcome, Failure> {
        self.pause().await;
        let mut files = self.files();
        Ok(match self.conditions {
            ConditionalWrites::Unsupported => CreateOutcome::Unsupported,
            ConditionalWrites::Honoured if files.contains_key(name) => CreateOutcome::Exists,
            _ => {
                files.insert(name.to_owned(), bytes);
                CreateOutcome::Written
            }
        })
    }

    /// Models the worst case: omits files written or deleted during the listing, and reports all files as too
    /// old for a grace period.
    async fn list(&self, dir: &str) -> Result<Vec<Entry>, Failure> {
        self.pause().await;
        let before: Vec<String> = self.files().keys().cloned().collect();
        self.pause().await;
        let files = self.files();
        let entry = |path: &String| {
            let name = path.strip_prefix(dir)?.strip_prefix('/')?.to_owned();
            Some(Entry { name, bytes: files.get(path)?.len() as u64, age: Duration::MAX })
        };
        Ok(before.iter().filter_map(entry).collect())
    }

    async fn delete(&self, name: &str) -> Result<(), Failure> {
        self.pause().await;
        self.files().remove(name);
        Ok(())
    }

    fn canonical_name(&self) -> String {
        "memory".to_owned()
    }
}

/// A simulated process that pauses before each store operation. Drop it to simulate a kill.
pub(crate) struct Process<T> {
    future: LocalBoxFuture<'static, T>,
    paused: Arc<AtomicBool>,
}

impl<T> Process<T> {
    pub(crate) fn new<F>(store: &MemoryStore, run: impl FnOnce(MemoryStore) -> F) -> Self
    where
        F: Future<Output = T> + 'static,
    {
        let paused = Arc::new(AtomicBool::new(false));
        let store = MemoryStore { paused: Some(Arc::clone(&paused)), ..store.clone() };
        Self { future: Box::pin(run(store)), paused }
    }

    /// Runs until the next store operation. Returns the result if the process has finished.
    pub(crate) async fn step(&mut self) -> Option<T> {
        poll_fn(|cx| match self.future.as_mut().poll(cx) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending if self.paused.swap(false, Ordering::Relaxed) => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        })
        .await
    }

    pub(crate) async fn finish(&mut self) -> T {
        loop {
            if let Some(result) = self.step().await {
                return result;
            }
        }
    }
}
