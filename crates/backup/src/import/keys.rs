//! Turns keys of Redis into objects.

use bytes::Bytes;
use stator_client::types::json;
use stator_client::{Expiry, StoredValue};
use stator_core::types::Document;
use stator_tool::keys::show;

use super::intake::{Object, Record};
use crate::rdb::Value;

/// The object for a key. Types that Stator lacks are left out, unless they may become JSON.
pub(super) fn record(
    bucket: &Bytes,
    key: Bytes,
    value: Value,
    expiry: Expiry,
    as_json: bool,
) -> Record {
    let place = show(&key);
    let value = match value {
        Value::String(text) => StoredValue { value: text.into(), ..StoredValue::default() },
        Value::Set(members) => {
            typed(&Document::Set(members.into_iter().map(Bytes::from).collect()))
        }
        Value::Hash(fields) => {
            let field =
                |(name, value): (Vec<u8>, Vec<u8>)| (name.into(), Document::Register(value.into()));
            typed(&Document::Map(fields.into_iter().map(field).collect()))
        }
        Value::SortedSet(members) => {
            let member = |(name, score): (Vec<u8>, f64)| (name.into(), score.to_string().into());
            typed(&Document::Sorted(members.into_iter().map(member).collect()))
        }
        Value::List(_) | Value::Stream(_) | Value::Array(_) if !as_json => {
            return Record::LeftOut { place, kind: value.kind() };
        }
        value => match serde_json::to_vec(&value) {
            Ok(json) => {
                let content_type = Some("application/json".to_owned());
                StoredValue { value: json.into(), content_type, ..StoredValue::default() }
            }
            Err(error) => {
                let why = format!("this {} can't be imported: {error}", value.kind());
                return Record::Invalid { place, why };
            }
        },
    };
    let values = vec![StoredValue { expiry, ..value }];
    Record::Object { place, object: Object { bucket: bucket.clone(), key, values } }
}

/// A typed value as a node shows it, so that a second import finds it unchanged.
fn typed(document: &Document) -> StoredValue {
    // A node writes each score anew, in the form of its JSON.
    let text = json::write(document);
    let text = json::read(text.as_bytes()).map_or(text, |read| json::write(&read));
    StoredValue {
        value: text.into(),
        content_type: Some(json::MEDIA_TYPE.to_owned()),
        meta: [("type".to_owned(), document.kind().name().to_owned())].into(),
        ..StoredValue::default()
    }
}
