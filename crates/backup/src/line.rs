//! A line of JSON Lines: an object with everything that is known of it.
//!
//! Its members have the names that they have in a batch over HTTP. `text`, `json` or `value` (base64) is the value;
//! the values of an object that has several are in `siblings`. Only the key and a value are required.

mod members;
mod reading;

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;
use stator_client::{Expiry, ObjectName, StoredObject, StoredValue, human};

pub(crate) use self::members::{members, quoted, scalar_text};
pub(crate) use self::reading::{read, time};
use crate::files::UNTYPED;
use stator_tool::keys::show;

/// The content types of a text and of JSON, unless the line names another one.
const TEXT: &str = "text/plain; charset=utf-8";
pub(crate) const JSON: &str = "application/json";

/// What `expires_at` says of a value that never expires though its bucket has a time to live.
const NEVER: &str = "never";

/// An object as a line describes it.
#[derive(Debug, PartialEq)]
pub(crate) struct Line {
    pub(crate) bucket: Option<Bytes>,
    pub(crate) key: Bytes,
    /// At least one.
    pub(crate) values: Vec<StoredValue>,
    pub(crate) warnings: Vec<Warning>,
}

/// Input that is stored, though its author probably meant something else.
#[derive(Debug, PartialEq)]
pub(crate) struct Warning {
    pub(crate) finding: String,
    /// The same for all warnings of one kind.
    pub(crate) advice: &'static str,
}

/// An object as a line has it.
#[derive(Serialize)]
pub struct WrittenLine<'a> {
    bucket: String,
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    #[serde(flatten)]
    value: Option<WrittenValue<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    siblings: Vec<WrittenValue<'a>>,
}

#[derive(Serialize)]
struct WrittenValue<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    json: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    meta: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    written_at: Option<&'a str>,
}

/// The line for an object, with its end. `has_ttl` says whether values of its bucket expire by default.
pub(crate) fn write(name: ObjectName<'_>, object: &StoredObject, has_ttl: bool) -> Vec<u8> {
    let mut text = serde_json::to_vec(&document(name, object, has_ttl)).expect("texts are JSON");
    text.push(b'\n');
    text
}

/// The line for an object, before it is encoded.
pub fn document<'a>(
    name: ObjectName<'_>,
    object: &'a StoredObject,
    has_ttl: bool,
) -> WrittenLine<'a> {
    let mut values: Vec<_> = object.values.iter().map(|value| written(value, has_ttl)).collect();
    let is_strong = name.bucket.starts_with(b"strong.");
    let tag = object.etag.as_deref().filter(|_| is_strong);
    WrittenLine {
        bucket: show(name.bucket),
        key: show(name.key),
        version: tag.and_then(|tag| tag.trim_matches('"').parse().ok()),
        value: if values.len() == 1 { values.pop() } else { None },
        siblings: values,
    }
}

fn written(value: &StoredValue, has_ttl: bool) -> WrittenValue<'_> {
    let given = value.content_type.as_deref().unwrap_or(UNTYPED);
    let json = as_json(&value.value, given);
    let text = std::str::from_utf8(&value.value).ok().filter(|_| json.is_none());
    let default = match (json, text) {
        (Some(_), _) => JSON,
        (_, Some(_)) => TEXT,
        _ => UNTYPED,
    };
    WrittenValue {
        text,
        json,
        value: (json.is_none() && text.is_none()).then(|| STANDARD.encode(&value.value)),
        content_type: (given != default).then_some(given),
        meta: &value.meta,
        expires_at: match value.expiry {
            Expiry::At(at) => Some(human::rfc3339(at)),
            Expiry::Never if has_ttl => Some(NEVER.to_owned()),
            _ => None,
        },
        written_at: value.written_at.as_deref(),
    }
}

/// The value as it can stand in a line, if it is JSON, or an untyped list or object.
fn as_json<'a>(value: &'a [u8], content_type: &str) -> Option<&'a RawValue> {
    let is_json = content_type.split(';').next().is_some_and(|kind| kind.trim_end() == JSON);
    let is_collection = content_type == UNTYPED && matches!(value.first(), Some(b'{' | b'['));
    let is_one_line = !value.iter().any(|byte| matches!(byte, b'\n' | b'\r'));
    if !(is_json || is_collection) || !is_one_line {
        return None;
    }
    let json: &RawValue = serde_json::from_slice(value).ok()?;
    // Blanks around it would be lost.
    (json.get().len() == value.len()).then_some(json)
}

#[cfg(test)]
mod tests;
