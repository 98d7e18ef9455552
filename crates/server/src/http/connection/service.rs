//! The per-connection service that wraps the router.
//!
//! - An extracted long target is attached to its request.
//! - A large head reserves memory while its request is in flight.
//! - An HTTP/1 connection closes after a chunked request, to prevent request smuggling. The parser silently
//!   drops a `Content-Length` that accompanies `Transfer-Encoding`, but a proxy may have framed the body by
//!   that length (RFC 9112, 6.1 and 11.2).
//! - The rest of a refused request's body is drained before the response is sent ([`super::upload`]).
//! - During shutdown, the response announces that the connection will close.
//! - The response is sent in chunks, and their progress is tracked ([`super::outbound`]).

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

use super::outbound::ResponseTracker;
use super::tracked_body::TrackedBody;
use super::upload::Upload;
use crate::freeze::InputAge;
use crate::http::api_state::SharedApi;
use crate::http::body::no_memory;
use crate::http::path::LongTarget;
use crate::http::sign_in::Peer;
use crate::memory::ResponseMemory;

/// Request heads larger than this must reserve memory.
const SMALL_HEAD_BYTES: usize = 8 * 1024;

#[derive(Clone)]
pub(super) struct ConnectionService {
    pub(super) router: TowerToHyperService<Router>,
    pub(super) api: SharedApi,
    pub(super) tracker: Arc<ResponseTracker>,
    /// The extracted long target of the connection's only request, if any.
    pub(super) target: Option<LongTarget>,
    pub(super) peer: Peer,
    pub(super) input: Arc<InputAge>,
}

impl Service<http::Request<Incoming>> for ConnectionService {
    type Response = http::Response<TrackedBody>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn call(&self, mut request: http::Request<Incoming>) -> Self::Future {
        if let Some(target) = &self.target {
            request.extensions_mut().insert(target.clone());
        }
        request.extensions_mut().insert(self.peer);
        request.extensions_mut().insert(self.input.arrival());
        let this = self.clone();
        self.tracker.on_request();
        Box::pin(async move {
            let is_chunked = request.headers().contains_key(TRANSFER_ENCODING);
            let is_http1 = request.version() < Version::HTTP_2;
            let mut response = this.handle(request).await;
            this.tracker.on_response();
            if is_http1 && (is_chunked || this.tracker.is_closing()) {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            let reservation = response.extensions_mut().remove::<ResponseMemory>();
            Ok(response.map(|body| TrackedBody::new(body, reservation, &this.tracker)))
        })
    }
}

impl ConnectionService {
    async fn handle(&self, request: http::Request<Incoming>) -> Response {
        if request.body().is_end_stream() {
            return self.route(request.map(Body::new)).await;
        }
        let (head, body) = request.into_parts();
        let upload = Upload::new(&head.headers, body);
        let response = self.route(Request::from_parts(head, Body::new(upload.clone()))).await;
        if response.status().is_client_error() || response.status().is_server_error() {
            upload.discard().await;
        }
        response
    }

    async fn route(&self, request: Request) -> Response {
        let bytes = head_bytes(&request);
        let reservation = (bytes > SMALL_HEAD_BYTES).then(|| self.api.memory.try_reserve(bytes));
        if matches!(reservation, Some(None)) {
            let requests = &self.api.requests;
            return requests.finish(
                requests.tag(request.headers()),
                request.method(),
                Err(no_memory()),
            );
        }
        match self.router.call(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        }
    }
}

/// The approximate size of a request's head.
fn head_bytes(request: &Request) -> usize {
    let headers = request.headers().iter();
    let header_bytes: usize = headers.map(|(name, value)| name.as_str().len() + value.len()).sum();
    header_bytes + request.uri().path().len() + request.uri().query().map_or(0, str::len)
}
