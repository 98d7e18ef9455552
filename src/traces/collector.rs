//! The connection to a collector: HTTP without TLS, for a collector on the same machine or in the same
//! private network.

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
const PATIENCE: Duration = Duration::from_secs(10);
/// The most that is read of an answer, in bytes.
const LONGEST_ANSWER: usize = 64 * 1024;
/// The most log lines per second about lost spans.
const LINES: u32 = 1;

/// A collector. The SDK's sending thread has no runtime, so requests run on this one.
#[derive(Debug)]
pub(super) struct Collector {
    runtime: Handle,
    client: Client<HttpConnector, Full<Bytes>>,
    lines: LogLimit,
}

impl Collector {
    pub(super) fn new(runtime: Handle) -> Self {
        let client = Client::builder(TokioExecutor::new()).build_http();
        Self { runtime, client, lines: LogLimit::new(LINES) }
    }

    /// Logs that spans were lost. Nothing else is affected, and the node continues.
    fn not_sent(&self, why: &dyn std::fmt::Display) {
        if let Some(left_out) = self.lines.try_acquire(Instant::now()) {
            tracing::warn!(%why, left_out, "the collector did not accept spans, which are lost");
        }
    }
}

#[async_trait]
impl HttpClient for Collector {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let sending = send(self.client.clone(), request.map(Full::new));
        // The timer needs the runtime too, so it must be created there.
        let sending = async { timeout(PATIENCE, sending).await };
        let sent: Result<Response<Bytes>, HttpError> = match self.runtime.spawn(sending).await {
            Ok(Ok(answered)) => answered,
            Ok(Err(late)) => Err(late.into()),
            Err(ended) => Err(ended.into()),
        };
        match &sent {
            Ok(answer) if answer.status().is_success() => {}
            Ok(answer) => self.not_sent(&format!("it answered {}", answer.status())),
            Err(error) => self.not_sent(&with_causes(&**error)),
        }
        sent
    }
}

async fn send(
    client: Client<HttpConnector, Full<Bytes>>,
    request: Request<Full<Bytes>>,
) -> Result<Response<Bytes>, HttpError> {
    let (parts, body) = client.request(request).await?.into_parts();
    let body = Limited::new(body, LONGEST_ANSWER).collect().await?.to_bytes();
    Ok(Response::from_parts(parts, body))
}

fn with_causes(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
