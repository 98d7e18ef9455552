//! Follows the changes of a bucket, and continues on another node if one fails.

use std::fmt::Display;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::Stream;
use serde::Deserialize;
use stator_core::feed::HEARTBEAT_INTERVAL;
use tokio::time::{Instant, sleep, timeout};

use crate::error::ClientError;
use crate::lines::{Lines, MAX_OBJECT_LINE_BYTES, key_bytes, last_problem};
use crate::outcome::Effect;
use crate::path::encode;
use crate::ring::RingClient;
use crate::route::Route;
use crate::transport::{Call, Client};
use crate::types::{Document, Kind, json};
use crate::whole::{Current, StoredObject};

/// A node that sends nothing for this long is considered down.
const SILENCE: Duration = HEARTBEAT_INTERVAL.saturating_add(Duration::from_secs(5));
/// How long nodes are tried in turn before the caller gets the error.
const PATIENCE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);
const LEARN_EVERY: Duration = Duration::from_secs(30);

/// Which changes to read.
#[derive(Clone, Debug, Default)]
pub struct ChangesQuery {
    /// Only keys that begin like this.
    pub prefix: Bytes,
    /// Where to begin.
    pub since: Since,
    /// Whether the stream ends once it has caught up.
    pub once: bool,
}

/// Where a change feed begins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Since {
    /// With all objects that exist.
    #[default]
    Beginning,
    /// With the changes after its first event.
    Now,
    /// At a position of an earlier feed with the same bucket and prefix.
    Position(String),
}

/// One event of a change feed. Events may be repeated; the last one for a key counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeEvent {
    /// A key has these values.
    Put {
        /// Its bytes.
        key: Bytes,
        /// At least one value.
        object: StoredObject,
    },
    /// A key was deleted, or has expired.
    Delete {
        /// Its bytes.
        key: Bytes,
    },
    /// Save this once all earlier events are processed, to continue from it with [`Since::Position`].
    Position {
        /// Opaque text.
        position: String,
        /// Whether all changes from before the stream connected have come, except those of unreachable members.
        caught_up: bool,
        /// The members whose changes can't be read now. They follow later.
        unreachable: Vec<String>,
    },
}

/// One event of a [`MemberStream`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberEvent {
    /// An event as in a [`ChangeStream`].
    Change(ChangeEvent),
    /// A key is now a collection, of which all members follow. Forget those that it had.
    Collection {
        /// Its bytes.
        key: Bytes,
        /// Its type.
        kind: Kind,
        /// Its metadata, with an empty value.
        object: StoredObject,
    },
    /// Some members of a collection.
    Members {
        /// Its bytes.
        key: Bytes,
        /// Members that exist, with their values.
        members: Document,
        /// Members that don't. Without its last member, the collection doesn't exist either.
        removed: Vec<Bytes>,
    },
}

#[derive(Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
enum Line {
    Put {
        key: String,
        #[serde(flatten)]
        current: Current,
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
    /// An event of a later version.
    #[serde(other)]
    Unknown,
}

/// The changes of a bucket.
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
    route: Route,
    bucket: Bytes,
    query: ChangesQuery,
    lines: Option<Lines>,
    /// When the cluster's members were last asked for.
    learned: Option<Instant>,
    has_ended: bool,
    /// When the first failure came that no progress has followed.
    failing_since: Option<Instant>,
    by_member: bool,
    /// A collection that was too large for one event, with the members that have come so far.
    collected: Option<(Bytes, StoredObject, Document)>,
    /// The event that has shown that they are complete.
    held_back: Option<MemberEvent>,
}

/// The changes of a bucket, with the changed members of a set or a map in place of all of it.
#[derive(Debug)]
#[non_exhaustive]
pub struct MemberStream(ChangeStream);

impl MemberStream {
    /// As [`ChangeStream::next`].
    pub async fn next(&mut self) -> Result<Option<MemberEvent>, ClientError> {
        self.0.next_event().await
    }
}

impl Client {
    /// Follows the changes of a bucket. Nothing is sent before the first [`ChangeStream::next`].
    pub fn changes(&self, bucket: &[u8], query: ChangesQuery) -> ChangeStream {
        ChangeStream::new(std::slice::from_ref(self), bucket, query)
    }
}

impl RingClient {
    /// Follows the changes of a bucket, over HTTP. Nothing is sent before the first [`ChangeStream::next`].
    pub fn changes(&self, bucket: &[u8], query: ChangesQuery) -> ChangeStream {
        ChangeStream::new(self.endpoints(), bucket, query)
    }
}

impl ChangeStream {
    fn new(nodes: &[Client], bucket: &[u8], query: ChangesQuery) -> Self {
        let (route, bucket) = (Route::new(nodes), Bytes::copy_from_slice(bucket));
        Self {
            route,
            bucket,
            query,
            lines: None,
            learned: None,
            has_ended: false,
            failing_since: None,
            by_member: false,
            collected: None,
            held_back: None,
        }
    }

    /// Reports the changed members of a set or a map in place of all of it. Not for strong buckets, which store a collection as one value.
    pub fn by_member(self) -> MemberStream {
        MemberStream(Self { by_member: true, ..self })
    }

    /// The next event; none at the end of a stream that runs [`once`](ChangesQuery::once).
    ///
    /// If a node fails, the stream continues on the other members. After an error that
    /// [is retryable](ClientError::is_retryable), the next call tries them again. A problem with the status 410 says
    /// that the position is too old, or that the bucket was dropped: discard what you have read, and begin again.
    pub async fn next(&mut self) -> Result<Option<ChangeEvent>, ClientError> {
        loop {
            let event = if self.held_back.is_some() {
                self.held_back.take()
            } else {
                self.next_event().await?
            };
            match (event, self.collected.take()) {
                (Some(MemberEvent::Members { members, .. }), mut collected) => {
                    if let Some((_, _, all)) = &mut collected {
                        all.extend(members);
                    }
                    self.collected = collected;
                }
                (event, Some((key, mut object, all))) => {
                    self.held_back = event;
                    for value in object
                        .values
                        .iter_mut()
                        .filter(|value| value.content_type.as_deref() == Some(json::MEDIA_TYPE))
                    {
                        value.value = json::write(&all).into();
                    }
                    return Ok(Some(if all.is_empty() {
                        ChangeEvent::Delete { key }
                    } else {
                        ChangeEvent::Put { key, object }
                    }));
                }
                (Some(MemberEvent::Collection { key, kind, object }), None) => {
                    self.collected =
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
            // The next node sends it again.
            self.collected = None;
            let (node, has_others) = self.route.next();
            self.route.leave(&node);
            let may_pass = self.lines.take().is_some() || has_others;
            // A member that is yet to be upgraded does not know the path.
            let is_old = matches!(&error, ClientError::Problem(it) if it.status == 404)
                && self.learned.is_some();
            let has_time = self.failing_since.get_or_insert_with(Instant::now).elapsed() < PATIENCE;
            if !(may_pass && has_time && (error.is_retryable() || is_old)) {
                self.failing_since = None;
                return Err(error);
            }
            sleep(PAUSE).await;
        }
        Ok(None)
    }

    /// The same events as a [`Stream`], which ends after its first error.
    pub fn into_stream(self) -> impl Stream<Item = Result<ChangeEvent, ClientError>> {
        futures_util::stream::try_unfold(self, |mut changes| async {
            Ok(changes.next().await?.map(|event| (event, changes)))
        })
    }

    async fn read(&mut self) -> Result<MemberEvent, ClientError> {
        loop {
            let Some(lines) = &mut self.lines else {
                self.lines = Some(
                    Lines::open(self.route.next().0, Call::get(self.path()), MAX_OBJECT_LINE_BYTES)
                        .await?,
                );
                continue;
            };
            if self.learned.is_none_or(|at| at.elapsed() > LEARN_EVERY) {
                self.route.learn().await;
                self.learned = Some(Instant::now());
            }
            let Some(line) = lines.take() else {
                let received = timeout(SILENCE, lines.receive()).await;
                if received.map_err(|_| lines.client.timed_out(SILENCE, Effect::Read))?? {
                    continue;
                }
                return Err(lines
                    .client
                    .broken(&std::io::Error::other("the feed has ended"), Effect::Read));
            };
            let Some(event) = event(&lines.client, &line)? else { continue };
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

fn event(node: &Client, line: &[u8]) -> Result<Option<MemberEvent>, ClientError> {
    let invalid = |error: &dyn Display| {
        node.not_understood(&format!("a line of the feed is invalid: {error}"), Effect::Read)
    };
    let change = match serde_json::from_slice(line).map_err(|error| invalid(&error))? {
        Line::Put { key, current } => {
            let (key, kind, object) =
                (key_bytes(&key), current.paged(), node.stored_object(current)?);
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
            return Err(Box::new(last_problem(status, line, Effect::Read)).into());
        }
        Line::Unknown => return Ok(None),
    };
    Ok(Some(MemberEvent::Change(change)))
}
