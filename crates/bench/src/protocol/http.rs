//! HTTP: one keep-alive connection with one request at a time.

use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use stator_client::{Context, Endpoint, object_path};
use stator_remote::wire;

use super::{CausalProtocol, Keyspace, NOT_FOUND, RECONNECT_DELAY, TIMEOUT};
use crate::keys;
use crate::tally::ErrorKind;

const CONTEXT: HeaderName = HeaderName::from_static("stator-context");

/// A connection to one node.
pub(crate) struct HttpProtocol {
    keyspace: Keyspace,
    endpoint: Endpoint,
    host: HeaderValue,
    authorization: Option<HeaderValue>,
    sender: Option<SendRequest<Full<Bytes>>>,
    name: String,
}

impl HttpProtocol {
    /// Creates a client that connects on its first request.
    pub(crate) fn new(endpoint: Endpoint, keyspace: Keyspace) -> Self {
        let host = HeaderValue::from_str(endpoint.authority())
            .expect("an authority has only characters that a header may have");
        // If the token isn't a valid header value, omit it. The node's refusal is then reported.
        let authorization =
            endpoint.credentials().and_then(|credentials| credentials.header().ok());
        Self { keyspace, endpoint, host, authorization, sender: None, name: String::new() }
    }

    /// Sends a request and reads the whole response. The body is kept only for errors.
    async fn send(
        &mut self,
        method: Method,
        key: u32,
        context: Option<&Context>,
        body: Bytes,
    ) -> Result<Response<Vec<u8>>, ErrorKind> {
        keys::write_name(&self.keyspace.prefix, key, &mut self.name);
        let path = object_path(self.keyspace.bucket.as_bytes(), self.name.as_bytes());
        let mut request =
            Request::builder().method(method).uri(path).header(HOST, self.host.clone());
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        if let Some(context) = context {
            request = request.header(CONTEXT, &context.0);
        }
        let request = request.body(Full::new(body)).map_err(|_| "bad request")?;
        let result = tokio::time::timeout(TIMEOUT, self.exchange(request)).await;
        let result = result.unwrap_or(Err("no answer in time".into()));
        if result.is_err() {
            self.sender = None;
        }
        result
    }

    async fn exchange(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Vec<u8>>, ErrorKind> {
        let broken = |_| "connection broken";
        let sender = self.ready().await?;
        let (head, mut body) = sender.send_request(request).await.map_err(broken)?.into_parts();
        let mut error_body = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(broken)?;
            if let Some(data) = frame.data_ref().filter(|_| is_error(head.status)) {
                error_body.extend_from_slice(data);
            }
        }
        Ok(Response::from_parts(head, error_body))
    }

    async fn ready(&mut self) -> Result<&mut SendRequest<Full<Bytes>>, ErrorKind> {
        let is_usable = match &mut self.sender {
            Some(sender) => sender.ready().await.is_ok(),
            None => false,
        };
        if !is_usable {
            self.sender = Some(self.open().await?);
        }
        self.sender.as_mut().ok_or_else(|| "unreachable".into())
    }

    async fn open(&self) -> Result<SendRequest<Full<Bytes>>, ErrorKind> {
        let result = wire::connect(self.endpoint.authority(), self.endpoint.tls()).await;
        let Ok(socket) = result else {
            tokio::time::sleep(RECONNECT_DELAY).await;
            return Err("unreachable".into());
        };
        let (sender, connection) =
            handshake(TokioIo::new(socket)).await.map_err(|_| "connection broken")?;
        tokio::spawn(connection);
        Ok(sender)
    }
}

impl CausalProtocol for HttpProtocol {
    async fn read(&mut self, key: u32, head_only: bool) -> Result<Option<Context>, ErrorKind> {
        let method = if head_only { Method::HEAD } else { Method::GET };
        let mut response = self.send(method, key, None, Bytes::new()).await?;
        if head_only && is_error(response.status()) {
            // A HEAD response has no body, so use GET to find out the reason.
            response = self.send(Method::GET, key, None, Bytes::new()).await?;
        }
        match response.status() {
            StatusCode::OK | StatusCode::MULTIPLE_CHOICES => Ok(response_context(&response)),
            StatusCode::NOT_FOUND => Err(NOT_FOUND.into()),
            _ => Err(error_kind("get", &response)),
        }
    }

    async fn put(
        &mut self,
        key: u32,
        value: &Bytes,
        context: Option<&Context>,
    ) -> Result<Option<Context>, ErrorKind> {
        let response = self.send(Method::PUT, key, context, value.clone()).await?;
        if !response.status().is_success() {
            return Err(error_kind("put", &response));
        }
        Ok(response_context(&response))
    }
}

fn is_error(status: StatusCode) -> bool {
    (status.is_client_error() || status.is_server_error()) && status != StatusCode::NOT_FOUND
}

/// Describes an error by its status and problem title. Omits the detail, which may differ per key, so that
/// equal errors are counted together.
fn error_kind(operation: &str, response: &Response<Vec<u8>>) -> ErrorKind {
    let status = response.status();
    let problem: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    match problem["title"].as_str() {
        Some(title) => format!("{operation} {status}: {title}").into(),
        None => format!("{operation} {status}").into(),
    }
}

fn response_context<T>(response: &Response<T>) -> Option<Context> {
    let text = response.headers().get(CONTEXT)?.to_str().ok()?;
    Some(Context(text.to_owned()))
}
