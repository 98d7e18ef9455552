//! The content type and metadata of stored values, which an update keeps.

use std::collections::BTreeMap;

use stator_core::types::Kind;
use stator_db::json::MEDIA_TYPE;

use crate::object::{NewObject, Sibling};

fn is_typed(value: &Sibling) -> bool {
    value.content_type.as_deref() == Some(MEDIA_TYPE)
}

/// The type of the map, set or sorted set among these values.
pub(super) fn stored_collection(values: &[Sibling]) -> Option<Kind> {
    values.iter().filter(|value| is_typed(value)).find_map(|value| {
        let name = value.meta.get("type")?;
        [Kind::Map, Kind::Set, Kind::Sorted].into_iter().find(|kind| kind.name() == name)
    })
}

/// Gives `object` the metadata of the values that it replaces. Where siblings differ, the newest counts. Returns
/// `None` if that isn't UTF-8, since the read has then changed it.
pub(super) fn inherit(object: NewObject, values: &[Sibling]) -> Option<NewObject> {
    // The metadata of a typed value only names its type.
    let mut plain: Vec<_> = values.iter().filter(|value| !is_typed(value)).collect();
    plain.sort_by_key(|value| &value.written_at);
    let stored_type = plain.last().and_then(|value| value.content_type.clone());
    let content_type = stored_type.filter(|stored| allows_utf8(stored)).or(object.content_type);
    let meta: BTreeMap<_, _> = plain.iter().flat_map(|value| value.meta.clone()).collect();
    if meta.values().chain(&content_type).any(|text| text.contains(char::REPLACEMENT_CHARACTER)) {
        return None;
    }
    Some(NewObject { content_type, meta: meta.into_iter().collect(), ..object })
}

fn allows_utf8(content_type: &str) -> bool {
    let content_type = content_type.to_ascii_lowercase();
    !content_type.contains("charset=") || content_type.contains("utf-8")
}
