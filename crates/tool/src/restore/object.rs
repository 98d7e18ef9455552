//! A backed-up object, converted to the form that clients write.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use stator_client::types::json;
use stator_client::{Expiry, StoredValue};
use stator_core::object::{Content, ObjectKey, ObjectState, Value};
use stator_core::time::WallTime;
use stator_core::types::{Head, member_value};
use stator_core::version::VersionVector;

pub(super) struct Object {
    /// The unexpired values, oldest first. A set or map includes all its members.
    pub(super) values: Vec<StoredValue>,
    /// Whether the object had no value at the time of the backup.
    pub(super) is_deleted: bool,
    /// The versions of its own row, without those of members.
    pub(super) vector: VersionVector,
    /// The time of the newest value.
    pub(super) written_at: WallTime,
}

impl Object {
    /// Decodes a state, and its member rows if it is a set or map.
    pub(super) fn decode(
        state: &Bytes,
        rows: &[(ObjectKey, Bytes)],
        now: SystemTime,
    ) -> Result<Self, String> {
        let state = ObjectState::decode(state).map_err(|error| error.to_string())?;
        let vector = state.vector().clone();
        let head = Head::from_state(&state);
        let container = head.value.as_ref().and_then(|value| value.kind().container());
        let mut document = head.value.clone();
        for (key, row) in rows {
            let row = ObjectState::decode(row).map_err(|error| error.to_string())?;
            let name = key.member().filter(|(kind, _)| Some(*kind) == container);
            let Some(((_, name), value)) = name.zip(member_value(&row, head.floor)) else {
                continue;
            };
            if let Some(document) = &mut document {
                document.insert(name, value);
            }
        }
        let document = document.filter(|document| !document.is_empty());
        let content =
            document.map(|document| Content::Value(json::to_value(&document, head.expires_at)));
        let state = head.to_plain_state(&state, content.unwrap_or(Content::Tombstone));
        let mut siblings = state.visible(WallTime::default()).siblings().to_vec();
        siblings.sort_by_key(|sibling| (sibling.stamp, sibling.dot));
        let (mut values, mut is_deleted) = (Vec::new(), true);
        let mut written_at = WallTime::default();
        for sibling in siblings {
            let Content::Value(value) = &sibling.content else { continue };
            is_deleted = false;
            written_at = sibling.stamp.wall();
            values.extend(stored_value(value, now)?);
        }
        Ok(Self { values, is_deleted, vector, written_at })
    }
}

/// Converts a value for writing. Returns `None` if it has expired.
pub(super) fn stored_value(value: &Value, now: SystemTime) -> Result<Option<StoredValue>, String> {
    let expiry = value.metadata.expires_at;
    let expiry = expiry.map(|at| UNIX_EPOCH + Duration::from_millis(at.as_millis()));
    if expiry.is_some_and(|at| at <= now) {
        return Ok(None);
    }
    let text = |bytes: &Bytes| {
        let text = String::from_utf8(bytes.to_vec());
        text.map_err(|_| "its metadata is not UTF-8, and can't be sent".to_owned())
    };
    let meta = value.metadata.user.iter().map(|(name, value)| Ok((text(name)?, text(value)?)));
    let content_type = &value.metadata.content_type;
    Ok(Some(StoredValue {
        value: value.bytes.clone(),
        content_type: (!content_type.is_empty()).then(|| text(content_type)).transpose()?,
        meta: meta.collect::<Result<_, String>>()?,
        written_at: None,
        // Always set the expiry explicitly, since the bucket's default TTL may have changed.
        expiry: expiry.map_or(Expiry::Never, Expiry::At),
    }))
}
