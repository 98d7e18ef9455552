//! Strong buckets: a majority of a key's owners agrees on each change, so a write can depend on what is there.

mod lock;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ETAG, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};
use uuid::Uuid;

pub use self::lock::{Lease, Lock};
use crate::error::ClientError;
use crate::object::{Fetched, NewObject, ObjectName, RequestOptions, put_headers};
use crate::outcome::Effect;
use crate::path::{Query, direct_path};
use crate::ring::RingClient;
use crate::route::{Repeat, Route};
use crate::transport::{Call, problem};
use crate::whole::StoredValue;

const FENCE: HeaderName = HeaderName::from_static("stator-fence");
const ONCE: HeaderName = HeaderName::from_static("idempotency-key");
/// How long a write is repeated if no other limit is set.
const PATIENCE: Duration = Duration::from_secs(10);

/// A bucket whose name begins with `strong.`, for locks, counters, and values that must not be overwritten unseen.
///
/// Each write is carried out once: if an answer is lost, the client asks another node for it, until the time is over.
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
///     // Whoever stores the report refuses tokens below the highest that it has seen.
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
    route: Arc<Route>,
}

/// A value, and the version that conditions name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// The bytes.
    pub value: Bytes,
    /// Grows with each change of the value, also across deletions.
    pub version: u64,
}

/// What became of a write that depends on a condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decided {
    /// It was carried out.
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

/// What must hold of a key for a write to be carried out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// The key must have this version; 0 stands for no value.
    pub version: Option<u64>,
    /// A fencing token. No earlier write to the key may have named a higher one.
    pub fence: Option<u64>,
}

impl Conditions {
    /// The key must have this version; 0 stands for no value.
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

impl RingClient {
    /// A strong bucket. Its name must begin with `strong.`.
    pub fn strong(&self, name: impl Into<Bytes>) -> StrongBucket {
        let route = Arc::new(Route::new(self.endpoints()));
        StrongBucket { client: self.clone(), name: name.into(), timeout: PATIENCE, route }
    }
}

impl StrongBucket {
    /// The same bucket with another limit for how long a write without an answer is repeated, which is 10 s by default.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Reads a value. It includes every write that was acknowledged before.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Versioned>, ClientError> {
        let name = ObjectName { bucket: &self.name, key: key.as_ref() };
        let client = self.client.http();
        match self.client.get_over_http(name, &RequestOptions::default()).await? {
            Fetched::Object(object) => {
                let version = object.head.etag.as_deref().and_then(version);
                let missing = || client.not_understood("a strong key has no version", Effect::Read);
                Ok(Some(Versioned { value: object.value, version: version.ok_or_else(missing)? }))
            }
            Fetched::Siblings(_) => {
                let detail = "the key has siblings: read them with an ordinary get, and replace them with a put";
                Err(client.not_understood(detail, Effect::Read))
            }
            Fetched::NotFound { .. } => Ok(None),
        }
    }

    /// Sets a value, whatever is there, and returns its version.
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

    /// Sets a value if the key still has this version; 0 stands for no value.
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
        decided(self.write(Method::PUT, (key, Query::default()), headers, body).await?)
    }

    /// Stores a value with its expiry if the conditions hold.
    pub async fn store_if(
        &self,
        key: impl AsRef<[u8]>,
        value: StoredValue,
        conditions: Conditions,
    ) -> Result<Decided, ClientError> {
        let (object, more) = value.into_new();
        let mut headers = conditions.headers();
        headers.extend(put_headers(&object)?);
        headers.extend(more);
        let (key, body) = (key.as_ref(), object.value);
        decided(self.write(Method::PUT, (key, Query::default()), headers, body).await?)
    }

    /// Deletes a value if the conditions hold.
    pub async fn delete_if(
        &self,
        key: impl AsRef<[u8]>,
        conditions: Conditions,
    ) -> Result<Decided, ClientError> {
        let target = (key.as_ref(), Query::default());
        decided(self.write(Method::DELETE, target, conditions.headers(), Bytes::new()).await?)
    }

    /// Adds to a number, which begins at 0, and returns the sum.
    pub async fn add(&self, key: impl AsRef<[u8]>, number: i64) -> Result<i64, ClientError> {
        let query = Query::default().with("add", Some(number.to_string()));
        let target = (key.as_ref(), query);
        let answer = self.write(Method::POST, target, HeaderMap::new(), Bytes::new()).await?;
        let sum = std::str::from_utf8(answer.body()).ok().and_then(|sum| sum.parse().ok());
        match sum.filter(|_| answer.status().is_success()) {
            Some(sum) => Ok(sum),
            None => Err(problem(&answer, Effect::Write)),
        }
    }

    /// Lets a value expire after this time if it still has this version, which stays.
    async fn renew(&self, key: &[u8], version: u64, ttl: Duration) -> Result<bool, ClientError> {
        let query = Query::default().with("renew", Some(ttl.as_secs().to_string()));
        let headers = Conditions::version(version).headers();
        let answer = self.write(Method::POST, (key, query), headers, Bytes::new()).await?;
        Ok(matches!(decided(answer)?, Decided::Done { .. }))
    }

    /// Sends a write to the nodes in turn until one has decided about it. Its id lets them tell whether it was carried
    /// out before.
    async fn write(
        &self,
        method: Method,
        (key, query): (&[u8], Query),
        mut headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response<Bytes>, ClientError> {
        let id = Uuid::now_v7().to_string();
        headers.insert(ONCE, HeaderValue::try_from(id).expect("a UUID is a header's value"));
        let call = Call {
            headers,
            ..Call::write(method, query.after(&direct_path(&self.name, key)), body)
        };
        self.route.send(call, Repeat::Always, self.timeout).await
    }
}

fn decided(answer: Response<Bytes>) -> Result<Decided, ClientError> {
    let tag = answer.headers().get(ETAG).and_then(|tag| tag.to_str().ok());
    let version = tag.and_then(version).unwrap_or(0);
    if answer.status().is_success() {
        return Ok(Decided::Done { version });
    }
    match problem(&answer, Effect::Write) {
        ClientError::Problem(problem) if problem.status == 412 => {
            Ok(Decided::Refused { version, why: problem.detail })
        }
        error => Err(error),
    }
}

fn version(tag: &str) -> Option<u64> {
    tag.trim_matches('"').parse().ok()
}
