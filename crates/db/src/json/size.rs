//! Upper bounds for the memory that reading and writing JSON takes, which are computed without allocating.

use bytes::Bytes;
use stator_core::types::Document;

/// The memory of a parsed list element, name or field value, beside its text.
const ITEM_BYTES: usize = 192;
/// The memory of a parsed object or list without its items: a tree allocates room for eleven at once.
const CONTAINER_BYTES: usize = 2048;
/// The longest number, with the marker of a minimum or a maximum.
const NUMBER_LENGTH: usize = 48;
/// Quotes, a separator, and the prefix and padding of base64.
const TEXT_OVERHEAD: usize = 16;

pub(crate) fn max_parsed_bytes(json: &[u8]) -> usize {
    let (mut bytes, mut is_text, mut is_escaped) = (3 * json.len(), false, false);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'"' => is_text = !is_text,
            b'\\' => is_escaped = true,
            b',' | b':' if !is_text => bytes += ITEM_BYTES,
            b'[' | b'{' if !is_text => bytes += CONTAINER_BYTES,
            _ => {}
        }
    }
    bytes
}

/// The JSON, and the copies of its longest text while that is escaped.
pub(crate) fn max_written_bytes(document: &Document) -> usize {
    max_length(document) + 3 * longest_text(document)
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
    NUMBER_LENGTH + content
}

fn longest_text(document: &Document) -> usize {
    match document {
        Document::Register(bytes) => text_length(bytes),
        Document::Map(fields) => fields.values().map(longest_text).max().unwrap_or(0),
        _ => 0,
    }
}

fn text_length(bytes: &Bytes) -> usize {
    let is_escaped = |byte: &&u8| matches!(byte, ..b' ' | b'"' | b'\\');
    let encoded = match std::str::from_utf8(bytes) {
        Ok(text) if !text.starts_with(super::ENCODED) => {
            5 * bytes.iter().filter(is_escaped).count()
        }
        _ => bytes.len() / 3,
    };
    TEXT_OVERHEAD + bytes.len() + encoded
}
