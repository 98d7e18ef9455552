//! A bucket's change feed, with failover between nodes.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::Stream;
use serde::Deserialize;
use stator_core::feed::HEARTBEAT_INTERVAL;
use tokio::time::{Instant, sleep, timeout};

use crate::error::ClientError;
use crate::lines::{Lines, MAX_OBJECT_LINE_BYTES, key_bytes, trailing_problem};
use crate::outcome::Effect;
use crate::path::encode;
use crate::ring::RingClient;
use crate::route::{Balancing, Route};
use crate::stored_object::{ObjectFields, StoredObject};
use crate::transport::{Call, Client};
use crate::types::{Document, Kind, json};

/// A node that sends nothing for this long is considered down.
const IDLE_TIMEOUT: Duration = HEARTBEAT_INTERVAL.saturating_add(Duration::from_secs(5));
/// How long to keep trying other nodes before returning the error.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const MEMBER_REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Which changes to read.
#[derive(Clone, Debug, Default)]
pub struct ChangesQuery {
    /// Only include keys with this prefix.
    pub prefix: Bytes,
    /// Where the feed starts.
    pub since: Since,
    /// Whether the stream ends once it has caught up.
    pub once: bool,
}

/// Where a change feed begins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Since {
    /// Start with all existing objects.
    #[default]
    Beginning,
    /// Include only the changes after the feed's first event.
    Now,
    /// Resume at a position from an earlier feed with the same bucket and prefix.
    Position(String),
}

/// A change feed event. Events may be delivered more than once; the last event for a key wins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeEvent {
    /// A key was written.
    Put {
        /// The key.
        key: Bytes,
        /// The current object, which has at least one value.
        object: StoredObject,
    },
    /// A key was deleted, or has expired.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// A checkpoint. Save it after processing all earlier events, and resume from it with
    /// [`Since::Position`].
    Position {
        /// The position, as an opaque string.
        position: String,
        /// Whether all changes made before the stream connected have been delivered, except those of
        /// unreachable members.
        caught_up: bool,
        /// The members that are currently unreachable. Their changes are delivered later.
        unreachable: Vec<String>,
    },
}

/// One event of a [`MemberStream`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberEvent {
    /// A regular [`ChangeStream`] event.
    Change(ChangeEvent),
    /// The key now holds a collection. Discard its previous members: subsequent events list all current ones.
    Collection {
        /// The key.
        key: Bytes,
        /// The collection's type.
        kind: Kind,
        /// The collection's metadata, with an empty value.
        object: StoredObject,
    },
    /// A batch of a collection's members.
    Members {
        /// The key.
        key: Bytes,
        /// Members that exist, with their values.
        members: Document,
        /// Removed members. Removing the last member deletes the collection.
        removed: Vec<Bytes>,
    },
}

#[derive(Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
enum Line {
    Put {
        key: String,
        #[serde(flatten)]
        current: ObjectFields,
    },
    Members {
        key: String,
        value: String,
        removed: Vec<String>,
    },
    Delete {
        key: String,
    },
    Position {
        position: String,
        caught_up: bool,
        #[serde(default)]
        unreachable: Vec<String>,
    },
    Error {
        status: Option<u16>,
    },
    /// An event type from a newer server.
    #[serde(other)]
    Unknown,
}

/// A stream of a bucket's changes.
///
/// ```no_run
/// use stator_client::{ChangeEvent, ChangesQuery, ClientError, RingClient};
///
/// async fn mirror(client: &RingClient) -> Result<(), ClientError> {
///     let mut copy = std::collections::HashMap::new();
///     let mut changes = client.changes(b"carts", ChangesQuery::default());
///     while let Some(event) = changes.next().await? {
///         match event {
///             ChangeEvent::Put { key, object } => drop(copy.insert(key, object.values)),
///             ChangeEvent::Delete { key } => drop(copy.remove(&key)),
///             ChangeEvent::Position { .. } => println!("{} carts", copy.len()),
///         }
///     }
///     Ok(())
/// }
/// ```
#[derive(Debug)]
pub struct ChangeStream {
    /// Its own, since a stream stays with one node.
    route: Arc<Route>,
    bucket: Bytes,
    query: ChangesQuery,
    lines: Option<Lines>,
    /// When the member list was last refreshed.
    refreshed_at: Option<Instant>,
    has_ended: bool,
    /// The time of the first failure since the stream last made progress.
    failing_since: Option<Instant>,
    by_member: bool,
    /// A collection that spans several events, with the members received so far.
    partial: Option<(Bytes, StoredObject, Document)>,
    /// The event that ended `partial`, to be returned by the next call.
    deferred: Option<MemberEvent>,
}

/// A change stream that reports only the changed members of a set or map, instead of the whole collection.
#[derive(Debug)]
#[non_exhaustive]
pub struct MemberStream(ChangeStream);

impl MemberStream {
    /// Like [`ChangeStream::next`].
    pub async fn next(&mut self) -> Result<Option<MemberEvent>, ClientError> {
        self.0.next_event().await
    }
}

impl Client {
    /// Follows a bucket's changes. No request is sent until the first call to [`ChangeStream::next`].
    pub fn changes(&self, bucket: &[u8], query: ChangesQuery) -> ChangeStream {
        ChangeStream::new(std::slice::from_ref(self), bucket, query)
    }
}

impl RingClient {
    /// Follows a bucket's changes over HTTP. No request is sent until the first call to
    /// [`ChangeStream::next`].
    pub fn changes(&self, bucket: &[u8], query: ChangesQuery) -> ChangeStream {
        let first = self.route().next_node();
        let others = self.endpoints().iter().filter(|node| node.endpoint() != first.endpoint());
        let nodes: Vec<Client> = [&first].into_iter().chain(others).cloned().collect();
        ChangeStream::new(&nodes, bucket, query)
    }
}

impl ChangeStream {
    fn new(nodes: &[Client], bucket: &[u8], query: ChangesQuery) -> Self {
        let (route, bucket) =
            (Route::new(nodes, Balancing::Pinned), Bytes::copy_from_slice(bucket));
        Self {
            route,
            bucket,
            query,
            lines: None,
            refreshed_at: None,
            has_ended: false,
            failing_since: None,
            by_member: false,
            partial: None,
            deferred: None,
        }
    }

    /// Reports only the changed members of a set or map. This doesn't apply to strong buckets, which store a
    /// collection as one value.
    pub fn by_member(self) -> MemberStream {
        MemberStream(Self { by_member: true, ..self })
    }

    /// Returns the next event, or `None` at the end of a stream that runs [`once`](ChangesQuery::once).
    ///
    /// If a node fails, the stream continues on another member. After a
    /// [retryable](ClientError::is_retryable) error, the next call tries the members again. Status 410 means
    /// that the position is too old or the bucket was dropped: discard your copy and start over.
    pub async fn next(&mut self) -> Result<Option<ChangeEvent>, ClientError> {
        loop {
            let event = if self.deferred.is_some() {
                self.deferred.take()
            } else {
                self.next_event().await?
            };
            match (event, self.partial.take()) {
                (Some(MemberEvent::Members { members, .. }), mut partial) => {
                    if let Some((_, _, collection)) = &mut partial {
                        collection.extend(members);
                    }
                    self.partial = partial;
                }
                (event, Some((key, mut object, collection))) => {
                    self.deferred = event;
                    for value in object
                        .values
                        .iter_mut()
                        .filter(|value| value.content_type.as_deref() == Some(json::MEDIA_TYPE))
                    {
                        value.value = json::write(&collection).into();
                    }
                    return Ok(Some(if collection.is_empty() {
                        ChangeEvent::Delete { key }
                    } else {
                        ChangeEvent::Put { key, object }
                    }));
                }
                (Some(MemberEvent::Collection { key, kind, object }), None) => {
                    self.partial =
                        kind.container().map(|container| (key, object, Document::empty(container)));
                }
                (Some(MemberEvent::Change(event)), None) => return Ok(Some(event)),
                (None, None) => return Ok(None),
            }
        }
    }

    async fn next_event(&mut self) -> Result<Option<MemberEvent>, ClientError> {
        while !self.has_ended {
            let error = match self.read().await {
                Ok(event) => return Ok(Some(event)),
                Err(error) => error,
            };
            // The next node resends the whole collection.
            self.partial = None;
            let (node, has_others) = self.route.current();
            self.route.demote(&node);
            let can_retry = self.lines.take().is_some() || has_others;
            // A member that hasn't been upgraded yet doesn't serve this path.
            let is_old_version = matches!(&error, ClientError::Problem(problem) if problem.status == 404)
                && self.refreshed_at.is_some();
            let has_time =
                self.failing_since.get_or_insert_with(Instant::now).elapsed() < FAILOVER_TIMEOUT;
            if !(can_retry && has_time && (error.is_retryable() || is_old_version)) {
                self.failing_since = None;
                return Err(error);
            }
            sleep(RETRY_DELAY).await;
        }
        Ok(None)
    }

    /// Converts this into a [`Stream`] that ends after its first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<ChangeEvent, ClientError>> {
        futures_util::stream::try_unfold(self, |mut changes| async {
            Ok(changes.next().await?.map(|event| (event, changes)))
        })
    }

    async fn read(&mut self) -> Result<MemberEvent, ClientError> {
        loop {
            let Some(lines) = &mut self.lines else {
                self.lines = Some(
                    Lines::open(
                        self.route.current().0,
                        Call::get(self.path()),
                        MAX_OBJECT_LINE_BYTES,
                    )
                    .await?,
                );
                continue;
            };
            if self.refreshed_at.is_none_or(|at| at.elapsed() > MEMBER_REFRESH_INTERVAL) {
                self.route.refresh().await;
                self.refreshed_at = Some(Instant::now());
            }
            let Some(line) = lines.take() else {
                let received = timeout(IDLE_TIMEOUT, lines.receive()).await;
                if received
                    .map_err(|_| lines.client.timeout_error(IDLE_TIMEOUT, Effect::Read))??
                {
                    continue;
                }
                return Err(lines
                    .client
                    .connection_error(&std::io::Error::other("the feed has ended"), Effect::Read));
            };
            let Some(event) = parse_event(&lines.client, &line)? else { continue };
            if let MemberEvent::Change(ChangeEvent::Position { position, caught_up, .. }) = &event {
                self.query.since = Since::Position(position.clone());
                self.has_ended = self.query.once && *caught_up;
            }
            if !matches!(event, MemberEvent::Change(ChangeEvent::Position { caught_up: false, .. }))
            {
                self.failing_since = None;
            }
            return Ok(event);
        }
    }

    fn path(&self) -> String {
        let ChangesQuery { prefix, since, once } = &self.query;
        let since = match since {
            Since::Beginning => "",
            Since::Now => "now",
            Since::Position(position) => position,
        };
        let (bucket, prefix, since) =
            (encode(&self.bucket), encode(prefix), encode(since.as_bytes()));
        let members = if self.by_member { "&members=true" } else { "" };
        format!("/v1/changes/{bucket}?prefix={prefix}&since={since}&follow={}{members}", !once)
    }
}

fn parse_event(node: &Client, line: &[u8]) -> Result<Option<MemberEvent>, ClientError> {
    let invalid = |error: &dyn Display| {
        node.protocol_error(&format!("a line of the feed is invalid: {error}"), Effect::Read)
    };
    let change = match serde_json::from_slice(line).map_err(|error| invalid(&error))? {
        Line::Put { key, current: fields } => {
            let (key, kind, object) =
                (key_bytes(&key), fields.paged(), node.stored_object(fields)?);
            if let Some(kind) = kind {
                return Ok(Some(MemberEvent::Collection { key, kind, object }));
            }
            ChangeEvent::Put { key, object }
        }
        Line::Members { key, value, removed } => {
            let value = STANDARD.decode(value).map_err(|error| invalid(&error))?;
            let members = json::read(&value).map_err(|error| invalid(&error))?;
            let removed =
                removed.iter().map(|name| json::bytes(name).map_err(|error| invalid(&error)));
            return Ok(Some(MemberEvent::Members {
                key: key_bytes(&key),
                members,
                removed: removed.collect::<Result<_, _>>()?,
            }));
        }
        Line::Delete { key } => ChangeEvent::Delete { key: key_bytes(&key) },
        Line::Position { position, caught_up, unreachable } => {
            ChangeEvent::Position { position, caught_up, unreachable }
        }
        Line::Error { status } => {
            return Err(Box::new(trailing_problem(status, line, Effect::Read)).into());
        }
        Line::Unknown => return Ok(None),
    };
    Ok(Some(MemberEvent::Change(change)))
}
