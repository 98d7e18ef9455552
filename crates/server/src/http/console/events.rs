//! Live page updates. Changed blocks are sent to the browser as server-sent events.
//!
//! While a client is connected, the page is re-rendered every second by the code that serves it initially, so
//! live updates always match a reload.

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

use super::content::Content;
use super::layout;
use super::page::Page;
use crate::access::Resource;
use crate::http::api_state::SharedApi;
use crate::http::console_state::{Audience, StreamPermit, Viewer};
use crate::http::problem::{HandlerResult, Problem, kind};

/// How often a page is re-rendered.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Ends every update, so that the script can tell a quiet cluster from a node that hangs. Writing it also reveals a
/// client that has disconnected.
const UP_TO_DATE: &str = "event: current\ndata:\n\n";
/// How long a stream lasts. Browsers reconnect on their own.
const STREAM_LIFETIME: Duration = Duration::from_mins(30);

/// `GET /console/events/…`: streams a page's live updates.
pub(super) fn handle(api: SharedApi, page: Page) -> HandlerResult {
    let client = &api.backend;
    let audience = if client.allows(&[Permission::Cluster], Resource::Cluster) {
        Audience::Administrators
    } else {
        Audience::Others
    };
    let user = client.is_enforced().then(|| client.caller().name().to_owned());
    let Some(permit) = api.console.try_acquire_stream(Viewer { audience, user }) else {
        let detail = "too many live pages are open: reload this one manually";
        return Err(Problem::new(kind::OVERLOADED, detail));
    };
    let live_page = LivePage {
        api,
        page,
        last_sent: BTreeMap::new(),
        ticks: ticks(),
        deadline: Instant::now() + STREAM_LIFETIME,
        _permit: permit,
    };
    let mut response = Response::new(Body::from_stream(live_page.stream()));
    let headers = response.headers_mut();
    layout::add_security_headers(headers);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

fn ticks() -> Interval {
    let mut ticks = interval(REFRESH_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// A page that is being streamed to a browser.
struct LivePage {
    api: SharedApi,
    page: Page,
    /// The blocks as they were last sent.
    last_sent: BTreeMap<&'static str, String>,
    ticks: Interval,
    deadline: Instant,
    _permit: StreamPermit,
}

/// The payload of an event: one updated block.
#[derive(Serialize)]
struct BlockUpdate<'a> {
    id: &'a str,
    html: &'a str,
}

impl LivePage {
    fn stream(self) -> impl Stream<Item = Result<Bytes, Infallible>> {
        unfold(self, async |mut live_page| {
            let next = live_page.next().await?;
            Some((Ok(next), live_page))
        })
    }

    /// Returns the next chunk, or `None` when the stream ends.
    async fn next(&mut self) -> Option<Bytes> {
        if Instant::now() > self.deadline {
            return None;
        }
        tokio::select! {
            biased;
            () = self.api.console.closed() => return None,
            _ = self.ticks.tick() => {}
        }
        // The viewer may have signed out or lost permission.
        self.page.authorize(&self.api).ok()?;
        let chunk = match self.page.content(&self.api).await {
            Ok(content) => self.render_changes(content) + UP_TO_DATE,
            // A comment, which the script doesn't see. So the page soon says that it is out of date.
            Err(_) => ":\n\n".to_owned(),
        };
        Some(chunk.into())
    }

    /// Returns events for the blocks that have changed.
    fn render_changes(&mut self, content: Content) -> String {
        let mut text = String::new();
        for block in content.blocks {
            let (Some(id), html) = (block.live_id, block.content.into_string()) else { continue };
            if self.last_sent.get(id) == Some(&html) {
                continue;
            }
            let update = serde_json::to_string(&BlockUpdate { id, html: &html });
            text.push_str("event: part\ndata: ");
            text.push_str(&update.expect("strings always serialise"));
            text.push_str("\n\n");
            self.last_sent.insert(id, html);
        }
        text
    }
}
