//! Keyspace notifications. All of this node's subscribers to a database share a single change feed reader.

mod expiries;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use stator_core::feed::{FeedError, FeedEvent, FeedSpec, FeedStart};
use stator_core::object::{BucketName, Content, ObjectKey, ObjectState};
use stator_core::protocol::request::GetResponse;
use stator_core::time::WallTime;
use stator_db::outline;
use tokio::runtime::Handle;
use tokio::sync::{broadcast, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::expiries::Expiries;
use crate::backend::Backend;
use crate::clock;
use crate::feed::Feed;
use crate::local::LocalNode;

/// The supported events.
pub(super) const EVENTS: [&str; 4] = ["set", "expire", "del", "expired"];
/// How many notifications a subscriber may lag behind, not counting its socket buffer.
const BACKLOG: usize = 8192;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub(super) struct Notification {
    pub(super) key: ObjectKey,
    pub(super) event: &'static str,
}

pub(super) struct Notifier {
    backend: Arc<dyn Backend>,
    timeout: Duration,
    runtime: Handle,
    sender: broadcast::Sender<Notification>,
    followers: Mutex<BTreeMap<BucketName, Weak<Follower>>>,
}

/// Follows a database's change feed. Dropping the follower stops it.
pub(super) struct Follower {
    pub(super) bucket: BucketName,
    stage: watch::Sender<Stage>,
    _task: JoinSet<()>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// Waiting for the database to exist.
    Waiting,
    Starting,
    Following,
}

impl Stage {
    fn advance_to(&mut self, next: Self) -> bool {
        let advances = *self < next;
        *self = next.max(*self);
        advances
    }
}

/// The state of a [`Follower`]'s task.
struct Database {
    backend: Arc<dyn Backend>,
    timeout: Duration,
    bucket: BucketName,
    sender: broadcast::Sender<Notification>,
    expiries: Mutex<Expiries>,
}

impl Notifier {
    /// Must be called on the API's own runtime.
    pub(super) fn new(backend: Arc<dyn Backend>, timeout: Duration) -> Self {
        let (runtime, sender) = (Handle::current(), broadcast::Sender::new(BACKLOG));
        Self { backend, timeout, runtime, sender, followers: Mutex::default() }
    }

    /// Subscribes to keyspace notifications from all followed databases.
    pub(super) fn subscribe(&self) -> broadcast::Receiver<Notification> {
        self.sender.subscribe()
    }

    /// Returns the database's follower, creating it if necessary. Unless `is_explicit` is set, it waits for
    /// the database to exist before starting, because a pattern may match many unused databases.
    pub(super) fn follow(&self, bucket: BucketName, is_explicit: bool) -> Arc<Follower> {
        let mut followers = self.followers.lock();
        if let Some(follower) = followers.get(&bucket).and_then(Weak::upgrade) {
            if is_explicit {
                follower.stage.send_if_modified(|stage| stage.advance_to(Stage::Starting));
            }
            return follower;
        }
        let database = Database {
            backend: Arc::clone(&self.backend),
            timeout: self.timeout,
            bucket: bucket.clone(),
            sender: self.sender.clone(),
            expiries: Mutex::new(Expiries::unknown_from(clock::now())),
        };
        let exists = self.backend.view().buckets.contains_key(&bucket);
        let stage = watch::Sender::new(if is_explicit || exists {
            Stage::Starting
        } else {
            Stage::Waiting
        });
        let mut task = JoinSet::new();
        task.spawn_on(database.run(stage.clone()), &self.runtime);
        let follower = Arc::new(Follower { bucket: bucket.clone(), stage, _task: task });
        followers.insert(bucket, Arc::downgrade(&follower));
        follower
    }
}

impl Follower {
    /// Waits until the follower is guaranteed to see all subsequent changes.
    pub(super) async fn wait_started(&self) {
        // This can't fail, since `self` holds the sender.
        let _ = self.stage.subscribe().wait_for(|stage| *stage != Stage::Starting).await;
    }
}

impl Database {
    async fn run(self, stage: watch::Sender<Stage>) {
        let mut since = FeedStart::Now;
        while *stage.borrow() == Stage::Waiting
            && !self.backend.view().buckets.contains_key(&self.bucket)
        {
            since = FeedStart::Beginning;
            sleep(POLL_INTERVAL).await;
        }
        let learn = async {
            let _ = stage.subscribe().wait_for(|stage| *stage == Stage::Following).await;
            self.run_expiry_scans().await;
        };
        tokio::join!(self.follow(since, &stage), learn, self.expire());
    }

    async fn follow(&self, mut since: FeedStart, stage: &watch::Sender<Stage>) {
        let watched =
            FeedSpec { bucket: self.bucket.clone(), prefix: Bytes::new(), may_resume: false };
        while let Some(ring) = self.backend.view().local_ring().cloned() {
            let node = LocalNode::Internal(Arc::clone(&self.backend));
            let mut feed = Feed::new(node, watched.clone(), since.clone(), &ring, self.timeout);
            let error = loop {
                let event = feed.next().await;
                stage.send_if_modified(|stage| stage.advance_to(Stage::Following));
                match event {
                    Ok(FeedEvent::Changed(key, reply) | FeedEvent::Members(key, reply, _)) => {
                        let is_emptied = self.is_emptied(&key, &reply).await;
                        self.on_change(&key, &outline(reply.state, is_emptied));
                    }
                    Ok(FeedEvent::Position { position, .. }) => {
                        since = FeedStart::Position(position);
                    }
                    Err(error) => break error,
                }
            };
            match error {
                FeedError::Expired => since = FeedStart::Now,
                FeedError::Dropped => {
                    (since, *self.expiries()) = (FeedStart::Beginning, Expiries::default());
                }
                _ => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether a set or map has lost its last member. Retries while replicas are unavailable.
    async fn is_emptied(&self, key: &ObjectKey, head: &GetResponse) -> bool {
        let node = LocalNode::Internal(Arc::clone(&self.backend));
        while !head.state.entries().is_empty() {
            match node.reader(self.timeout).is_empty_collection(key, head.clone()).await {
                Err(error) if error.is_unavailable() => sleep(POLL_INTERVAL).await,
                is_emptied => return is_emptied == Ok(true),
            }
        }
        false
    }

    fn on_change(&self, key: &ObjectKey, state: &ObjectState) {
        let (expiry, now) = (expiry(state), clock::now());
        let due = self.expiries().set(key, expiry).filter(|at| *at <= now);
        let was_announced = self.expiries().announced.remove(key.key()).is_some();
        let was_due = due.is_some();
        if due.is_some_and(|due| is_written_after(state, due)) {
            self.notify(key, "expired");
        }
        match newest(state) {
            Some(Content::Value(_)) => self.notify(key, "set"),
            // Replicas delete or strip expired keys, so report this change as an expiry.
            _ if was_due => self.notify(key, "expired"),
            Some(Content::Tombstone) if !was_announced => self.notify(key, "del"),
            // The key was stripped or collected, and its event has already been sent.
            _ => {}
        }
        if expiry.is_some() {
            self.notify(key, "expire");
        }
    }

    fn notify(&self, key: &ObjectKey, event: &'static str) {
        // Sending fails only if the last subscriber has just left.
        let _ = self.sender.send(Notification { key: key.clone(), event });
    }
}

/// The newest version's content, or `None` if there is none or it was stripped.
fn newest(state: &ObjectState) -> Option<&Content> {
    let newest = state.siblings().iter().max_by_key(|sibling| (sibling.stamp, sibling.dot));
    newest.filter(|sibling| !sibling.is_stripped()).map(|sibling| &sibling.content)
}

/// Whether the key's value was written at or after `time`, which means that the previous value did expire. A
/// renewal doesn't count as a write.
fn is_written_after(state: &ObjectState, time: WallTime) -> bool {
    matches!(newest(state), Some(Content::Value(_))) && state.newest_stamp().wall() >= time
}

fn expiry(state: &ObjectState) -> Option<WallTime> {
    let Content::Value(value) = newest(state)? else { return None };
    value.metadata.expires_at
}
