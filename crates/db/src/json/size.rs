//! Upper bounds on the memory needed to parse and write JSON, computed without allocating.

use bytes::Bytes;
use stator_core::types::Document;

/// The memory overhead of a parsed list element, name or field value, excluding its text.
const ITEM_BYTES: usize = 192;
/// The memory overhead of a parsed object or list. A B-tree node allocates space for eleven items at once.
const CONTAINER_BYTES: usize = 2048;
/// The maximum length of a number, including a `$min` or `$max` marker.
const MAX_NUMBER_LENGTH: usize = 48;
/// The overhead per string: quotes, a separator, and the base64 prefix and padding.
const TEXT_OVERHEAD: usize = 16;

pub(crate) fn max_parsed_bytes(json: &[u8]) -> usize {
    let (mut bytes, mut in_string, mut is_escaped) = (3 * json.len(), false, false);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'"' => in_string = !in_string,
            b'\\' => is_escaped = true,
            b',' | b':' if !in_string => bytes += ITEM_BYTES,
            b'[' | b'{' if !in_string => bytes += CONTAINER_BYTES,
            _ => {}
        }
    }
    bytes
}

/// Covers the JSON output, plus the temporary copies made while escaping its longest string.
pub(crate) fn max_written_bytes(document: &Document) -> usize {
    max_length(document) + 3 * max_text_length(document)
}

pub(super) fn max_length(document: &Document) -> usize {
    let content = match document {
        Document::Register(bytes) => return text_length(bytes),
        Document::Distinct(sketch) => sketch.as_bytes().len() / 3 * 4 + TEXT_OVERHEAD,
        Document::Set(members) => members.iter().map(text_length).sum(),
        Document::Sorted(members) => {
            members.iter().map(|(name, score)| text_length(name) + text_length(score)).sum()
        }
        Document::Map(fields) => {
            fields.iter().map(|(name, value)| text_length(name) + max_length(value)).sum()
        }
        _ => 0,
    };
    MAX_NUMBER_LENGTH + content
}

fn max_text_length(document: &Document) -> usize {
    match document {
        Document::Register(bytes) => text_length(bytes),
        Document::Map(fields) => fields.values().map(max_text_length).max().unwrap_or(0),
        _ => 0,
    }
}

fn text_length(bytes: &Bytes) -> usize {
    let is_escaped = |byte: &&u8| matches!(byte, ..b' ' | b'"' | b'\\');
    let encoding_overhead = match std::str::from_utf8(bytes) {
        Ok(text) if !text.starts_with(super::BASE64_PREFIX) => {
            5 * bytes.iter().filter(is_escaped).count()
        }
        _ => bytes.len() / 3,
    };
    TEXT_OVERHEAD + bytes.len() + encoding_overhead
}
