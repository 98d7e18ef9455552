//! Formats numbers, times, states and stored values for display.

use std::borrow::Cow;
use std::time::Duration;

use maud::{Markup, PreEscaped, html};
use stator_client::types::{Document, json};
use stator_client::zones::{by_zone, is_large};
use stator_core::membership::admin::MemberStatus;
use stator_core::object::Hex;
use stator_core::time::WallTime;
use stator_core::types;

use super::budget::MAX_LIST_BYTES;
use super::form::{self, KeyEncoding};
use crate::http::timestamp;

/// The maximum number of bytes shown for a text value.
const MAX_TEXT_BYTES: usize = 2048;
/// The maximum number of bytes shown, as hex, for a binary value.
const MAX_HEX_BYTES: usize = 256;

/// The size of the largest value that can be edited.
pub(super) const MAX_EDITABLE_BYTES: usize = 64 << 10;
/// The maximum number of set or map members shown.
const MAX_MEMBERS: usize = 100;
/// The maximum number of characters shown per member.
const MAX_MEMBER_CHARS: usize = 200;

/// The number of colours for nodes; with more nodes, colours repeat.
const COLOURS: usize = 12;

/// The CSS class for a node's colour, chosen by its index. In a large cluster with several zones, nodes are
/// coloured by zone.
pub(super) fn colour(members: &[MemberStatus], id: stator_core::identity::NodeId) -> String {
    let zones = by_zone(members.iter().map(|member| (&*member.zone, member.id)));
    let index = if is_large(members.len()) && zones.len() > 1 {
        zones.iter().position(|(_, nodes)| nodes.contains(&id))
    } else {
        members.iter().position(|member| member.id == id)
    };
    index.map_or_else(|| "c-none".to_owned(), |index| format!("c{}", index % COLOURS))
}

/// Renders a plain-text message as HTML, turning text between backticks into code.
pub(super) fn prose(text: &str) -> Markup {
    let parts: Vec<&str> = text.split('`').collect();
    html! {
        @for (index, part) in parts.iter().enumerate() {
            @if index % 2 == 0 { (part) }
            @else if index + 1 < parts.len() { code { (part) } }
            @else { "`" (part) }
        }
    }
}

pub(super) fn badge(name: &str) -> Markup {
    html! { span class={ "badge " (name) } { (name) } }
}

pub(super) fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let power = (bytes.ilog2() / 10).min(UNITS.len() as u32);
    let scaled = bytes as f64 / (1_u64 << (10 * power)) as f64;
    format!("{scaled:.1} {}", UNITS[power as usize - 1])
}

/// Formats a number with thousands separators.
pub(super) fn count(number: u64) -> String {
    let digits = number.to_string();
    let first = digits.len() % 3;
    let mut text = digits[..first].to_owned();
    for group in digits.as_bytes()[first..].chunks(3) {
        if !text.is_empty() {
            text.push('\u{202f}');
        }
        text.extend(group.iter().map(|&byte| char::from(byte)));
    }
    text
}

/// Formats a number, such as a rate, with fewer decimal places the larger it is.
pub(super) fn number(number: f64) -> String {
    match number {
        number if (number - number.round()).abs() < 1e-9 => count(number.round() as u64),
        number if number >= 100.0 => count(number.round() as u64),
        number if number >= 10.0 => format!("{number:.1}"),
        number => format!("{number:.2}"),
    }
}

pub(super) fn percent(fraction: f64) -> String {
    format!("{:.1} %", fraction * 100.0)
}

/// Formats a duration using its two most significant units.
pub(super) fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0 => format!("{} ms", duration.as_millis()),
        1..60 => format!("{seconds} s"),
        60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

/// Formats the time of day in UTC.
pub(super) fn time_of_day(time: WallTime) -> String {
    let timestamp = timestamp::rfc3339(time);
    timestamp.get(11..19).unwrap_or(&timestamp).to_owned()
}

/// Abbreviates a hex id to its first eight digits.
pub(super) fn short_hex(hex: &str) -> &str {
    hex.get(..8).unwrap_or(hex)
}

/// Returns at most the first `max_chars` characters of `text`.
pub(super) fn truncate(text: &str, max_chars: usize) -> &str {
    text.char_indices().nth(max_chars).map_or(text, |(end, _)| &text[..end])
}

/// Like [`truncate`], but appends an ellipsis if the text was cut.
pub(super) fn ellipsize(text: &str, max_chars: usize) -> Markup {
    let prefix = truncate(text, max_chars);
    html! { (prefix) @if prefix.len() < text.len() { "…" } }
}

/// Renders a key, bucket or prefix in full, as its forms name it.
pub(super) fn name(bytes: &[u8]) -> Markup {
    let (encoding, text) = form::encode_name(bytes);
    html! {
        @if encoding == KeyEncoding::Hex { span class="quiet" { "hex " } }
        code class="name" { (text) }
    }
}

/// Renders the `prefix` of a value of `total_len` bytes: as text if printable, otherwise as hex.
pub(super) fn value(prefix: &[u8], total_len: usize) -> Markup {
    let (text, shown_len) = match as_text(prefix, total_len) {
        Some(text) => (text.to_owned(), text.len()),
        None => hex_dump(prefix),
    };
    html! {
        @if total_len == 0 {
            span class="quiet" { "empty" }
        } @else {
            pre class="value" { (text) }
            @if shown_len < total_len {
                p class="quiet" { "… " (count((total_len - shown_len) as u64)) " bytes more" }
            }
        }
    }
}

/// Renders a typed value according to its type: as a number, a list of members or a table of fields.
pub(super) fn typed(value: &Document) -> Markup {
    render_typed(value, MAX_LIST_BYTES)
}

/// Renders a sample of a set or map that is too large to read in full.
pub(super) fn sample(members: &Document) -> Markup {
    let (list, shown_count) = render_members(members, MAX_LIST_BYTES);
    html! {
        span class="badge" { (members.kind()) } " "
        span class="quiet" { "too large to show in full; " (shown_count) " of its members" }
        (list)
    }
}

fn render_typed(value: &Document, max_bytes: usize) -> Markup {
    html! {
        span class="badge" { (value.kind()) }
        @match value {
            Document::Register(bytes) => { " " code { (member(bytes)) } },
            Document::Counter(amount) => { " " strong { (amount) } },
            Document::Flag(is_on) => { " " strong { @if *is_on { "on" } @else { "off" } } },
            Document::Min(number) | Document::Max(number) => { " " strong { (number) } },
            Document::Distinct(sketch) => { " about " strong { (count(sketch.estimate())) } },
            Document::Set(_) | Document::Sorted(_) | Document::Map(_) => {
                @let (list, shown_count) = render_members(value, max_bytes);
                @let noun = if matches!(value, Document::Map(_)) { "field" } else { "member" };
                " " span class="quiet" {
                    (stator_client::human::counted(value.len() as u64, noun))
                    @if shown_count < value.len() { ", the first " (shown_count) }
                }
                (list)
            },
        }
    }
}

/// Renders the first members of a set or map and returns their count. Nested values share the size limit.
fn render_members(value: &Document, max_bytes: usize) -> (Markup, usize) {
    let row = |name: &[u8], cell: Markup| html! { tr { th scope="row" { (member(name)) } td { (cell) } } };
    match value {
        Document::Set(members) => {
            let (list, shown_count) = render_list(members, max_bytes, |name, _| {
                html! { code class="dot" { (member(name)) } " " }
            });
            (html! { p { (list) } }, shown_count)
        }
        Document::Sorted(members) => {
            let mut ranked: Vec<_> = members.iter().collect();
            ranked.sort_by_cached_key(|(_, text)| {
                std::cmp::Reverse(types::parse_score(text).map(types::Score::new))
            });
            let (list, shown_count) = render_list(ranked, max_bytes, |(name, score), _| {
                row(name, html! { (member(score)) })
            });
            (html! { table { (list) } }, shown_count)
        }
        Document::Map(fields) => {
            let (list, shown_count) = render_list(fields, max_bytes, |(name, field), remaining| {
                row(name, render_typed(field, remaining))
            });
            (html! { table { (list) } }, shown_count)
        }
        _ => (html! {}, 0),
    }
}

/// Renders members until the output reaches `max_bytes`. `render` receives the remaining byte budget.
fn render_list<T>(
    members: impl IntoIterator<Item = T>,
    max_bytes: usize,
    render: impl Fn(T, usize) -> Markup,
) -> (Markup, usize) {
    let (mut list, mut shown_count) = (String::new(), 0);
    for member in members.into_iter().take(MAX_MEMBERS) {
        if list.len() >= max_bytes {
            break;
        }
        list.push_str(&render(member, max_bytes - list.len()).0);
        shown_count += 1;
    }
    (PreEscaped(list), shown_count)
}

fn member(bytes: &[u8]) -> String {
    let text = std::str::from_utf8(bytes).map_or_else(|_| json::text(bytes).into(), Cow::Borrowed);
    truncate(&text, MAX_MEMBER_CHARS).to_owned()
}

/// Returns the start of a value as text, or `None` if it isn't printable.
fn as_text(prefix: &[u8], total_len: usize) -> Option<&str> {
    let prefix = &prefix[..prefix.len().min(MAX_TEXT_BYTES)];
    let text = match std::str::from_utf8(prefix) {
        Ok(text) => text,
        // The prefix may end in the middle of a character.
        Err(error) if prefix.len() < total_len && error.error_len().is_none() => {
            std::str::from_utf8(&prefix[..error.valid_up_to()]).ok()?
        }
        Err(_) => return None,
    };
    let is_control = |c: char| c.is_control() && !matches!(c, '\n' | '\r' | '\t');
    (!text.chars().any(is_control)).then_some(text)
}

/// Formats the start of a value as hex, sixteen bytes per line. Also returns the number of bytes shown.
fn hex_dump(prefix: &[u8]) -> (String, usize) {
    let prefix = &prefix[..prefix.len().min(MAX_HEX_BYTES)];
    let pair = |byte: &u8| Hex(&[*byte]).to_string();
    let line = |bytes: &[u8]| bytes.iter().map(pair).collect::<Vec<_>>().join(" ");
    let lines: Vec<String> = prefix.chunks(16).map(line).collect();
    (lines.join("\n"), prefix.len())
}

/// Returns a value as editable text, or `None` if it is too long or wouldn't survive a round trip through a
/// form.
pub(super) fn editable(value: &[u8]) -> Option<&str> {
    if value.len() > MAX_EDITABLE_BYTES {
        return None;
    }
    let text = std::str::from_utf8(value).ok()?;
    // Browsers normalise line breaks to CRLF, so a CR in the value would be lost.
    let is_lossy = |c: char| c.is_control() && !matches!(c, '\n' | '\t');
    (!text.chars().any(is_lossy)).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_render_as_truncated_text_or_hex() {
        assert_eq!(value(b"a<b>\n", 5).0, "<pre class=\"value\">a&lt;b&gt;\n</pre>");
        assert_eq!(value(b"\x00\xff", 2).0, "<pre class=\"value\">00 ff</pre>");
        assert!(value(b"", 0).0.contains("empty"));
        let multibyte = "ä".as_bytes();
        assert_eq!(as_text(&multibyte[..1], 2), Some(""), "cut within a character");
        assert_eq!(as_text(&multibyte[..1], 1), None, "not cut: no text");
        let long = vec![b'x'; 5000];
        assert!(value(&long, 5000).0.contains("2\u{202f}952 bytes more"));
        assert!(value(&[0; 1024], 1024).0.contains("768 bytes more"));
    }

    #[test]
    fn text_between_backticks_is_code() {
        assert_eq!(prose("run `a <b>` or `c`").0, "run <code>a &lt;b&gt;</code> or <code>c</code>");
        assert_eq!(prose("`a` and a lone ` stays").0, "<code>a</code> and a lone ` stays");
    }

    #[test]
    fn nested_maps_share_one_limit() {
        let name = |number: usize| format!("{number:0>200}").into();
        let set = Document::Set((0..100).map(name).collect());
        let map = Document::Map((0..100).map(|number| (name(number), set.clone())).collect());
        let html = typed(&map).0;
        assert!(html.len() < MAX_LIST_BYTES + 4096, "{} bytes", html.len());
        assert!(html.contains("100 fields, the first "));
    }

    #[test]
    fn formats_numbers_sizes_and_durations() {
        assert_eq!(count(0), "0");
        assert_eq!(count(1_234_567), "1\u{202f}234\u{202f}567");
        assert_eq!(count(123), "123");
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(1536), "1.5 KiB");
        assert_eq!(bytes(u64::MAX), "16777216.0 TiB");
        assert_eq!(number(0.0), "0");
        assert_eq!(number(0.125), "0.12");
        assert_eq!(number(1234.5), "1\u{202f}235");
        assert_eq!(duration(Duration::from_secs(61)), "1 min 1 s");
    }

    #[test]
    fn only_lossless_text_is_editable() {
        assert_eq!(editable(b"a\nb\t"), Some("a\nb\t"));
        assert_eq!(editable(b"a\r\nb"), None);
        assert_eq!(editable(b"\xff"), None);
    }
}
