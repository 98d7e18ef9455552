//! Follows the changes of a bucket, and continues on another node if one fails.

use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use serde::Deserialize;
use stator_core::feed::HEARTBEAT;
use tokio::time::{Instant, sleep, timeout};

use crate::error::ClientError;
use crate::lines::{Lines, key_bytes, last_problem};
use crate::object::Context;
use crate::outcome::Effect;
use crate::path::encode;
use crate::ring::RingClient;
use crate::route::Route;
use crate::transport::Client;
use crate::whole::{StoredObject, Version};

/// More than the largest object takes in base64.
const LONGEST_LINE: usize = 128 << 20;
/// A node that sends nothing for this long is considered down.
const SILENCE: Duration = HEARTBEAT.saturating_add(Duration::from_secs(5));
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

#[derive(Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
enum Line {
    Put {
        key: String,
        values: Vec<Version>,
        context: Option<Context>,
        etag: Option<String>,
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
        }
    }

    /// The next event; none at the end of a stream that runs [`once`](ChangesQuery::once).
    ///
    /// If a node fails, the stream continues on the other members. After an error that
    /// [is retryable](ClientError::is_retryable), the next call tries them again. A problem with the status 410 says
    /// that the position is too old: discard what you have read, and begin again.
    pub async fn next(&mut self) -> Result<Option<ChangeEvent>, ClientError> {
        while !self.has_ended {
            let error = match self.read().await {
                Ok(event) => return Ok(Some(event)),
                Err(error) => error,
            };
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

    async fn read(&mut self) -> Result<ChangeEvent, ClientError> {
        loop {
            let Some(lines) = &mut self.lines else {
                self.lines =
                    Some(Lines::open(self.route.next().0, self.path(), LONGEST_LINE).await?);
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
            if let ChangeEvent::Position { position, caught_up, .. } = &event {
                self.query.since = Since::Position(position.clone());
                self.has_ended = self.query.once && *caught_up;
            }
            if !matches!(event, ChangeEvent::Position { caught_up: false, .. }) {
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
        format!("/v1/changes/{bucket}?prefix={prefix}&since={since}&follow={}", !once)
    }
}

fn event(node: &Client, line: &[u8]) -> Result<Option<ChangeEvent>, ClientError> {
    let invalid = |error| {
        node.not_understood(&format!("a line of the feed is invalid: {error}"), Effect::Read)
    };
    Ok(match serde_json::from_slice(line).map_err(invalid)? {
        Line::Put { key, values, context, etag } => {
            let values =
                values.into_iter().filter_map(|value| node.stored_value(value).transpose());
            let object = StoredObject { context, etag, values: values.collect::<Result<_, _>>()? };
            Some(ChangeEvent::Put { key: key_bytes(&key), object })
        }
        Line::Delete { key } => Some(ChangeEvent::Delete { key: key_bytes(&key) }),
        Line::Position { position, caught_up, unreachable } => {
            Some(ChangeEvent::Position { position, caught_up, unreachable })
        }
        Line::Error { status } => return Err(Box::new(last_problem(status, line)).into()),
        Line::Unknown => None,
    })
}
