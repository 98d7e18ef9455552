//! Reads CSV files as saved by spreadsheets, detecting the separator and the header row.

mod rows;

use std::io::Read;

use stator_client::human::did_you_mean;

pub use self::rows::Quoting;
pub(super) use self::rows::{Ending, Row, Rows};
use super::text::NOT_UTF_8;

/// How much of a file is searched for the header.
pub(super) const SAMPLE_BYTES: u64 = 1 << 20;
/// How many rows of titles and export details may precede the header.
const MAX_TITLE_ROWS: usize = 50;
const SEPARATORS: [u8; 4] = *b",;\t|";
/// The maximum number of names listed in an error.
const MAX_LISTED_NAMES: usize = 12;

/// A file's separator and header position.
pub(super) struct Table {
    pub(super) separator: u8,
    pub(super) header_line: u64,
}

/// A possible header: a row that contains the key field's name.
struct Candidate {
    table: Table,
    /// The number of non-empty rows before this one.
    index: usize,
    width: usize,
}

impl Candidate {
    /// Whether this row is just a title that mentions the key field, such as `ID` or `Sorted by,id`. A title
    /// must be narrower than `next`, with only empty lines between them. A multi-cell title needs at least
    /// one such line. Any other row could be the real header.
    fn is_title_of(&self, next: &Self) -> bool {
        let has_gap = next.table.header_line > self.table.header_line + 1;
        next.index == self.index + 1 && next.width > self.width && (self.width == 1 || has_gap)
    }
}

impl Table {
    /// Detects the separator and the header. The separator is the one that yields the earliest multi-cell row
    /// containing the key field. The header is the first row that contains the key field and isn't a title.
    pub(super) fn find(
        sample: &[u8],
        separator: Option<u8>,
        key_field: &str,
    ) -> Result<Self, String> {
        let explicit = separator.or_else(|| declared_separator(sample));
        let separators = explicit.as_ref().map_or(&SEPARATORS[..], std::slice::from_ref);
        let (mut candidates, mut widest) = (Vec::new(), Vec::new());
        let mut undecoded_line = None;
        for &separator in separators {
            for (index, row) in first_rows(sample, separator).enumerate() {
                if std::str::from_utf8(row.cells.as_slice()).is_err() {
                    undecoded_line.get_or_insert(row.line);
                }
                let decode = |cell| String::from_utf8_lossy(cell).into_owned();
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
        header.map(|row| row.table).ok_or_else(|| match (&widest[..], undecoded_line) {
            ([], _) => "it has no rows".to_owned(),
            (_, Some(line)) if !key_field.is_ascii() => format!("line {line}: {NOT_UTF_8}"),
            (names, _) => format!("it has no column {}", describe_missing(key_field, names)),
        })
    }
}

/// Whether a character can separate cells.
pub const fn is_separator(byte: u8) -> bool {
    byte.is_ascii() && !byte.is_ascii_alphanumeric() && !matches!(byte, b'"' | b'\r' | b'\n')
}

fn first_rows(sample: impl Read, separator: u8) -> impl Iterator<Item = Row> {
    let mut rows = Rows::new(sample, separator, Quoting::Doubled);
    let rows = std::iter::from_fn(move || rows.next().ok().flatten());
    rows.take(MAX_TITLE_ROWS + 1).filter(|row| row.fault.is_none())
}

/// Parses Excel's separator declaration, a first line such as `sep=;`.
fn declared_separator(sample: &[u8]) -> Option<u8> {
    match sample.strip_prefix(b"\"").unwrap_or(sample).strip_prefix(b"sep=")? {
        [separator, b'\r' | b'\n' | b'"', ..] if is_separator(*separator) => Some(*separator),
        _ => None,
    }
}

/// Finds a field by its exact name, or else ignoring case and surrounding whitespace.
pub(super) fn position_of(field: &str, names: &[impl AsRef<str>]) -> Option<usize> {
    let normalize = |name: &str| name.trim().to_lowercase();
    let exact = names.iter().position(|name| name.as_ref() == field);
    exact.or_else(|| names.iter().position(|name| normalize(name.as_ref()) == normalize(field)))
}

/// Formats a missing field's name together with the available ones.
pub(super) fn describe_missing(field: &str, names: &[impl AsRef<str>]) -> String {
    let names = || names.iter().map(AsRef::as_ref);
    let quoted: Vec<_> = names().take(MAX_LISTED_NAMES).map(crate::line::quoted).collect();
    let ellipsis = if names().count() > MAX_LISTED_NAMES { ", …" } else { "" };
    let candidates = names().filter(|name| name.len() <= 4 * field.len());
    format!("{field:?}{} among [{}{ellipsis}]", did_you_mean(field, candidates), quoted.join(", "))
}
