//! Runs the shards' disk reads on other threads, so that they overlap and cached keys don't wait for them.

use std::sync::Arc;

use stator_core::protocol::store::{ReadPriority, Store, Warmup};
use stator_store::{with_priority, with_progress};
use tokio::task::spawn_blocking;

use crate::me::Me;

/// Returns once the reads have ended. A panic is ignored, since the shard will panic in the same way.
pub(crate) async fn warm(me: &Arc<Me>, store: Arc<dyn Store>, warmup: Warmup) {
    if warmup.priority != ReadPriority::Client {
        return warm_in_background(store, warmup).await;
    }
    let read = |slot: usize| {
        let (me, watched) = (Arc::clone(me), Arc::clone(me));
        let beat = move || watched.watchdog.readers[slot].beat();
        let read = move || with_progress(beat, || run(&store, &warmup));
        spawn_blocking(move || me.watchdog.readers[slot].track(read))
    };
    let _ = me.reader_slots.run(read).await;
}

/// Takes no reader slot, since it may wait at the store's gate for long. Each shard has only a few such reads.
pub(crate) async fn warm_in_background(store: Arc<dyn Store>, warmup: Warmup) {
    let _ = spawn_blocking(move || run(&store, &warmup)).await;
}

fn run(store: &Arc<dyn Store>, warmup: &Warmup) {
    with_priority(warmup.priority, || warmup.run(store));
}
