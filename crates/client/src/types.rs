//! Handles to typed objects: counters, sets, maps and other values that merge automatically.
//!
//! ```no_run
//! use stator_client::types::Update;
//! use stator_client::{RingClient, RingOptions};
//!
//! # async fn work() -> Result<(), Box<dyn std::error::Error>> {
//! let client = RingClient::new(RingOptions::new("http://127.0.0.1:7411".parse()?));
//!
//! let likes = client.counter("likes", "post-7").add(1).await?;
//! client.set("followers", "bob").insert(["alice", "carol"]).await?;
//!
//! let profile = client.map("profiles", "bob");
//! profile.set("city", "Oslo").await?;
//! profile.update("best score", Update::Max(likes)).await?;
//! # Ok(())
//! # }
//! ```

pub use stator_db::json;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Response, StatusCode};
use stator_core::time::WallTime;
use stator_core::types::{RETRY_WINDOW, parse_score};
use uuid::Uuid;

use crate::Expiry;
use crate::error::ClientError;
use crate::human;
use crate::members::{order, page_query, with_scores};
use crate::outcome::Effect;
use crate::path::{Query, direct_path};
use crate::ring::RingClient;
use crate::route::{DEFAULT_TIMEOUT, RetryPolicy, Route};
use crate::stored_object::Yield;
use crate::transport::{Call, Client, SERVER_TIMEOUT, problem};

pub use stator_core::object::{Amount, Sketch};
pub use stator_core::types::{Document, Kind, Tally, TypeError, Update};

pub use crate::members::{MemberPage, MemberRank, ScorePage, ScoreQuery};

/// A typed object of any kind. [`Counter`], [`Set`], [`SortedSet`] and [`Map`] are more convenient wrappers.
#[derive(Clone, Debug)]
pub struct TypedObject {
    path: String,
    route: Arc<Route>,
    timeout: Duration,
    yielding: Option<Yield>,
}

/// A counter that clients can increment concurrently through any node.
#[derive(Clone, Debug)]
pub struct Counter(pub TypedObject);

/// Increments a counter with exactly-once semantics. The counter keeps an entry per writer until that writer
/// has been idle for several minutes, so reuse one writer for many increments.
#[derive(Debug)]
pub struct CounterWriter {
    object: TypedObject,
    /// The last increment, if it was acknowledged.
    last: Option<Tally>,
}

/// A set of byte strings. An insertion wins over a concurrent removal.
#[derive(Clone, Debug)]
pub struct Set(pub TypedObject);

/// Members in the order of their scores. All increments of a score count.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SortedSet(pub TypedObject);

/// A map of named fields, each of which merges according to its own type.
#[derive(Clone, Debug)]
pub struct Map(pub TypedObject);

impl RingClient {
    /// Returns a handle to a typed object, without sending anything.
    pub fn typed(&self, bucket: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> TypedObject {
        TypedObject {
            path: direct_path(bucket.as_ref(), key.as_ref()),
            route: Arc::clone(self.route()),
            timeout: DEFAULT_TIMEOUT,
            yielding: None,
        }
    }

    /// Returns a handle to a counter.
    pub fn counter(&self, bucket: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Counter {
        Counter(self.typed(bucket, key))
    }

    /// Returns a handle to a set.
    pub fn set(&self, bucket: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Set {
        Set(self.typed(bucket, key))
    }

    /// Returns a handle to a sorted set.
    pub fn sorted_set(&self, bucket: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> SortedSet {
        SortedSet(self.typed(bucket, key))
    }

    /// Returns a handle to a map.
    pub fn map(&self, bucket: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Map {
        Map(self.typed(bucket, key))
    }
}

impl TypedObject {
    /// Sets how long a request is retried on other nodes. The default is ten seconds. An attempt that can be retried gets
    /// about a quarter of it, so raise it to read or update many thousands of members at once.
    #[must_use]
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Makes updates keep the fields that exist, and renewals an expiry that was set during the last period. Exclusive ones fail instead
    /// if that period has changed what they write. Older nodes ignore it.
    #[must_use]
    pub const fn yielding(mut self, yielding: Yield) -> Self {
        self.yielding = Some(yielding);
        self
    }

    /// Reads the whole value, or `None` if the object doesn't exist.
    pub async fn get(&self) -> Result<Option<Document>, ClientError> {
        self.read(Query::default()).await
    }

    /// Reads one map field or set member. A set member is returned as a flag.
    pub async fn member(&self, name: impl AsRef<[u8]>) -> Result<Option<Document>, ClientError> {
        let name = json::text(name.as_ref());
        self.read(Query::default().with_bytes("member", Some(name.as_bytes()))).await
    }

    /// Reads a page of roughly `limit` set or map members, in no particular order. `after` is the previous
    /// page's cursor. Returns `None` if the object doesn't exist.
    pub async fn page(
        &self,
        after: Option<String>,
        limit: u32,
    ) -> Result<Option<MemberPage>, ClientError> {
        let response = self.send_get(page_query(after, limit)).await?;
        response.map(|response| self.node().member_page(&response)).transpose()
    }

    /// Reads the members of a sorted set within a score range. The cost is independent of the set's size.
    pub async fn by_score(&self, range: &ScoreQuery) -> Result<ScorePage, ClientError> {
        let response = self.send_get(range.query()).await?;
        response.map_or(Ok(ScorePage::default()), |response| self.node().score_page(&response))
    }

    /// Applies an update and returns the resulting value as seen by the node. For a set or map, that includes
    /// only the updated members. If the response is lost, the update is retried on another node, unless it
    /// contains an increment that could be counted twice, or the key is strong and so changes atomically.
    pub async fn update(&self, update: &Update) -> Result<Option<Document>, ClientError> {
        self.update_or_create(update, Expiry::OfBucket).await
    }

    /// Like [`Self::update`]. If the update creates the object, that gets this expiry.
    pub async fn update_or_create(
        &self,
        update: &Update,
        expiry: Expiry,
    ) -> Result<Option<Document>, ClientError> {
        let retry = match update {
            Update::Tally(_) => RetryPolicy::Always,
            _ if has_increment(update) || self.is_strong() => RetryPolicy::IfRefused,
            _ => RetryPolicy::WithDeadline,
        };
        self.send_update(update, expiry, retry).await
    }

    /// Like [`Self::update`], but fails if the response is lost. A retry could undo another client's delete.
    pub async fn update_once(&self, update: &Update) -> Result<Option<Document>, ClientError> {
        self.send_update(update, Expiry::OfBucket, RetryPolicy::IfRefused).await
    }

    async fn send_update(
        &self,
        update: &Update,
        expiry: Expiry,
        retry: RetryPolicy,
    ) -> Result<Option<Document>, ClientError> {
        let mut call =
            Call::write(Method::POST, self.path.clone(), json::write_update(update).into());
        call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        call.headers.extend(expiry.headers());
        let response = self.send(call, retry).await?;
        if !response.status().is_success() {
            return Err(problem(&response, Effect::Write));
        }
        (response.body() != "null")
            .then(|| self.parse_document(response.body(), Effect::Write))
            .transpose()
    }

    /// Sets the object's expiry, or clears it with `None`. Returns whether the object exists.
    pub async fn expire(&self, at: Option<SystemTime>) -> Result<bool, ClientError> {
        self.expire_with(Query::default(), at).await
    }

    pub(crate) async fn expire_with(
        &self,
        query: Query,
        at: Option<SystemTime>,
    ) -> Result<bool, ClientError> {
        let at = at.map_or("never".to_owned(), human::rfc3339);
        let path = query.with("renew", Some(at)).append_to(&self.path);
        let call = Call::write(Method::POST, path, Bytes::new());
        let error = match self.send(call, RetryPolicy::WithDeadline).await {
            Ok(response) if response.status().is_success() => return Ok(true),
            Ok(response) => problem(&response, Effect::Write),
            Err(error) => error,
        };
        match error {
            ClientError::Problem(problem) if problem.status == 404 => Ok(false),
            // That is how a strong key reports that it is missing.
            ClientError::Problem(problem) if problem.status == 412 && self.is_strong() => Ok(false),
            error => Err(error),
        }
    }

    /// Deletes the object.
    pub async fn delete(&self) -> Result<(), ClientError> {
        let call = Call::write(Method::DELETE, self.path.clone(), Bytes::new());
        let response = self.send(call, RetryPolicy::IfRefused).await?;
        if response.status().is_success() { Ok(()) } else { Err(problem(&response, Effect::Write)) }
    }

    async fn send(&self, call: Call, retry: RetryPolicy) -> Result<Response<Bytes>, ClientError> {
        // A node applies its timeout to each batch of members, so a large collection can take much longer.
        let mut call = call.with_timeout(SERVER_TIMEOUT.max(self.timeout / 5));
        call.headers.extend(self.yielding.map(Yield::headers).unwrap_or_default());
        self.route.send(call, retry, self.timeout).await
    }

    /// Sends a get. Returns `None` if the object doesn't exist.
    async fn send_get(&self, query: Query) -> Result<Option<Response<Bytes>>, ClientError> {
        let call = Call::get(query.append_to(&self.path));
        let response = self.send(call, RetryPolicy::Always).await?;
        match response.status() {
            StatusCode::NOT_FOUND => Ok(None),
            status if status.is_client_error() || status.is_server_error() => {
                Err(problem(&response, Effect::Read))
            }
            _ => Ok(Some(response)),
        }
    }

    async fn read(&self, query: Query) -> Result<Option<Document>, ClientError> {
        let Some(response) = self.send_get(query).await? else { return Ok(None) };
        let is_typed =
            response.headers().get(CONTENT_TYPE).is_some_and(|value| value == json::MEDIA_TYPE);
        match (response.status(), Amount::parse(response.body())) {
            (StatusCode::OK, Some(number)) => Ok(Some(Document::Counter(number))),
            (StatusCode::OK, _) if is_typed => {
                self.parse_document(response.body(), Effect::Read).map(Some)
            }
            _ => Err(self.node().protocol_error("the object has a plain value", Effect::Read)),
        }
    }

    fn is_strong(&self) -> bool {
        self.path.starts_with("/v1/kv/strong.")
    }

    fn node(&self) -> Client {
        self.route.current().0
    }

    fn parse_document(&self, body: &[u8], effect: Effect) -> Result<Document, ClientError> {
        json::read(body).map_err(|error| self.node().protocol_error(&error.to_string(), effect))
    }

    fn wrong_type(&self, actual: &Document, expected: Kind, effect: Effect) -> ClientError {
        let error = TypeError::WrongType { found: Some(actual.kind()), asked: expected };
        self.node().protocol_error(&error.to_string(), effect)
    }

    fn counter_value(
        &self,
        document: Option<Document>,
        effect: Effect,
    ) -> Result<i64, ClientError> {
        match document {
            None => Ok(0),
            Some(Document::Counter(amount)) => amount.whole().ok_or_else(|| {
                self.node().protocol_error("the counter is not a 64-bit integer", effect)
            }),
            Some(other) => Err(self.wrong_type(&other, Kind::Counter, effect)),
        }
    }
}

/// Whether the update contains an increment, which makes it non-idempotent.
fn has_increment(update: &Update) -> bool {
    match update {
        Update::Add { .. } => true,
        Update::Fields(fields) | Update::Scores(fields) => {
            fields.values().flatten().any(has_increment)
        }
        _ => false,
    }
}

impl Counter {
    /// Reads the total, or 0 if the counter doesn't exist.
    pub async fn get(&self) -> Result<i64, ClientError> {
        self.0.counter_value(self.0.get().await?, Effect::Read)
    }

    /// Adds `delta` at most once, and returns the node's view of the total.
    pub async fn add(&self, delta: i64) -> Result<i64, ClientError> {
        self.0.counter_value(self.0.update(&Update::add(delta.into())).await?, Effect::Write)
    }

    /// Creates an exactly-once writer. In strong buckets, use [`crate::StrongBucket::add`] instead, which
    /// already counts exactly once.
    pub fn writer(&self) -> CounterWriter {
        CounterWriter { object: self.0.clone(), last: None }
    }
}

impl CounterWriter {
    /// Adds `delta` and returns the node's view of the total. If a node fails, retries on others for ten
    /// seconds. While the counter has no room for another id, this is [`Counter::add`].
    pub async fn add(&mut self, delta: i64) -> Result<i64, ClientError> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now = WallTime::default().after(now);
        // After an error this writer's total is unknown, so start over with a new id.
        let can_continue = |last: &Tally| {
            last.since.after(RETRY_WINDOW / 2) > now
                && (last.total + delta.into()).whole().is_some()
        };
        let tally = match self.last.take().filter(can_continue) {
            Some(last) => {
                Tally { sequence: last.sequence + 1, total: last.total + delta.into(), ..last }
            }
            None => Tally { writer: new_id(), sequence: 1, total: delta.into(), since: now },
        };
        let total = match self.object.update(&Update::Tally(tally)).await {
            // Each cancelled or failed increment has used up an id.
            Err(ClientError::Problem(problem)) if problem.is_full() => {
                self.object.update(&Update::add(delta.into())).await?
            }
            result => result.inspect(|_| self.last = Some(Tally { since: now, ..tally }))?,
        };
        self.object.counter_value(total, Effect::Write)
    }
}

fn new_id() -> u64 {
    xxhash_rust::xxh3::xxh3_64(Uuid::now_v7().as_bytes())
}

impl Set {
    /// Reads all members.
    pub async fn members(&self) -> Result<BTreeSet<Bytes>, ClientError> {
        match self.0.get().await? {
            None => Ok(BTreeSet::new()),
            Some(Document::Set(members)) => Ok(members),
            Some(other) => Err(self.0.wrong_type(&other, Kind::Set, Effect::Read)),
        }
    }

    /// Whether the set contains `member`.
    pub async fn contains(&self, member: impl AsRef<[u8]>) -> Result<bool, ClientError> {
        Ok(self.0.member(member).await?.is_some())
    }

    /// Inserts members.
    pub async fn insert(
        &self,
        members: impl IntoIterator<Item: Into<Bytes>>,
    ) -> Result<(), ClientError> {
        self.0
            .update(&Update::Members(
                members.into_iter().map(|member| (member.into(), true)).collect(),
            ))
            .await
            .map(drop)
    }

    /// Removes members.
    pub async fn remove(
        &self,
        members: impl IntoIterator<Item: Into<Bytes>>,
    ) -> Result<(), ClientError> {
        self.0
            .update(&Update::Members(
                members.into_iter().map(|member| (member.into(), false)).collect(),
            ))
            .await
            .map(drop)
    }
}

impl SortedSet {
    /// Sets a member's score.
    pub async fn set(&self, member: impl Into<Bytes>, score: f64) -> Result<(), ClientError> {
        let update = Update::Set(Document::Register(score.to_string().into()));
        self.0.update(&Update::Scores([(member.into(), Some(update))].into())).await.map(drop)
    }

    /// Adds `delta` to a member's score at most once, and returns the node's view of the score.
    pub async fn add(
        &self,
        member: impl Into<Bytes>,
        delta: impl Into<Amount>,
    ) -> Result<f64, ClientError> {
        let update = Update::Scores([(member.into(), Some(Update::add(delta.into())))].into());
        let Some(Document::Sorted(members)) = self.0.update(&update).await? else { return Ok(0.0) };
        Ok(members.values().find_map(|text| parse_score(text)).unwrap_or_default())
    }

    /// Removes members.
    pub async fn remove(
        &self,
        members: impl IntoIterator<Item: Into<Bytes>>,
    ) -> Result<(), ClientError> {
        let removals = members.into_iter().map(|member| (member.into(), None)).collect();
        self.0.update(&Update::Scores(removals)).await.map(drop)
    }

    /// Reads a page of members.
    pub async fn by_score(&self, range: &ScoreQuery) -> Result<ScorePage, ClientError> {
        self.0.by_score(range).await
    }

    /// Counts the members whose scores are in a range, such as `5.0..` or `..`.
    pub async fn count(&self, scores: impl RangeBounds<f64>) -> Result<u64, ClientError> {
        let query = with_scores(Query::default().with("count", Some("true".to_owned())), scores);
        let Some(response) = self.0.send_get(query).await? else { return Ok(0) };
        serde_json::from_slice(response.body())
            .map_err(|_| self.0.node().protocol_error("it is not a count", Effect::Read))
    }

    /// Returns a member's rank, where the lowest score has rank 0.
    pub async fn rank(&self, member: impl AsRef<[u8]>) -> Result<Option<MemberRank>, ClientError> {
        self.rank_in_order(member.as_ref(), false).await
    }

    /// Returns a member's rank, where the highest score has rank 0.
    pub async fn rank_from_top(
        &self,
        member: impl AsRef<[u8]>,
    ) -> Result<Option<MemberRank>, ClientError> {
        self.rank_in_order(member.as_ref(), true).await
    }

    async fn rank_in_order(
        &self,
        member: &[u8],
        is_descending: bool,
    ) -> Result<Option<MemberRank>, ClientError> {
        let query = Query::default().with_bytes("rank", Some(json::text(member).as_bytes()));
        let response = self.0.send_get(query.with("order", Some(order(is_descending)))).await?;
        response.map(|response| self.0.node().member_rank(&response)).transpose()
    }
}

impl Map {
    /// Reads all fields.
    pub async fn fields(&self) -> Result<BTreeMap<Bytes, Document>, ClientError> {
        match self.0.get().await? {
            None => Ok(BTreeMap::new()),
            Some(Document::Map(fields)) => Ok(fields),
            Some(other) => Err(self.0.wrong_type(&other, Kind::Map, Effect::Read)),
        }
    }

    /// Reads one field.
    pub async fn get(&self, field: impl AsRef<[u8]>) -> Result<Option<Document>, ClientError> {
        self.0.member(field).await
    }

    /// Sets a field to a last-write-wins value.
    pub async fn set(
        &self,
        field: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<(), ClientError> {
        self.update(field, Update::Set(Document::Register(value.into()))).await.map(drop)
    }

    /// Updates a field, and returns its new value as seen by the node.
    pub async fn update(
        &self,
        field: impl Into<Bytes>,
        update: Update,
    ) -> Result<Option<Document>, ClientError> {
        let updated = self.0.update(&Update::Fields([(field.into(), Some(update))].into())).await?;
        Ok(if let Some(Document::Map(fields)) = updated {
            fields.into_values().next()
        } else {
            None
        })
    }

    /// Removes a field.
    pub async fn remove(&self, field: impl Into<Bytes>) -> Result<(), ClientError> {
        self.0.update(&Update::Fields([(field.into(), None)].into())).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::route::Balancing;

    #[tokio::test]
    async fn longer_timeout_outlasts_slow_update() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound").to_string();
        let route =
            Route::new(&[Client::new(address.parse().expect("an endpoint"))], Balancing::Pinned);
        let object = TypedObject {
            path: "/".into(),
            route,
            timeout: Duration::from_mins(10),
            yielding: None,
        };
        let node = async {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            // An attempt with the default timeout ends after five seconds.
            tokio::time::sleep(Duration::from_millis(5_500)).await;
            let response = b"HTTP/1.1 200 OK\r\nStator-Ring: 1\r\nContent-Length: 4\r\n\r\nnull";
            stream.write_all(response).await.expect("the client waits");
            stream
        };
        let increment = Update::add(1.into());
        let (result, _stream) = tokio::join!(object.update(&increment), node);
        assert_eq!(result.expect("a response"), None);
    }
}
