//! A store in memory, and processes that use it one operation at a time.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use stator_tool::failure::Failure;

use super::{Created, Entry, Store};

/// What a store does with conditional writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Conditions {
    #[default]
    Honoured,
    Ignored,
    Unsupported,
}

/// Clones share their files.
#[derive(Clone, Default)]
pub(crate) struct Memory {
    files: Arc<Mutex<BTreeMap<String, Bytes>>>,
    conditions: Conditions,
    /// Set when a process has paused. None if operations don't pause.
    paused: Option<Arc<AtomicBool>>,
}

impl Memory {
    pub(crate) fn new(conditions: Conditions) -> Self {
        Self { conditions, ..Self::default() }
    }

    pub(crate) fn files(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.files.lock().expect("no test has failed")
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
impl Store for Memory {
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        self.pause().await;
        Ok(self.files().get(name).cloned())
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        self.pause().await;
        self.files().insert(name.to_owned(), bytes);
        Ok(())
    }

    async fn create(&self, name: &str, bytes: Bytes) -> Result<Created, Failure> {
        self.pause().await;
        let mut files = self.files();
        Ok(match self.conditions {
            Conditions::Unsupported => Created::Unsupported,
            Conditions::Honoured if files.contains_key(name) => Created::Exists,
            _ => {
                files.insert(name.to_owned(), bytes);
                Created::Written
            }
        })
    }

    /// The worst case: it lacks what was written or deleted meanwhile, and no file is spared for being young.
    async fn list(&self, folder: &str) -> Result<Vec<Entry>, Failure> {
        self.pause().await;
        let before: Vec<String> = self.files().keys().cloned().collect();
        self.pause().await;
        let files = self.files();
        let entry = |path: &String| {
            let name = path.strip_prefix(folder)?.strip_prefix('/')?.to_owned();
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

/// Work that pauses before each operation on its store. Dropping it kills it.
pub(crate) struct Process<T> {
    work: LocalBoxFuture<'static, T>,
    paused: Arc<AtomicBool>,
}

impl<T> Process<T> {
    pub(crate) fn new<F>(store: &Memory, work: impl FnOnce(Memory) -> F) -> Self
    where
        F: Future<Output = T> + 'static,
    {
        let paused = Arc::new(AtomicBool::new(false));
        let store = Memory { paused: Some(Arc::clone(&paused)), ..store.clone() };
        Self { work: Box::pin(work(store)), paused }
    }

    /// Runs until the next operation. Returns the result if the work has ended.
    pub(crate) async fn step(&mut self) -> Option<T> {
        poll_fn(|context| match self.work.as_mut().poll(context) {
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
