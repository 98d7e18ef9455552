//! Converts Redis keys to objects.

use bytes::Bytes;
use stator_client::types::json;
use stator_client::{Expiry, StoredValue};
use stator_core::types::Document;
use stator_tool::import::Object;
use stator_tool::keys::format_key;

use super::intake::Record;
use crate::rdb::Value;

/// Converts one key. Unsupported types are skipped, unless `as_json` allows storing them as JSON.
pub(super) fn record(
    bucket: &Bytes,
    key: Bytes,
    value: Value,
    expiry: Expiry,
    as_json: bool,
) -> Record {
    let location = format_key(&key);
    let value = match value {
        Value::String(text) if is_hyperloglog(&text) => {
            return Record::Unsupported { location, kind: "HyperLogLog" };
        }
        Value::String(text) => StoredValue { value: text.into(), ..StoredValue::default() },
        Value::Set(members) => {
            typed_value(&Document::Set(members.into_iter().map(Bytes::from).collect()))
        }
        Value::Hash(fields) => {
            let field =
                |(name, value): (Vec<u8>, Vec<u8>)| (name.into(), Document::Register(value.into()));
            typed_value(&Document::Map(fields.into_iter().map(field).collect()))
        }
        Value::SortedSet(members) => {
            let member = |(name, score): (Vec<u8>, f64)| (name.into(), score.to_string().into());
            typed_value(&Document::Sorted(members.into_iter().map(member).collect()))
        }
        Value::List(_) | Value::Stream(_) | Value::Array(_) if !as_json => {
            return Record::Unsupported { location, kind: value.kind() };
        }
        value => match serde_json::to_vec(&value) {
            Ok(json) => {
                let content_type = Some("application/json".to_owned());
                StoredValue { value: json.into(), content_type, ..StoredValue::default() }
            }
            Err(error) => {
                let reason = format!("this {} can't be imported: {error}", value.kind());
                return Record::Invalid { location, reason };
            }
        },
    };
    let values = vec![StoredValue { expiry, ..value }];
    Record::Object {
        location,
        object: Object { bucket: bucket.clone(), key, values, version: None },
    }
}

/// Whether a string has the header of a dense or sparse HyperLogLog. It can't be converted, since Stator hashes items
/// differently, and would count each of them again.
fn is_hyperloglog(text: &[u8]) -> bool {
    matches!(text, [b'H', b'Y', b'L', b'L', 0 | 1, 0, 0, 0, _, _, _, _, _, _, _, _, _, ..])
}

/// Encodes a typed value exactly as a node returns it, so that a second import finds it unchanged.
fn typed_value(document: &Document) -> StoredValue {
    // Round-trip the JSON, since a node reformats each score.
    let text = json::write(document);
    let text = json::read(text.as_bytes()).map_or(text, |parsed| json::write(&parsed));
    StoredValue {
        value: text.into(),
        content_type: Some(json::MEDIA_TYPE.to_owned()),
        meta: [("type".to_owned(), document.kind().name().to_owned())].into(),
        ..StoredValue::default()
    }
}
