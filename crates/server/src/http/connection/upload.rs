//! A request body that is drained if the request is refused. Closing the connection while the client is still
//! sending could lose the response.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use http::header::EXPECT;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use stator_db::input::Reading;
use tokio::time::timeout;

use crate::http::request_headers::RareHeaders;
use crate::input::Input;

/// How long to drain the rest of a body.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A request body shared between the handler and the connection.
#[derive(Clone, Debug)]
pub(super) struct Upload(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    body: Incoming,
    /// Whether the client is sending the body. A client that expects `100 Continue` starts only after the
    /// first read.
    is_sending: bool,
    /// The request doesn't grow older while the node waits for its body.
    input: Arc<Input>,
    request_timeout: Duration,
}

impl Upload {
    pub(super) fn new(
        headers: &HeaderMap,
        body: Incoming,
        input: Arc<Input>,
        request_timeout: Duration,
    ) -> Self {
        let is_sending = !headers.has(&EXPECT);
        Self(Arc::new(Mutex::new(State { body, is_sending, input, request_timeout })))
    }

    /// Drains the rest of the body, for at most `DRAIN_TIMEOUT`.
    pub(super) async fn discard(mut self) {
        let is_sending = self.0.lock().is_sending;
        if is_sending {
            let rest = async { while let Some(Ok(_)) = self.frame().await {} };
            // The response is the same whether or not draining finished.
            let _ = timeout(DRAIN_TIMEOUT, rest).await;
        }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let mut state = self.0.lock();
        state.is_sending = true;
        let poll = Pin::new(&mut state.body).poll_frame(context);
        let now = state.input.now();
        let mut age = state.input.age();
        match (poll.is_ready(), age.reading()) {
            (false, Reading::Paused) => {
                age.on_contact(now, state.request_timeout, || usize::MAX);
                age.set_reading(Reading::MidRequest);
            }
            (true, Reading::MidRequest) => age.on_read(now, 0),
            _ => {}
        }
        poll
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().body.size_hint()
    }
}
