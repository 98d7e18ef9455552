//! The per-connection service that wraps the router.
//!
//! - An extracted long target is attached to its request.
//! - A large head reserves memory while its request is in flight.
//! - An HTTP/1 connection closes after a chunked request, to prevent request smuggling. The parser silently
//!   drops a `Content-Length` that accompanies `Transfer-Encoding`, but a proxy may have framed the body by
//!   that length (RFC 9112, 6.1 and 11.2).
//! - The rest of a refused request's body is drained before the response is sent ([`super::upload`]).
//! - During shutdown, the response announces that the connection will close. So does a server error of a node
//!   without a quorum, so that a load balancer can pick another node.
//! - A large response is sent in chunks, and their progress is tracked ([`super::outbound`]).

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::header::{CONNECTION, TRANSFER_ENCODING};
use http::{HeaderValue, Version};
use hyper::body::{Body as _, Incoming};
use hyper::service::Service;
use stator_node::ServiceLevel;

use super::outbound::ResponseTracker;
use super::tracked_body::TrackedBody;
use super::upload::Upload;
use crate::http::api_state::SharedApi;
use crate::http::body::no_memory;
use crate::http::path::LongTarget;
use crate::http::request_headers::RareHeaders;
use crate::http::router::{Client, Router};
use crate::input::{Arrival, Input, Queue};
use crate::memory::ResponseMemory;

/// Request heads larger than this must reserve memory.
const SMALL_HEAD_BYTES: usize = 8 * 1024;
/// HTTP/1 responses up to this size aren't tracked. They can only stall together with their socket.
const SMALL_BODY_BYTES: u64 = 8 * 1024;

pub(super) struct ConnectionService(pub(super) Arc<ConnectionState>);

pub(super) struct ConnectionState {
    pub(super) router: Arc<Router>,
    pub(super) api: SharedApi,
    pub(super) tracker: Arc<ResponseTracker>,
    /// The extracted long target of the connection's only request, if any.
    pub(super) target: Option<LongTarget>,
    pub(super) client: Client,
    pub(super) input: Arc<Input>,
}

impl Service<http::Request<Incoming>> for ConnectionService {
    type Response = http::Response<TrackedBody>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn call(&self, mut request: http::Request<Incoming>) -> Self::Future {
        if let Some(target) = &self.0.target {
            request.extensions_mut().insert(target.clone());
        }
        let this = Arc::clone(&self.0);
        let is_http1 = request.version() < Version::HTTP_2;
        let queue = is_http1.then(|| Queue::Sequential(Arc::clone(&this.input)));
        let arrival = Arrival::new(this.input.for_request(), queue);
        this.tracker.on_request();
        let (head, body) = request.into_parts();
        let timeout = this.api.config.request_timeout;
        let upload = (!body.is_end_stream())
            .then(|| Upload::new(&head.headers, body, Arc::clone(&arrival.input), timeout));
        let mut request =
            Request::from_parts(head, upload.clone().map_or_else(Body::empty, Body::new));
        Box::pin(async move {
            let is_chunked = request.headers().has(&TRANSFER_ENCODING);
            let bytes = head_bytes(&request);
            let reservation =
                (bytes > SMALL_HEAD_BYTES).then(|| this.api.memory.try_reserve(bytes));
            let mut response = if matches!(reservation, Some(None)) {
                this.refuse_head(&request)
            } else {
                this.router.call(&mut request, &this.client, arrival).await
            };
            drop(reservation);
            let status = response.status();
            if let Some(upload) =
                upload.filter(|_| status.is_client_error() || status.is_server_error())
            {
                Box::pin(upload.discard()).await;
            }
            this.tracker.on_response();
            let is_isolated = status.is_server_error()
                && this.api.backend.service_level() == ServiceLevel::NoQuorum;
            if is_http1 && (is_chunked || is_isolated || this.tracker.is_closing()) {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            } else if !is_http1 {
                response.headers_mut().remove(CONNECTION);
            }
            let memory = response.extensions_mut().remove::<ResponseMemory>();
            let is_small =
                response.body().size_hint().exact().is_some_and(|bytes| bytes <= SMALL_BODY_BYTES);
            if is_http1 && is_small && memory.is_none() {
                return Ok(response.map(TrackedBody::untracked));
            }
            Ok(response.map(|body| TrackedBody::new(body, memory, &this.tracker)))
        })
    }
}

impl ConnectionState {
    /// The response to a request whose head needs more memory than is free.
    #[cold]
    fn refuse_head(&self, request: &Request) -> Response {
        let requests = &self.api.requests;
        requests.finish(&requests.tag(request.headers()), request.method(), Err(no_memory()))
    }
}

/// The approximate size of a request's head.
fn head_bytes(request: &Request) -> usize {
    let headers = request.headers().iter();
    let header_bytes: usize = headers.map(|(name, value)| name.as_str().len() + value.len()).sum();
    header_bytes + request.uri().path().len() + request.uri().query().map_or(0, str::len)
}
