//! Lists a bucket's keys, in token order or in key order, streamed as NDJSON.
//!
//! There is one line per key: `{"key", "state", "siblings", "token", "cursor"}`. The key is written as in a URL. With
//! `after=`, a listing continues after the cursor of any line. However large the bucket is, a listing holds only one page
//! in memory.

pub(in crate::http) mod cursor;
pub(in crate::http) mod line;

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::future::try_join_all;
use http::{HeaderMap, HeaderName, HeaderValue};
use stator_core::object::BucketName;
use stator_core::protocol::request::ListEntry;
use stator_db::{Error, KeyScan, Scan, Throttle, has_members};

use self::line::{Include, Line, Names};
use super::current::Current;
use crate::clock;
use crate::http::body;
use crate::http::front::{Front, Shared};
use crate::http::ndjson::{self, Source};
use crate::http::path::{self, PREFIX, Target};
use crate::http::problem::{Answer, Intent, Problem, kind};
use crate::http::query::{DbOptions, QueryParams};

pub(in crate::http) const PARAMS: &[&str] =
    &[PREFIX, "order", "values", "limit", "after", "include", "r", "pr", "quorum", "timeout"];

const PAGE: u32 = Throttle::PAGE_SIZE;

/// How many values are read at a time, and about how many bytes they have at most.
const VALUES_IN_FLIGHT: usize = 32;
const BYTES_IN_FLIGHT: u64 = 1 << 20;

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
    front.check_in_use(&bucket)?;
    let (prefix, with_values) = (path::bytes_in(target.query, PREFIX)?, params.flag("values")?);
    if with_values {
        let allowed = front.client.may_watch(&bucket, &prefix.clone().unwrap_or_default());
        allowed.map_err(|denied| Problem::from(&denied))?;
    }
    let listing = Listing {
        order: Order::parse(&front, bucket, prefix, &params)?,
        options: params.db_options()?,
        include: Include::parse(params.get("include"))?,
        names: Names::asked(headers),
        with_values,
        left: params.number("limit", 1..=u64::MAX)?,
        throttle: Throttle::default(),
        entries: VecDeque::new(),
        has_skipped: false,
        front,
    };
    let is_scan = matches!(listing.order, Order::Token(_));
    let mut response = ndjson::respond(listing).await?;
    response.headers_mut().extend(is_scan.then_some((SCAN, HeaderValue::from_static("true"))));
    Ok(response)
}

enum Order {
    Token(Scan),
    Key(KeyScan),
}

impl Order {
    /// A prefix, and the cursor of a listing in key order, imply that order.
    fn parse(
        front: &Front,
        bucket: BucketName,
        prefix: Option<Bytes>,
        params: &QueryParams,
    ) -> Result<Self, Problem> {
        let view = front.backend.view();
        let Some(ring) = &view.ring else {
            let detail = "the node doesn't know the ring yet: commit its join, or ask another node";
            return Err(Problem::new(kind::NOT_MEMBER, detail));
        };
        let after = params.get("after");
        let is_by_key = match params.choice("order", &["key", "token"])? {
            Some(place) => place == 0,
            None => prefix.is_some() || after.is_some_and(cursor::is_of_key),
        };
        if is_by_key {
            let after = after.map(cursor::read_key).transpose()?;
            return Ok(Self::Key(KeyScan::new(bucket, prefix.unwrap_or_default(), after)));
        }
        if prefix.is_some() {
            return Err(Problem::new(
                kind::QUERY_INVALID,
                "a listing with prefix= is in key order: leave out order=token",
            ));
        }
        Ok(Self::Token(Scan::new(ring, bucket, after.map(cursor::read).transpose()?)))
    }
}

struct Listing {
    front: Shared,
    include: Include,
    names: Names,
    with_values: bool,
    /// How many lines are still wanted; none for all keys.
    left: Option<u64>,
    order: Order,
    throttle: Throttle,
    /// For each page.
    options: DbOptions,
    /// Those of the last page that are to be listed.
    entries: VecDeque<ListEntry>,
    /// Whether a page had keys that are not listed, so that the next one should have spare keys.
    has_skipped: bool,
}

impl Listing {
    async fn next_page(&mut self) -> Result<(), Error> {
        let db = self.front.db(self.options);
        let wanted = self.left.and_then(|left| u32::try_from(left).ok()).unwrap_or(PAGE).min(PAGE);
        let entries = match &mut self.order {
            Order::Token(scan) => {
                let limit = if self.include.everything() { wanted } else { PAGE };
                self.throttle.run(&db, scan.next_page(&db, limit)).await?.entries
            }
            Order::Key(scan) => {
                self.throttle
                    .run(&db, scan.next_page(&db, if self.has_skipped { PAGE } else { wanted }))
                    .await?
            }
        };
        let (found, at) = (entries.len(), clock::now());
        self.entries.extend(entries.into_iter().filter(|entry| self.include.lists(entry, at)));
        self.has_skipped = self.entries.len() < found;
        Ok(())
    }

    /// Takes the entries whose lines are sent together.
    fn next_entries(&mut self) -> Vec<ListEntry> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let limit = self.left.and_then(|left| usize::try_from(left).ok()).unwrap_or(usize::MAX);
        let limit = if self.with_values { limit.min(VALUES_IN_FLIGHT) } else { limit };
        while entries.len() < limit
            && bytes < BYTES_IN_FLIGHT
            && let Some(entry) = self.entries.pop_front()
        {
            if self.with_values {
                // The size of a collection is unknown.
                let mut values = entry
                    .outline
                    .siblings()
                    .iter()
                    .filter_map(|sibling| sibling.live(clock::now()));
                bytes += if values.any(has_members) { BYTES_IN_FLIGHT } else { entry.bytes };
            }
            entries.push(entry);
        }
        entries
    }

    /// The lines of some entries with their values. A key that was deleted since it was listed has none.
    async fn lines_with_values(&self, entries: Vec<ListEntry>) -> Result<Vec<Vec<u8>>, Error> {
        let (options, lines) =
            (self.options, entries.iter().map(|entry| self.line(entry)).collect::<Vec<_>>());
        let read = async move |front: Shared| {
            let read = async |(entry, mut line): (ListEntry, Line)| {
                let reply = front.db(options).get_row(entry.key.clone()).await?;
                line.current = Current::read(&front, &entry.key, &reply, options).await?;
                Ok((line.current.is_some() || line.is_deleted()).then(|| ndjson::line(&line)))
            };
            let lines: Result<Vec<_>, Error> =
                try_join_all(entries.into_iter().zip(lines).map(read)).await;
            Ok(lines?.into_iter().flatten().collect())
        };
        self.front.execute(None, |front| Box::pin(read(front))).await.0
    }

    fn line(&self, entry: &ListEntry) -> Line {
        let cursor = match self.order {
            Order::Token(_) => cursor::write(&entry.position),
            Order::Key(_) => cursor::write_key(entry.key.key()),
        };
        Line::of(entry, self.names, cursor, clock::now())
    }
}

impl Source for Listing {
    const INTENT: Intent = Intent::Read;

    fn is_done(&self) -> bool {
        let is_read = match &self.order {
            Order::Token(scan) => scan.is_done(),
            Order::Key(scan) => scan.is_done(),
        };
        self.left == Some(0) || is_read && self.entries.is_empty()
    }

    async fn step(&mut self) -> Result<Bytes, Problem> {
        if self.entries.is_empty() {
            self.next_page().await.map_err(Problem::of_read)?;
        }
        let entries = self.next_entries();
        let lines = if self.with_values {
            self.lines_with_values(entries).await.map_err(Problem::of_read)?
        } else {
            entries.iter().map(|entry| ndjson::line(&self.line(entry))).collect()
        };
        self.left = self.left.map(|left| left - lines.len() as u64);
        if lines.is_empty() {
            return Ok(Bytes::new());
        }
        // The lines may wait for a slow client.
        let lines = lines.concat();
        let part = if self.with_values {
            self.front.memory.make_room_for_answer(lines.len()).await
        } else {
            self.front.memory.take(lines.len())
        };
        Ok(part.ok_or_else(body::no_memory)?.until_gone(lines.into()))
    }
}
