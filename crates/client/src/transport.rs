//! Sends requests over pooled HTTP/1.1 connections, and classifies failed writes as refused or indeterminate.

mod clock;
mod connector;
mod failover;
pub(crate) mod resolver;

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, select};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use serde::de::DeserializeOwned;

use self::clock::NodeClock;
use self::connector::Connector;
use self::failover::Failover;
use crate::credentials::Credentials;
use crate::endpoint::Endpoint;
use crate::error::ClientError;
use crate::human::clamp_duration;
use crate::outcome::{Effect, Outcome};
use crate::path::Query;
use crate::problem::{Problem, outcome_for_status};
use crate::timer::{self, Timer};
use crate::tls;

/// How long a request may take beyond the server's own time limit.
const GRACE_PERIOD: Duration = Duration::from_secs(3);
/// The slowest upload rate that timeouts allow for, in bytes per second.
const MIN_UPLOAD_RATE: usize = 64 * 1024;
/// The slowest rate of an upload that shares its link with others. It applies only if the node is alive.
const MIN_SHARED_UPLOAD_RATE: usize = 16 * 1024;
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The server's default time limit for requests.
pub(crate) const SERVER_TIMEOUT: Duration = Duration::from_secs(2);

/// One request, ready to be sent.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    pub(crate) effect: Effect,
    /// The server-side timeout.
    pub(crate) server_timeout: Duration,
}

impl Call {
    /// Creates a read request.
    pub(crate) fn get(path: String) -> Self {
        Self {
            method: Method::GET,
            path,
            headers: HeaderMap::new(),
            body: Bytes::new(),
            effect: Effect::Read,
            server_timeout: SERVER_TIMEOUT,
        }
    }

    /// Creates a write request.
    pub(crate) fn write(method: Method, path: String, body: Bytes) -> Self {
        Self { method, body, effect: Effect::Write, ..Self::get(path) }
    }

    /// Sets the server-side timeout.
    pub(crate) fn with_timeout(self, server_timeout: Duration) -> Self {
        Self { server_timeout: clamp_duration(server_timeout), ..self }
    }

    fn waits_for_regions(&self) -> bool {
        let bucket = self.path.strip_prefix("/v1/kv/");
        let is_ordinary = bucket.is_some_and(|bucket| !bucket.starts_with("strong."));
        if self.headers.contains_key(CONFIRM) {
            is_ordinary || self.path == "/v1/batch"
        } else {
            is_ordinary && self.effect == Effect::Write
        }
    }

    /// How long to wait for the response head. The server's timeout only starts once it has the whole body.
    pub(crate) fn head_timeout(&self) -> Duration {
        self.server_timeout + GRACE_PERIOD + upload_time(self.body.len())
    }

    /// The further time for the upload, if the node passes a probe after [`Self::head_timeout`].
    pub(crate) fn shared_upload_time(&self) -> Duration {
        let bytes = self.body.len();
        Duration::from_secs((bytes / MIN_SHARED_UPLOAD_RATE - bytes / MIN_UPLOAD_RATE) as u64)
    }
}

const CONFIRM: &str = "stator-confirm";

/// The extra time allowed for uploading `bytes`.
pub(crate) const fn upload_time(bytes: usize) -> Duration {
    Duration::from_secs((bytes / MIN_UPLOAD_RATE) as u64)
}

/// An HTTP client for a single node. Cheap to clone: clones share the connection pool.
#[derive(Clone)]
pub struct Client {
    http: legacy::Client<Connector, Full<Bytes>>,
    endpoint: Endpoint,
    admin_token: Option<String>,
    /// Set after the first 401 response. From then on, the token is sent with every request.
    needs_auth: Arc<AtomicBool>,
    failover: Option<Arc<Failover>>,
    confirms_reads: bool,
    /// The cluster that a discovered node must belong to.
    pub(crate) cluster: Option<HeaderValue>,
    pub(crate) clock: NodeClock,
}

impl Client {
    /// Creates a client for the node at `endpoint`, without connecting. Requires a tokio runtime.
    pub fn new(endpoint: Endpoint) -> Self {
        let http = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(Duration::from_secs(20))
            .build(Connector::new(&endpoint));
        Self {
            http,
            endpoint,
            admin_token: None,
            needs_auth: Arc::default(),
            cluster: None,
            clock: NodeClock::default(),
            failover: None,
            confirms_reads: false,
        }
    }

    /// Adds failover endpoints. When the current node is unreachable or unresponsive, subsequent requests go
    /// to the next endpoint. The failed request is not retried.
    ///
    /// Set any tokens before calling this. To query a specific node's state, use a client without failover.
    pub fn with_failover(self, endpoints: impl IntoIterator<Item = Endpoint>) -> Self {
        let with_regions = |endpoint| {
            self.endpoint
                .region_confirms()
                .into_iter()
                .fold(endpoint, Endpoint::with_region_confirms)
        };
        let others =
            endpoints.into_iter().map(with_regions).filter(|endpoint| *endpoint != self.endpoint);
        let others = others
            .map(|endpoint| Self { admin_token: self.admin_token.clone(), ..Self::new(endpoint) });
        let failover = Failover::new(Self { failover: None, ..self.clone() }, others);
        Self { failover: Some(Arc::new(failover)), ..self }
    }

    /// Makes the node refuse requests unless it is in the cluster with this [id](Self::cluster_id). Use it for a discovered
    /// address, which may lead elsewhere on the client's network.
    pub fn with_cluster(self, id: Option<&str>) -> Self {
        Self { cluster: id.and_then(|id| id.parse().ok()), ..self }
    }

    /// Makes gets and listings wait until as many regions have their result as `region_confirms` demands of a write. Use
    /// it to decide that a write can be skipped.
    pub fn with_confirmed_reads(self) -> Self {
        Self { confirms_reads: true, ..self }
    }

    /// The client that will send the next request.
    pub(crate) fn current(&self) -> &Self {
        self.failover.as_ref().map_or(self, |failover| failover.current().1)
    }

    /// Sets the admin token, which admin requests need on non-loopback listeners. Other requests send it only
    /// if a node requires authentication.
    pub fn with_admin_token(self, token: String) -> Self {
        Self { admin_token: Some(token), ..self }
    }

    /// Sets a token that is sent only if the node requires authentication.
    pub fn or_token(self, token: String) -> Self {
        Self { endpoint: self.endpoint.or_token(token), ..self }
    }

    /// Builds an admin request. It carries the admin token, if set, unless the endpoint has its own
    /// credentials.
    pub(crate) fn admin_call(
        &self,
        method: Method,
        path: String,
        body: &serde_json::Value,
    ) -> Result<Call, ClientError> {
        let mut call = Call::write(method, path, body.to_string().into());
        call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if let (None, Some(token)) = (self.endpoint.credentials(), &self.admin_token) {
            call.headers.insert(AUTHORIZATION, Credentials::Token(token.clone()).header()?);
        }
        Ok(call)
    }

    /// The node's endpoint.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Checks whether the node is ready to serve. If it isn't, the error contains the reason.
    pub async fn ready(&self) -> Result<(), ClientError> {
        self.fetch_ok(Call::get("/readyz".to_owned())).await.map(drop)
    }

    /// Like [`Self::ready`], but also fails while the node lacks a quorum or is still receiving its partitions.
    /// Older nodes don't check that.
    pub async fn strictly_ready(&self) -> Result<(), ClientError> {
        self.fetch_ok(Call::get("/readyz?strict=true".to_owned())).await.map(drop)
    }

    /// Must precede a failover, whose clients don't have this setting.
    fn add_confirm_header(&self, call: &mut Call) {
        if self.confirms_reads && call.effect == Effect::Read {
            call.headers.insert(CONFIRM, HeaderValue::from_static("regions"));
        }
    }

    /// Sends a request and waits for the response head. The future is boxed so that it is compiled once here,
    /// instead of in every dependent crate.
    pub(crate) fn send(
        &self,
        mut call: Call,
    ) -> BoxFuture<'_, Result<Response<Incoming>, ClientError>> {
        self.add_confirm_header(&mut call);
        if let Some(failover) = &self.failover {
            return Box::pin(failover.execute(move |client| client.send(call)));
        }
        Box::pin(async move {
            if let Some(regions) =
                self.endpoint.region_confirms().filter(|_| call.waits_for_regions())
            {
                call.path = Query::default()
                    .with("region_confirms", Some(regions.to_string()))
                    .append_to(&call.path);
            }
            if let Some(cluster) = &self.cluster {
                call.headers.insert("stator-cluster", cluster.clone());
            }
            let fallback_token = self.add_credentials(&mut call.headers)?;
            self.await_address().await?;
            let response = self.send_once(&call).await?;
            let Some(token) =
                fallback_token.filter(|_| response.status() == StatusCode::UNAUTHORIZED)
            else {
                return Ok(response);
            };
            // The request had no effect, so it is safe to resend.
            self.needs_auth.store(true, Ordering::Relaxed);
            call.headers.insert(AUTHORIZATION, token);
            self.send_once(&call).await
        })
    }

    /// Waits for the first lookup of the node's name, which may take longer than any timeout of a request.
    pub async fn await_address(&self) -> Result<(), ClientError> {
        if self.endpoint.address().is_some() {
            return Ok(());
        }
        resolver::await_first(self.endpoint.authority()).await.map_err(|error| {
            let endpoint = self.endpoint.to_string();
            ClientError::Unreachable { endpoint, cause: error.to_string() }
        })
    }

    /// Adds the credentials to a request. Returns a token to retry with after a 401.
    fn add_credentials(&self, headers: &mut HeaderMap) -> Result<Option<HeaderValue>, ClientError> {
        if headers.contains_key(AUTHORIZATION) {
            return Ok(None);
        }
        if let Some(credentials) = self.endpoint.credentials() {
            headers.insert(AUTHORIZATION, credentials.header()?);
            return Ok(None);
        }
        let Some(token) = self.admin_token.as_deref().or_else(|| self.endpoint.fallback_token())
        else {
            return Ok(None);
        };
        let token = Credentials::Token(token.to_owned()).header()?;
        if self.needs_auth.load(Ordering::Relaxed) {
            headers.insert(AUTHORIZATION, token);
            return Ok(None);
        }
        Ok(Some(token))
    }

    async fn send_once(&self, call: &Call) -> Result<Response<Incoming>, ClientError> {
        let (effect, timeout) = (call.effect, call.head_timeout());
        let mut timer = Timer::new(timeout);
        loop {
            let response = self
                .wait_for(call, &mut timer, self.http.request(self.request(call.clone())?))
                .await;
            match response.ok_or_else(|| self.timeout_error(timeout, effect))? {
                // The connector's own timeout has counted the pause. Nothing was sent yet.
                Err(error) if error.is_connect() && timer.was_paused => {}
                Err(error) => return Err(self.classify_error(&error, effect)),
                Ok(response) => {
                    self.clock.record(response.headers());
                    // A pause of the whole machine makes the node give up too, through no fault of the cluster.
                    if !(timer.was_paused && may_repeat(&response, effect)) {
                        return Ok(response);
                    }
                    timer = Timer::new(timeout);
                }
            }
        }
    }

    /// Waits for a response until `timer` expires. A slow upload looks like a frozen node, so a probe then tells
    /// the two apart.
    pub(crate) async fn wait_for<F: Future>(
        &self,
        call: &Call,
        timer: &mut Timer,
        response: F,
    ) -> Option<F::Output> {
        let (mut response, extra_time) = (Box::pin(response), call.shared_upload_time());
        let result = timer.run(&mut response).await.ok();
        if result.is_some() || extra_time.is_zero() {
            return result;
        }
        let rest = async {
            match select(response, Box::pin(self.is_alive())).await {
                Either::Left((output, _)) => Some(output),
                Either::Right((true, response)) => Some(response.await),
                Either::Right(_) => None,
            }
        };
        timer::timeout(extra_time, rest).await.ok()?
    }

    /// Whether the node responds on another connection.
    pub(crate) async fn is_alive(&self) -> bool {
        let Ok(probe) = self.request(Call::get("/livez".to_owned())) else { return false };
        matches!(timer::timeout(PROBE_TIMEOUT, self.http.request(probe)).await, Ok(Ok(_)))
    }

    /// Sends a request and buffers the response, whatever its status.
    pub(crate) async fn fetch(&self, mut call: Call) -> Result<Response<Bytes>, ClientError> {
        self.add_confirm_header(&mut call);
        match &self.failover {
            Some(failover) => failover.execute(|client| Box::pin(client.collect(call))).await,
            None => self.collect(call).await,
        }
    }

    async fn collect(&self, call: Call) -> Result<Response<Bytes>, ClientError> {
        let effect = call.effect;
        let timeout = call.server_timeout + GRACE_PERIOD;
        let (head, body) = self.send(call).await?.into_parts();
        // Apply the timeout per chunk, since downloading a large value may take longer than the request
        // timeout.
        let mut body = std::pin::pin!(body);
        let mut chunks = Vec::new();
        loop {
            let frame = timer::timeout(timeout, body.frame()).await;
            let Some(frame) = frame.map_err(|_| self.timeout_error(timeout, effect))? else {
                break;
            };
            let frame = frame.map_err(|error| self.connection_error(&error, effect))?;
            if let Ok(data) = frame.into_data() {
                chunks.push(data);
            }
        }
        Ok(Response::from_parts(head, join(chunks)))
    }

    /// Like [`Self::fetch`], but fails on any non-success status.
    pub(crate) async fn fetch_ok(&self, call: Call) -> Result<Response<Bytes>, ClientError> {
        let effect = call.effect;
        let response = self.fetch(call).await?;
        if response.status().is_success() {
            return Ok(response);
        }
        Err(problem(&response, effect))
    }

    /// Sends a request and parses its JSON response.
    pub(crate) async fn fetch_json<T: DeserializeOwned>(
        &self,
        call: Call,
    ) -> Result<T, ClientError> {
        let effect = call.effect;
        let response = self.fetch_ok(call).await?;
        serde_json::from_slice(response.body())
            .map_err(|error| self.protocol_error(&error.to_string(), effect))
    }

    /// Rejects an object response that didn't come from a node. Any server can return a page or a 404, but
    /// only nodes send `Stator-` headers. Other error statuses pass, since they may come from a proxy.
    pub(crate) fn check_node(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        effect: Effect,
    ) -> Result<(), ClientError> {
        let is_absent = status == StatusCode::NOT_FOUND;
        let is_error = status.is_client_error() || status.is_server_error();
        let is_from_node = headers.keys().any(|name| name.as_str().starts_with("stator-"));
        if is_from_node || (is_error && !is_absent) {
            return Ok(());
        }
        let outcome = if is_absent { Outcome::Refused } else { effect.unacked_outcome() };
        Err(ClientError::NotANode { endpoint: self.endpoint.to_string(), outcome })
    }

    /// The error for a response that violates the API.
    pub(crate) fn protocol_error(&self, detail: &str, effect: Effect) -> ClientError {
        ClientError::Protocol {
            endpoint: self.endpoint.to_string(),
            detail: detail.to_owned(),
            outcome: effect.unacked_outcome(),
        }
    }

    /// The error for a connection that broke after the request may have been sent.
    pub(crate) fn connection_error(&self, error: &dyn Error, effect: Effect) -> ClientError {
        ClientError::Broken {
            endpoint: self.endpoint.to_string(),
            cause: error_chain(error),
            outcome: effect.unacked_outcome(),
        }
    }

    pub(crate) fn timeout_error(&self, waited: Duration, effect: Effect) -> ClientError {
        let (endpoint, outcome) = (self.endpoint.to_string(), effect.unacked_outcome());
        ClientError::TimedOut { endpoint, waited, outcome }
    }

    fn classify_error(&self, error: &legacy::Error, effect: Effect) -> ClientError {
        if let Some((cause, advice)) = tls::diagnose(error, error.is_connect()) {
            return ClientError::Tls { endpoint: self.endpoint.to_string(), cause, advice };
        }
        if error.is_connect() {
            let cause = error.source().map_or_else(|| error.to_string(), error_chain);
            return ClientError::Unreachable { endpoint: self.endpoint.to_string(), cause };
        }
        let hyper_error = error.source().and_then(|source| source.downcast_ref::<hyper::Error>());
        if hyper_error.is_some_and(hyper::Error::is_parse) {
            // The response isn't HTTP, for example because this is the Redis port.
            let (endpoint, outcome) = (self.endpoint.to_string(), effect.unacked_outcome());
            return ClientError::NotANode { endpoint, outcome };
        }
        self.connection_error(error, effect)
    }

    fn request(&self, call: Call) -> Result<Request<Full<Bytes>>, ClientError> {
        let path: PathAndQuery = call.path.parse().map_err(|error: http::uri::InvalidUri| {
            ClientError::Invalid(format!("bucket and key do not fit into a URL: {error}"))
        })?;
        let invalid = |error: http::Error| ClientError::Invalid(error.to_string());
        let (uri, mut headers) = (Uri::builder().scheme(self.endpoint.scheme()), call.headers);
        let uri = if let Some(address) = self.endpoint.address() {
            let host = HeaderValue::from_str(self.endpoint.authority());
            headers.insert(HOST, host.map_err(|error| invalid(error.into()))?);
            uri.authority(address.to_string())
        } else {
            uri.authority(self.endpoint.as_authority().clone())
        };
        let uri = uri.path_and_query(path).build().map_err(invalid)?;
        let mut request = Request::new(Full::new(call.body));
        *request.method_mut() = call.method;
        *request.uri_mut() = uri;
        *request.headers_mut() = headers;
        Ok(request)
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Client({})", self.endpoint)
    }
}

/// Converts an error response to a [`ClientError`].
pub(crate) fn problem(response: &Response<Bytes>, effect: Effect) -> ClientError {
    let problem =
        Problem::from_response(response.status(), response.headers(), response.body(), effect);
    ClientError::Problem(Box::new(problem))
}

fn join(mut chunks: Vec<Bytes>) -> Bytes {
    if chunks.len() == 1 {
        return chunks.swap_remove(0);
    }
    chunks.concat().into()
}

/// Formats an error with all its causes, since the outermost one is rarely informative.
fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        next = cause.source();
    }
    text
}

/// Whether a response reports a temporary failure, after which the request can safely be repeated.
fn may_repeat(response: &Response<Incoming>, effect: Effect) -> bool {
    matches!(response.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT)
        && outcome_for_status(response.status(), response.headers(), effect) == Outcome::Refused
}

#[cfg(test)]
pub(crate) mod tests;
