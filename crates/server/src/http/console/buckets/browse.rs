//! Browses a bucket: shows the keys at one level and statistics for the prefixes below it, or the results of
//! a search.
//!
//! The scan is time-limited. If it is incomplete, the page says so and links to the continuation.

use std::time::Duration;

use bytes::Bytes;
use maud::{Markup, html};
use stator_client::StoredDocument;
use stator_core::object::BucketName;
use stator_core::protocol::request::ListPosition;
use stator_core::protocol::stored::StorageUsage;
use tokio::time::Instant;

use super::keys::{KeyFilter, KeyPage, KeyRow};
use super::{MAX_NAME_CHARS, prefix_url, stats_cells, stats_headers};
use crate::clock;
use crate::http::api_state::ApiState;
use crate::http::console::content::Content;
use crate::http::console::form::{self, Form, KeyEncoding};
use crate::http::console::{budget, format};
use crate::http::kv::listing::cursor;
use crate::http::problem::Problem;
use crate::http::stored::level::{LevelQuery, LevelUsage, TimedScan};
use crate::http::{stored, timestamp};

/// The time limit for one page's scan.
const SCAN_TIMEOUT: Duration = Duration::from_secs(2);
/// Separates the levels of a key.
const DELIMITER: &[u8] = b"/";
/// The maximum number of breadcrumbs.
const MAX_BREADCRUMBS: usize = 32;
/// The maximum total size of the breadcrumbs' prefixes. The last breadcrumb is always shown.
const MAX_BREADCRUMB_BYTES: usize = 32 << 10;

/// The scan results for one page.
struct Listing<'a> {
    bucket: &'a BucketName,
    level: LevelUsage,
    keys: KeyPage,
    scan: TimedScan,
    /// The position of the last scanned page's last key that the client may list, or of the page's start if
    /// there is none.
    last_visible: Option<ListPosition>,
    /// Whether this is a continuation page, which shows only keys.
    is_continuation: bool,
}

pub(super) async fn content(
    api: &ApiState,
    bucket: &BucketName,
    form: &Form,
) -> Result<Content, Problem> {
    let prefix = form::decode_field(form, "prefix", "prefix_form")?.unwrap_or_default();
    let text = form.get("text").unwrap_or_default();
    // A search covers all levels.
    let delimiter = Bytes::from_static(if text.is_empty() { DELIMITER } else { b"" });
    let after = form.get("after").map(cursor::decode).transpose()?;
    let is_continuation = after.is_some();
    let query = LevelQuery { prefix: prefix.clone(), delimiter: delimiter.clone() };
    let filter = KeyFilter { prefix, delimiter, text: text.as_bytes().to_ascii_lowercase() };
    let scan = TimedScan::new(api, bucket.clone(), after, SCAN_TIMEOUT)?;
    let level = LevelUsage::new(query);
    let mut listing = Listing {
        bucket,
        level,
        keys: KeyPage::new(filter),
        scan,
        last_visible: None,
        is_continuation,
    };
    let (now, deadline) = (clock::now(), Instant::now() + SCAN_TIMEOUT);
    loop {
        let page_start = listing.scan.position();
        let Some(page) = listing.scan.next(api).await? else { break };
        listing.last_visible =
            page.entries.last().map(|entry| entry.position.clone()).or(page_start);
        for entry in &page.entries {
            listing.level.add(entry);
            listing.keys.add(entry, now);
        }
        // Stop once the page is full, unless totals are needed. They are only shown on the first page, and
        // not for searches.
        let is_full = listing.keys.next.is_some() && (is_continuation || !text.is_empty());
        // Without the deadline, a scan that starts inside a large set would read all its members.
        if is_full || Instant::now() >= deadline {
            break;
        }
    }
    listing.keys.rows.sort_by(|a, b| a.key.cmp(&b.key));
    let title = format!("Bucket {bucket}");
    Ok(Content::new(title).fixed(html! {
        (breadcrumbs(&listing))
        (search_form(bucket, &listing.level.query.prefix, text))
        @if text.is_empty() && !is_continuation { (prefix_table(&listing)) }
        (keys(&listing, text))
        (footer(&listing, text))
    }))
}

/// Renders links to the bucket list, this bucket, and each level of the prefix.
fn breadcrumbs(listing: &Listing<'_>) -> Markup {
    let (bucket, prefix) = (listing.bucket.as_bytes(), &listing.level.query.prefix);
    let ends = prefix.iter().enumerate().filter(|(_, byte)| [**byte] == *DELIMITER);
    let mut levels: Vec<usize> = ends.map(|(index, _)| index + 1).collect();
    if levels.last() != Some(&prefix.len()) && !prefix.is_empty() {
        levels.push(prefix.len());
    }
    // Each link contains the whole prefix up to its level, so show only the deepest levels to limit the page
    // size.
    let mut bytes = 0;
    let fitting = levels.iter().rev().take(MAX_BREADCRUMBS).take_while(|end| {
        bytes += **end;
        bytes <= MAX_BREADCRUMB_BYTES
    });
    let hidden = levels.len().saturating_sub(fitting.count().max(1));
    let starts = std::iter::once(0).chain(levels.iter().copied());
    html! {
        p class="way" {
            a href="/console/buckets" { "all buckets" } " › "
            a href=(prefix_url(bucket, b"", &[])) { (listing.bucket) }
            @if hidden > 0 { " › …" }
            @for (start, &end) in starts.zip(&levels).skip(hidden) {
                " › " a href=(prefix_url(bucket, &prefix[..end], &[])) { (display_name(&prefix[start..end])) }
            }
        }
    }
}

fn search_form(bucket: &BucketName, prefix: &[u8], text: &str) -> Markup {
    let ((bucket_form, bucket), (prefix_form, prefix)) =
        (form::encode_name(bucket.as_bytes()), form::encode_name(prefix));
    html! {
        form class="line" action="/console/buckets" method="get" {
            input type="hidden" name="bucket" value=(bucket);
            @if let Some(form) = bucket_form.query_value() { input type="hidden" name="bucket_form" value=(form); }
            span class="field" {
                label for="prefix" { "Keys that begin with" }
                input id="prefix" name="prefix" value=(prefix) autocapitalize="none";
            }
            span class="field" {
                label for="prefix_form" { "as" }
                select id="prefix_form" name="prefix_form" {
                    option value="text" selected[prefix_form == KeyEncoding::Text] { "text" }
                    option value="hex" selected[prefix_form == KeyEncoding::Hex] { "hex" }
                }
            }
            span class="field" {
                label for="text" { "and contain" }
                input id="text" name="text" value=(text) autocapitalize="none";
                button { "Search" }
            }
        }
    }
}

/// Renders statistics for each prefix of the next level, and the total.
fn prefix_table(listing: &Listing<'_>) -> Markup {
    let (level, is_exact) = (&listing.level, listing.level.is_exact(&listing.scan));
    let estimate = |stats: StorageUsage| -> StoredDocument {
        stored::document(level.estimate(stats, &listing.scan))
    };
    let (rows, row_count) = budget::rows(level.prefixes.iter().map(|(prefix, stats)| {
        html! {
            tr {
                th scope="row" class="text" {
                    a href=(prefix_url(listing.bucket.as_bytes(), prefix, &[])) {
                        (display_name(&prefix[level.query.prefix.len()..]))
                    }
                }
                (stats_cells(&estimate(*stats), is_exact))
            }
        }
    }));
    let unlisted =
        level.prefixes.values().skip(row_count).copied().fold(level.others, StorageUsage::plus);
    let others = [("other prefixes", unlisted), ("keys at this level", level.keys)];
    let others = others
        .into_iter()
        .filter(|(_, stats)| !level.prefixes.is_empty() && *stats != StorageUsage::default());
    html! {
        @if level.total != StorageUsage::default() {
            div class="scroll" {
                table {
                    thead { tr { th scope="col" { "prefix" } (stats_headers()) } }
                    tbody {
                        (rows)
                        @for (label, stats) in others {
                            tr { th scope="row" class="text" { (label) } (stats_cells(&estimate(stats), is_exact)) }
                        }
                        tr { th scope="row" { strong { "all" } } (stats_cells(&estimate(level.total), is_exact)) }
                    }
                }
            }
        }
    }
}

fn keys(listing: &Listing<'_>, text: &str) -> Markup {
    let rows = &listing.keys.rows;
    let prefix = &listing.level.query.prefix;
    html! {
        @if !rows.is_empty() {
            (table(listing.bucket, prefix, rows))
        } @else if listing.keys.next.is_none() && listing.scan.is_done() {
            @if !text.is_empty() || listing.is_continuation {
                p { "No " @if listing.is_continuation { "further " } "key matches." }
            } @else if listing.level.total.objects == 0 {
                p { "No key here has a value." @if listing.level.total.deletions > 0 { " Some were deleted." } }
            }
        }
    }
}

pub(super) fn table(bucket: &BucketName, prefix: &[u8], rows: &[KeyRow]) -> Markup {
    html! {
        div class="scroll" {
            table {
                thead { tr {
                    th scope="col" { "key" }
                    th scope="col" class="number" { "size" }
                    th scope="col" { "written (UTC)" }
                } }
                tbody { @for key in rows { (key_row(bucket, prefix, key)) } }
            }
        }
    }
}

fn key_row(bucket: &BucketName, prefix: &[u8], row: &KeyRow) -> Markup {
    let rest = &row.key[prefix.len()..];
    let written_at = timestamp::rfc3339(row.written_at);
    let written_at = written_at.get(..19).unwrap_or(&written_at).replace('T', " ");
    html! {
        tr {
            th scope="row" class="text" {
                a href=(form::key_url(bucket.as_bytes(), &row.key)) {
                    (display_name(if rest.is_empty() { &row.key } else { rest }))
                }
                @if row.values > 1 { " " span class="badge warn" { (row.values) " values" } }
            }
            td class="number" { @if row.bytes > 0 { (format::bytes(row.bytes)) } }
            td class="quiet name" { (written_at) }
        }
    }
}

/// Explains an incomplete scan and links to the next page.
fn footer(listing: &Listing<'_>, text: &str) -> Markup {
    let is_truncated = !listing.scan.is_done();
    let next = match &listing.keys.next {
        Some(next) => Some(next.clone()),
        // The scan may have stopped at a key that the client isn't allowed to see.
        None => (listing.scan.position().zip(listing.last_visible.as_ref()))
            .map(|(position, last_visible)| position.concealed(last_visible)),
    };
    let (bucket, prefix) = (listing.bucket.as_bytes(), &listing.level.query.prefix);
    let text = Some(text).filter(|text| !text.is_empty());
    html! {
        @if is_truncated && text.is_none() && !listing.is_continuation {
            p class="quiet" {
                "Figures with a ~ are estimated from " (format::percent(listing.scan.scanned_fraction())) " of the bucket."
            }
        } @else if text.is_none() && !listing.is_continuation && !listing.level.is_exact(&listing.scan) {
            p class="quiet" { "Sizes are estimated, since nodes of an earlier version don't report them." }
        } @else if is_truncated && listing.keys.next.is_none() {
            p class="notice warn" {
                "Stopped after " (SCAN_TIMEOUT.as_secs()) " s, at " (format::percent(listing.scan.progress())) " of the bucket."
            }
        }
        @if let Some(next) = next {
            p class="actions" {
                a class="button" href=(prefix_url(bucket, prefix, &[("text", text), ("after", Some(&cursor::encode(&next)))])) {
                    @if listing.keys.next.is_some() { "More keys" } @else { "Continue search" }
                }
                span class="quiet" { "Keys are fetched in hash order and sorted within each page." }
                a href=(prefix_url(bucket, prefix, &[("order", Some("key"))])) { "List in key order" }
            }
        }
    }
}

/// Renders part of a key or prefix: as text if printable, otherwise as hex.
fn display_name(bytes: &[u8]) -> Markup {
    let (encoding, text) = form::encode_name(bytes);
    html! {
        @if encoding == KeyEncoding::Hex { span class="quiet" { "hex " } }
        (format::ellipsize(&text, MAX_NAME_CHARS))
    }
}
