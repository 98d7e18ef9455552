//! The one way for a node to declare that it can't go on: a failed sync, a check of rule 19 (lost data),
//! or a thread that ended.
//!
//! Only the first reason is kept. Any thread that sees one stops acknowledging, and the process is
//! expected to end.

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
    pub(crate) fn none() -> Self {
        Self { reason: Arc::new(watch::Sender::new(None)), is_rolled_back: Arc::default() }
    }

    /// Declares that the node can't go on, for this reason.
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

    /// Declares that the store can't be written, synced or relied on any more.
    pub(crate) fn store_failed(&self, error: &StoreError) {
        self.fail(format!(
            "the store failed: {error}; no more writes are acknowledged. Check the disk, then \
             start the node again: it recovers from its log, and the other replicas refill what it \
             can't read"
        ));
    }

    /// Declares that the store went back in time (rule 19).
    pub(crate) fn rolled_back(&self, witness: &str) {
        self.is_rolled_back.store(true, Ordering::Release);
        self.fail(format!(
            "the store lacks writes that {witness} saw it sync: it was restored from a snapshot, or has lost \
             the end of its log"
        ));
    }

    pub(crate) fn is_rolled_back(&self) -> bool {
        self.is_rolled_back.load(Ordering::Acquire)
    }

    /// For a thread, or a task that nothing replaces, to hold while it runs.
    pub(crate) fn guard(&self) -> PanicGuard {
        PanicGuard(self.clone())
    }

    pub(crate) fn happened(&self) -> bool {
        self.reason.borrow().is_some()
    }

    /// Waits until the node fails; returns the reason.
    pub(crate) async fn wait(&self) -> String {
        let mut watch = self.reason.subscribe();
        loop {
            if let Some(reason) = watch.borrow_and_update().clone() {
                return reason;
            }
            // The sender lives as long as `self`, so this error can't happen; waiting is the safe
            // response.
            if watch.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Fails the node if a panic drops it: otherwise the node would pass for ready with a part of it dead.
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
