//! Reads that another thread runs ahead of a shard, so that the shard finds their pages in memory.
//!
//! Their results are dropped. No value crosses threads, so a late read can't bring back an old state.

use std::fmt;
use std::sync::Arc;

use super::{ReadPriority, ReadStore};

type Read = dyn Fn(&dyn ReadStore) + Send + Sync;

#[derive(Clone)]
pub struct Warmup {
    pub priority: ReadPriority,
    read: Arc<Read>,
}

impl Warmup {
    /// `read` ignores errors, since the shard will meet them too.
    pub fn new<T>(
        priority: ReadPriority,
        read: impl Fn(&dyn ReadStore) -> T + Send + Sync + 'static,
    ) -> Self {
        Self { priority, read: Arc::new(move |store| drop(read(store))) }
    }

    pub fn run(&self, store: &dyn ReadStore) {
        (self.read)(store);
    }

    /// Whether the reads need no disk.
    pub(crate) fn is_cached(&self, store: &dyn ReadStore) -> bool {
        store.without_blocking(&mut || self.run(store))
    }
}

impl fmt::Debug for Warmup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Warmup").field(&self.priority).finish()
    }
}
