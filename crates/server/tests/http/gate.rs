//! Blocks a fake node's requests until a test releases them, and tracks their concurrency.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use stator_core::object::ObjectKey;
use stator_core::protocol::request::Operation;
use tokio::sync::{Semaphore, watch};

/// The timeout for every wait.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Every request passes through the gate before it is handled. Open by default.
pub(crate) struct Gate {
    permits: Semaphore,
    should_block: OnceLock<fn(&Operation) -> bool>,
    started: watch::Sender<Vec<String>>,
    in_flight: watch::Sender<usize>,
    max_in_flight: AtomicUsize,
}

impl Gate {
    pub(crate) fn open() -> Self {
        Self {
            permits: Semaphore::new(0),
            should_block: OnceLock::new(),
            started: watch::Sender::default(),
            in_flight: watch::Sender::default(),
            max_in_flight: AtomicUsize::new(0),
        }
    }

    /// Blocks requests that match `should_block` until they are released.
    pub(crate) fn close_for(&self, should_block: fn(&Operation) -> bool) {
        self.should_block.set(should_block).expect("a gate is closed once");
    }

    pub(crate) fn release(&self, count: usize) {
        self.permits.add_permits(count);
    }

    /// Waits until `count` requests have started, and returns their descriptions.
    pub(crate) async fn wait_for_started(&self, count: usize) -> Vec<String> {
        let mut started = self.started.subscribe();
        let wait = started.wait_for(|started| started.len() >= count);
        let started = tokio::time::timeout(TIMEOUT, wait).await;
        started.expect("requests start in time").expect("the gate is alive").clone()
    }

    /// Waits until `count` requests are in flight at once.
    pub(crate) async fn wait_for_in_flight(&self, count: usize) {
        let mut in_flight = self.in_flight.subscribe();
        let wait = in_flight.wait_for(|in_flight| *in_flight >= count);
        let result = tokio::time::timeout(TIMEOUT, wait).await;
        result.expect("requests arrive in time").expect("the gate is alive");
    }

    /// The peak number of requests in flight since the last reset.
    pub(crate) fn max_in_flight(&self) -> usize {
        self.max_in_flight.load(Ordering::SeqCst)
    }

    pub(crate) fn reset_max_in_flight(&self) {
        self.max_in_flight.store(0, Ordering::SeqCst);
    }

    pub(crate) async fn enter(&self, operation: &Operation) {
        self.in_flight.send_modify(|count| *count += 1);
        self.max_in_flight.fetch_max(*self.in_flight.borrow(), Ordering::SeqCst);
        self.started.send_modify(|started| started.push(describe(operation)));
        if self.should_block.get().is_some_and(|should_block| should_block(operation)) {
            self.permits.acquire().await.expect("it stays open").forget();
        }
    }

    pub(crate) fn leave(&self) {
        self.in_flight.send_modify(|count| *count -= 1);
    }
}

/// Formats an operation as its name and key.
fn describe(operation: &Operation) -> String {
    let name = |key: &ObjectKey| String::from_utf8_lossy(key.key().as_bytes()).into_owned();
    match operation {
        Operation::Get { key, .. } => format!("get {}", name(key)),
        Operation::Delete { key, .. } => format!("delete {}", name(key)),
        Operation::Put(put) => format!("put {}", name(&put.key)),
        Operation::Keys(_) => "keys".to_owned(),
        Operation::Changes(_) => "changes".to_owned(),
        Operation::List(_) => "list".to_owned(),
        Operation::Strong(request) => format!("strong {}", name(&request.key)),
    }
}
