//! The channels and patterns that a connection has subscribed to, and the messages that it gets for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stator_core::access::Permission;
use stator_redis::{Failure, Reply, glob};
use tokio::sync::broadcast::Receiver;
use tokio::time::timeout;

use super::channels::{self, Channels, Delivery, Kind, Lagged, Subscriber};
use super::notifications::{EVENTS, Follower, Notification, Notifier};
use crate::access::{Guarded, On, WATCH};

/// How many bytes the subscriptions of one connection may take, and how many each takes beside its name.
const MOST_BYTES: usize = 1 << 20;
const BYTES_EACH: usize = 100;
/// Each notification is compared with every pattern, and may make a message for each.
const MOST_PATTERNS: usize = 128;
/// About how many messages are sent at a time.
const AT_ONCE: usize = 256;
/// How often a subscriber's rights are checked while nothing happens.
const RIGHTS_EVERY: Duration = Duration::from_secs(1);
/// How much of a pattern is searched for the part that names a database.
const HEAD: usize = 64;

pub(super) enum Received {
    Notifications(Vec<Notification>),
    /// Published messages, ready to be sent.
    Messages(Reply),
}

impl Kind {
    /// Whether a subscription with this name may get notifications of a database.
    pub(super) fn concerns(self, name: &[u8], database: u8) -> bool {
        let keys = channel("keyspace", database, b"");
        match self {
            Self::Channel => {
                name.starts_with(&keys) || name.starts_with(&channel("keyevent", database, b""))
            }
            Self::Pattern => {
                let mut events =
                    EVENTS.iter().map(|it| channel("keyevent", database, it.as_bytes()));
                events.any(|event| glob::matches(name, &event))
                    || (1..=name.len().min(HEAD)).any(|end| glob::matches(&name[..end], &keys))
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
    bytes: usize,
    /// By the number under which the client knows each database.
    followers: BTreeMap<u8, Arc<Follower>>,
    receiver: Option<Receiver<Notification>>,
    /// For those of the names that get published messages.
    subscriber: Option<Subscriber>,
}

impl Subscriptions {
    pub(super) fn count(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    pub(super) fn names(&mut self, kind: Kind) -> &mut BTreeSet<Bytes> {
        match kind {
            Kind::Channel => &mut self.channels,
            Kind::Pattern => &mut self.patterns,
        }
    }

    pub(super) fn check_room_for(&self, kind: Kind, names: &[Bytes]) -> Result<(), Failure> {
        if kind == Kind::Pattern {
            names.iter().try_for_each(|name| glob::check(name))?;
        }
        if kind == Kind::Pattern && self.patterns.len() + names.len() > MOST_PATTERNS {
            return Err(Failure::err(format!(
                "a connection may subscribe to {MOST_PATTERNS} patterns: use wider ones"
            )));
        }
        if self.bytes + names.iter().map(|name| BYTES_EACH + name.len()).sum::<usize>() > MOST_BYTES
        {
            return Err(Failure::err("this connection has too many subscriptions: use a pattern"));
        }
        Ok(())
    }

    pub(super) fn listen(&mut self, notifier: &Notifier, followers: BTreeMap<u8, Arc<Follower>>) {
        if !followers.is_empty() {
            self.receiver.get_or_insert_with(|| notifier.subscribe());
            self.followers.extend(followers);
        }
    }

    /// Lets a subscription get published messages.
    pub(super) fn register(&mut self, channels: &Arc<Channels>, kind: Kind, name: &[u8]) {
        self.subscriber.get_or_insert_with(|| channels.subscriber()).add(kind, name);
    }

    pub(super) fn add(&mut self, kind: Kind, name: &[u8]) {
        if self.names(kind).insert(Bytes::copy_from_slice(name)) {
            self.bytes += BYTES_EACH + name.len();
        }
    }

    pub(super) fn remove(&mut self, kind: Kind, name: &Bytes) {
        if let Some(subscriber) = &mut self.subscriber {
            subscriber.remove(kind, name);
        }
        if self.names(kind).remove(name) {
            self.bytes -= BYTES_EACH + name.len();
        }
        if self.count() == 0 {
            *self = Self::default();
        }
    }

    /// Waits until all further changes will be noticed.
    pub(super) async fn begun(&self) {
        for follower in self.followers.values() {
            follower.begun().await;
        }
    }

    /// Waits for messages or notifications, and returns those that the client may see, which may be none.
    pub(super) async fn next(&mut self, node: &Guarded) -> Result<Received, Failure> {
        // A client that has lost its rights must not take the silence for a quiet database.
        for follower in self.followers.values() {
            node.may_all(WATCH, On::Some(&follower.bucket))?;
        }
        let batch = AT_ONCE / self.patterns.len().max(1);
        // Not biased, so that neither kind starves the other.
        tokio::select! {
            messages = next_messages(self.subscriber.as_ref(), node) => messages,
            notifications = next_notifications(self.receiver.as_mut(), batch, node) => notifications,
        }
    }

    /// An upper bound for the work of [`Self::messages`].
    pub(super) fn max_steps(&self, notification: &Notification) -> usize {
        let bytes = HEAD + notification.key.key().as_bytes().len();
        bytes + self.patterns.iter().map(|pattern| glob::max_steps(pattern, bytes)).sum::<usize>()
    }

    pub(super) fn messages(&self, Notification { key, event }: &Notification) -> Reply {
        let mut messages = Vec::new();
        let (name, event) = (key.key().as_bytes(), &Bytes::from_static(event.as_bytes()));
        let mut push = |kind, parts: &[&Bytes]| {
            let parts = parts.iter().map(|&part| Reply::Bulk(part.clone()));
            messages.push(Reply::Push([Reply::text(kind)].into_iter().chain(parts).collect()));
        };
        for (&database, _) in self.followers.iter().filter(|(_, it)| it.bucket == *key.bucket()) {
            for (family, subject, message) in [("keyspace", name, event), ("keyevent", event, name)]
            {
                let channel = channel(family, database, subject);
                if self.channels.contains(&channel) {
                    push("message", &[&channel, message]);
                }
                for pattern in self.patterns.iter().filter(|it| glob::matches(it, &channel)) {
                    push("pmessage", &[pattern, &channel, message]);
                }
            }
        }
        Reply::Sequence(messages)
    }
}

async fn next_notifications(
    receiver: Option<&mut Receiver<Notification>>,
    batch: usize,
    node: &Guarded,
) -> Result<Received, Failure> {
    let Some(receiver) = receiver else { return std::future::pending().await };
    let Ok(first) = timeout(RIGHTS_EVERY, receiver.recv()).await else {
        return Ok(Received::Notifications(Vec::new()));
    };
    let mut notifications = vec![first.map_err(|_| lagged())?];
    for _ in 0..receiver.len().min(batch) {
        notifications.push(receiver.try_recv().map_err(|_| lagged())?);
    }
    notifications.retain(|notification| node.allows(WATCH, On::Key(&notification.key)));
    Ok(Received::Notifications(notifications))
}

async fn next_messages(
    subscriber: Option<&Subscriber>,
    node: &Guarded,
) -> Result<Received, Failure> {
    let Some(subscriber) = subscriber else { return std::future::pending().await };
    let mut messages = Vec::new();
    for Delivery { pattern, channel, payload } in
        subscriber.next().await.map_err(|Lagged| lagged())?
    {
        let key = channels::key(&channel)?;
        // A pattern may match channels of others. A client that has lost what it subscribed with is closed.
        if pattern.is_some() && !node.allows(&[Permission::Read], On::Key(&key)) {
            node.may_all(&[Permission::Read], On::Some(key.bucket()))?;
            continue;
        }
        node.may_all(&[Permission::Read], On::Key(&key))?;
        let kind = Reply::text(if pattern.is_some() { "pmessage" } else { "message" });
        let parts = pattern.into_iter().chain([channel, payload]).map(Reply::Bulk);
        messages.push(Reply::Push([kind].into_iter().chain(parts).collect()));
    }
    Ok(Received::Messages(Reply::Sequence(messages)))
}

fn lagged() -> Failure {
    tracing::warn!("closing a Redis subscriber that reads too slowly");
    Failure::err("this subscriber reads too slowly and has missed messages: subscribe again")
}
