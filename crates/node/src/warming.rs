//! Runs the shards' disk reads on other threads, so that they overlap and cached keys don't wait for them.

use std::sync::Arc;

use parking_lot::Mutex;
use stator_core::protocol::store::{ReadPriority, Store, Warmup};
use stator_store::with_priority;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::me::Me;
use crate::watchdog::MAX_READERS;

/// The places for the reads of a node's clients. Each has a pulse in the watchdog.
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

/// Returns once the reads have ended. A panic is ignored, since the shard will panic in the same way.
pub(crate) async fn warm(me: &Arc<Me>, store: Arc<dyn Store>, warmup: Warmup) {
    if warmup.priority != ReadPriority::Client {
        return warm_in_background(store, warmup).await;
    }
    let slots = &me.reader_slots;
    let _permit = slots.permits.acquire().await;
    let (slot, me) = (slots.free.lock().pop().expect("each permit has a slot"), Arc::clone(me));
    let _ = spawn_blocking(move || me.watchdog.readers[slot].track(|| run(&store, &warmup))).await;
    slots.free.lock().push(slot);
}

/// Takes no reader slot, since it may wait at the store's gate for long. Each shard has only a few such reads.
pub(crate) async fn warm_in_background(store: Arc<dyn Store>, warmup: Warmup) {
    let _ = spawn_blocking(move || run(&store, &warmup)).await;
}

fn run(store: &Arc<dyn Store>, warmup: &Warmup) {
    with_priority(warmup.priority, || warmup.run(store));
}
