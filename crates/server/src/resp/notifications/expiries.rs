//! Generates `expired` events. Expiries take seconds to appear in the change log, so a node with subscribers
//! scans the database and tracks upcoming expiries in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use parking_lot::MutexGuard;
use stator_core::object::{Key, ObjectKey, Sibling};
use stator_core::time::WallTime;
use stator_db::{Scan, ThrottledScan, outline};
use tokio::time::sleep;

use super::{Database, POLL_INTERVAL, expiry, is_written_after};
use crate::clock;
use crate::local::LocalNode;

/// The approximate memory limit for a database's tracked expiries.
const MAX_BYTES: usize = 32 << 20;
/// The approximate memory overhead per tracked expiry.
const ENTRY_OVERHEAD: usize = 160;
const MAX_CONCURRENT_CHECKS: usize = 16;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How far ahead of the first unknown expiry to scan. The scan must find values before replicas strip them,
/// which happens soon after they expire.
const SCAN_LOOKAHEAD: Duration = Duration::from_secs(10);

/// For this long after a typed object expires, its deletion isn't reported as a separate event.
const DEDUP_WINDOW: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(super) struct Expiries {
    /// Typed objects already reported as expired, with their expiry times.
    pub(super) announced: BTreeMap<Key, WallTime>,
    by_key: BTreeMap<Key, WallTime>,
    by_time: BTreeSet<(WallTime, Key)>,
    bytes: usize,
    /// Expiries from this time on may be missing.
    unknown_from: Option<WallTime>,
}

impl Expiries {
    pub(super) fn unknown_from(time: WallTime) -> Self {
        Self { unknown_from: Some(time), ..Self::default() }
    }

    /// Sets or removes a key's expiry and returns the previous one. When over the memory limit, evicts the
    /// expiries furthest in the future.
    pub(super) fn set(&mut self, key: &ObjectKey, expiry: Option<WallTime>) -> Option<WallTime> {
        let previous = self.remove(key.key());
        // Copy the key, which may share the buffer of a whole page.
        if let (Some(at), Ok(key)) =
            (expiry, Key::new(Bytes::copy_from_slice(key.key().as_bytes())))
        {
            self.bytes += ENTRY_OVERHEAD + key.as_bytes().len();
            self.by_time.insert((at, key.clone()));
            self.by_key.insert(key, at);
        }
        while self.bytes > MAX_BYTES
            && let Some((at, key)) = self.by_time.pop_last()
        {
            self.remove(&key);
            self.forget_from(at);
        }
        previous
    }

    fn remove(&mut self, key: &Key) -> Option<WallTime> {
        let (key, at) = self.by_key.remove_entry(key)?;
        self.bytes -= ENTRY_OVERHEAD + key.as_bytes().len();
        self.by_time.remove(&(at, key));
        Some(at)
    }

    fn forget_from(&mut self, time: WallTime) {
        self.unknown_from = Some(self.unknown_from.map_or(time, |current| current.min(time)));
    }
}

impl Database {
    pub(super) fn expiries(&self) -> MutexGuard<'_, Expiries> {
        self.expiries.lock()
    }

    /// Reports known expiries as they become due. Never returns.
    pub(super) async fn expire(&self) {
        loop {
            let now = clock::now();
            let due: Vec<_> =
                self.expiries().by_time.iter().take_while(|(at, _)| *at <= now).cloned().collect();
            stream::iter(due)
                .for_each_concurrent(MAX_CONCURRENT_CHECKS, |(due, key)| self.check(due, key))
                .await;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Rescans the database whenever the tracked expiries are about to run out.
    pub(super) async fn run_expiry_scans(&self) {
        loop {
            let unknown_from = self
                .expiries()
                .unknown_from
                .take_if(|time| *time <= clock::now().after(SCAN_LOOKAHEAD));
            if let Some(from) = unknown_from {
                self.list_expiries(from).await;
            }
            self.expiries().announced.retain(|_, at| at.after(DEDUP_WINDOW) > clock::now());
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Scans the database for expiries at or after `from`.
    async fn list_expiries(&self, from: WallTime) {
        let Some(ring) = self.backend.view().ring.clone() else { return };
        let node = LocalNode::Internal(Arc::clone(&self.backend));
        let mut scan = ThrottledScan::new(Scan::new(&ring, self.bucket.clone(), None));
        while !scan.scan.is_done() {
            let Ok(page) =
                scan.next_page(&node.reader(self.timeout), ThrottledScan::PAGE_SIZE).await
            else {
                sleep(RETRY_INTERVAL).await;
                continue;
            };
            let mut expiries = self.expiries();
            for entry in page.entries {
                // Keep existing entries, since the feed may be more recent than the scan.
                if !expiries.by_key.contains_key(entry.key.key()) {
                    expiries.set(&entry.key, expiry(&entry.outline).filter(|at| *at >= from));
                }
            }
        }
        // Advance by at least a millisecond. Otherwise, if more keys expire in one millisecond than fit in
        // memory, every scan would find the same keys.
        if let Some(time) = &mut self.expiries().unknown_from {
            *time = from.after(Duration::from_millis(1)).max(*time);
        }
    }

    /// Rereads a due key before reporting its expiry, since it may have just been renewed. If the read fails,
    /// the key stays due.
    async fn check(&self, due: WallTime, key: Key) {
        let key = ObjectKey::new(self.bucket.clone(), key);
        let node = LocalNode::Internal(Arc::clone(&self.backend));
        let Ok(reply) = node.reader(self.timeout).get_row(key.clone()).await else { return };
        // Reading an expired strong key makes its owners delete it, so wait for the feed to report the
        // deletion.
        let awaits_feed = self.bucket.is_strong() && clock::now() < due.after(5 * RETRY_INTERVAL);
        let mut expiries = self.expiries();
        if awaits_feed || expiries.by_key.get(key.key()) != Some(&due) {
            return;
        }
        let is_typed = !reply.state.entries().is_empty();
        let state = outline(reply.state, false);
        let expiry = expiry(&state);
        expiries.set(&key, expiry.filter(|at| *at != due));
        if is_typed && expiry == Some(due) {
            expiries.announced.insert(key.key().clone(), due);
        }
        if expiry == Some(due)
            || state.siblings().iter().any(Sibling::is_stripped)
            || is_written_after(&state, due)
        {
            self.notify(&key, "expired");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_expiries_are_evicted_and_marked_unknown() {
        let mut expiries = Expiries::default();
        let size = 32 << 10;
        let capacity = (MAX_BYTES / (size + ENTRY_OVERHEAD)) as u64;
        for at in (0..capacity + 10).rev() {
            let key = ObjectKey::from_names("redis.0", format!("{at:size$}")).expect("a name");
            expiries.set(&key, Some(WallTime::from_millis(at)));
        }
        assert_eq!(expiries.by_key.len() as u64, capacity);
        assert_eq!(expiries.unknown_from, Some(WallTime::from_millis(capacity)));
    }
}
