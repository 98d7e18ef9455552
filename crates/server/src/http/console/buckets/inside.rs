//! Inside a bucket: the next level of prefixes with their figures, and the keys of this level. Or the keys that match
//! what somebody looks for.
//!
//! Keys are read for a limited time. The page says if it has not read all of them, and where to go on.

use std::time::Duration;

use bytes::Bytes;
use maud::{Markup, html};
use stator_client::StoredDocument;
use stator_core::object::BucketName;
use stator_core::protocol::request::ListPosition;
use stator_core::protocol::stored::StorageUsage;
use tokio::time::Instant;

use super::keys::{Found, Keys, Wanted};
use super::{MAX_NAME_CHARS, address, figures, heads};
use crate::clock;
use crate::http::console::content::Content;
use crate::http::console::form::{self, Form, KeyForm};
use crate::http::console::{budget, show};
use crate::http::front::Front;
use crate::http::kv::listing::cursor;
use crate::http::problem::Problem;
use crate::http::stored::level::{Asked, Level, Reading};
use crate::http::{stored, when};

/// How long keys are read for one page.
const PATIENCE: Duration = Duration::from_secs(2);
/// What separates the levels.
const DELIMITER: &[u8] = b"/";
/// How many levels the way back has, and how many bytes their prefixes have together. The last one is always shown.
const MAX_WAY_LEVELS: usize = 32;
const MAX_WAY_BYTES: usize = 32 << 10;

/// What was read for a page.
struct Read<'a> {
    bucket: &'a BucketName,
    level: Level,
    keys: Keys,
    reading: Reading,
    /// The last key that the client may list, or where the last part of the reading began.
    passed: Option<ListPosition>,
    /// Whether this page continues another one, and so has only keys.
    goes_on: bool,
}

pub(super) async fn content(
    front: &Front,
    bucket: &BucketName,
    form: &Form,
) -> Result<Content, Problem> {
    let prefix = form::bytes(form, "prefix", "prefix_form")?.unwrap_or_default();
    let text = form.get("text").unwrap_or_default();
    // A search goes through all levels.
    let delimiter = Bytes::from_static(if text.is_empty() { DELIMITER } else { b"" });
    let after = form.get("after").map(cursor::read).transpose()?;
    let goes_on = after.is_some();
    let asked = Asked { prefix: prefix.clone(), delimiter: delimiter.clone() };
    let wanted = Wanted { prefix, delimiter, text: text.as_bytes().to_ascii_lowercase() };
    let reading = Reading::begin(front, bucket.clone(), after, PATIENCE)?;
    let level = Level::of(asked);
    let mut read = Read { bucket, level, keys: Keys::of(wanted), reading, passed: None, goes_on };
    let (at, deadline) = (clock::now(), Instant::now() + PATIENCE);
    loop {
        let began = read.reading.position();
        let Some(page) = read.reading.next(front).await? else { break };
        read.passed = page.entries.last().map(|entry| entry.position.clone()).or(began);
        for entry in &page.entries {
            read.level.add(entry);
            read.keys.add(entry, at);
        }
        // Only a first page without a search tells how much there is.
        let is_full = read.keys.next.is_some() && (goes_on || !text.is_empty());
        // A reading that begins among the members of a large set would otherwise pass all of them.
        if is_full || Instant::now() >= deadline {
            break;
        }
    }
    read.keys.found.sort_by(|a, b| a.key.cmp(&b.key));
    let title = format!("Bucket {bucket}");
    Ok(Content::new(title).fixed(html! {
        (way(&read))
        (search(bucket, &read.level.asked.prefix, text))
        @if text.is_empty() && !goes_on { (levels(&read)) }
        (keys(&read, text))
        (stopped(&read, text))
    }))
}

/// The way back: all buckets, this one, and each level of the prefix.
fn way(read: &Read<'_>) -> Markup {
    let (bucket, prefix) = (read.bucket.as_bytes(), &read.level.asked.prefix);
    let ends = prefix.iter().enumerate().filter(|(_, byte)| [**byte] == *DELIMITER);
    let mut levels: Vec<usize> = ends.map(|(at, _)| at + 1).collect();
    if levels.last() != Some(&prefix.len()) && !prefix.is_empty() {
        levels.push(prefix.len());
    }
    // Each link repeats the prefix up to its level, so only the last ones are shown.
    let mut bytes = 0;
    let fitting = levels.iter().rev().take(MAX_WAY_LEVELS).take_while(|end| {
        bytes += **end;
        bytes <= MAX_WAY_BYTES
    });
    let hidden = levels.len().saturating_sub(fitting.count().max(1));
    let begins = std::iter::once(0).chain(levels.iter().copied());
    html! {
        p class="way" {
            a href="/console/buckets" { "all buckets" } " › "
            a href=(address(bucket, b"", &[])) { (read.bucket) }
            @if hidden > 0 { " › …" }
            @for (begin, &end) in begins.zip(&levels).skip(hidden) {
                " › " a href=(address(bucket, &prefix[..end], &[])) { (name(&prefix[begin..end])) }
            }
        }
    }
}

fn search(bucket: &BucketName, prefix: &[u8], text: &str) -> Markup {
    let ((bucket_form, bucket), (prefix_form, prefix)) =
        (form::written(bucket.as_bytes()), form::written(prefix));
    html! {
        form class="line" action="/console/buckets" method="get" {
            input type="hidden" name="bucket" value=(bucket);
            @if let Some(form) = bucket_form.unless_text() { input type="hidden" name="bucket_form" value=(form); }
            span class="field" {
                label for="prefix" { "Keys that begin with" }
                input id="prefix" name="prefix" value=(prefix) autocapitalize="none";
            }
            span class="field" {
                label for="prefix_form" { "as" }
                select id="prefix_form" name="prefix_form" {
                    option value="text" selected[prefix_form == KeyForm::Text] { "text" }
                    option value="hex" selected[prefix_form == KeyForm::Hex] { "hex" }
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

/// Everything below the prefix, and the next level.
fn levels(read: &Read<'_>) -> Markup {
    let (level, is_exact) = (&read.level, read.level.is_exact(&read.reading));
    let whole = |stored: StorageUsage| -> StoredDocument {
        stored::document(level.estimate(stored, &read.reading))
    };
    let (rows, listed) = budget::rows(level.prefixes.iter().map(|(prefix, stored)| {
        html! {
            tr {
                th scope="row" class="text" {
                    a href=(address(read.bucket.as_bytes(), prefix, &[])) {
                        (name(&prefix[level.asked.prefix.len()..]))
                    }
                }
                (figures(&whole(*stored), is_exact))
            }
        }
    }));
    let unlisted =
        level.prefixes.values().skip(listed).copied().fold(level.others, StorageUsage::plus);
    let others = [("other prefixes", unlisted), ("keys without a further slash", level.keys)];
    let others = others
        .into_iter()
        .filter(|(_, stored)| !level.prefixes.is_empty() && *stored != StorageUsage::default());
    html! {
        @if level.all != StorageUsage::default() {
            div class="scroll" {
                table {
                    thead { tr { th scope="col" { "prefix" } (heads()) } }
                    tbody {
                        (rows)
                        @for (what, stored) in others {
                            tr { th scope="row" class="text" { (what) } (figures(&whole(stored), is_exact)) }
                        }
                        tr { th scope="row" { strong { "all" } } (figures(&whole(level.all), is_exact)) }
                    }
                }
            }
        }
    }
}

fn keys(read: &Read<'_>, text: &str) -> Markup {
    let found = &read.keys.found;
    let prefix = &read.level.asked.prefix;
    html! {
        @if !found.is_empty() {
            (table(read.bucket, prefix, found))
        } @else if read.keys.next.is_none() && read.reading.is_at_end() {
            @if !text.is_empty() || read.goes_on {
                p { "No " @if read.goes_on { "further " } "key matches." }
            } @else if read.level.all.objects == 0 {
                p { "No key here has a value." @if read.level.all.deletions > 0 { " Some were deleted." } }
            }
        }
    }
}

pub(super) fn table(bucket: &BucketName, prefix: &[u8], found: &[Found]) -> Markup {
    html! {
        div class="scroll" {
            table {
                thead { tr {
                    th scope="col" { "key" }
                    th scope="col" class="number" { "size" }
                    th scope="col" { "written (UTC)" }
                } }
                tbody { @for key in found { (key_row(bucket, prefix, key)) } }
            }
        }
    }
}

fn key_row(bucket: &BucketName, prefix: &[u8], found: &Found) -> Markup {
    let rest = &found.key[prefix.len()..];
    let written = when::rfc3339(found.written);
    let written = written.get(..19).unwrap_or(&written).replace('T', " ");
    html! {
        tr {
            th scope="row" class="text" {
                a href=(form::key_address(bucket.as_bytes(), &found.key)) {
                    (name(if rest.is_empty() { &found.key } else { rest }))
                }
                @if found.values > 1 { " " span class="badge warn" { (found.values) " values" } }
            }
            td class="number" { @if found.bytes > 0 { (show::bytes(found.bytes)) } }
            td class="quiet name" { (written) }
        }
    }
}

/// Says what was not read, and leads there.
fn stopped(read: &Read<'_>, text: &str) -> Markup {
    let is_cut = !read.reading.is_at_end();
    let next = match &read.keys.next {
        Some(next) => Some(next.clone()),
        // The reading may have stopped at somebody else's key.
        None => (read.reading.position().zip(read.passed.as_ref()))
            .map(|(position, passed)| position.concealed(passed)),
    };
    let (bucket, prefix) = (read.bucket.as_bytes(), &read.level.asked.prefix);
    let text = Some(text).filter(|text| !text.is_empty());
    html! {
        @if is_cut && text.is_none() && !read.goes_on {
            p class="quiet" {
                "Figures with a ~ are estimated from " (show::percent(read.reading.share())) " of the bucket."
            }
        } @else if text.is_none() && !read.goes_on && !read.level.is_exact(&read.reading) {
            p class="quiet" { "Sizes are estimated, since nodes of an earlier version don't tell them." }
        } @else if is_cut && read.keys.next.is_none() {
            p class="notice warn" {
                "Stopped after " (PATIENCE.as_secs()) " s, at " (show::percent(read.reading.reached())) " of the bucket."
            }
        }
        @if let Some(next) = next {
            p class="actions" {
                a class="button" href=(address(bucket, prefix, &[("text", text), ("after", Some(&cursor::write(&next)))])) {
                    @if read.keys.next.is_some() { "More keys" } @else { "Continue search" }
                }
                span class="quiet" { "Keys come in the order of their hashes, and each page is sorted by itself." }
                a href=(address(bucket, prefix, &[("order", Some("key"))])) { "List in key order" }
            }
        }
    }
}

/// A part of a key or a prefix: as text if it is readable, otherwise in hex.
fn name(bytes: &[u8]) -> Markup {
    let (written, text) = form::written(bytes);
    html! {
        @if written == KeyForm::Hex { span class="quiet" { "hex " } }
        (show::shortened(&text, MAX_NAME_CHARS))
    }
}
