//! Formats numbers, times, states and stored values for people.

use std::borrow::Cow;
use std::time::Duration;

use maud::{Markup, PreEscaped, html};
use stator_client::types::{Document, json};
use stator_client::zones::{by_zone, is_large};
use stator_core::membership::admin::{MemberState, MemberStatus};
use stator_core::time::WallTime;
use stator_core::types;

use super::budget::MAX_LIST_BYTES;
use crate::http::when;

/// How many bytes of a text value are shown.
const TEXT_BYTES: usize = 2048;
/// How many bytes of any other value are shown, in hex.
const HEX_BYTES: usize = 256;

/// The size of the largest value that can be edited.
pub(super) const MAX_EDITABLE_BYTES: usize = 64 << 10;
/// How many members of a set or a map are shown, and how many characters of each.
const MAX_MEMBERS: usize = 100;
const MAX_MEMBER_CHARS: usize = 200;

/// The number of colours for nodes; with more nodes, colours repeat.
const COLOURS: usize = 12;

/// The class that determines a node's colour: by its place among all nodes. In a large cluster with several zones,
/// nodes have the colour of their zone.
pub(super) fn colour(members: &[MemberStatus], id: stator_core::identity::NodeId) -> String {
    let zones = by_zone(members.iter().map(|member| (&*member.zone, member.id)));
    let place = if is_large(members.len()) && zones.len() > 1 {
        zones.iter().position(|(_, nodes)| nodes.contains(&id))
    } else {
        members.iter().position(|member| member.id == id)
    };
    place.map_or_else(|| "c-none".to_owned(), |place| format!("c{}", place % COLOURS))
}

/// A message that is also written for terminals, with `code` between backticks.
pub(super) fn prose(text: &str) -> Markup {
    let pieces: Vec<&str> = text.split('`').collect();
    html! {
        @for (place, piece) in pieces.iter().enumerate() {
            @if place % 2 == 0 { (piece) }
            @else if place + 1 < pieces.len() { code { (piece) } }
            @else { "`" (piece) }
        }
    }
}

pub(super) const fn state(state: MemberState) -> &'static str {
    match state {
        MemberState::Up => "up",
        MemberState::Down => "down",
        MemberState::Joining => "joining",
        MemberState::Leaving => "leaving",
        MemberState::Removed => "removed",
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

/// A number with separators between its thousands.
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

/// A rate or a similar number, rounded to about three digits.
pub(super) fn figure(number: f64) -> String {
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

/// A duration in its two largest units.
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

/// The time of day, in UTC.
pub(super) fn time_of_day(at: WallTime) -> String {
    let whole = when::rfc3339(at);
    whole.get(11..19).unwrap_or(&whole).to_owned()
}

/// The first digits of a long id in hex.
pub(super) fn short(hex: &str) -> &str {
    hex.get(..8).unwrap_or(hex)
}

/// The first characters of a text.
pub(super) fn start(text: &str, max_chars: usize) -> &str {
    text.char_indices().nth(max_chars).map_or(text, |(end, _)| &text[..end])
}

/// The same, with a mark if there are more.
pub(super) fn shortened(text: &str, max_chars: usize) -> Markup {
    let start = start(text, max_chars);
    html! { (start) @if start.len() < text.len() { "…" } }
}

/// The first bytes of a value of `whole` bytes: as text if it is readable, otherwise in hex.
pub(super) fn value(first: &[u8], whole: usize) -> Markup {
    let (text, shown) = match readable(first, whole) {
        Some(text) => (text.to_owned(), text.len()),
        None => dump(first),
    };
    html! {
        @if whole == 0 {
            span class="quiet" { "empty" }
        } @else {
            pre class="value" { (text) }
            @if shown < whole {
                p class="quiet" { "… " (count((whole - shown) as u64)) " bytes more" }
            }
        }
    }
}

/// A typed value as what it is: a number, a list of members, a table of fields.
pub(super) fn typed(value: &Document) -> Markup {
    typed_within(value, MAX_LIST_BYTES)
}

/// Some of the members of a set or a map that is too large to read for a page.
pub(super) fn sample(members: &Document) -> Markup {
    let (list, shown) = members_within(members, MAX_LIST_BYTES);
    html! {
        span class="badge" { (members.kind()) } " "
        span class="quiet" { "too large to show in full; " (shown) " of its members" }
        (list)
    }
}

fn typed_within(value: &Document, max_bytes: usize) -> Markup {
    html! {
        span class="badge" { (value.kind()) }
        @match value {
            Document::Register(bytes) => { " " code { (member(bytes)) } },
            Document::Counter(amount) => { " " strong { (amount) } },
            Document::Flag(is_on) => { " " strong { @if *is_on { "on" } @else { "off" } } },
            Document::Min(number) | Document::Max(number) => { " " strong { (number) } },
            Document::Distinct(sketch) => { " about " strong { (count(sketch.estimate())) } },
            Document::Set(_) | Document::Sorted(_) | Document::Map(_) => {
                @let (list, shown) = members_within(value, max_bytes);
                @let what = if matches!(value, Document::Map(_)) { "field" } else { "member" };
                " " span class="quiet" {
                    (stator_client::human::counted(value.len() as u64, what))
                    @if shown < value.len() { ", the first " (shown) }
                }
                (list)
            },
        }
    }
}

/// The first members of a set or a map, and their number. Nested ones count towards the same size.
fn members_within(value: &Document, max_bytes: usize) -> (Markup, usize) {
    let row = |name: &[u8], cell: Markup| html! { tr { th scope="row" { (member(name)) } td { (cell) } } };
    match value {
        Document::Set(members) => {
            let (list, shown) = list_within(members, max_bytes, |name, _| {
                html! { code class="dot" { (member(name)) } " " }
            });
            (html! { p { (list) } }, shown)
        }
        Document::Sorted(members) => {
            let mut ranked: Vec<_> = members.iter().collect();
            ranked.sort_by_cached_key(|(_, text)| {
                std::cmp::Reverse(types::parse_score(text).map(types::Score::new))
            });
            let (list, shown) = list_within(ranked, max_bytes, |(name, score), _| {
                row(name, html! { (member(score)) })
            });
            (html! { table { (list) } }, shown)
        }
        Document::Map(fields) => {
            let (list, shown) = list_within(fields, max_bytes, |(name, field), left| {
                row(name, typed_within(field, left))
            });
            (html! { table { (list) } }, shown)
        }
        _ => (html! {}, 0),
    }
}

/// Renders members until they have `max_bytes`. `render` gets the remaining bytes.
fn list_within<T>(
    members: impl IntoIterator<Item = T>,
    max_bytes: usize,
    render: impl Fn(T, usize) -> Markup,
) -> (Markup, usize) {
    let (mut list, mut shown) = (String::new(), 0);
    for member in members.into_iter().take(MAX_MEMBERS) {
        if list.len() >= max_bytes {
            break;
        }
        list.push_str(&render(member, max_bytes - list.len()).0);
        shown += 1;
    }
    (PreEscaped(list), shown)
}

fn member(bytes: &[u8]) -> String {
    let text = std::str::from_utf8(bytes).map_or_else(|_| json::text(bytes).into(), Cow::Borrowed);
    start(&text, MAX_MEMBER_CHARS).to_owned()
}

/// The beginning of a value as text; none if it is not readable.
fn readable(first: &[u8], whole: usize) -> Option<&str> {
    let first = &first[..first.len().min(TEXT_BYTES)];
    let text = match std::str::from_utf8(first) {
        Ok(text) => text,
        // The value may be cut within a character.
        Err(error) if first.len() < whole && error.error_len().is_none() => {
            std::str::from_utf8(&first[..error.valid_up_to()]).ok()?
        }
        Err(_) => return None,
    };
    let is_control = |c: char| c.is_control() && !matches!(c, '\n' | '\r' | '\t');
    (!text.chars().any(is_control)).then_some(text)
}

/// The beginning of a value in hex, sixteen bytes per line, and the number of bytes shown.
fn dump(first: &[u8]) -> (String, usize) {
    let first = &first[..first.len().min(HEX_BYTES)];
    let pair = |byte: &u8| hex(&[*byte]);
    let line = |bytes: &[u8]| bytes.iter().map(pair).collect::<Vec<_>>().join(" ");
    let lines: Vec<String> = first.chunks(16).map(line).collect();
    (lines.join("\n"), first.len())
}

pub(super) fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

/// A value as text that can be edited and stored again unchanged; none if that is impossible or the
/// value is too long.
pub(super) fn editable(value: &[u8]) -> Option<&str> {
    if value.len() > MAX_EDITABLE_BYTES {
        return None;
    }
    let text = std::str::from_utf8(value).ok()?;
    // Browsers send line breaks as CR LF, so a single CR would be lost.
    let is_lost = |c: char| c.is_control() && !matches!(c, '\n' | '\t');
    (!text.chars().any(is_lost)).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_shown_as_text_or_hex_and_never_whole_if_they_are_long() {
        assert_eq!(value(b"a<b>\n", 5).0, "<pre class=\"value\">a&lt;b&gt;\n</pre>");
        assert_eq!(value(b"\x00\xff", 2).0, "<pre class=\"value\">00 ff</pre>");
        assert!(value(b"", 0).0.contains("empty"));
        let cut = "ä".as_bytes();
        assert_eq!(readable(&cut[..1], 2), Some(""), "cut within a character");
        assert_eq!(readable(&cut[..1], 1), None, "not cut: no text");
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
        let shown = typed(&map).0;
        assert!(shown.len() < MAX_LIST_BYTES + 4096, "{} bytes", shown.len());
        assert!(shown.contains("100 fields, the first "));
    }

    #[test]
    fn numbers_are_written_for_people() {
        assert_eq!(count(0), "0");
        assert_eq!(count(1_234_567), "1\u{202f}234\u{202f}567");
        assert_eq!(count(123), "123");
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(1536), "1.5 KiB");
        assert_eq!(bytes(u64::MAX), "16777216.0 TiB");
        assert_eq!(figure(0.0), "0");
        assert_eq!(figure(0.125), "0.12");
        assert_eq!(figure(1234.5), "1\u{202f}235");
        assert_eq!(duration(Duration::from_secs(61)), "1 min 1 s");
    }

    #[test]
    fn what_would_not_come_back_unchanged_is_not_edited() {
        assert_eq!(editable(b"a\nb\t"), Some("a\nb\t"));
        assert_eq!(editable(b"a\r\nb"), None);
        assert_eq!(editable(b"\xff"), None);
    }
}
