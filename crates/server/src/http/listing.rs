//! Lists a bucket's keys: a scan of all partitions in token order, streamed as NDJSON.
//!
//! There is one line per key: `{"key", "state", "siblings", "token", "cursor"}`. The key is written
//! as in a URL. With `after=`, a listing continues after the cursor of any line.
//!
//! However large the bucket is, a listing holds only one page of one partition in memory, and it
//! waits while its client is slow. It works at most half of the time, so that requests for single
//! keys hardly notice it. If a listing can't continue, its last line is a problem document and the
//! connection is cut, so that no client takes a part for the whole.

pub(super) mod cursor;
pub(super) mod line;

use std::io;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue};
use stator_core::object::BucketName;
use stator_core::protocol::request::ListPage;
use stator_db::{Scan, ThrottledScan};

use self::line::{Include, Names};
use crate::clock;
use crate::http::front::Shared;
use crate::http::path::Target;
use crate::http::problem::{Answer, Intent, Problem, kind};
use crate::http::query::{DbOptions, QueryParams};
use crate::http::{body, json};

pub(super) const PARAMS: &[&str] = &["limit", "after", "include", "r", "pr", "quorum", "timeout"];

const PAGE: u32 = ThrottledScan::PAGE;

/// Marks the answer as a scan of the whole bucket, whose cost grows with the bucket.
const SCAN: HeaderName = HeaderName::from_static("stator-scan");

/// `GET` and `HEAD` of `/v1/kv/{bucket}`. The server itself omits the body of a `HEAD`.
pub(super) async fn answer(
    front: Shared,
    bucket: BucketName,
    target: Target<'_>,
    headers: &HeaderMap,
) -> Answer {
    let params = QueryParams::parse(target.query, PARAMS)?;
    let names = Names::asked(headers);
    let mut listing = Listing::new(front, bucket, &params, names)?;
    // The first page is requested before the status is sent, so that a node that can't list at all
    // answers with an ordinary error.
    let first = listing.turn().await?;
    let pending = Pending::More(Box::new(listing), first);
    let body = Body::from_stream(stream::unfold(pending, Pending::next));
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(SCAN, HeaderValue::from_static("true"));
    Ok(response)
}

struct Listing {
    front: Shared,
    include: Include,
    names: Names,
    /// How many lines are still wanted; none for all keys.
    left: Option<u64>,
    scan: ThrottledScan,
    /// For each page.
    options: DbOptions,
}

impl Listing {
    fn new(
        front: Shared,
        bucket: BucketName,
        params: &QueryParams,
        names: Names,
    ) -> Result<Self, Problem> {
        let view = front.backend.view();
        let Some(ring) = &view.ring else {
            let detail = "the node doesn't know the ring yet: commit its join, or ask another node";
            return Err(Problem::new(kind::NOT_MEMBER, detail));
        };
        let after = params.get("after").map(cursor::read).transpose()?;
        Ok(Self {
            options: params.db_options()?,
            include: Include::parse(params.get("include"))?,
            names,
            left: params.number("limit", 1..=u64::MAX)?,
            scan: ThrottledScan::new(Scan::new(ring, bucket, after)),
            front,
        })
    }

    fn done(&self) -> bool {
        self.left == Some(0) || self.scan.scan.is_done()
    }

    /// Requests the next page and moves past it. Returns the page's lines, if any are wanted.
    async fn turn(&mut self) -> Result<Option<Bytes>, Problem> {
        let limit = match (self.left, self.include.everything()) {
            (Some(left), true) => u32::try_from(left).unwrap_or(PAGE).min(PAGE),
            _ => PAGE,
        };
        let page =
            self.scan.page(&self.front.db(self.options), limit).await.map_err(Problem::of_read)?;
        let Some(lines) = self.lines(&page) else { return Ok(None) };
        // The lines may wait for a slow client, and keys may be long.
        let part = self.front.memory.take(lines.len()).ok_or_else(body::no_memory)?;
        Ok(Some(part.until_gone(lines)))
    }

    fn lines(&mut self, page: &ListPage) -> Option<Bytes> {
        let at = clock::now();
        let mut lines = Vec::new();
        for entry in &page.entries {
            if self.left == Some(0) {
                break;
            }
            if line::write(entry, (self.include, self.names), at, &mut lines) {
                self.left = self.left.map(|left| left - 1);
            }
        }
        Some(Bytes::from(lines)).filter(|lines| !lines.is_empty())
    }
}

/// What is still to be sent.
enum Pending {
    /// These lines, if any, then the rest of the listing.
    More(Box<Listing>, Option<Bytes>),
    /// Only the failure that ends the stream.
    Failed,
}

impl Pending {
    async fn next(self) -> Option<(Result<Bytes, io::Error>, Self)> {
        let Self::More(mut listing, mut ready) = self else {
            // The line with the problem must leave before the connection is cut.
            tokio::task::yield_now().await;
            return Some((Err(io::Error::other("the listing could not continue")), self));
        };
        loop {
            if let Some(lines) = ready {
                return Some((Ok(lines), Self::More(listing, None)));
            }
            if listing.done() {
                return None;
            }
            match listing.turn().await {
                Ok(lines) => ready = lines,
                Err(problem) => {
                    let mut line = json::text(&problem.document(Intent::Read));
                    line.push(b'\n');
                    return Some((Ok(line.into()), Self::Failed));
                }
            }
        }
    }
}
