//! The content of a put: a value, a tombstone, a typed change or a command.

use bytes::Bytes;
use stator_core::object::{Content, Metadata, Value};
use stator_core::protocol::request::NewValue;
use stator_core::time::WallTime;
use stator_core::types::{Change, Command};

use super::field::{decoded, known_kind};
use super::generated::common::{
    ContentMessage, UserEntry, ValueMessage, content_message::Kind as ContentKind,
};
use crate::error::WireError;

impl From<&Content> for ContentMessage {
    fn from(content: &Content) -> Self {
        Self {
            kind: Some(match content {
                Content::Value(value) => ContentKind::Value(value.into()),
                Content::Tombstone => ContentKind::Tombstone(()),
            }),
        }
    }
}

impl TryFrom<ContentMessage> for Content {
    type Error = WireError;

    fn try_from(content: ContentMessage) -> Result<Self, WireError> {
        match known_kind("content.kind", content.kind)? {
            ContentKind::Value(value) => Ok(Self::Value(value.try_into()?)),
            ContentKind::Tombstone(()) => Ok(Self::Tombstone),
            ContentKind::Typed(_) | ContentKind::Command(_) => {
                Err(WireError::UnknownKind { field: "content.kind" })
            }
        }
    }
}

impl From<&NewValue> for ContentMessage {
    fn from(value: &NewValue) -> Self {
        Self {
            kind: Some(match value {
                NewValue::Value(value) => ContentKind::Value(value.into()),
                NewValue::Tombstone | NewValue::Replacement => ContentKind::Tombstone(()),
                NewValue::Typed(change) => ContentKind::Typed(change.encode()),
                NewValue::Command(command) => ContentKind::Command(command.encode()),
            }),
        }
    }
}

impl TryFrom<ContentMessage> for NewValue {
    type Error = WireError;

    fn try_from(content: ContentMessage) -> Result<Self, WireError> {
        match content.kind {
            Some(ContentKind::Typed(change)) => {
                Ok(Self::Typed(Box::new(decoded("content.typed", Change::decode(change))?)))
            }
            Some(ContentKind::Command(command)) => {
                Ok(Self::Command(Box::new(decoded("content.command", Command::decode(command))?)))
            }
            _ => Content::try_from(content).map(Self::from),
        }
    }
}

impl From<&Value> for ValueMessage {
    fn from(value: &Value) -> Self {
        let entry =
            |(name, text): &(Bytes, Bytes)| UserEntry { name: name.clone(), text: text.clone() };
        Self {
            bytes: value.bytes.clone(),
            content_type: value.metadata.content_type.clone(),
            user: value.metadata.user.iter().map(entry).collect(),
            expires_at: value.metadata.expires_at.map(WallTime::as_millis),
        }
    }
}

impl TryFrom<ValueMessage> for Value {
    type Error = WireError;

    fn try_from(value: ValueMessage) -> Result<Self, WireError> {
        let user: Vec<_> = value.user.into_iter().map(|entry| (entry.name, entry.text)).collect();
        // A state minted with unsorted metadata would be undecodable.
        if !user.is_sorted_by(|a, b| a.0 < b.0) {
            return Err(WireError::Unsorted { field: "value.user" });
        }
        let expires_at = value.expires_at.map(WallTime::from_millis);
        let metadata = Metadata { content_type: value.content_type, user, expires_at };
        Ok(Self { bytes: value.bytes, metadata })
    }
}
