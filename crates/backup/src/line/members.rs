//! Splits a JSON object into its members, without parsing their values.

use std::fmt::{self, Formatter};

use serde::de::{self, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// The maximum number of entries. Limited because a parsed entry takes far more memory than its text.
const MAX_ENTRIES: usize = 1_000_000;
/// The maximum number of characters quoted in a message.
const MAX_QUOTED_CHARS: usize = 60;

/// Collects an object's names and values, or an array's items with empty names.
struct EntriesVisitor;

impl<'a> Visitor<'a> for EntriesVisitor {
    type Value = Vec<(String, &'a RawValue)>;

    fn expecting(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        collect_bounded(std::iter::from_fn(|| map.next_entry().transpose()))
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let items = std::iter::from_fn(|| items.next_element().transpose());
        collect_bounded(items.map(|item| item.map(|item| (String::new(), item))))
    }
}

fn collect_bounded<T, E: de::Error>(
    entries: impl Iterator<Item = Result<T, E>>,
) -> Result<Vec<T>, E> {
    let entries = entries.take(MAX_ENTRIES + 1).collect::<Result<Vec<T>, E>>()?;
    if entries.len() > MAX_ENTRIES {
        return Err(E::custom(format!("more than {MAX_ENTRIES} members")));
    }
    Ok(entries)
}

fn entries(text: &str) -> serde_json::Result<Vec<(String, &RawValue)>> {
    let mut json = serde_json::Deserializer::from_str(text);
    let entries = json.deserialize_any(EntriesVisitor)?;
    json.end().map(|()| entries)
}

/// Returns an object's members in order, or an error if `text` isn't a JSON object.
pub(crate) fn members(text: &str) -> Result<Vec<(String, &RawValue)>, String> {
    let text = text.trim();
    if !text.starts_with('{') {
        return Err("it is not a JSON object, such as {\"key\": \"a\", \"text\": \"b\"}".to_owned());
    }
    entries(text).map_err(|error| {
        if error.is_eof() {
            "it ends within an object: write each object on one line, as `jq -c .` does".to_owned()
        } else {
            format!("it is not valid JSON: {}", format_error(&error))
        }
    })
}

/// Returns an array's items, or `None` if the value isn't an array.
pub(super) fn items(array: &RawValue) -> Option<Vec<&RawValue>> {
    let entries = array.get().starts_with('[').then(|| entries(array.get()).ok())??;
    Some(entries.into_iter().map(|(_, item)| item).collect())
}

/// Returns a string's value or a number's text. A zero fraction is dropped, since float-only programs write
/// 12 as `12.0`.
pub(crate) fn scalar_text(value: &RawValue) -> Option<String> {
    let text = value.get();
    if !text.starts_with(|first: char| first == '-' || first.is_ascii_digit()) {
        return serde_json::from_str(text).ok();
    }
    let parts =
        text.split_once('.').filter(|(_, fraction)| fraction.bytes().all(|digit| digit == b'0'));
    Some(parts.map_or(text, |(integer, _)| integer).to_owned())
}

/// Quotes and escapes `text`, truncating it if it is long.
pub(crate) fn quoted(text: &str) -> String {
    match text.char_indices().nth(MAX_QUOTED_CHARS) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// Formats an error with its position relative to the record.
pub(super) fn format_error(error: &serde_json::Error) -> String {
    error
        .to_string()
        .replace(" at line 1 column ", " at column ")
        .replace(" at line ", " at its line ")
}
