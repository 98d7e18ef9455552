//! The connection to the trace collector. It uses plain HTTP, so the collector should be on the same machine
//! or private network.

use std::error::Error;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use opentelemetry_http::{HttpClient, HttpError};
use stator_node::LogLimit;
use tokio::runtime::Handle;
use tokio::time::timeout;

/// How long sending one batch may take.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit on the size of a response body.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;
/// The rate limit for warnings about lost spans.
const MAX_WARNINGS_PER_SECOND: u32 = 1;

/// An HTTP client for the collector. The SDK's export thread has no async runtime, so requests are spawned on
/// `runtime`.
#[derive(Debug)]
pub(super) struct Collector {
    runtime: Handle,
    client: Client<HttpConnector, Full<Bytes>>,
    log_limit: LogLimit,
}

impl Collector {
    pub(super) fn new(runtime: Handle) -> Self {
        let client = Client::builder(TokioExecutor::new()).build_http();
        Self { runtime, client, log_limit: LogLimit::new(MAX_WARNINGS_PER_SECOND) }
    }

    /// Logs that spans were lost. Nothing else is affected, and the node continues.
    fn warn_spans_lost(&self, reason: &dyn std::fmt::Display) {
        if let Some(suppressed) = self.log_limit.try_acquire(Instant::now()) {
            tracing::warn!(why = %reason, left_out = suppressed, "the collector did not accept spans, which are lost");
        }
    }
}

#[async_trait]
impl HttpClient for Collector {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let future = send(self.client.clone(), request.map(Full::new));
        // Creating the timer requires a runtime, so do it inside the spawned task.
        let future = async { timeout(SEND_TIMEOUT, future).await };
        let result: Result<Response<Bytes>, HttpError> = match self.runtime.spawn(future).await {
            Ok(Ok(result)) => result,
            Ok(Err(elapsed)) => Err(elapsed.into()),
            Err(join_error) => Err(join_error.into()),
        };
        match &result {
            Ok(response) if response.status().is_success() => {}
            Ok(response) => self.warn_spans_lost(&format!("it answered {}", response.status())),
            Err(error) => self.warn_spans_lost(&with_causes(&**error)),
        }
        result
    }
}

async fn send(
    client: Client<HttpConnector, Full<Bytes>>,
    request: Request<Full<Bytes>>,
) -> Result<Response<Bytes>, HttpError> {
    let (parts, body) = client.request(request).await?.into_parts();
    let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?.to_bytes();
    Ok(Response::from_parts(parts, body))
}

fn with_causes(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
