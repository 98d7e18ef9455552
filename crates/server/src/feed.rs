//! Runs a reader of the change feed ([`stator_core::feed`]) against the node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use stator_core::feed::{FeedError, FeedEvent, FeedSpec, FeedStart, OperationTag, Reader};
use stator_core::protocol::request::{ClientResult, RequestError};
use stator_core::ring::Ring;
use stator_core::time::{Instant, Now};
use stator_db::Node;

use crate::clock;
use crate::local::LocalNode;

pub(crate) struct Feed {
    node: Arc<LocalNode>,
    reader: Reader,
    /// How long each operation may take.
    timeout: Duration,
    in_flight: FuturesUnordered<BoxFuture<'static, (OperationTag, ClientResult)>>,
    started_at: tokio::time::Instant,
}

impl Feed {
    pub(crate) fn new(
        node: LocalNode,
        spec: FeedSpec,
        since: FeedStart,
        ring: &Ring,
        timeout: Duration,
    ) -> Self {
        let now = Now { instant: Instant::default(), wall: clock::now() };
        let reader = Reader::new(spec, since, ring, now);
        let (in_flight, started_at) = (FuturesUnordered::new(), tokio::time::Instant::now());
        Self { node: Arc::new(node), reader, timeout, in_flight, started_at }
    }

    /// See [`Reader::enable_member_events`].
    pub(crate) const fn enable_member_events(&mut self) {
        self.reader.enable_member_events();
    }

    /// Returns the next event without waiting.
    pub(crate) fn try_next(&mut self) -> Option<FeedEvent> {
        self.reader.next_event()
    }

    /// Waits for the next event. No reads are issued between calls, so a slow client falls behind rather than
    /// causing events to pile up.
    pub(crate) async fn next(&mut self) -> Result<FeedEvent, FeedError> {
        loop {
            if let Some(event) = self.try_next() {
                return Ok(event);
            }
            self.step()?;
            if let Some(event) = self.try_next() {
                return Ok(event);
            }
            let now = self.now();
            let mut response = tokio::select! {
                Some(response) = self.in_flight.next() => Some(response),
                () = tokio::time::sleep(self.reader.wake_at(now).since(now)) => None,
            };
            while let Some((tag, reply)) = response {
                if let Err(RequestError::Denied(denied)) = &reply {
                    return Err(FeedError::Unreadable(denied.clone().into()));
                }
                self.reader.on_response(self.now(), tag, reply);
                response = self.in_flight.next().now_or_never().flatten();
            }
        }
    }

    fn step(&mut self) -> Result<(), FeedError> {
        let view = self.node.view();
        let ring = view.ring_for_feed().ok_or(FeedError::Unreadable(RequestError::NotMember))?;
        self.reader.check_view(&view)?;
        for (tag, operation) in self.reader.step(self.now(), ring)? {
            let node = Arc::clone(&self.node);
            let timeout = self.timeout;
            self.in_flight
                .push(Box::pin(async move { (tag, node.request(operation, timeout).await) }));
        }
        Ok(())
    }

    fn now(&self) -> Instant {
        Instant::default().after(self.started_at.elapsed())
    }
}
