//! What a connection does with each request before the router sees it, and with each answer
//! afterwards.
//!
//! - A target that was put aside is attached to its request.
//! - A large head needs a reservation of memory while its request is under way.
//! - After a request with a chunked body, an HTTP/1 connection closes. The parser silently removes a
//!   `Content-Length` beside `Transfer-Encoding`. A proxy in front may have used that length, and
//!   what it took for a body must not be read as a request (RFC 9112, 6.1 and 11.2).
//! - The rest of a refused request's body is discarded before the answer is sent ([`super::upload`]).
//! - While the server stops, the answer says that it is the connection's last.
//! - The answer is sent in pieces whose progress is watched ([`super::outflow`]).

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::header::{CONNECTION, TRANSFER_ENCODING};
use http::{HeaderValue, Version};
use hyper::body::{Body as _, Incoming};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;

use super::outflow::Outflow;
use super::sent::Sent;
use super::upload::Upload;
use crate::freeze::InputAge;
use crate::http::body::no_memory;
use crate::http::front::Shared;
use crate::http::path::LongTarget;
use crate::http::sign_in::Peer;
use crate::memory::Charged;

/// Larger heads need a reservation of memory.
const ORDINARY: usize = 8 * 1024;

#[derive(Clone)]
pub(super) struct Answering {
    pub(super) router: TowerToHyperService<Router>,
    pub(super) front: Shared,
    pub(super) outflow: Arc<Outflow>,
    /// The target of the connection's only request, if it was put aside.
    pub(super) target: Option<LongTarget>,
    pub(super) peer: Peer,
    pub(super) input: Arc<InputAge>,
}

impl Service<http::Request<Incoming>> for Answering {
    type Response = http::Response<Sent>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn call(&self, mut request: http::Request<Incoming>) -> Self::Future {
        if let Some(target) = &self.target {
            request.extensions_mut().insert(target.clone());
        }
        request.extensions_mut().insert(self.peer);
        request.extensions_mut().insert(self.input.arrival());
        let this = self.clone();
        self.outflow.is_asked();
        Box::pin(async move {
            let is_chunked = request.headers().contains_key(TRANSFER_ENCODING);
            let is_http1 = request.version() < Version::HTTP_2;
            let mut answer = this.answer(request).await;
            this.outflow.has_answer();
            if is_http1 && (is_chunked || this.outflow.is_closing()) {
                answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            let charged = answer.extensions_mut().remove::<Charged>();
            Ok(answer.map(|body| Sent::new(body, charged, &this.outflow)))
        })
    }
}

impl Answering {
    async fn answer(&self, request: http::Request<Incoming>) -> Response {
        if request.body().is_end_stream() {
            return self.routed(request.map(Body::new)).await;
        }
        let (head, body) = request.into_parts();
        let upload = Upload::new(&head.headers, body);
        let answer = self.routed(Request::from_parts(head, Body::new(upload.clone()))).await;
        if answer.status().is_client_error() || answer.status().is_server_error() {
            upload.discard().await;
        }
        answer
    }

    async fn routed(&self, request: Request) -> Response {
        let bytes = head_bytes(&request);
        let part = (bytes > ORDINARY).then(|| self.front.memory.take(bytes));
        if matches!(part, Some(None)) {
            let requests = &self.front.requests;
            return requests.close(
                requests.tag(request.headers()),
                request.method(),
                Err(no_memory()),
            );
        }
        match self.router.call(request).await {
            Ok(answer) => answer,
            Err(never) => match never {},
        }
    }
}

/// The approximate size of a request's head.
fn head_bytes(request: &Request) -> usize {
    let headers = request.headers().iter();
    let texts: usize = headers.map(|(name, text)| name.as_str().len() + text.len()).sum();
    texts + request.uri().path().len() + request.uri().query().map_or(0, str::len)
}
