//! HTTP: one keep-alive connection with one request at a time.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use stator_client::{Context, Endpoint, object_path};
use stator_tool::wire;

use super::{AGAIN, NOT_FOUND, Objects, TIMEOUT, WithContexts};
use crate::keys;
use crate::ledger::Ledger;
use crate::tally::ErrorKind;

const CONTEXT: HeaderName = HeaderName::from_static("stator-context");

/// A connection to one node.
pub(crate) struct HttpProtocol {
    objects: Objects,
    endpoint: Endpoint,
    host: HeaderValue,
    authorization: Option<HeaderValue>,
    sender: Option<SendRequest<Full<Bytes>>>,
    name: String,
}

impl HttpProtocol {
    /// A connection that is opened with its first request.
    pub(crate) fn new(endpoint: Endpoint, objects: Objects) -> Self {
        let host = HeaderValue::from_str(endpoint.authority())
            .expect("an authority has only characters that a header may have");
        // A token that can't go in a header goes without one, and the node's refusal is reported.
        let authorization = endpoint.credentials().and_then(|own| own.header().ok());
        Self { objects, endpoint, host, authorization, sender: None, name: String::new() }
    }

    /// Sends a request and waits for the whole answer. Only a refusal's body is kept.
    async fn send(
        &mut self,
        method: Method,
        key: u32,
        context: Option<&Context>,
        body: Bytes,
    ) -> Result<Response<Vec<u8>>, ErrorKind> {
        keys::name(&self.objects.prefix, key, &mut self.name);
        let path = object_path(self.objects.bucket.as_bytes(), self.name.as_bytes());
        let mut request =
            Request::builder().method(method).uri(path).header(HOST, self.host.clone());
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        if let Some(context) = context {
            request = request.header(CONTEXT, &context.0);
        }
        let request = request.body(Full::new(body)).map_err(|_| "bad request")?;
        let answer = tokio::time::timeout(TIMEOUT, self.exchange(request)).await;
        let answer = answer.unwrap_or(Err("no answer in time".into()));
        if answer.is_err() {
            self.sender = None;
        }
        answer
    }

    async fn exchange(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Vec<u8>>, ErrorKind> {
        let broken = |_| "connection broken";
        let sender = self.ready().await?;
        let (head, mut body) = sender.send_request(request).await.map_err(broken)?.into_parts();
        let mut refusal = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(broken)?;
            if let Some(data) = frame.data_ref().filter(|_| is_refusal(head.status)) {
                refusal.extend_from_slice(data);
            }
        }
        Ok(Response::from_parts(head, refusal))
    }

    async fn ready(&mut self) -> Result<&mut SendRequest<Full<Bytes>>, ErrorKind> {
        let usable = match &mut self.sender {
            Some(sender) => sender.ready().await.is_ok(),
            None => false,
        };
        if !usable {
            self.sender = Some(self.open().await?);
        }
        self.sender.as_mut().ok_or_else(|| "unreachable".into())
    }

    async fn open(&self) -> Result<SendRequest<Full<Bytes>>, ErrorKind> {
        let opened = wire::connect(self.endpoint.authority(), self.endpoint.tls()).await;
        let Ok(socket) = opened else {
            tokio::time::sleep(AGAIN).await;
            return Err("unreachable".into());
        };
        let (sender, connection) =
            handshake(TokioIo::new(socket)).await.map_err(|_| "connection broken")?;
        tokio::spawn(connection);
        Ok(sender)
    }
}

impl WithContexts for HttpProtocol {
    fn ledger(&self) -> Option<Arc<Ledger>> {
        self.objects.ledger.clone()
    }

    async fn read(&mut self, key: u32, head: bool) -> Result<Option<Context>, ErrorKind> {
        let method = if head { Method::HEAD } else { Method::GET };
        let mut answer = self.send(method, key, None, Bytes::new()).await?;
        if head && is_refusal(answer.status()) {
            // The answer to a HEAD can't give the reason.
            answer = self.send(Method::GET, key, None, Bytes::new()).await?;
        }
        match answer.status() {
            StatusCode::OK | StatusCode::MULTIPLE_CHOICES => Ok(context(&answer)),
            StatusCode::NOT_FOUND => Err(NOT_FOUND.into()),
            _ => Err(refused("get", &answer)),
        }
    }

    async fn put(
        &mut self,
        key: u32,
        value: &Bytes,
        seen: Option<&Context>,
    ) -> Result<Option<Context>, ErrorKind> {
        let answer = self.send(Method::PUT, key, seen, value.clone()).await?;
        if !answer.status().is_success() {
            return Err(refused("put", &answer));
        }
        Ok(context(&answer))
    }
}

fn is_refusal(status: StatusCode) -> bool {
    (status.is_client_error() || status.is_server_error()) && status != StatusCode::NOT_FOUND
}

/// The status and the title of the problem. Its detail may differ for each key, and equal errors are
/// counted together.
fn refused(what: &str, answer: &Response<Vec<u8>>) -> ErrorKind {
    let status = answer.status();
    let problem: Value = serde_json::from_slice(answer.body()).unwrap_or_default();
    match problem["title"].as_str() {
        Some(title) => format!("{what} {status}: {title}").into(),
        None => format!("{what} {status}").into(),
    }
}

fn context<T>(answer: &Response<T>) -> Option<Context> {
    let text = answer.headers().get(CONTEXT)?.to_str().ok()?;
    Some(Context(text.to_owned()))
}
