//! Strong buckets: a majority of a key's owners agrees on each change, so a write can be conditional on the
//! current value.

mod lock;

use std::time::Duration;

use bytes::Bytes;
use http::header::{ETAG, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};
use serde::Deserialize;
use uuid::Uuid;

pub use self::lock::{Lease, Lock};
use crate::error::ClientError;
use crate::object::{Fetched, NewObject, ObjectName, RequestOptions, put_headers};
use crate::outcome::Effect;
use crate::path::{Query, direct_path};
use crate::ring::RingClient;
use crate::route::{DEFAULT_TIMEOUT, RetryPolicy};
use crate::stored_object::StoredValue;
use crate::transport::{Call, Client, problem};

const FENCE: HeaderName = HeaderName::from_static("stator-fence");
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// A bucket whose name starts with `strong.`, for locks, counters, and values that must not be overwritten
/// blindly.
///
/// Each write is applied only once. If a response is lost, the client retries on another node until the
/// timeout.
///
/// ```no_run
/// use std::time::Duration;
/// use stator_client::{Decided, RingClient, RingOptions};
///
/// # async fn work() -> Result<(), Box<dyn std::error::Error>> {
/// let client = RingClient::new(RingOptions::new("http://127.0.0.1:7411".parse()?));
/// let jobs = client.strong("strong.jobs");
///
/// let visits = jobs.add("visits", 1).await?;
/// if let Some(lock) = jobs.lock("report", Duration::from_secs(30)).await? {
///     // The report's store must refuse tokens below the highest that it has seen.
///     println!("visit {visits}: this worker holds the lock with token {}", lock.token());
///     lock.release().await?;
/// }
///
/// let seen = jobs.get("leader").await?.map_or(0, |found| found.version);
/// match jobs.compare_and_set("leader", seen, "worker 1").await? {
///     Decided::Done { .. } => println!("nobody else has changed it"),
///     Decided::Refused { why, .. } => println!("{why}"),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct StrongBucket {
    client: RingClient,
    name: Bytes,
    timeout: Duration,
}

/// A value and its version, for use in conditions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// The bytes.
    pub value: Bytes,
    /// The version, which increases with every change and isn't reset by a delete.
    pub version: u64,
}

/// The outcome of a conditional write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decided {
    /// The write was applied.
    Done {
        /// The key's new version; 0 if it was deleted.
        version: u64,
    },
    /// The condition does not hold, and nothing was written.
    Refused {
        /// The key's version; 0 if it has no value.
        version: u64,
        /// The node's reason.
        why: String,
    },
}

/// The preconditions of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// The required version, or 0 if the key must have no value.
    pub version: Option<u64>,
    /// A fencing token. The write is refused if an earlier write to the key used a higher one.
    pub fence: Option<u64>,
}

impl Conditions {
    /// Requires the key to have this version, or no value if it is 0.
    pub fn version(version: u64) -> Self {
        Self { version: Some(version), fence: None }
    }

    fn headers(self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        match self.version {
            Some(0) => drop(headers.insert(IF_NONE_MATCH, HeaderValue::from_static("*"))),
            Some(version) => drop(headers.insert(IF_MATCH, HeaderValue::from(version))),
            None => {}
        }
        headers.extend(self.fence.map(|fence| (FENCE, HeaderValue::from(fence))));
        headers
    }
}

/// The numbers that a strong key keeps even after a delete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Tokens {
    /// The version of the last change; 0 if there was none, or its tombstone was collected.
    pub version: u64,
    /// The highest fencing token that a write has carried; 0 if none has.
    pub fence: u64,
}

impl Client {
    /// Reads a strong key's version and fence.
    pub async fn tokens(&self, name: ObjectName<'_>) -> Result<Tokens, ClientError> {
        let query = Query::default().with("tokens", Some("true".to_owned()));
        self.fetch_json(Call::get(query.append_to(&direct_path(name.bucket, name.key)))).await
    }
}

impl RingClient {
    /// Returns a handle to a strong bucket, whose name must start with `strong.`.
    pub fn strong(&self, name: impl Into<Bytes>) -> StrongBucket {
        StrongBucket { client: self.clone(), name: name.into(), timeout: DEFAULT_TIMEOUT }
    }
}

impl StrongBucket {
    /// Sets how long an unanswered write is retried. The default is 10 s.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Reads a value that reflects all previously acknowledged writes.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Versioned>, ClientError> {
        let name = ObjectName { bucket: &self.name, key: key.as_ref() };
        let client = self.client.http();
        match self.client.get_over_http(name, &RequestOptions::default()).await? {
            Fetched::Object(object) => {
                let version = object.head.etag.as_deref().and_then(parse_version);
                let missing = || client.protocol_error("a strong key has no version", Effect::Read);
                Ok(Some(Versioned { value: object.value, version: version.ok_or_else(missing)? }))
            }
            Fetched::Siblings(_) => {
                let detail = "the key has siblings: read them with an ordinary get, and replace them with a put";
                Err(client.protocol_error(detail, Effect::Read))
            }
            Fetched::NotFound { .. } => Ok(None),
        }
    }

    /// Sets a value unconditionally, and returns its version.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
    ) -> Result<u64, ClientError> {
        let object = NewObject { value: value.into(), ..NewObject::default() };
        match self.put_if(key, object, Conditions::default()).await? {
            Decided::Done { version } | Decided::Refused { version, .. } => Ok(version),
        }
    }

    /// Sets a value if the key is still at `version`. Pass 0 to require that the key has no value.
    pub async fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        version: u64,
        value: impl Into<Bytes>,
    ) -> Result<Decided, ClientError> {
        let object = NewObject { value: value.into(), ..NewObject::default() };
        self.put_if(key, object, Conditions::version(version)).await
    }

    /// Stores an object with its metadata if the conditions hold.
    pub async fn put_if(
        &self,
        key: impl AsRef<[u8]>,
        object: NewObject,
        conditions: Conditions,
    ) -> Result<Decided, ClientError> {
        let mut headers = conditions.headers();
        headers.extend(put_headers(&object)?);
        let (key, body) = (key.as_ref(), object.value);
        parse_decision(self.write(Method::PUT, key, Query::default(), headers, body).await?)
    }

    /// Stores a value with its expiry if the conditions hold.
    pub async fn store_if(
        &self,
        key: impl AsRef<[u8]>,
        value: StoredValue,
        conditions: Conditions,
    ) -> Result<Decided, ClientError> {
        let (object, extra_headers) = value.into_request();
        let mut headers = conditions.headers();
        headers.extend(put_headers(&object)?);
        headers.extend(extra_headers);
        let (key, body) = (key.as_ref(), object.value);
        parse_decision(self.write(Method::PUT, key, Query::default(), headers, body).await?)
    }

    /// Deletes a value if the conditions hold.
    pub async fn delete_if(
        &self,
        key: impl AsRef<[u8]>,
        conditions: Conditions,
    ) -> Result<Decided, ClientError> {
        parse_decision(
            self.write(
                Method::DELETE,
                key.as_ref(),
                Query::default(),
                conditions.headers(),
                Bytes::new(),
            )
            .await?,
        )
    }

    /// Adds to a counter, which starts at 0, and returns the new total.
    pub async fn add(&self, key: impl AsRef<[u8]>, delta: i64) -> Result<i64, ClientError> {
        let query = Query::default().with("add", Some(delta.to_string()));
        let response =
            self.write(Method::POST, key.as_ref(), query, HeaderMap::new(), Bytes::new()).await?;
        let sum = std::str::from_utf8(response.body()).ok().and_then(|sum| sum.parse().ok());
        match sum.filter(|_| response.status().is_success()) {
            Some(sum) => Ok(sum),
            None => Err(problem(&response, Effect::Write)),
        }
    }

    /// Resets a value's TTL if it still has `version`. The version doesn't change.
    async fn renew(&self, key: &[u8], version: u64, ttl: Duration) -> Result<bool, ClientError> {
        let query = Query::default().with("renew", Some(ttl.as_secs().to_string()));
        let headers = Conditions::version(version).headers();
        let response = self.write(Method::POST, key, query, headers, Bytes::new()).await?;
        Ok(matches!(parse_decision(response)?, Decided::Done { .. }))
    }

    /// Sends a write, failing over until a node gives a definitive response. An idempotency key lets nodes
    /// detect retries.
    async fn write(
        &self,
        method: Method,
        key: &[u8],
        query: Query,
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response<Bytes>, ClientError> {
        let id = Uuid::now_v7().to_string();
        headers.insert(
            IDEMPOTENCY_KEY,
            HeaderValue::try_from(id).expect("a UUID is a valid header value"),
        );
        let call = Call {
            headers,
            ..Call::write(method, query.append_to(&direct_path(&self.name, key)), body)
        };
        // An ordinary bucket ignores the id of a put.
        let is_strong = self.name.starts_with(b"strong.");
        let retry = if is_strong { RetryPolicy::Always } else { RetryPolicy::WithDeadline };
        self.client.route().send(call, retry, self.timeout).await
    }
}

fn parse_decision(response: Response<Bytes>) -> Result<Decided, ClientError> {
    let tag = response.headers().get(ETAG).and_then(|tag| tag.to_str().ok());
    let version = tag.and_then(parse_version).unwrap_or(0);
    if response.status().is_success() {
        return Ok(Decided::Done { version });
    }
    match problem(&response, Effect::Write) {
        ClientError::Problem(problem) if problem.status == 412 => {
            Ok(Decided::Refused { version, why: problem.detail })
        }
        error => Err(error),
    }
}

fn parse_version(tag: &str) -> Option<u64> {
    tag.trim_matches('"').parse().ok()
}
