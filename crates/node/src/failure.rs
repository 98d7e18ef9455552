//! Signals a fatal error to the whole node: a failed sync, detected data loss (safety rule 19), or a dead
//! thread.
//!
//! Only the first reason is kept. Threads stop acknowledging writes once they see the failure, and the
//! process is expected to exit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use stator_core::protocol::store::StoreError;
use tokio::sync::watch;

#[derive(Clone, Debug)]
pub(crate) struct Failure {
    reason: Arc<watch::Sender<Option<String>>>,
    is_rolled_back: Arc<AtomicBool>,
}

impl Failure {
    pub(crate) fn new() -> Self {
        Self { reason: Arc::new(watch::Sender::new(None)), is_rolled_back: Arc::default() }
    }

    /// Marks the node as failed. Only the first reason is kept.
    pub(crate) fn fail(&self, reason: String) {
        self.reason.send_if_modified(|current| {
            if current.is_some() {
                return false;
            }
            tracing::error!(%reason, "the node can't continue");
            *current = Some(reason);
            true
        });
    }

    /// Fails the node because the store can no longer be written, synced or trusted.
    pub(crate) fn fail_store(&self, error: &StoreError) {
        self.fail(format!(
            "the store failed: {error}; no more writes are acknowledged. Check the disk, then \
             start the node again: it checks its store, and recovers by itself or names the next step"
        ));
    }

    /// Fails the node because its store was rolled back (rule 19).
    pub(crate) fn fail_rolled_back(&self, witness: &str) {
        self.is_rolled_back.store(true, Ordering::Release);
        self.fail(format!(
            "the store lacks writes that {witness} saw it sync: it was restored from a snapshot, or has lost \
             the end of its log"
        ));
    }

    pub(crate) fn is_rolled_back(&self) -> bool {
        self.is_rolled_back.load(Ordering::Acquire)
    }

    /// Returns a guard that each thread or essential task holds while it runs.
    pub(crate) fn guard(&self) -> PanicGuard {
        PanicGuard(self.clone())
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.reason.borrow().is_some()
    }

    /// Waits until the node fails; returns the reason.
    pub(crate) async fn wait(&self) -> String {
        let mut watch = self.reason.subscribe();
        loop {
            if let Some(reason) = watch.borrow_and_update().clone() {
                return reason;
            }
            // The sender lives as long as `self`, so this can't fail. If it did, waiting forever would be the
            // safe response.
            if watch.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Fails the node if dropped during a panic. Otherwise the node would report ready with one of its components
/// dead.
#[derive(Debug)]
pub(crate) struct PanicGuard(Failure);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let thread = std::thread::current();
            self.0.fail(format!(
                "the thread {} panicked: this is a bug, please report it with the log, and start \
                 the node again",
                thread.name().unwrap_or("without a name")
            ));
        }
    }
}
