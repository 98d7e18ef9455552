//! Limits the concurrent disk reads of a node's clients, and gives each one a pulse in the watchdog.

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::watchdog::MAX_READERS;

#[derive(Debug)]
pub(crate) struct ReaderSlots {
    permits: Semaphore,
    free: Mutex<Vec<usize>>,
}

impl Default for ReaderSlots {
    fn default() -> Self {
        Self { permits: Semaphore::new(MAX_READERS), free: Mutex::new((0..MAX_READERS).collect()) }
    }
}

impl ReaderSlots {
    /// Waits for a free slot, and runs `read` with its index.
    pub(crate) async fn run<F: Future>(&self, read: impl FnOnce(usize) -> F) -> F::Output {
        let _permit = self.permits.acquire().await;
        let slot = self.free.lock().pop().expect("each permit has a slot");
        let output = read(slot).await;
        self.free.lock().push(slot);
        output
    }
}
