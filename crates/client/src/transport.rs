//! Requests over pooled HTTP/1.1 connections, and what a failure means for a write.

mod failover;

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::de::DeserializeOwned;

use self::failover::Failover;
use crate::credentials::Credentials;
use crate::endpoint::Endpoint;
use crate::error::ClientError;
use crate::human::clamp_duration;
use crate::outcome::{Effect, Outcome};
use crate::problem::Problem;
use crate::tls::{self, Tls};

/// How long a request may take beyond the server's own time limit.
const GRACE: Duration = Duration::from_secs(3);
/// The slowest upload that is waited for, in bytes per second.
const SLOWEST_UPLOAD: usize = 64 * 1024;
/// How long opening a connection may take.
const CONNECT: Duration = Duration::from_secs(3);
/// A connection that has been silent for this long is probed, this often, and ends if so many probes get
/// no reply. A listing may be silent for long, but not its node's machine.
const SILENCE: Duration = Duration::from_secs(15);
const PROBE_EVERY: Duration = Duration::from_secs(5);
const PROBES: u32 = 3;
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
    /// The server's time limit for it.
    pub(crate) server_timeout: Duration,
}

impl Call {
    /// A request that reads.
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

    /// A request that writes.
    pub(crate) fn write(method: Method, path: String, body: Bytes) -> Self {
        Self { method, body, effect: Effect::Write, ..Self::get(path) }
    }

    /// The same call with another time limit for the server.
    pub(crate) fn within(self, server_timeout: Duration) -> Self {
        Self { server_timeout: clamp_duration(server_timeout), ..self }
    }

    /// How long to wait for the head of the answer. The server's time limit begins once it has the
    /// whole body.
    fn patience(&self) -> Duration {
        self.server_timeout + GRACE + upload_time(self.body.len())
    }
}

/// How long it may take to send so many bytes, beyond what any request may take.
pub(crate) const fn upload_time(bytes: usize) -> Duration {
    Duration::from_secs((bytes / SLOWEST_UPLOAD) as u64)
}

/// A client of one node. Cheap to clone: clones share the pool of connections.
#[derive(Clone)]
pub struct Client {
    http: legacy::Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    endpoint: Endpoint,
    admin_token: Option<String>,
    /// Whether a node has asked who the client is.
    is_asked: Arc<AtomicBool>,
    failover: Option<Arc<Failover>>,
}

impl Client {
    /// A client of the node at `endpoint`. Nothing is sent yet. Needs a tokio runtime.
    pub fn new(endpoint: Endpoint) -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(CONNECT));
        connector.set_keepalive(Some(SILENCE));
        connector.set_keepalive_interval(Some(PROBE_EVERY));
        connector.set_keepalive_retries(Some(PROBES));
        connector.enforce_http(false);
        let tls = endpoint.tls().cloned().unwrap_or_else(Tls::nobody);
        let mut builder = HttpsConnectorBuilder::new()
            .with_tls_config(ClientConfig::clone(&tls.to_rustls()))
            .https_or_http();
        if endpoint.address().is_some()
            && let Ok(name) = ServerName::try_from(endpoint.as_authority().host().to_owned())
        {
            builder = builder.with_server_name_resolver(FixedServerNameResolver::new(name));
        }
        let connector = builder.enable_http1().wrap_connector(connector);
        let http = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(Duration::from_secs(20))
            .build(connector);
        Self { http, endpoint, admin_token: None, is_asked: Arc::default(), failover: None }
    }

    /// The same client, but when its node is unreachable or silent, later requests go to these endpoints in turn. The
    /// failed request is not repeated. Set tokens before this, and ask for a node's own state with a plain client.
    pub fn with_failover(self, endpoints: impl IntoIterator<Item = Endpoint>) -> Self {
        let others = endpoints.into_iter().filter(|endpoint| *endpoint != self.endpoint);
        let others = others
            .map(|endpoint| Self { admin_token: self.admin_token.clone(), ..Self::new(endpoint) });
        let failover = Failover::new(Self { failover: None, ..self.clone() }, others);
        Self { failover: Some(Arc::new(failover)), ..self }
    }

    /// A client of the node that gets the next request.
    pub(crate) fn current(&self) -> &Self {
        self.failover.as_ref().map_or(self, |failover| failover.current().1)
    }

    /// The same client with an admin token. Administration requires one through listeners that are
    /// not on loopback. Other requests use it only if a node asks who the client is.
    pub fn with_admin_token(self, token: String) -> Self {
        Self { admin_token: Some(token), ..self }
    }

    /// The same client with a token that is sent only if the node asks who the client is.
    pub fn or_token(self, token: String) -> Self {
        Self { endpoint: self.endpoint.or_token(token), ..self }
    }

    /// An administrative request, with the admin token if there is one.
    pub(crate) fn administration(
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

    /// The endpoint of its node.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Succeeds if the node is ready to serve; otherwise the error has the node's reason.
    pub async fn ready(&self) -> Result<(), ClientError> {
        self.accepted(Call::get("/readyz".to_owned())).await.map(drop)
    }

    /// Sends a request and waits for the head of the answer. Its boxed future is compiled in this crate,
    /// and not again in each one that uses a client.
    pub(crate) fn send(
        &self,
        call: Call,
    ) -> BoxFuture<'_, Result<Response<Incoming>, ClientError>> {
        if let Some(failover) = &self.failover {
            return Box::pin(failover.execute(move |client| client.send(call)));
        }
        Box::pin(async move {
            let mut call = call;
            let spare = self.prove_identity(&mut call.headers)?;
            let answer = self.send_as_it_is(call.clone()).await?;
            let Some(token) = spare.filter(|_| answer.status() == StatusCode::UNAUTHORIZED) else {
                return Ok(answer);
            };
            // Nothing was done, so the request can be sent again.
            self.is_asked.store(true, Ordering::Relaxed);
            call.headers.insert(AUTHORIZATION, token);
            self.send_as_it_is(call).await
        })
    }

    /// Adds the credentials to a request. Returns a token to try if the node asks who the client is.
    fn prove_identity(&self, headers: &mut HeaderMap) -> Result<Option<HeaderValue>, ClientError> {
        if headers.contains_key(AUTHORIZATION) {
            return Ok(None);
        }
        if let Some(credentials) = self.endpoint.credentials() {
            headers.insert(AUTHORIZATION, credentials.header()?);
            return Ok(None);
        }
        let Some(token) = self.admin_token.as_deref().or_else(|| self.endpoint.spare()) else {
            return Ok(None);
        };
        let token = Credentials::Token(token.to_owned()).header()?;
        if self.is_asked.load(Ordering::Relaxed) {
            headers.insert(AUTHORIZATION, token);
            return Ok(None);
        }
        Ok(Some(token))
    }

    async fn send_as_it_is(&self, call: Call) -> Result<Response<Incoming>, ClientError> {
        let (effect, patience) = (call.effect, call.patience());
        let request = self.request(call)?;
        let answer = tokio::time::timeout(patience, self.http.request(request)).await;
        let answer = answer.map_err(|_| self.timed_out(patience, effect))?;
        answer.map_err(|error| self.failed(&error, effect))
    }

    /// Sends a request and reads the whole answer, whatever its status.
    pub(crate) async fn whole(&self, call: Call) -> Result<Response<Bytes>, ClientError> {
        match &self.failover {
            Some(failover) => failover.execute(|client| Box::pin(client.collect(call))).await,
            None => self.collect(call).await,
        }
    }

    async fn collect(&self, call: Call) -> Result<Response<Bytes>, ClientError> {
        let effect = call.effect;
        let patience = call.server_timeout + GRACE;
        let (head, body) = self.send(call).await?.into_parts();
        // Large values take longer than requests do, so the time limit applies to each piece, not to
        // the whole.
        let mut body = std::pin::pin!(body);
        let mut collected = Vec::new();
        loop {
            let frame = tokio::time::timeout(patience, body.frame()).await;
            let Some(frame) = frame.map_err(|_| self.timed_out(patience, effect))? else { break };
            let frame = frame.map_err(|error| self.broken(&error, effect))?;
            if let Ok(data) = frame.into_data() {
                collected.push(data);
            }
        }
        Ok(Response::from_parts(head, join(collected)))
    }

    /// Sends a request and reads the whole answer; any status other than success is an error.
    pub(crate) async fn accepted(&self, call: Call) -> Result<Response<Bytes>, ClientError> {
        let effect = call.effect;
        let answer = self.whole(call).await?;
        if answer.status().is_success() {
            return Ok(answer);
        }
        Err(problem(&answer, effect))
    }

    /// Sends a request whose answer is a JSON document.
    pub(crate) async fn document<T: DeserializeOwned>(&self, call: Call) -> Result<T, ClientError> {
        let effect = call.effect;
        let answer = self.accepted(call).await?;
        serde_json::from_slice(answer.body())
            .map_err(|error| self.not_understood(&error.to_string(), effect))
    }

    /// Refuses an answer about objects that no node has given. Any server may have a page at a path, or
    /// none, but only a node's answers have headers that begin with `Stator-`. Errors with other
    /// statuses may be a proxy's.
    pub(crate) fn check_node(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        effect: Effect,
    ) -> Result<(), ClientError> {
        let is_absent = status == StatusCode::NOT_FOUND;
        let is_error = status.is_client_error() || status.is_server_error();
        let is_nodes = headers.keys().any(|name| name.as_str().starts_with("stator-"));
        if is_nodes || (is_error && !is_absent) {
            return Ok(());
        }
        let outcome = if is_absent { Outcome::Refused } else { effect.doubt() };
        Err(ClientError::NotANode { endpoint: self.endpoint.to_string(), outcome })
    }

    /// The error for an answer that does not follow the API.
    pub(crate) fn not_understood(&self, detail: &str, effect: Effect) -> ClientError {
        ClientError::Protocol {
            endpoint: self.endpoint.to_string(),
            detail: detail.to_owned(),
            outcome: effect.doubt(),
        }
    }

    /// The error for a connection that broke after the request may have been sent.
    pub(crate) fn broken(&self, error: &dyn Error, effect: Effect) -> ClientError {
        ClientError::Broken {
            endpoint: self.endpoint.to_string(),
            cause: causes(error),
            outcome: effect.doubt(),
        }
    }

    pub(crate) fn timed_out(&self, waited: Duration, effect: Effect) -> ClientError {
        let (endpoint, outcome) = (self.endpoint.to_string(), effect.doubt());
        ClientError::TimedOut { endpoint, waited, outcome }
    }

    fn failed(&self, error: &legacy::Error, effect: Effect) -> ClientError {
        if let Some((cause, advice)) = tls::disagreement(error, error.is_connect()) {
            return ClientError::Tls { endpoint: self.endpoint.to_string(), cause, advice };
        }
        if error.is_connect() {
            let cause = error.source().map_or_else(|| error.to_string(), causes);
            return ClientError::Unreachable { endpoint: self.endpoint.to_string(), cause };
        }
        let answer = error.source().and_then(|source| source.downcast_ref::<hyper::Error>());
        if answer.is_some_and(hyper::Error::is_parse) {
            // Such as that of the Redis protocol's port.
            let (endpoint, outcome) = (self.endpoint.to_string(), effect.doubt());
            return ClientError::NotANode { endpoint, outcome };
        }
        self.broken(error, effect)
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

/// The problem that a server answered with.
pub(crate) fn problem(answer: &Response<Bytes>, effect: Effect) -> ClientError {
    let problem = Problem::read(answer.status(), answer.headers(), answer.body(), effect);
    ClientError::Problem(Box::new(problem))
}

fn join(mut pieces: Vec<Bytes>) -> Bytes {
    if pieces.len() == 1 {
        return pieces.swap_remove(0);
    }
    pieces.concat().into()
}

/// An error with all its causes: the outermost one alone rarely says anything.
fn causes(error: &dyn Error) -> String {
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

#[cfg(test)]
mod tests;
