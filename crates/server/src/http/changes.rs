//! `GET /v1/changes/{bucket}`: the change feed, as NDJSON or as server-sent events.
//!
//! If a feed fails, it sends a problem document and then aborts the connection, as a listing does.

mod members;

use std::io;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderName, HeaderValue};
use serde::Serialize;
use stator_core::feed::{FeedError, FeedEvent, FeedSpec, FeedStart, InvalidPosition, Position};
use stator_core::identity::{ClusterId, NodeId};
use stator_core::object::ObjectKey;
use stator_core::protocol::request::{GetResponse, RequestError};
use stator_db::Error;

use self::members::PendingMembers;
use crate::feed::Feed;
use crate::http::api_state::SharedApi;
use crate::http::kv::current::Current;
use crate::http::path::{self, PREFIX, Target};
use crate::http::problem::{HandlerResult, Intent, Problem, kind};
use crate::http::query::{DbOptions, QueryParams};
use crate::http::{accept, body, json};
use crate::local::LocalNode;
use crate::memory::Workspace;

pub(super) const PARAMS: &[&str] = &[PREFIX, "since", "follow", "members"];

/// The approximate maximum size of a chunk. Lines that are already available are batched up to this size.
const FLUSH_BYTES: usize = 64 * 1024;
/// Disables response buffering in nginx.
const X_ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// One event of a feed.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename_all = "lowercase")]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = ChangeEvent))]
pub(super) enum Line {
    /// The key has these values.
    Put {
        /// The key as it is written after the bucket in a URL, and in a batch.
        key: String,
        #[serde(flatten)]
        #[cfg_attr(feature = "schema", schema(inline))]
        current: Current,
    },
    /// Some members of a set or a map. All of them follow a `put` that is `paged`.
    Members {
        key: String,
        /// The members that exist, as a document of the collection's type in padded standard base64.
        value: String,
        /// The names of members that don't exist any more. Without its last member, the collection doesn't either.
        removed: Vec<String>,
    },
    /// The key was deleted, or has expired.
    Delete { key: String },
    /// A client that has processed all earlier events can continue from here.
    Position {
        /// The value for `since=`.
        position: String,
        /// Whether all changes from before the request were sent, except those that only unreachable members have.
        caught_up: bool,
        /// The members whose changes can't be read now. They follow later.
        #[serde(skip_serializing_if = "Option::is_none")]
        unreachable: Option<Vec<String>>,
    },
}

pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    let mut changes = ChangeStream::from_request(api, &request)?;
    // Fetch the first event before sending the status, so that an expired position gets an ordinary error
    // response.
    let first = changes.next_lines().await?;
    let content_type = if changes.is_sse { "text/event-stream" } else { "application/x-ndjson" };
    let rest = stream::unfold(changes, async |mut changes| Some((changes.next().await?, changes)));
    let mut response = Response::new(Body::from_stream(stream::iter([Ok(first)]).chain(rest)));
    for (name, value) in
        [(CONTENT_TYPE, content_type), (CACHE_CONTROL, "no-store"), (X_ACCEL_BUFFERING, "no")]
    {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    Ok(response)
}

/// A line, and the memory reserved for its values.
type Output = (Option<Line>, Option<Arc<Workspace>>);

struct ChangeStream {
    api: SharedApi,
    feed: Feed,
    cluster: ClusterId,
    watched: FeedSpec,
    is_sse: bool,
    follows: bool,
    /// Whether the client asked for member-level events for all collections.
    by_member: bool,
    /// Collection members to send before the next event.
    pending: Option<PendingMembers>,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Running,
    Complete,
    Failed,
}

impl ChangeStream {
    fn from_request(api: SharedApi, request: &Request) -> Result<Self, Problem> {
        Problem::require_read(request.method())?;
        let target = Target::from_request(request);
        let bucket = target.bucket_after("/v1/changes/")?;
        let params = QueryParams::parse(target.query, PARAMS)?;
        let prefix = path::query_bytes(target.query, PREFIX)?.unwrap_or_default();
        api.backend.authorize_watch(&bucket, &prefix).map_err(|denied| Problem::from(&denied))?;
        api.check_not_replaced(&bucket)?;
        let follows = params.get("follow").map_or(Ok(true), str::parse).map_err(|_| {
            Problem::new(
                kind::QUERY_INVALID,
                "follow= is invalid: use true, or false to end once all changes are sent",
            )
        })?;
        let view = api.backend.view();
        let not_member = || Problem::from_request(RequestError::NotMember, Intent::Read);
        let ring = view.ring_for_feed().ok_or_else(not_member)?;
        let (cluster, watched) = (ring.cluster, FeedSpec { bucket, prefix, may_resume: true });
        // A reconnecting browser reuses the original URL and adds this header, so it takes precedence over
        // `since`.
        let last_event = request.headers().get("last-event-id").and_then(|id| id.to_str().ok());
        let since = match last_event.or(params.get("since")) {
            None | Some("") => FeedStart::Beginning,
            Some("now") => FeedStart::Now,
            Some(text) => FeedStart::Position(parse_position(text, cluster, &watched)?),
        };
        let quality = |kind, subkind| accept::preference(request.headers(), kind, subkind);
        let is_sse = quality("text", "event-stream") > quality("application", "x-ndjson");
        api.admit(|| [(watched.bucket.clone(), 1)].into())?;
        let node = LocalNode::Guarded(Arc::clone(&api.backend));
        let timeout = api.config.request_timeout;
        let (mut feed, by_member) =
            (Feed::new(node, watched.clone(), since, ring, timeout), params.flag("members")?);
        if by_member {
            feed.enable_member_events();
        }
        Ok(Self {
            api,
            feed,
            cluster,
            watched,
            is_sse,
            follows,
            by_member,
            pending: None,
            stage: Stage::Running,
        })
    }

    async fn next(&mut self) -> Option<io::Result<Bytes>> {
        match self.stage {
            Stage::Complete => None,
            Stage::Failed => {
                // Let the error line be flushed before the connection is aborted.
                tokio::task::yield_now().await;
                Some(Err(io::Error::other("the feed could not continue")))
            }
            Stage::Running => Some(Ok(self.next_lines().await.unwrap_or_else(|problem| {
                self.stage = Stage::Failed;
                let mut line = Vec::new();
                self.write(&ErrorEvent::Error(problem.document(Intent::Read)), &mut line);
                line.into()
            }))),
        }
    }

    /// Waits for the next batch of events and encodes them as lines.
    async fn next_lines(&mut self) -> Result<Bytes, Problem> {
        let mut lines = Vec::new();
        while lines.len() < FLUSH_BYTES && self.stage == Stage::Running {
            let (line, _memory) = if let Some(pending) = self.pending.take() {
                self.members_line(pending).await?
            } else {
                let event = if lines.is_empty() {
                    Some(self.next_event().await?)
                } else {
                    self.feed.try_next()
                };
                let Some(event) = event else { break };
                self.event_line(event).await?
            };
            let Some(line) = line else { continue };
            if let Line::Position { position, caught_up, .. } = &line {
                if self.is_sse {
                    lines.extend_from_slice(format!("id: {position}\n").as_bytes());
                }
                if *caught_up && !self.follows {
                    self.stage = Stage::Complete;
                }
            }
            self.write(&line, &mut lines);
        }
        let reservation = self.api.memory.reserve_response(lines.len()).await;
        Ok(reservation.ok_or_else(body::no_memory)?.attach_to(lines.into()))
    }

    async fn next_event(&mut self) -> Result<FeedEvent, Problem> {
        tokio::select! {
        biased;
        () = self.api.console.closed() => {
        let detail = "the node is stopping: continue from your last position on another node";
        Err(Problem::new(kind::NOT_READY, detail))
        }
        event = self.feed.next() => event.map_err(to_problem),
        }
    }

    /// Builds the line for a collection's next page of members.
    async fn members_line(&mut self, pending: PendingMembers) -> Result<Output, Problem> {
        let read = self.api.execute(None, |api| Box::pin(async move { pending.next(&api).await }));
        let (result, workspace) = read.await;
        let line;
        (line, self.pending) = result.map_err(Problem::from_read)?;
        Ok((line, Some(workspace)))
    }

    async fn event_line(&mut self, event: FeedEvent) -> Result<Output, Problem> {
        Ok(match event {
            FeedEvent::Members(key, head, names)
                if let Some(kind) = members::kind_of(&key, &head) =>
            {
                self.pending = Some(PendingMembers::with_names(key, kind, names));
                (None, None)
            }
            FeedEvent::Changed(key, reply) | FeedEvent::Members(key, reply, _) => {
                let (name, by_member) = (key.clone(), self.by_member);
                let read = self.api.execute(None, |api| {
                    Box::pin(async move { read_current(&api, &name, reply, by_member).await })
                });
                let ((current, workspace), display_key) =
                    (read.await, path::encode_key(key.key().as_bytes()));
                let line = match current.map_err(Problem::from_read)? {
                    None => Line::Delete { key: display_key },
                    Some(current) => {
                        self.pending = current.paged.map(|kind| PendingMembers::all(key, kind));
                        Line::Put { key: display_key, current }
                    }
                };
                (Some(line), Some(workspace))
            }
            FeedEvent::Position { position, is_caught_up, unreachable } => {
                let view = self.api.backend.view();
                let name =
                    |node: &NodeId| Some(view.ring.as_ref()?.members.get(node)?.name.clone());
                let names: Vec<String> = unreachable.iter().filter_map(name).collect();
                let line = Line::Position {
                    position: URL_SAFE_NO_PAD.encode(position.encode(self.cluster, &self.watched)),
                    caught_up: is_caught_up,
                    unreachable: Some(names).filter(|names| !names.is_empty()),
                };
                (Some(line), None)
            }
        })
    }

    fn write(&self, line: &impl Serialize, out: &mut Vec<u8>) {
        let (prefix, suffix) = if self.is_sse { ("data: ", "\n\n") } else { ("", "\n") };
        for part in [prefix.as_bytes(), &json::to_vec(line), suffix.as_bytes()] {
            out.extend_from_slice(part);
        }
    }
}

/// A problem document as an event.
#[derive(Serialize)]
#[serde(tag = "event", rename_all = "lowercase")]
enum ErrorEvent {
    Error(crate::http::problem::Document),
}

/// Reads the current values of a changed object.
async fn read_current(
    api: &SharedApi,
    key: &ObjectKey,
    reply: GetResponse,
    by_member: bool,
) -> Result<Option<Current>, Error> {
    let options = DbOptions::default();
    // The position moves on, so a wrong `delete` would outlast the wrong clock.
    api.db(options).check_undisputed(&reply.state)?;
    if !by_member {
        return Current::read(api, key, &reply, options).await;
    }
    let is_empty = api.db(options).is_empty_collection(key, reply.clone()).await?;
    Ok(Current::without_members(key, &reply, is_empty))
}

fn parse_position(text: &str, cluster: ClusterId, watched: &FeedSpec) -> Result<Position, Problem> {
    let bytes = URL_SAFE_NO_PAD.decode(text.trim()).map_err(|_| InvalidPosition);
    bytes.and_then(|bytes| Position::decode(&bytes, cluster, watched)).map_err(|error| {
        let detail = format!(
            "{error}. Without one, the feed begins with all objects, and with `now` after them"
        );
        Problem::new(kind::POSITION_INVALID, detail)
    })
}

fn to_problem(error: FeedError) -> Problem {
    match error {
        FeedError::Expired | FeedError::Dropped | FeedError::OtherRegion => {
            Problem::new(kind::POSITION_EXPIRED, error.to_string())
        }
        FeedError::Unreadable(error @ (RequestError::Denied(_) | RequestError::NotMember)) => {
            Problem::from_request(error, Intent::Read)
        }
        _ => Problem::new(kind::NOT_ENOUGH_REPLICAS, error.to_string()),
    }
}
