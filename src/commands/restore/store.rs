//! Stores one object of a backup again.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use stator_client::types::{Document, Update, json};
use stator_client::{
    Client, ClientError, Conditions, Context, Decided, Expiry, Fetched, ObjectName, RequestOptions,
    RingClient, StoredValue,
};
use stator_core::object::{self, ObjectKey, ObjectState, StrongState};
use stator_core::types::{Head, member_value};

use crate::backup::Stored;
use crate::commands::files;

/// What became of an object.
pub(super) enum Restored {
    Stored(u64),
    Kept,
    Expired,
    /// It was deleted when the backup was made.
    Deleted,
}

/// Why an object could not be restored.
pub(super) struct NotRestored {
    pub(super) why: String,
    /// Whether no other object can be restored either.
    pub(super) is_unreachable: bool,
}

impl From<String> for NotRestored {
    fn from(why: String) -> Self {
        Self { why, is_unreachable: false }
    }
}

impl From<ClientError> for NotRestored {
    fn from(error: ClientError) -> Self {
        let is_unreachable = matches!(error, ClientError::Unreachable { .. });
        Self { why: error.to_string(), is_unreachable }
    }
}

pub(super) struct Restore {
    pub(super) client: Client,
    pub(super) strong: RingClient,
    pub(super) replaces: bool,
    /// Whether the cluster had no objects, so that none has to be read first.
    pub(super) is_empty: bool,
}

impl Restore {
    /// Stores an object, whose members have these rows if it is a set or a map.
    pub(super) async fn store(
        &self,
        stored: Stored,
        members: Vec<(ObjectKey, Bytes)>,
    ) -> Result<Restored, NotRestored> {
        let name = ObjectName { bucket: &stored.bucket, key: &stored.key };
        if StrongState::is_encoded(&stored.state) {
            let state = StrongState::decode(&stored.state).map_err(|error| error.to_string())?;
            return self.store_strong(name, &state).await;
        }
        let state = ObjectState::decode(&stored.state).map_err(|error| error.to_string())?;
        let head = Head::of(&state);
        let mut parts = parts(&head, members)?.into_iter();
        let first = parts.next().map(|first| json::to_value(&first, head.expires_at));
        let state =
            head.shown_as(&state, first.map_or(object::Content::Tombstone, object::Content::Value));
        let mut values = Vec::new();
        for sibling in state.siblings() {
            let object::Content::Value(value) = &sibling.content else { continue };
            values.push(stored_value(value)?);
        }
        if values.is_empty() {
            return Ok(Restored::Deleted);
        }
        let mut values: Vec<StoredValue> = values.into_iter().flatten().collect();
        // A typed value replaces all that is there, so it comes first.
        values.sort_by_key(|value| value.content_type.as_deref() != Some(json::MEDIA_TYPE));
        let bytes = values.iter().map(|value| value.value.len() as u64).sum();
        if values.is_empty() {
            return Ok(Restored::Expired);
        }
        let Some(mut context) = self.replaced(name, &values).await? else {
            return Ok(Restored::Kept);
        };
        for value in values {
            // Only the first replaces what was there: all others are its siblings.
            let context = context.take();
            files::retried(|| self.client.store(name, value.clone(), context.as_ref())).await?;
        }
        for part in parts {
            self.strong.typed(name.bucket, name.key).update(&Update::with_members_of(part)).await?;
        }
        Ok(Restored::Stored(bytes))
    }

    /// The context of what the object replaces; none if it stays as it is.
    async fn replaced(
        &self,
        name: ObjectName<'_>,
        values: &[StoredValue],
    ) -> Result<Option<Option<Context>>, NotRestored> {
        if self.is_empty {
            return Ok(Some(None));
        }
        let options = RequestOptions::default();
        let found = files::retried(|| self.client.get(name, &options)).await;
        Ok(match found? {
            Fetched::NotFound { context } => Some(context),
            Fetched::Object(object) => {
                let is_same = values.len() == 1 && values[0].value == object.value;
                (self.replaces && !is_same).then_some(object.head.context)
            }
            Fetched::Siblings(siblings) => self.replaces.then_some(siblings.context),
        })
    }

    async fn store_strong(
        &self,
        name: ObjectName<'_>,
        state: &StrongState,
    ) -> Result<Restored, NotRestored> {
        let bucket = self.strong.strong(Bytes::copy_from_slice(name.bucket));
        let fence = Some(state.fence).filter(|fence| *fence > 0);
        let object = state.value().map(stored_value).transpose()?;
        let Some(Some(object)) = object else {
            // Writers with an old token must still be refused.
            if fence.is_some() {
                let conditions = Conditions { version: Some(0), fence };
                bucket.delete_if(name.key, conditions).await?;
            }
            return Ok(if object.is_some() { Restored::Expired } else { Restored::Deleted });
        };
        let bytes = object.value.len() as u64;
        let version = (!self.replaces).then_some(0);
        let conditions = Conditions { version, fence };
        match bucket.store_if(name.key, object, conditions).await {
            Ok(Decided::Done { .. }) => Ok(Restored::Stored(bytes)),
            Ok(Decided::Refused { .. }) => Ok(Restored::Kept),
            Err(error) => Err(error.into()),
        }
    }
}

/// A value that is to be stored again; none if it has expired.
fn stored_value(value: &object::Value) -> Result<Option<StoredValue>, String> {
    let expiry = value.metadata.expires_at;
    let expiry = expiry.map(|at| UNIX_EPOCH + Duration::from_millis(at.as_millis()));
    if expiry.is_some_and(|at| at <= SystemTime::now()) {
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
        // The bucket may have another default now.
        expiry: expiry.map_or(Expiry::Never, Expiry::At),
    }))
}

/// The typed value of an object, in parts that each fit into a request; none if it has no such value.
fn parts(head: &Head, members: Vec<(ObjectKey, Bytes)>) -> Result<Vec<Document>, String> {
    const PART_BYTES: usize = 64 << 10;
    let Some(container) = head.value.as_ref().and_then(|value| value.kind().container()) else {
        return Ok(head.value.iter().cloned().collect());
    };
    let (mut parts, mut bytes) = (Vec::<Document>::new(), PART_BYTES);
    for (key, state) in members {
        let state = ObjectState::decode(&state).map_err(|error| error.to_string())?;
        let name = key.member().filter(|(of, _)| *of == container);
        let Some(((_, name), value)) = name.zip(member_value(&state, head.floor)) else { continue };
        let size = name.len() + value.bytes();
        if bytes + size > PART_BYTES {
            parts.push(Document::empty(container));
            bytes = 0;
        }
        bytes += size;
        parts.last_mut().into_iter().for_each(|part| part.insert(name.clone(), value.clone()));
    }
    Ok(parts)
}
