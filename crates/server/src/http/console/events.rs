//! Keeps pages up to date with server-sent events, which contain the blocks of a page that have
//! changed.
//!
//! While somebody reads the stream, the page is made again every second by the same code as when it
//! is opened. So updates and a reload always show the same.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::response::Response;
use futures_util::stream::{Stream, unfold};
use http::HeaderValue;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use serde::Serialize;
use stator_core::access::Permission;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use super::layout;
use super::page::Page;
use crate::access::On;
use crate::http::console_state::{Audience, StreamPermit, Viewer};
use crate::http::front::Shared;
use crate::http::problem::{Answer, Problem, kind};

/// How often a page is made again.
const EVERY: Duration = Duration::from_secs(1);
/// After this many rounds without changes, the stream sends an empty event, which fails if nobody
/// reads the stream any more.
const QUIET_ROUNDS: u32 = 10;
/// How long a stream lasts. Browsers reconnect on their own.
const LASTS: Duration = Duration::from_mins(30);

/// `GET /console/events/…`: the stream of a page.
pub(super) fn answer(front: Shared, page: Page) -> Answer {
    let client = &front.client;
    let audience = if client.allows(&[Permission::Cluster], On::Cluster) {
        Audience::Administrators
    } else {
        Audience::Others
    };
    let user = client.is_enforced().then(|| client.caller().name().to_owned());
    let Some(permit) = front.console.stream(Viewer { audience, user }) else {
        let detail = "too many pages update themselves already: reload this one by hand";
        return Err(Problem::new(kind::OVERLOADED, detail));
    };
    let watch = Watch {
        front,
        page,
        shown: BTreeMap::new(),
        ticks: ticks(),
        quiet: 0,
        ends: Instant::now() + LASTS,
        _permit: permit,
    };
    let mut response = Response::new(Body::from_stream(watch.stream()));
    let headers = response.headers_mut();
    layout::guard(headers);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

fn ticks() -> Interval {
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// A page that somebody is watching.
struct Watch {
    front: Shared,
    page: Page,
    /// The blocks as they were last sent.
    shown: BTreeMap<&'static str, String>,
    ticks: Interval,
    quiet: u32,
    ends: Instant,
    _permit: StreamPermit,
}

/// A block in the format of the stream.
#[derive(Serialize)]
struct Part<'a> {
    id: &'a str,
    html: &'a str,
}

impl Watch {
    fn stream(self) -> impl Stream<Item = Result<Bytes, Infallible>> {
        unfold(self, async |mut watch| {
            let next = watch.next().await?;
            Some((Ok(next), watch))
        })
    }

    /// The next piece; none once the stream is over.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if Instant::now() > self.ends {
                return None;
            }
            tokio::select! {
                biased;
                () = self.front.console.closed() => return None,
                _ = self.ticks.tick() => {}
            }
            // The viewer may have signed out, or lost the right.
            self.page.check(&self.front).ok()?;
            let text = self.round().await;
            if !text.is_empty() {
                self.quiet = 0;
                return Some(text.into());
            }
            self.quiet += 1;
            if self.quiet == QUIET_ROUNDS {
                self.quiet = 0;
                return Some(Bytes::from_static(b":\n\n"));
            }
        }
    }

    /// Makes the page again and returns the blocks that have changed. A page that can't be made now
    /// stays as it was shown.
    async fn round(&mut self) -> String {
        let mut text = String::new();
        let Ok(content) = self.page.content(&self.front).await else { return text };
        for block in content.blocks {
            let (Some(id), html) = (block.live, block.content.into_string()) else { continue };
            if self.shown.get(id) == Some(&html) {
                continue;
            }
            let part = serde_json::to_string(&Part { id, html: &html });
            text.push_str("event: part\ndata: ");
            text.push_str(&part.expect("texts are JSON"));
            text.push_str("\n\n");
            self.shown.insert(id, html);
        }
        text
    }
}
