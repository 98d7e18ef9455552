//! The event `expired`. Change logs learn of an expiry only seconds later, so the node that has subscribers
//! keeps the next expiries in memory, and lists the database to learn them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use stator_core::object::{Key, ObjectKey, Sibling};
use stator_core::time::WallTime;
use stator_db::{Scan, ThrottledScan, outline};
use tokio::time::sleep;

use super::{Database, PAUSE, expiry, is_written_after};
use crate::clock;
use crate::local::LocalNode;

/// About how much memory the expiries of a database take at most, and each of them beside its key.
const MOST_BYTES: usize = 32 << 20;
const BYTES_EACH: usize = 160;
const CHECKED_AT_ONCE: usize = 16;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Replicas strip a value soon after its expiry, so a listing must find it before.
const LISTED_AHEAD: Duration = Duration::from_secs(10);

/// Within this time after its expiry, the deletion of a typed object is no news.
const ANNOUNCED_FOR: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(super) struct Expiries {
    /// Typed objects that were announced as expired, and when they did.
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

    /// Sets or removes a key's expiry, and returns the one that it had. The latest ones give way if there are too many.
    pub(super) fn set(&mut self, key: &ObjectKey, expiry: Option<WallTime>) -> Option<WallTime> {
        let before = self.remove(key.key());
        // The name may share the memory of a whole page.
        if let (Some(at), Ok(key)) =
            (expiry, Key::new(Bytes::copy_from_slice(key.key().as_bytes())))
        {
            self.bytes += BYTES_EACH + key.as_bytes().len();
            self.by_time.insert((at, key.clone()));
            self.by_key.insert(key, at);
        }
        while self.bytes > MOST_BYTES
            && let Some((at, key)) = self.by_time.pop_last()
        {
            self.remove(&key);
            self.forget_from(at);
        }
        before
    }

    fn remove(&mut self, key: &Key) -> Option<WallTime> {
        let (key, at) = self.by_key.remove_entry(key)?;
        self.bytes -= BYTES_EACH + key.as_bytes().len();
        self.by_time.remove(&(at, key));
        Some(at)
    }

    fn forget_from(&mut self, time: WallTime) {
        self.unknown_from = Some(self.unknown_from.map_or(time, |known| known.min(time)));
    }
}

impl Database {
    pub(super) fn expiries(&self) -> MutexGuard<'_, Expiries> {
        self.expiries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Announces the known expiries as they come, for ever.
    pub(super) async fn expire(&self) {
        loop {
            let now = clock::now();
            let due: Vec<_> =
                self.expiries().by_time.iter().take_while(|(at, _)| *at <= now).cloned().collect();
            stream::iter(due).for_each_concurrent(CHECKED_AT_ONCE, |due| self.check(due)).await;
            sleep(PAUSE).await;
        }
    }

    /// Lists the database whenever the known expiries run out.
    pub(super) async fn learn_expiries(&self) {
        loop {
            let unknown_from = self
                .expiries()
                .unknown_from
                .take_if(|time| *time <= clock::now().after(LISTED_AHEAD));
            if let Some(from) = unknown_from {
                self.list_expiries(from).await;
            }
            self.expiries().announced.retain(|_, at| at.after(ANNOUNCED_FOR) > clock::now());
            sleep(RETRY_AFTER).await;
        }
    }

    /// Learns the expiries from this time on.
    async fn list_expiries(&self, from: WallTime) {
        let Some(ring) = self.backend.view().ring.clone() else { return };
        let node = LocalNode::Own(Arc::clone(&self.backend));
        let mut scan = ThrottledScan::new(Scan::new(&ring, self.bucket.clone(), None));
        while !scan.scan.is_done() {
            let Ok(page) =
                scan.next_page(&node.reader(self.timeout), ThrottledScan::PAGE_SIZE).await
            else {
                sleep(RETRY_AFTER).await;
                continue;
            };
            let mut expiries = self.expiries();
            for entry in page.entries {
                // What the feed has said may be newer.
                if !expiries.by_key.contains_key(entry.key.key()) {
                    expiries.set(&entry.key, expiry(&entry.outline).filter(|at| *at >= from));
                }
            }
        }
        // If more keys expire in one millisecond than fit, another listing would find the same ones.
        if let Some(time) = &mut self.expiries().unknown_from {
            *time = from.after(Duration::from_millis(1)).max(*time);
        }
    }

    /// Reads a key that is due, since it may just have been renewed. If that fails, the key stays due.
    async fn check(&self, (due, key): (WallTime, Key)) {
        let key = ObjectKey::new(self.bucket.clone(), key);
        let node = LocalNode::Own(Arc::clone(&self.backend));
        let Ok(reply) = node.reader(self.timeout).get_row(key.clone()).await else { return };
        // The get has made the owners of a strong key delete it, which the feed reports in a moment.
        let awaits_feed = self.bucket.is_strong() && clock::now() < due.after(5 * RETRY_AFTER);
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
    fn the_latest_expiries_give_way_and_are_listed_again_in_time() {
        let mut expiries = Expiries::default();
        let size = 32 << 10;
        let fitting = (MOST_BYTES / (size + BYTES_EACH)) as u64;
        for at in (0..fitting + 10).rev() {
            let key = ObjectKey::from_names("redis.0", format!("{at:size$}")).expect("a name");
            expiries.set(&key, Some(WallTime::from_millis(at)));
        }
        assert_eq!(expiries.by_key.len() as u64, fitting);
        assert_eq!(expiries.unknown_from, Some(WallTime::from_millis(fitting)));
    }
}
