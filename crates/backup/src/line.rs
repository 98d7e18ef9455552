//! The JSON Lines format: one object with all its metadata per line.
//!
//! The field names match the HTTP batch API. A single value is in `text`, `json` or `value` (base64), and
//! multiple values are in `siblings`. Only the key and a value are required. A bucket's first line also has its
//! `properties`, unless they are the defaults: a line of their own would disturb whatever reads or counts the objects.

mod members;
mod parse;

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;
use stator_client::{Expiry, ObjectName, StoredObject, StoredValue, human};
use stator_core::object::BucketName;
use stator_tool::bucket::SavedBucket;
use stator_tool::keys::format_key;

use crate::files::DEFAULT_CONTENT_TYPE;

pub(crate) use self::members::{members, quoted, scalar_text};
pub(crate) use self::parse::{parse_time, read};

/// The default content type for `text`.
const TEXT: &str = "text/plain; charset=utf-8";
/// The default content type for `json`.
pub(crate) const JSON: &str = "application/json";

/// The `expires_at` of a value that never expires although its bucket has a TTL.
pub(crate) const NEVER: &str = "never";

/// A parsed line.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Line {
    pub(crate) bucket: Option<Bytes>,
    pub(crate) key: Bytes,
    /// Empty if the line has only the properties of a bucket without objects.
    pub(crate) values: Vec<StoredValue>,
    pub(crate) version: Option<u64>,
    pub(crate) properties: Option<SavedBucket>,
    pub(crate) warnings: Vec<Warning>,
}

/// A warning about input that is probably a mistake.
#[derive(Debug, PartialEq)]
pub(crate) struct Warning {
    pub(crate) finding: String,
    /// The suggested fix. Also identifies the kind of warning.
    pub(crate) advice: &'static str,
    /// Whether the object may differ from what its author meant, so that it is refused.
    pub(crate) is_doubt: bool,
}

impl Warning {
    pub(crate) const fn doubt(finding: String, advice: &'static str) -> Self {
        Self { finding, advice, is_doubt: true }
    }
}

/// The serialized form of an object.
#[derive(Serialize)]
pub struct OutputLine<'a> {
    bucket: String,
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    #[serde(flatten)]
    value: Option<OutputValue<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    siblings: Vec<OutputValue<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    properties: Option<SavedBucket>,
}

#[derive(Serialize)]
struct OutputValue<'a> {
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

/// Encodes an object as a line, including the newline. `has_ttl` is whether its bucket has a default TTL.
pub(crate) fn write(
    name: ObjectName<'_>,
    object: &StoredObject,
    has_ttl: bool,
    properties: Option<SavedBucket>,
) -> Vec<u8> {
    encode(&OutputLine { properties, ..document(name, object, has_ttl) })
}

/// Encodes the line of a bucket without objects.
pub(crate) fn write_bucket(bucket: &[u8], properties: &SavedBucket) -> Vec<u8> {
    encode(&serde_json::json!({ "bucket": format_key(bucket), "properties": properties }))
}

fn encode(line: &impl Serialize) -> Vec<u8> {
    let mut text = serde_json::to_vec(line).expect("strings always serialize");
    text.push(b'\n');
    text
}

/// Formats an expiry, unless the bucket implies it.
pub(crate) fn format_expiry(expiry: Expiry, has_ttl: bool) -> Option<String> {
    match expiry {
        Expiry::At(at) => Some(human::rfc3339(at)),
        Expiry::Never if has_ttl => Some(NEVER.to_owned()),
        _ => None,
    }
}

/// Builds an object's line without encoding it.
pub fn document<'a>(
    name: ObjectName<'_>,
    object: &'a StoredObject,
    has_ttl: bool,
) -> OutputLine<'a> {
    let mut values: Vec<_> =
        object.values.iter().map(|value| output_value(value, has_ttl)).collect();
    let is_strong = BucketName::is_strong_name(name.bucket);
    let tag = object.etag.as_deref().filter(|_| is_strong);
    OutputLine {
        bucket: format_key(name.bucket),
        key: format_key(name.key),
        version: tag.and_then(|tag| tag.trim_matches('"').parse().ok()),
        value: if values.len() == 1 { values.pop() } else { None },
        siblings: values,
        properties: None,
    }
}

fn output_value(value: &StoredValue, has_ttl: bool) -> OutputValue<'_> {
    let content_type = value.content_type.as_deref().unwrap_or(DEFAULT_CONTENT_TYPE);
    let json = as_json(&value.value, content_type);
    let text = std::str::from_utf8(&value.value).ok().filter(|_| json.is_none());
    let default = match (json, text) {
        (Some(_), _) => JSON,
        (_, Some(_)) => TEXT,
        _ => DEFAULT_CONTENT_TYPE,
    };
    OutputValue {
        text,
        json,
        value: (json.is_none() && text.is_none()).then(|| STANDARD.encode(&value.value)),
        content_type: (content_type != default).then_some(content_type),
        meta: &value.meta,
        expires_at: format_expiry(value.expiry, has_ttl),
        written_at: value.written_at.as_deref(),
    }
}

/// Returns the value as raw JSON if it can be embedded in a line. It must be single-line JSON, and either
/// have the JSON content type or be an array or object with the default one.
fn as_json<'a>(value: &'a [u8], content_type: &str) -> Option<&'a RawValue> {
    let is_json = content_type.split(';').next().is_some_and(|kind| kind.trim_end() == JSON);
    let is_collection =
        content_type == DEFAULT_CONTENT_TYPE && matches!(value.first(), Some(b'{' | b'['));
    let is_one_line = !value.iter().any(|byte| matches!(byte, b'\n' | b'\r'));
    if !(is_json || is_collection) || !is_one_line {
        return None;
    }
    let json: &RawValue = serde_json::from_slice(value).ok()?;
    // Don't embed JSON with surrounding whitespace, which would be lost.
    (json.get().len() == value.len()).then_some(json)
}

#[cfg(test)]
mod tests;
