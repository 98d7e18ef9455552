//! Tracks a connection's channel and pattern subscriptions, and builds their messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stator_core::access::Permission;
use stator_core::admission::UserId;
use stator_redis::{Failure, Reply, glob};
use tokio::sync::broadcast::Receiver;
use tokio::time::timeout;

use super::channels::{self, Channels, Delivery, Lagged, Subscriber, SubscriptionKind};
use super::failover::{Announcement, Failover, SWITCH_CHANNEL};
use super::notifications::{EVENTS, Follower, Notification, Notifier};
use crate::access::{GuardedBackend, Resource, WATCH_PERMISSIONS};
use crate::budget::{Budget, Lease};

/// The limit for the names of one connection's subscriptions.
const MAX_BYTES: usize = 1 << 20;
/// The approximate memory overhead per subscription, besides two copies of its name.
const ENTRY_OVERHEAD: usize = 512;
/// The maximum number of patterns per connection. Each notification is matched against every pattern, and may
/// produce a message for each.
const MAX_PATTERNS: usize = 128;
/// The approximate number of messages sent at a time.
const BATCH_SIZE: usize = 256;
/// How often an idle subscriber's permissions are rechecked.
const PERMISSION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of leading pattern bytes searched for a database prefix such as `__keyspace@0__:`.
const MAX_PREFIX_LEN: usize = 64;

pub(super) enum SubscriptionEvent {
    Notifications(Vec<Notification>),
    /// Published messages, ready to be sent.
    Messages(Reply),
}

impl SubscriptionKind {
    /// Whether a subscription to `name` can match a database's notifications.
    pub(super) fn matches_database(self, name: &[u8], database: u8) -> bool {
        let keyspace = channel("keyspace", database, b"");
        match self {
            Self::Channel => {
                name.starts_with(&keyspace) || name.starts_with(&channel("keyevent", database, b""))
            }
            Self::Pattern => {
                let mut events =
                    EVENTS.iter().map(|event| channel("keyevent", database, event.as_bytes()));
                events.any(|event| glob::matches(name, &event))
                    || (1..=name.len().min(MAX_PREFIX_LEN))
                        .any(|end| glob::matches(&name[..end], &keyspace))
            }
        }
    }
}

fn channel(family: &str, database: u8, rest: &[u8]) -> Bytes {
    [format!("__{family}@{database}__:").as_bytes(), rest].concat().into()
}

#[derive(Default)]
pub(super) struct Subscriptions {
    channels: BTreeSet<Bytes>,
    patterns: BTreeSet<Bytes>,
    /// The size of the names.
    bytes: usize,
    lease: Option<Lease>,
    announcements: Option<Receiver<Announcement>>,
    /// Keyed by the database number that the client uses.
    followers: BTreeMap<u8, Arc<Follower>>,
    receiver: Option<Receiver<Notification>>,
    /// Created by the first subscription to published messages.
    subscriber: Option<Subscriber>,
}

impl Subscriptions {
    pub(super) fn count(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    pub(super) fn names(&mut self, kind: SubscriptionKind) -> &mut BTreeSet<Bytes> {
        match kind {
            SubscriptionKind::Channel => &mut self.channels,
            SubscriptionKind::Pattern => &mut self.patterns,
        }
    }

    /// Checks the limits, and reserves memory for more subscriptions. Call [`Self::release_unused`] afterwards.
    pub(super) fn reserve(
        &mut self,
        kind: SubscriptionKind,
        names: &[Bytes],
        budget: &Budget,
        user: UserId,
    ) -> Result<(), Failure> {
        if kind == SubscriptionKind::Pattern {
            names.iter().try_for_each(|name| glob::check(name))?;
        }
        if kind == SubscriptionKind::Pattern && self.patterns.len() + names.len() > MAX_PATTERNS {
            return Err(Failure::err(format!(
                "a connection may subscribe to {MAX_PATTERNS} patterns: use wider ones"
            )));
        }
        let bytes = self.bytes + names.iter().map(Bytes::len).sum::<usize>();
        if bytes > MAX_BYTES {
            return Err(Failure::err("this connection has too many subscriptions: use a pattern"));
        }
        let memory = memory_bytes(self.count() + names.len(), bytes);
        self.lease = self.lease.take().or_else(|| budget.lease(user, 0));
        if !self.lease.as_mut().is_some_and(|lease| lease.resize(memory)) {
            return Err(Failure::err(
                "the node has no memory for more subscriptions: use a pattern, or another node",
            ));
        }
        Ok(())
    }

    pub(super) fn release_unused(&mut self) {
        let memory = memory_bytes(self.count(), self.bytes);
        if memory == 0 {
            *self = Self::default();
        } else if let Some(lease) = &mut self.lease {
            lease.resize(memory);
        }
    }

    /// Subscribes to Sentinel's announcements if `name` is their channel, or a pattern that matches it.
    pub(super) fn follow_failovers(
        &mut self,
        failover: &Failover,
        kind: SubscriptionKind,
        name: &[u8],
    ) {
        let channel = SWITCH_CHANNEL.as_bytes();
        let is_match = match kind {
            SubscriptionKind::Channel => name == channel,
            SubscriptionKind::Pattern => glob::matches(name, channel),
        };
        if is_match {
            self.announcements.get_or_insert_with(|| failover.subscribe());
        }
    }

    pub(super) fn listen(&mut self, notifier: &Notifier, followers: BTreeMap<u8, Arc<Follower>>) {
        if !followers.is_empty() {
            self.receiver.get_or_insert_with(|| notifier.subscribe());
            self.followers.extend(followers);
        }
    }

    /// Registers a subscription for published messages.
    pub(super) fn register(
        &mut self,
        channels: &Arc<Channels>,
        kind: SubscriptionKind,
        name: &[u8],
        lease: Option<Arc<Lease>>,
    ) {
        self.subscriber.get_or_insert_with(|| channels.subscriber()).add(kind, name, lease);
    }

    pub(super) fn add(&mut self, kind: SubscriptionKind, name: &[u8]) {
        if self.names(kind).insert(Bytes::copy_from_slice(name)) {
            self.bytes += name.len();
        }
    }

    pub(super) fn remove(&mut self, kind: SubscriptionKind, name: &Bytes) {
        if let Some(subscriber) = &mut self.subscriber {
            subscriber.remove(kind, name);
        }
        if self.names(kind).remove(name) {
            self.bytes -= name.len();
        }
        let channel = SWITCH_CHANNEL.as_bytes();
        if self.announcements.is_some()
            && !self.channels.contains(channel)
            && !self.patterns.iter().any(|pattern| glob::matches(pattern, channel))
        {
            self.announcements = None;
        }
        self.release_unused();
    }

    /// Waits until all followers are guaranteed to see subsequent changes.
    pub(super) async fn wait_started(&self) {
        for follower in self.followers.values() {
            follower.wait_started().await;
        }
    }

    /// Waits for messages or notifications, and filters them by the client's permissions. The result may be
    /// empty.
    pub(super) async fn next(
        &mut self,
        node: &GuardedBackend,
    ) -> Result<SubscriptionEvent, Failure> {
        // Fail if permission was revoked, so that the client doesn't mistake the silence for an idle
        // database.
        for follower in self.followers.values() {
            node.authorize(WATCH_PERMISSIONS, Resource::AnyKey(&follower.bucket))?;
            if let Some(bucket) = node.view().lifecycles.replacement(&follower.bucket) {
                return Err(Failure::err(format!(
                    "the database was made strong, and uses {bucket} now: subscribe again"
                )));
            }
        }
        let batch = BATCH_SIZE / self.patterns.len().max(1);
        // Not biased, so that neither kind starves the other.
        tokio::select! {
            messages = next_messages(self.subscriber.as_ref(), node) => messages,
            notifications = next_notifications(self.receiver.as_mut(), batch, node) => notifications,
            announcement = next_announcement(self.announcements.as_mut()) => {
                Ok(SubscriptionEvent::Messages(self.announcement_pushes(&announcement)))
            }
        }
    }

    pub(super) const fn follows_failovers(&self) -> bool {
        self.announcements.is_some()
    }

    pub(super) fn announcement_pushes(&self, announcement: &Announcement) -> Reply {
        let channel = Bytes::from_static(SWITCH_CHANNEL.as_bytes());
        let messages = announcement.iter().flat_map(|message| self.pushes(&channel, message));
        Reply::Sequence(messages.collect())
    }

    /// A message once for each subscription that matches its channel.
    fn pushes(&self, channel: &Bytes, message: &Bytes) -> Vec<Reply> {
        let push = |kind, parts: &[&Bytes]| {
            let parts = parts.iter().map(|&part| Reply::Bulk(part.clone()));
            Reply::Push([Reply::text(kind)].into_iter().chain(parts).collect())
        };
        let direct = self.channels.contains(channel).then(|| push("message", &[channel, message]));
        let patterns = self.patterns.iter().filter(|pattern| glob::matches(pattern, channel));
        direct
            .into_iter()
            .chain(patterns.map(|pattern| push("pmessage", &[pattern, channel, message])))
            .collect()
    }

    /// An upper bound for the work of [`Self::messages`].
    pub(super) fn max_steps(&self, notification: &Notification) -> usize {
        let bytes = MAX_PREFIX_LEN + notification.key.key().as_bytes().len();
        bytes + self.patterns.iter().map(|pattern| glob::max_steps(pattern, bytes)).sum::<usize>()
    }

    pub(super) fn messages(&self, Notification { key, event }: &Notification) -> Reply {
        let mut messages = Vec::new();
        let (name, event) = (key.key().as_bytes(), &Bytes::from_static(event.as_bytes()));
        for (&database, _) in
            self.followers.iter().filter(|(_, follower)| follower.bucket == *key.bucket())
        {
            for (family, subject, message) in [("keyspace", name, event), ("keyevent", event, name)]
            {
                messages.extend(self.pushes(&channel(family, database, subject), message));
            }
        }
        Reply::Sequence(messages)
    }
}

const fn memory_bytes(count: usize, name_bytes: usize) -> usize {
    count * ENTRY_OVERHEAD + 2 * name_bytes
}

async fn next_announcement(receiver: Option<&mut Receiver<Announcement>>) -> Announcement {
    let Some(receiver) = receiver else { return std::future::pending().await };
    // After an error, the next call returns the latest announcement.
    receiver.recv().await.unwrap_or_default()
}

async fn next_notifications(
    receiver: Option<&mut Receiver<Notification>>,
    batch: usize,
    node: &GuardedBackend,
) -> Result<SubscriptionEvent, Failure> {
    let Some(receiver) = receiver else { return std::future::pending().await };
    let Ok(first) = timeout(PERMISSION_CHECK_INTERVAL, receiver.recv()).await else {
        return Ok(SubscriptionEvent::Notifications(Vec::new()));
    };
    let mut notifications = vec![first.map_err(|_| lagged())?];
    for _ in 0..receiver.len().min(batch) {
        notifications.push(receiver.try_recv().map_err(|_| lagged())?);
    }
    notifications
        .retain(|notification| node.allows(WATCH_PERMISSIONS, Resource::Key(&notification.key)));
    Ok(SubscriptionEvent::Notifications(notifications))
}

async fn next_messages(
    subscriber: Option<&Subscriber>,
    node: &GuardedBackend,
) -> Result<SubscriptionEvent, Failure> {
    let Some(subscriber) = subscriber else { return std::future::pending().await };
    let mut messages = Vec::new();
    for Delivery { pattern, channel, payload } in
        subscriber.next().await.map_err(|Lagged| lagged())?
    {
        let key = channels::key(&channel)?;
        // Skip matching channels that the user may not read. If the permission needed to subscribe was
        // revoked, close the connection.
        if pattern.is_some() && !node.allows(&[Permission::Read], Resource::Key(&key)) {
            node.authorize(&[Permission::Read], Resource::AnyKey(key.bucket()))?;
            continue;
        }
        node.authorize(&[Permission::Read], Resource::Key(&key))?;
        let kind = Reply::text(if pattern.is_some() { "pmessage" } else { "message" });
        let parts = pattern.into_iter().chain([channel, payload]).map(Reply::Bulk);
        messages.push(Reply::Push([kind].into_iter().chain(parts).collect()));
    }
    Ok(SubscriptionEvent::Messages(Reply::Sequence(messages)))
}

fn lagged() -> Failure {
    tracing::warn!("closing a Redis subscriber that reads too slowly");
    Failure::err("this subscriber reads too slowly and has missed messages: subscribe again")
}
