//! Reads CSV as spreadsheets save it, and finds its separator and its header.

mod rows;

use std::io::Read;

use stator_client::human::did_you_mean;

pub(super) use self::rows::{Row, Rows};
use super::text::Decoder;

/// How much of a file is searched for the header.
pub(super) const SAMPLE_BYTES: u64 = 1 << 20;
/// How many rows of titles and export details may precede the header.
const MAX_TITLE_ROWS: usize = 50;
const SEPARATORS: [u8; 4] = *b",;\t|";
/// How many names an error lists.
const MAX_LISTED: usize = 12;

/// Where the table is in a file.
pub(super) struct Table {
    pub(super) separator: u8,
    pub(super) header_line: u64,
}

/// A row that names the key field.
struct Candidate {
    table: Table,
    /// How many rows with cells precede it.
    index: usize,
    width: usize,
}

impl Candidate {
    /// A title may name the field too, as `ID` or `Sorted by,id` do. It is narrower than the header and directly above
    /// it, and one of several cells has an empty line below it. Anything else could be a header with records.
    fn is_title_of(&self, next: &Self) -> bool {
        let has_gap = next.table.header_line > self.table.header_line + 1;
        next.index == self.index + 1 && next.width > self.width && (self.width == 1 || has_gap)
    }
}

impl Table {
    /// The separator is the first under which a row of several cells names the key field. The header is the first
    /// such row that is not a title.
    pub(super) fn find(
        sample: &[u8],
        separator: Option<u8>,
        key_field: &str,
    ) -> Result<Self, String> {
        let given = separator.or_else(|| declared_separator(sample));
        let separators = given.as_ref().map_or(&SEPARATORS[..], std::slice::from_ref);
        let (mut candidates, mut widest) = (Vec::new(), Vec::new());
        for &separator in separators {
            for (index, row) in first_rows(sample, separator).enumerate() {
                let decode = |cell| {
                    let text = Decoder::Undecided.lenient(cell);
                    text.unwrap_or_else(|_| String::from_utf8_lossy(cell)).into_owned()
                };
                let names: Vec<String> = row.cells.iter().take(row.width()).map(decode).collect();
                if position_of(key_field, &names).is_some() {
                    let table = Self { separator, header_line: row.line };
                    candidates.push(Candidate { table, index, width: names.len() });
                }
                if names.len() > widest.len() {
                    widest = names;
                }
            }
        }
        let first = candidates.iter().min_by_key(|row| (row.width == 1, row.table.header_line));
        let separator = first.map(|row| row.table.separator);
        candidates.retain(|row| Some(row.table.separator) == separator);
        let header = candidates
            .into_iter()
            .reduce(|row, next| if row.is_title_of(&next) { next } else { row });
        header.map(|row| row.table).ok_or_else(|| match &widest[..] {
            [] => "it has no rows".to_owned(),
            names => format!("it has no column {}", not_among(key_field, names)),
        })
    }
}

/// Whether a character can separate cells.
pub const fn is_separator(byte: u8) -> bool {
    byte.is_ascii() && !byte.is_ascii_alphanumeric() && !matches!(byte, b'"' | b'\r' | b'\n')
}

fn first_rows(sample: impl Read, separator: u8) -> impl Iterator<Item = Row> {
    let mut rows = Rows::new(sample, separator);
    let rows = std::iter::from_fn(move || rows.next().ok().flatten());
    rows.take(MAX_TITLE_ROWS + 1).filter(|row| row.fault.is_none())
}

/// Excel takes the separator from a first line such as `sep=;`.
fn declared_separator(sample: &[u8]) -> Option<u8> {
    match sample.strip_prefix(b"\"").unwrap_or(sample).strip_prefix(b"sep=")? {
        [separator, b'\r' | b'\n' | b'"', ..] if is_separator(*separator) => Some(*separator),
        _ => None,
    }
}

/// Finds a field by its exact name, or else in any case and with any blanks around it.
pub(super) fn position_of(field: &str, names: &[impl AsRef<str>]) -> Option<usize> {
    let plain = |name: &str| name.trim().to_lowercase();
    let exact = names.iter().position(|name| name.as_ref() == field);
    exact.or_else(|| names.iter().position(|name| plain(name.as_ref()) == plain(field)))
}

/// A missing name, and those that exist.
pub(super) fn not_among(field: &str, names: &[impl AsRef<str>]) -> String {
    let names = || names.iter().map(AsRef::as_ref);
    let listed: Vec<_> = names().take(MAX_LISTED).map(crate::line::quoted).collect();
    let more = if names().count() > MAX_LISTED { ", …" } else { "" };
    let short = names().filter(|name| name.len() <= 4 * field.len());
    format!("{field:?}{} among [{}{more}]", did_you_mean(field, short), listed.join(", "))
}
