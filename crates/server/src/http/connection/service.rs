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
//! - The response is sent in chunks, and their progress is tracked ([`super::outbound`]).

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
use crate::http::router::{Client, Router};
use crate::input::{Arrival, Input, Queue};
use crate::memory::ResponseMemory;

/// Request heads larger than this must reserve memory.
const SMALL_HEAD_BYTES: usize = 8 * 1024;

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
        Box::pin(async move {
            let is_chunked = request.headers().contains_key(TRANSFER_ENCODING);
            let mut response = this.handle(request, arrival).await;
            this.tracker.on_response();
            let is_isolated = response.status().is_server_error()
                && this.api.backend.service_level() == ServiceLevel::NoQuorum;
            if is_http1 && (is_chunked || is_isolated || this.tracker.is_closing()) {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            } else if !is_http1 {
                response.headers_mut().remove(CONNECTION);
            }
            let reservation = response.extensions_mut().remove::<ResponseMemory>();
            Ok(response.map(|body| TrackedBody::new(body, reservation, &this.tracker)))
        })
    }
}

impl ConnectionState {
    async fn handle(&self, request: http::Request<Incoming>, arrival: Arrival) -> Response {
        let (head, body) = request.into_parts();
        let (body, upload) = if body.is_end_stream() {
            (Body::empty(), None)
        } else {
            let input = Arc::clone(&arrival.input);
            let upload = Upload::new(&head.headers, body, input, self.api.config.request_timeout);
            (Body::new(upload.clone()), Some(upload))
        };
        let response = self.route(Request::from_parts(head, body), arrival).await;
        if let Some(upload) = upload
            .filter(|_| response.status().is_client_error() || response.status().is_server_error())
        {
            Box::pin(upload.discard()).await;
        }
        response
    }

    async fn route(&self, request: Request, arrival: Arrival) -> Response {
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
        self.router.call(request, &self.client, arrival).await
    }
}

/// The approximate size of a request's head.
fn head_bytes(request: &Request) -> usize {
    let headers = request.headers().iter();
    let header_bytes: usize = headers.map(|(name, value)| name.as_str().len() + value.len()).sum();
    header_bytes + request.uri().path().len() + request.uri().query().map_or(0, str::len)
}
