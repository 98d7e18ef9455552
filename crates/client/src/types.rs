//! Handles of typed objects: counters, sets, maps and other values that merge themselves.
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
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Response, StatusCode};
pub use stator_core::object::{Amount, Sketch};
use stator_core::time::WallTime;
use stator_core::types::RETRY_WINDOW;
pub use stator_core::types::{Document, Kind, Tally, TypeError, Update};
use uuid::Uuid;

use crate::error::ClientError;
use crate::human;
use crate::members::page_query;
pub use crate::members::{MemberPage, ScorePage, ScoreQuery};
use crate::outcome::Effect;
use crate::path::{Query, direct_path, encode};
use crate::ring::RingClient;
use crate::route::{Repeat, Route};
use crate::transport::{Call, Client, problem};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// An object of any type. [`Counter`], [`Set`] and [`Map`] are more convenient for theirs.
#[derive(Clone, Debug)]
pub struct TypedObject {
    path: String,
    route: Arc<Route>,
    timeout: Duration,
}

/// A number to which clients on any nodes add at the same time.
#[derive(Clone, Debug)]
pub struct Counter(pub TypedObject);

/// Adds to a counter so that each increment counts exactly once. The counter keeps an entry for each writer until it has
/// been idle for some minutes, so keep a writer for many increments.
#[derive(Debug)]
pub struct CounterWriter {
    object: TypedObject,
    /// The last increment, if it was acknowledged.
    last: Option<Tally>,
}

/// A set of byte strings. An insertion wins over a removal at the same time.
#[derive(Clone, Debug)]
pub struct Set(pub TypedObject);

/// Fields with names, each of which merges by its own type.
#[derive(Clone, Debug)]
pub struct Map(pub TypedObject);

impl RingClient {
    /// A typed object. Nothing is sent yet.
    pub fn typed(&self, bucket: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> TypedObject {
        let route = Arc::new(Route::new(self.endpoints()));
        TypedObject {
            path: direct_path(bucket.as_ref(), key.as_ref()),
            route,
            timeout: DEFAULT_TIMEOUT,
        }
    }

    /// A counter.
    pub fn counter(&self, bucket: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Counter {
        Counter(self.typed(bucket, key))
    }

    /// A set.
    pub fn set(&self, bucket: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Set {
        Set(self.typed(bucket, key))
    }

    /// A map.
    pub fn map(&self, bucket: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Map {
        Map(self.typed(bucket, key))
    }
}

impl TypedObject {
    /// Sets how long a request is repeated on other nodes; ten seconds by default.
    #[must_use]
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// The whole value; none if there is no such object.
    pub async fn get(&self) -> Result<Option<Document>, ClientError> {
        self.read(Query::default()).await
    }

    /// One field of a map, or a flag for a member of a set.
    pub async fn member(&self, name: impl AsRef<[u8]>) -> Result<Option<Document>, ClientError> {
        let name = encode(json::text(name.as_ref()).as_bytes());
        self.read(Query::default().with("member", Some(name))).await
    }

    /// About `limit` members of a set or a map, in no particular order; none if there is no such object. `after` is the
    /// cursor from the previous page.
    pub async fn page(
        &self,
        after: Option<String>,
        limit: u32,
    ) -> Result<Option<MemberPage>, ClientError> {
        let answer = self.send_get(page_query(after, limit)).await?;
        answer.map(|answer| self.node().member_page(&answer)).transpose()
    }

    /// The members of a sorted set in a range of scores. It costs the same however large the set is.
    pub async fn by_score(&self, range: &ScoreQuery) -> Result<ScorePage, ClientError> {
        let answer = self.send_get(range.query()).await?;
        answer.map_or(Ok(ScorePage::default()), |answer| self.node().score_page(&answer))
    }

    /// Updates the value, and returns it as the node knows it: of a set or a map, only the members that the update
    /// names. An update whose answer is lost is sent to another node, unless it would then count twice.
    pub async fn update(&self, update: &Update) -> Result<Option<Document>, ClientError> {
        let mut call =
            Call::write(Method::POST, self.path.clone(), json::write_update(update).into());
        call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let repeat = if adds(update) { Repeat::IfRefused } else { Repeat::Always };
        let answer = self.route.send(call, repeat, self.timeout).await?;
        if !answer.status().is_success() {
            return Err(problem(&answer, Effect::Write));
        }
        (answer.body() != "null").then(|| self.document(answer.body(), Effect::Write)).transpose()
    }

    /// Sets when the object expires; none stands for never. Returns whether there is such an object.
    pub async fn expire(&self, at: Option<SystemTime>) -> Result<bool, ClientError> {
        let at = at.map_or("never".to_owned(), human::rfc3339);
        let path = Query::default().with("renew", Some(at)).after(&self.path);
        let call = Call::write(Method::POST, path, Bytes::new());
        let error = match self.route.send(call, Repeat::Always, self.timeout).await {
            Ok(answer) if answer.status().is_success() => return Ok(true),
            Ok(answer) => problem(&answer, Effect::Write),
            Err(error) => error,
        };
        match error {
            ClientError::Problem(problem) if matches!(problem.status, 404 | 412) => Ok(false),
            error => Err(error),
        }
    }

    /// Deletes the object.
    pub async fn delete(&self) -> Result<(), ClientError> {
        let call = Call::write(Method::DELETE, self.path.clone(), Bytes::new());
        let answer = self.route.send(call, Repeat::IfRefused, self.timeout).await?;
        if answer.status().is_success() { Ok(()) } else { Err(problem(&answer, Effect::Write)) }
    }

    /// A successful response; none if there is no such object.
    async fn send_get(&self, query: Query) -> Result<Option<Response<Bytes>>, ClientError> {
        let call = Call::get(query.after(&self.path));
        let answer = self.route.send(call, Repeat::Always, self.timeout).await?;
        match answer.status() {
            StatusCode::NOT_FOUND => Ok(None),
            status if status.is_client_error() || status.is_server_error() => {
                Err(problem(&answer, Effect::Read))
            }
            _ => Ok(Some(answer)),
        }
    }

    async fn read(&self, query: Query) -> Result<Option<Document>, ClientError> {
        let Some(answer) = self.send_get(query).await? else { return Ok(None) };
        let is_typed = answer.headers().get(CONTENT_TYPE).is_some_and(|it| it == json::MEDIA_TYPE);
        match (answer.status(), Amount::parse(answer.body())) {
            (StatusCode::OK, Some(number)) => Ok(Some(Document::Counter(number))),
            (StatusCode::OK, _) if is_typed => self.document(answer.body(), Effect::Read).map(Some),
            _ => Err(self.node().not_understood("the object has a plain value", Effect::Read)),
        }
    }

    fn node(&self) -> Client {
        self.route.next().0
    }

    fn document(&self, body: &[u8], effect: Effect) -> Result<Document, ClientError> {
        json::read(body).map_err(|error| self.node().not_understood(&error.to_string(), effect))
    }

    fn other_type(&self, found: &Document, asked: Kind) -> ClientError {
        let error = TypeError::WrongType { found: Some(found.kind()), asked };
        self.node().not_understood(&error.to_string(), Effect::Read)
    }

    fn number(&self, found: Option<Document>) -> Result<i64, ClientError> {
        match found {
            None => Ok(0),
            Some(Document::Counter(amount)) => amount.whole().ok_or_else(|| {
                self.node()
                    .not_understood("the counter is no whole number of 64 bits", Effect::Read)
            }),
            Some(other) => Err(self.other_type(&other, Kind::Counter)),
        }
    }
}

/// Whether an update would count twice if it were carried out twice.
fn adds(update: &Update) -> bool {
    match update {
        Update::Add { .. } => true,
        Update::Fields(fields) | Update::Scores(fields) => fields.values().flatten().any(adds),
        _ => false,
    }
}

impl Counter {
    /// The total; 0 if there is no such object.
    pub async fn get(&self) -> Result<i64, ClientError> {
        self.0.number(self.0.get().await?)
    }

    /// Adds a number at most once, and returns the total as the node knows it.
    pub async fn add(&self, number: i64) -> Result<i64, ClientError> {
        self.0.number(self.0.update(&Update::add(number.into())).await?)
    }

    /// A writer of its own. Not for strong buckets, where [`crate::StrongBucket::add`] counts exactly once.
    pub fn writer(&self) -> CounterWriter {
        CounterWriter { object: self.0.clone(), last: None }
    }
}

impl CounterWriter {
    /// Adds a number, and returns the total as the node knows it. Other nodes are asked for ten seconds if one fails.
    pub async fn add(&mut self, number: i64) -> Result<i64, ClientError> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now = WallTime::default().after(now);
        // After an error the total is in doubt, so a new id begins.
        let tally = match self.last.take().filter(|last| last.since.after(RETRY_WINDOW / 2) > now) {
            Some(last) => {
                Tally { sequence: last.sequence + 1, total: last.total + number.into(), ..last }
            }
            None => Tally { writer: new_id(), sequence: 1, total: number.into(), since: now },
        };
        let total = self.object.update(&Update::Tally(tally)).await?;
        self.last = Some(Tally { since: now, ..tally });
        self.object.number(total)
    }
}

fn new_id() -> u64 {
    xxhash_rust::xxh3::xxh3_64(Uuid::now_v7().as_bytes())
}

impl Set {
    /// All members.
    pub async fn members(&self) -> Result<BTreeSet<Bytes>, ClientError> {
        match self.0.get().await? {
            None => Ok(BTreeSet::new()),
            Some(Document::Set(members)) => Ok(members),
            Some(other) => Err(self.0.other_type(&other, Kind::Set)),
        }
    }

    /// Whether it has this member.
    pub async fn contains(&self, member: impl AsRef<[u8]>) -> Result<bool, ClientError> {
        Ok(self.0.member(member).await?.is_some())
    }

    /// Inserts members.
    pub async fn insert(
        &self,
        members: impl IntoIterator<Item: Into<Bytes>>,
    ) -> Result<(), ClientError> {
        self.0
            .update(&Update::Members(members.into_iter().map(|it| (it.into(), true)).collect()))
            .await
            .map(drop)
    }

    /// Removes members.
    pub async fn remove(
        &self,
        members: impl IntoIterator<Item: Into<Bytes>>,
    ) -> Result<(), ClientError> {
        self.0
            .update(&Update::Members(members.into_iter().map(|it| (it.into(), false)).collect()))
            .await
            .map(drop)
    }
}

impl Map {
    /// All fields.
    pub async fn fields(&self) -> Result<BTreeMap<Bytes, Document>, ClientError> {
        match self.0.get().await? {
            None => Ok(BTreeMap::new()),
            Some(Document::Map(fields)) => Ok(fields),
            Some(other) => Err(self.0.other_type(&other, Kind::Map)),
        }
    }

    /// One field.
    pub async fn get(&self, field: impl AsRef<[u8]>) -> Result<Option<Document>, ClientError> {
        self.0.member(field).await
    }

    /// Sets a field to bytes, of which the last write wins.
    pub async fn set(
        &self,
        field: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<(), ClientError> {
        self.update(field, Update::Set(Document::Register(value.into()))).await.map(drop)
    }

    /// Updates a field, and returns its value as the node knows it.
    pub async fn update(
        &self,
        field: impl Into<Bytes>,
        update: Update,
    ) -> Result<Option<Document>, ClientError> {
        let after = self.0.update(&Update::Fields([(field.into(), Some(update))].into())).await?;
        Ok(if let Some(Document::Map(fields)) = after { fields.into_values().next() } else { None })
    }

    /// Removes a field.
    pub async fn remove(&self, field: impl Into<Bytes>) -> Result<(), ClientError> {
        self.0.update(&Update::Fields([(field.into(), None)].into())).await.map(drop)
    }
}
