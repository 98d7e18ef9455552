//! Splits a set or a map, or the changes to one, into parts that each fit into a request.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use stator_client::types::{Document, Kind, Update, json};
use stator_client::{Expiry, StoredValue};
use stator_core::object::Container;

/// The maximum size of the members sent in one request.
pub(crate) const PART_BYTES: usize = 64 << 10;

/// Whether a collection can be changed member by member. If it expired meanwhile, its unchanged members would be gone.
pub(crate) fn outlasts_update(value: &StoredValue, now: SystemTime) -> bool {
    !matches!(value.expiry, Expiry::At(at) if at < now + Duration::from_mins(1))
}

pub(crate) fn is_typed(value: &StoredValue) -> bool {
    value.content_type.as_deref() == Some(json::MEDIA_TYPE)
}

/// Whether an unmarked object is written at once. Otherwise a refusal may follow a success.
pub(crate) fn is_one_request(values: &[StoredValue]) -> bool {
    values.len() <= 1
        && values.iter().all(|value| !is_typed(value) || value.value.len() <= PART_BYTES)
}

/// Whether a value is a set or a map.
pub(crate) fn is_collection(value: &StoredValue) -> bool {
    is_typed(value)
        && json::read(&value.value).is_ok_and(|document| document.kind().container().is_some())
}

pub(crate) fn split_into_parts<'a>(
    container: Container,
    members: impl Iterator<Item = (&'a Bytes, &'a Document)>,
) -> Vec<Document> {
    let (mut parts, mut bytes) = (Vec::<Document>::new(), PART_BYTES);
    for (name, value) in members {
        let size = name.len() + value.bytes();
        if bytes + size > PART_BYTES {
            parts.push(Document::empty(container));
            bytes = 0;
        }
        bytes += size;
        parts.last_mut().into_iter().for_each(|part| part.insert(name.clone(), value.clone()));
    }
    parts
}

/// Converts a collection into a map from member names to their row values.
pub(crate) fn into_members(document: Document) -> BTreeMap<Bytes, Document> {
    match document {
        Document::Set(names) => {
            names.into_iter().map(|name| (name, Document::Flag(true))).collect()
        }
        Document::Sorted(scores) => {
            scores.into_iter().map(|(name, score)| (name, Document::Register(score))).collect()
        }
        Document::Map(fields) => fields,
        _ => BTreeMap::new(),
    }
}

/// The updates that give `stored` exactly these members. Removals come last, so that the collection is never empty.
pub(crate) fn differences(
    container: Container,
    stored: Document,
    members: &BTreeMap<Bytes, Document>,
) -> Vec<Update> {
    let stored = into_members(stored);
    let changed = members.iter().filter(|(name, value)| stored.get(*name) != Some(value));
    let extra = stored.iter().filter(|(name, _)| !members.contains_key(*name));
    let writes = split_into_parts(container, changed).into_iter().map(Update::with_members_of);
    writes.chain(split_into_parts(container, extra).into_iter().map(removal)).collect()
}

/// The updates that add the members which `stored` lacks.
pub(crate) fn additions(
    container: Container,
    stored: Document,
    members: &BTreeMap<Bytes, Document>,
) -> Vec<Update> {
    let stored = into_members(stored);
    let missing = members.iter().filter(|(name, _)| !stored.contains_key(*name));
    split_into_parts(container, missing).into_iter().map(Update::with_members_of).collect()
}

/// The container and the documents of two values, if they are collections of one kind.
pub(crate) fn of_same_kind(
    old: &StoredValue,
    new: &StoredValue,
) -> Option<(Container, Document, Document)> {
    let document = |value: &StoredValue| json::read(&value.value).ok();
    if !is_typed(old) || !is_typed(new) {
        return None;
    }
    let (old, new) = document(old).zip(document(new))?;
    let container = new.kind().container().filter(|_| new.kind() == old.kind())?;
    Some((container, old, new))
}

/// The update that removes these members.
fn removal(part: Document) -> Update {
    let kind = part.kind();
    let names = into_members(part).into_keys();
    match kind {
        Kind::Set => Update::Members(names.map(|name| (name, false)).collect()),
        Kind::Sorted => Update::Scores(names.map(|name| (name, None)).collect()),
        _ => Update::Fields(names.map(|name| (name, None)).collect()),
    }
}
