//! This node's subscribers by channel and pattern, and their queues of published messages.
//!
//! Invariant: a publisher never waits for a subscriber, and queued messages use bounded memory. A subscriber
//! that falls too far behind loses its whole queue and is disconnected, so this node never drops a message
//! silently.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use stator_core::admission::UserId;
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_node::Subscribers;
use stator_redis::{Failure, glob};
use tokio::sync::Notify;

use crate::budget::{Budget, Lease};

const MAX_CHANNEL_BYTES: usize = 1024;
/// The maximum size of one subscriber's queue.
const MAX_QUEUE_BYTES: usize = 32 << 20;
/// The limit for all queues together. A message in several queues counts once.
const MAX_TOTAL_BYTES: usize = 128 << 20;
/// The approximate memory overhead of a message, and of a queue entry.
const OVERHEAD: usize = 128;
/// The approximate number of bytes that a connection dequeues at a time.
const BATCH_BYTES: usize = 64 * 1024;

/// The maximum number of distinct patterns on a node. Each published message is matched against all of them.
const MAX_PATTERNS: usize = 16_384;

/// The virtual bucket whose keys stand for channels in permissions and rate limits. Nothing is stored in it.
pub(super) fn bucket() -> BucketName {
    BucketName::new(Bytes::from_static(b"redis.channels")).expect("a short name")
}

/// The key whose permissions apply to a channel.
pub(super) fn key(channel: &Bytes) -> Result<ObjectKey, Failure> {
    let key = Key::new(channel.clone()).ok().filter(|_| channel.len() <= MAX_CHANNEL_BYTES);
    key.map(|key| ObjectKey::new(bucket(), key)).ok_or_else(|| {
        Failure::err(format!("a channel's name must have 1 to {MAX_CHANNEL_BYTES} bytes"))
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SubscriptionKind {
    Channel,
    Pattern,
}

/// Inboxes by subscriber id.
type Inboxes = BTreeMap<u64, Arc<Inbox>>;

pub(super) struct Channels {
    pattern_budget: Budget,
    registry: Mutex<Registry>,
    queued_bytes: Arc<AtomicUsize>,
    next_id: AtomicU64,
}

#[derive(Default)]
struct Registry {
    inboxes: Inboxes,
    channels: BTreeMap<Bytes, Inboxes>,
    /// Copy-on-write, so that patterns can be matched without holding the lock.
    patterns: Arc<BTreeMap<Bytes, Inboxes>>,
    /// A pattern counts once for each user who subscribes to it. The subscribers own the leases.
    pattern_leases: BTreeMap<(UserId, Bytes), Weak<Lease>>,
}

#[derive(Default)]
struct Inbox {
    queue: Mutex<Queue>,
    ready: Notify,
}

#[derive(Default)]
struct Queue {
    entries: VecDeque<Entry>,
    bytes: usize,
    has_overflowed: bool,
}

struct Entry {
    pattern: Option<Bytes>,
    message: Arc<Message>,
    _charge: Charge,
}

struct Message {
    channel: Bytes,
    payload: Bytes,
    charge: Charge,
}

/// Counts towards [`MAX_TOTAL_BYTES`] until it is dropped.
struct Charge {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

/// A message, with the pattern that it has matched, if any.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) pattern: Option<Bytes>,
    pub(super) channel: Bytes,
    pub(super) payload: Bytes,
}

/// The subscriber has missed messages.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Lagged;

/// One connection's subscriptions, which end when it is dropped.
pub(super) struct Subscriber {
    channels: Arc<Channels>,
    id: u64,
    inbox: Arc<Inbox>,
    names: BTreeMap<(SubscriptionKind, Bytes), Option<Arc<Lease>>>,
}

impl Default for Channels {
    fn default() -> Self {
        let (registry, queued_bytes, next_id) = Default::default();
        Self { pattern_budget: Budget::new(MAX_PATTERNS), registry, queued_bytes, next_id }
    }
}

impl Channels {
    /// Returns a lease for [`Subscriber::add`] if the subscription is to a pattern.
    pub(super) fn lease(
        &self,
        user: UserId,
        kind: SubscriptionKind,
        name: &[u8],
    ) -> Result<Option<Arc<Lease>>, Failure> {
        if kind == SubscriptionKind::Channel {
            return Ok(None);
        }
        let (leases, key) =
            (&mut self.registry.lock().pattern_leases, (user, Bytes::copy_from_slice(name)));
        if let Some(lease) = leases.get(&key).and_then(Weak::upgrade) {
            return Ok(Some(lease));
        }
        let lease = self.pattern_budget.lease(user, 1).map(Arc::new);
        let lease = lease.ok_or_else(|| Failure::err("the node's clients subscribe to too many different patterns: use channels, or wider patterns"))?;
        if leases.len() >= 2 * MAX_PATTERNS {
            leases.retain(|_, lease| lease.strong_count() > 0);
        }
        leases.insert(key, Arc::downgrade(&lease));
        Ok(Some(lease))
    }

    pub(super) fn subscriber(self: &Arc<Self>) -> Subscriber {
        let (id, inbox) = (self.next_id.fetch_add(1, Ordering::Relaxed), Arc::default());
        self.registry.lock().inboxes.insert(id, Arc::clone(&inbox));
        Subscriber { channels: Arc::clone(self), id, inbox, names: BTreeMap::new() }
    }

    /// An upper bound for the work of finding a channel's subscribers.
    pub(super) fn max_steps(&self, channel: &[u8]) -> usize {
        let patterns = Arc::clone(&self.registry.lock().patterns);
        let steps = patterns.iter().map(|(pattern, inboxes)| {
            glob::max_steps(pattern, channel.len()) + OVERHEAD * inboxes.len()
        });
        steps.sum::<usize>() + OVERHEAD * self.count(channel)
    }

    fn charge(&self, bytes: usize) -> Charge {
        self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        Charge { total: Arc::clone(&self.queued_bytes), bytes }
    }

    /// Drops the largest queues until the total is within `MAX_TOTAL_BYTES`.
    fn evict(&self) {
        while self.queued_bytes.load(Ordering::Relaxed) > MAX_TOTAL_BYTES {
            let registry = self.registry.lock();
            let sizes = registry.inboxes.values().map(|inbox| (inbox.queue.lock().bytes, inbox));
            let Some((1.., slowest)) = sizes.max_by_key(|(bytes, _)| *bytes) else { return };
            slowest.overflow();
        }
    }
}

impl Subscribers for Channels {
    fn deliver(&self, channel: &[u8], payload: &[u8]) -> usize {
        let (mut receivers, patterns) = {
            let registry = self.registry.lock();
            let inboxes = registry.channels.get(channel).into_iter().flat_map(Inboxes::values);
            let receivers: Vec<_> = inboxes.map(|inbox| (None, Arc::clone(inbox))).collect();
            (receivers, Arc::clone(&registry.patterns))
        };
        for (pattern, inboxes) in patterns.iter().filter(|(name, _)| glob::matches(name, channel)) {
            receivers.extend(inboxes.values().map(|inbox| (Some(pattern.clone()), inbox.clone())));
        }
        let count = receivers.len();
        if count == 0 {
            return 0;
        }
        let message = Arc::new(Message {
            // Copy the data, since a slice would keep the publisher's whole buffer alive.
            channel: Bytes::copy_from_slice(channel),
            payload: Bytes::copy_from_slice(payload),
            charge: self.charge(OVERHEAD + channel.len() + payload.len()),
        });
        for (pattern, inbox) in receivers {
            inbox.push(Entry { pattern, message: message.clone(), _charge: self.charge(OVERHEAD) });
        }
        self.evict();
        count
    }

    fn count(&self, channel: &[u8]) -> usize {
        self.registry.lock().channels.get(channel).map_or(0, Inboxes::len)
    }
}

impl Registry {
    fn names(&mut self, kind: SubscriptionKind) -> &mut BTreeMap<Bytes, Inboxes> {
        match kind {
            SubscriptionKind::Channel => &mut self.channels,
            SubscriptionKind::Pattern => Arc::make_mut(&mut self.patterns),
        }
    }

    fn remove(&mut self, kind: SubscriptionKind, name: &[u8], id: u64) {
        let names = self.names(kind);
        let Some(inboxes) = names.get_mut(name) else { return };
        inboxes.remove(&id);
        if inboxes.is_empty() {
            names.remove(name);
        }
    }
}

impl Inbox {
    fn push(&self, entry: Entry) {
        let mut queue = self.queue.lock();
        if queue.has_overflowed {
            return;
        }
        queue.bytes += entry.message.charge.bytes;
        if queue.bytes > MAX_QUEUE_BYTES {
            drop(queue);
            return self.overflow();
        }
        queue.entries.push_back(entry);
        self.ready.notify_one();
    }

    fn overflow(&self) {
        *self.queue.lock() = Queue { has_overflowed: true, ..Queue::default() };
        self.ready.notify_one();
    }
}

impl Subscriber {
    pub(super) fn add(&mut self, kind: SubscriptionKind, name: &[u8], lease: Option<Arc<Lease>>) {
        let name = Bytes::copy_from_slice(name);
        let mut registry = self.channels.registry.lock();
        let inboxes = registry.names(kind).entry(name.clone()).or_default();
        inboxes.insert(self.id, Arc::clone(&self.inbox));
        self.names.insert((kind, name), lease);
    }

    pub(super) fn remove(&mut self, kind: SubscriptionKind, name: &Bytes) {
        if self.names.remove(&(kind, name.clone())).is_some() {
            self.channels.registry.lock().remove(kind, name, self.id);
        }
    }

    /// Waits for messages. Cancel-safe.
    pub(super) async fn next(&self) -> Result<Vec<Delivery>, Lagged> {
        loop {
            let deliveries = self.take()?;
            if !deliveries.is_empty() {
                return Ok(deliveries);
            }
            self.inbox.ready.notified().await;
        }
    }

    fn take(&self) -> Result<Vec<Delivery>, Lagged> {
        let mut queue = self.inbox.queue.lock();
        if queue.has_overflowed {
            return Err(Lagged);
        }
        let (mut deliveries, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some(Entry { pattern, message, .. }) = queue.entries.pop_front()
        {
            queue.bytes -= message.charge.bytes;
            let (channel, payload) = (message.channel.clone(), message.payload.clone());
            let name = pattern.clone().map(|pattern| (SubscriptionKind::Pattern, pattern));
            // The client may have unsubscribed meanwhile.
            if self
                .names
                .contains_key(&name.unwrap_or_else(|| (SubscriptionKind::Channel, channel.clone())))
            {
                bytes += message.charge.bytes;
                deliveries.push(Delivery { pattern, channel, payload });
            }
        }
        if queue.entries.is_empty() {
            queue.entries.shrink_to(BATCH_BYTES / OVERHEAD);
        }
        Ok(deliveries)
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let mut registry = self.channels.registry.lock();
        registry.inboxes.remove(&self.id);
        for (kind, name) in self.names.keys() {
            registry.remove(*kind, name, self.id);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
