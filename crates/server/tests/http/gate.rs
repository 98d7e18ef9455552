//! Lets a fake node answer only as often as a test says, and notes how much it is asked at a time.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use stator_core::object::ObjectKey;
use stator_core::protocol::request::Operation;
use tokio::sync::{Semaphore, watch};

/// How long anything may take.
const PATIENCE: Duration = Duration::from_secs(20);

/// What each request passes before it is answered. Open unless a test closes it.
pub(crate) struct Gate {
    permits: Semaphore,
    waits: OnceLock<fn(&Operation) -> bool>,
    begun: watch::Sender<Vec<String>>,
    under_way: watch::Sender<usize>,
    most: AtomicUsize,
}

impl Gate {
    pub(crate) fn open() -> Self {
        Self {
            permits: Semaphore::new(0),
            waits: OnceLock::new(),
            begun: watch::Sender::default(),
            under_way: watch::Sender::default(),
            most: AtomicUsize::new(0),
        }
    }

    /// From now on, requests for which this holds wait until they are let in.
    pub(crate) fn close_for(&self, waits: fn(&Operation) -> bool) {
        self.waits.set(waits).expect("a gate is closed once");
    }

    pub(crate) fn let_in(&self, count: usize) {
        self.permits.add_permits(count);
    }

    /// Waits until so many requests have begun; what all were.
    pub(crate) async fn begun(&self, count: usize) -> Vec<String> {
        let mut begun = self.begun.subscribe();
        let waiting = begun.wait_for(|begun| begun.len() >= count);
        let begun = tokio::time::timeout(PATIENCE, waiting).await;
        begun.expect("they begin").expect("the node is there").clone()
    }

    /// Waits until so many requests are under way at a time.
    pub(crate) async fn asked(&self, count: usize) {
        let mut under_way = self.under_way.subscribe();
        let waiting = under_way.wait_for(|under_way| *under_way >= count);
        let asked = tokio::time::timeout(PATIENCE, waiting).await;
        asked.expect("they are asked").expect("the node is there");
    }

    /// The most that were under way at a time, since that was last forgotten.
    pub(crate) fn most(&self) -> usize {
        self.most.load(Ordering::SeqCst)
    }

    pub(crate) fn forget_most(&self) {
        self.most.store(0, Ordering::SeqCst);
    }

    pub(crate) async fn enter(&self, operation: &Operation) {
        self.under_way.send_modify(|count| *count += 1);
        self.most.fetch_max(*self.under_way.borrow(), Ordering::SeqCst);
        self.begun.send_modify(|begun| begun.push(shown(operation)));
        if self.waits.get().is_some_and(|waits| waits(operation)) {
            self.permits.acquire().await.expect("it stays open").forget();
        }
    }

    pub(crate) fn leave(&self) {
        self.under_way.send_modify(|count| *count -= 1);
    }
}

/// What a request is for, in a word and its key.
fn shown(operation: &Operation) -> String {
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
