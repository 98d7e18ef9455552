//! Lists a bucket's keys, in token order or in key order, streamed as NDJSON.
//!
//! There is one line per key: `{"key", "state", "siblings", "token", "cursor"}`. Keys are encoded as in URLs.
//! Passing a line's cursor as `after=` resumes the listing after that line. Only one page is held in memory,
//! regardless of the bucket's size.

pub(in crate::http) mod cursor;
pub(in crate::http) mod line;

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderMap, HeaderName, HeaderValue};
use stator_core::access::Permission;
use stator_core::object::{BucketName, ObjectKey};
use stator_core::protocol::keys::KeyBounds;
use stator_core::protocol::request::{ListEntry, RequestError};
use stator_db::{Error, KeyScan, Scan, Throttle, has_members};

use self::line::{Include, KeyFormat, Line};
use super::current::Current;
use crate::clock;
use crate::http::api_state::{ApiState, SharedApi};
use crate::http::body;
use crate::http::ndjson::{self, Source};
use crate::http::path::{self, END, PREFIX, START, Target};
use crate::http::problem::{HandlerResult, Intent, Problem, kind};
use crate::http::query::{DbOptions, QueryParams};

pub(in crate::http) const PARAMS: &[&str] = &[
    PREFIX,
    START,
    END,
    "order",
    "values",
    "limit",
    "after",
    "include",
    "r",
    "pr",
    "region_confirms",
    "quorum",
    "timeout",
];

const PAGE_SIZE: u32 = Throttle::PAGE_SIZE;

/// The maximum number of values read concurrently.
const MAX_VALUES_IN_FLIGHT: usize = 128;
/// The approximate limit on the total size of values read concurrently.
const MAX_BYTES_IN_FLIGHT: u64 = 1 << 20;

/// Marks the response as a full scan, whose cost grows with the bucket.
const SCAN: HeaderName = HeaderName::from_static("stator-scan");
/// Marks a listing that omits the keys that the user may not list.
const FILTERED: HeaderName = HeaderName::from_static("stator-filtered");

/// Handles `GET` and `HEAD` for `/v1/kv/{bucket}`. The HTTP server strips the body from `HEAD` responses.
pub(super) async fn handle(
    api: SharedApi,
    bucket: BucketName,
    target: Target<'_>,
    headers: &HeaderMap,
) -> HandlerResult {
    let params = QueryParams::parse(target.query, PARAMS)?;
    api.check_not_replaced(&bucket)?;
    let (prefix, with_values) = (path::query_bytes(target.query, PREFIX)?, params.flag("values")?);
    if with_values {
        let allowed = api.backend.authorize_watch(&bucket, &prefix.clone().unwrap_or_default());
        allowed.map_err(|denied| Problem::from(&denied))?;
    }
    let is_filtered = !api.backend.allows_prefix(
        &[Permission::List],
        &bucket,
        &prefix.clone().unwrap_or_default(),
    );
    let listing = Listing {
        order: Order::parse(&api, bucket, prefix, parse_bounds(target.query, &params)?, &params)?,
        options: params.db_options()?,
        include: Include::parse(params.get("include"))?,
        key_format: KeyFormat::for_client(headers),
        with_values,
        confirms_removals: super::headers::confirms_read(headers)?,
        remaining: params.number("limit", 1..=u64::MAX)?,
        throttle: Throttle::default(),
        entries: VecDeque::new(),
        has_skipped: false,
        progress_mark: if ndjson::wants_end_mark(headers) { b"\n" } else { b"" },
        api,
    };
    let is_scan = matches!(listing.order, Order::Token(_));
    let mut response = ndjson::respond(listing).await?;
    response.headers_mut().extend(is_scan.then_some((SCAN, HeaderValue::from_static("true"))));
    response
        .headers_mut()
        .extend(is_filtered.then_some((FILTERED, HeaderValue::from_static("true"))));
    Ok(response)
}

/// Returns `None` if the query has no bounds, and doesn't ask for descending order.
fn parse_bounds(query: &[u8], params: &QueryParams) -> Result<Option<KeyBounds>, Problem> {
    let (start, end) = (path::query_bytes(query, START)?, path::query_bytes(query, END)?);
    let is_descending = params.get("order") == Some("desc");
    let is_bounded = start.is_some() || end.is_some() || is_descending;
    let (start, end) = (start.unwrap_or_default(), end.filter(|end| !end.is_empty()));
    if end.as_ref().is_some_and(|end| *end < start) {
        let detail =
            "start= is greater than end=: swap them. start= is the lower bound in both orders";
        return Err(Problem::new(kind::QUERY_INVALID, detail));
    }
    Ok(is_bounded.then_some(KeyBounds { start, end, is_descending }))
}

enum Order {
    Token(Scan),
    Key(KeyScan),
}

impl Order {
    /// Parses the listing order. A prefix, a bound or a key-order cursor implies key order.
    fn parse(
        api: &ApiState,
        bucket: BucketName,
        prefix: Option<Bytes>,
        bounds: Option<KeyBounds>,
        params: &QueryParams,
    ) -> Result<Self, Problem> {
        let view = api.backend.view();
        let Some(ring) = &view.ring else {
            let detail = "the node doesn't know the ring yet: commit its join, or ask another node";
            return Err(Problem::new(kind::NOT_MEMBER, detail));
        };
        let after = params.get("after");
        let needs_key_order = prefix.is_some() || bounds.is_some();
        let is_by_key = match params.choice("order", &["key", "token", "asc", "desc"])? {
            Some(index) => index != 1,
            None => needs_key_order || after.is_some_and(cursor::is_key_order),
        };
        if is_by_key {
            let after = after.map(cursor::decode_key).transpose()?;
            let mut scan = KeyScan::new(bucket.clone(), prefix.unwrap_or_default(), after)
                .within(bounds.unwrap_or_default());
            api.backend.restrict_scan(&mut scan, &bucket);
            return Ok(Self::Key(scan));
        }
        if needs_key_order {
            return Err(Problem::new(
                kind::QUERY_INVALID,
                "a listing with prefix=, start= or end= is in key order: leave out order=token",
            ));
        }
        Ok(Self::Token(Scan::new(ring, bucket, after.map(cursor::decode).transpose()?)))
    }
}

struct Listing {
    api: SharedApi,
    include: Include,
    key_format: KeyFormat,
    with_values: bool,
    /// Whether other regions must confirm that the omitted keys are gone.
    confirms_removals: bool,
    /// The number of lines left to send; `None` for no limit.
    remaining: Option<u64>,
    order: Order,
    throttle: Throttle,
    /// The options for each page's read.
    options: DbOptions,
    /// Entries of the current page that have yet to be sent.
    entries: VecDeque<ListEntry>,
    /// Whether keys were filtered out of the last page, in which case the next page over-fetches.
    has_skipped: bool,
    /// Sent for a page of skipped keys, since silence would look like a frozen node.
    progress_mark: &'static [u8],
}

impl Listing {
    async fn next_page(&mut self) -> Result<(), Error> {
        let db = self.api.db(self.options);
        let page_size = self
            .remaining
            .and_then(|remaining| u32::try_from(remaining).ok())
            .unwrap_or(PAGE_SIZE)
            .min(PAGE_SIZE);
        let entries = match &mut self.order {
            Order::Token(scan) => {
                let limit = if self.include.is_all() { page_size } else { PAGE_SIZE };
                self.throttle.run(&db, scan.next_page(&db, limit)).await?.entries
            }
            Order::Key(scan) => {
                self.throttle
                    .run(
                        &db,
                        scan.next_page(&db, if self.has_skipped { PAGE_SIZE } else { page_size }),
                    )
                    .await?
            }
        };
        let now = clock::now();
        let (entries, skipped): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|entry| self.include.matches(entry, now));
        if self.confirms_removals {
            db.confirm_skipped(&skipped).await?;
        } else if matches!(self.order, Order::Token(_)) {
            // Exports rely on scans being complete.
            entries
                .iter()
                .chain(&skipped)
                .try_for_each(|entry| db.check_undisputed(&entry.outline))?;
        }
        self.entries.extend(entries);
        self.has_skipped = !skipped.is_empty();
        Ok(())
    }

    /// Takes the next batch of entries to send.
    fn next_entries(&mut self) -> Vec<ListEntry> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let limit = self
            .remaining
            .and_then(|remaining| usize::try_from(remaining).ok())
            .unwrap_or(usize::MAX);
        let limit = if self.with_values { limit.min(MAX_VALUES_IN_FLIGHT) } else { limit };
        while entries.len() < limit
            && bytes < MAX_BYTES_IN_FLIGHT
            && let Some(entry) = self.entries.pop_front()
        {
            if self.with_values {
                // A collection's size is unknown, so assume that it fills the batch.
                let mut values = entry
                    .outline
                    .siblings()
                    .iter()
                    .filter_map(|sibling| sibling.live(clock::now()));
                bytes += if values.any(has_members) { MAX_BYTES_IN_FLIGHT } else { entry.bytes };
            }
            entries.push(entry);
        }
        entries
    }

    /// Reads the entries' values and builds their lines. Skips keys that were deleted after being listed.
    async fn lines_with_values(&self, entries: Vec<ListEntry>) -> Result<Vec<Vec<u8>>, Error> {
        let options = self.options;
        let lines: Vec<_> =
            entries.into_iter().map(|entry| (self.line(&entry), entry.key)).collect();
        let read = async move |api: SharedApi| {
            let mut lines = lines;
            let read = async |(line, key): &mut (Line, ObjectKey)| {
                let reply = api.db(options).get_row(key.clone()).await?;
                line.current = Current::read(&api, key, &reply, options).await?;
                Ok((line.current.is_some() || line.is_deleted()).then(|| ndjson::line(line)))
            };
            let reads: Vec<_> = lines.iter_mut().map(read).collect();
            let results = join_all(reads).await;
            let mut texts = Vec::with_capacity(lines.len());
            for (line, result) in lines.iter_mut().zip(results) {
                texts.extend(match result {
                    // The rest of the batch may have used all of the node's request slots.
                    Err(Error::Request(RequestError::Overloaded)) => read(line).await?,
                    result => result?,
                });
            }
            Ok(texts)
        };
        self.api.execute(None, |api| Box::pin(read(api))).await.0
    }

    fn line(&self, entry: &ListEntry) -> Line {
        let cursor = match self.order {
            Order::Token(_) => cursor::encode(&entry.position),
            Order::Key(_) => cursor::encode_key(entry.key.key()),
        };
        Line::new(entry, self.key_format, cursor, clock::now())
    }
}

impl Source for Listing {
    const INTENT: Intent = Intent::Read;

    fn is_done(&self) -> bool {
        let scan_done = match &self.order {
            Order::Token(scan) => scan.is_done(),
            Order::Key(scan) => scan.is_done(),
        };
        self.remaining == Some(0) || scan_done && self.entries.is_empty()
    }

    async fn step(&mut self) -> Result<Bytes, Problem> {
        if self.entries.is_empty() {
            self.next_page().await.map_err(Problem::from_read)?;
        }
        let entries = self.next_entries();
        let lines = if self.with_values {
            self.lines_with_values(entries).await.map_err(Problem::from_read)?
        } else {
            entries.iter().map(|entry| ndjson::line(&self.line(entry))).collect()
        };
        self.remaining = self.remaining.map(|remaining| remaining - lines.len() as u64);
        if lines.is_empty() {
            let is_skipping = self.has_skipped && !self.is_done();
            return Ok(Bytes::from_static(if is_skipping { self.progress_mark } else { b"" }));
        }
        // Reserve memory, since a slow client may keep the lines buffered.
        let lines = lines.concat();
        let reservation = if self.with_values {
            self.api.memory.reserve_response(lines.len()).await
        } else {
            self.api.memory.try_reserve(lines.len())
        };
        Ok(reservation.ok_or_else(body::no_memory)?.attach_to(lines.into()))
    }
}
