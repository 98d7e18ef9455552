//! Converts between the native protocol and this crate's types, which are those of the HTTP API.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::alphabet::URL_SAFE;
use base64::engine::DecodePaddingMode;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::HeaderName;
use stator_core::object::context::SealedContext;
use stator_core::object::{
    BucketName, Content, Key, Metadata, NameError, ObjectKey, Value, VisibleState,
};
use stator_core::protocol::request::PutResponse;
use stator_core::time::{Deadline, Stamp, WallTime};
use stator_wire::client::{ObjectResponse, ResponseSibling};

use super::failure::refused;
use crate::error::ClientError;
use crate::human;
use crate::object::{
    Context, Fetched, Head, NewObject, Object, ObjectName, ReplicaCounts, RequestOptions, Sibling,
    Siblings, Versions, Written, header_value,
};
use crate::transport::SERVER_TIMEOUT;

const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);
/// The content type of values whose writer gave none.
const UNKNOWN_TYPE: &str = "application/octet-stream";
/// An object's name, if it is within the limits of all nodes.
pub(crate) fn key(name: ObjectName<'_>) -> Result<ObjectKey, ClientError> {
    let bucket = BucketName::new(Bytes::copy_from_slice(name.bucket)).map_err(no_name)?;
    let key = Key::new(Bytes::copy_from_slice(name.key)).map_err(no_name)?;
    Ok(ObjectKey::new(bucket, key))
}

fn no_name(error: NameError) -> ClientError {
    let kind = match error {
        NameError::Empty { kind: "bucket" } => (400, "bucket-empty", "The bucket name is empty"),
        NameError::Empty { .. } => (400, "key-empty", "The key is empty"),
        NameError::TooLong { kind: "bucket", .. } => {
            (413, "bucket-too-large", "The bucket name is too long")
        }
        NameError::TooLong { .. } => (413, "key-too-large", "The key is too long"),
    };
    refused(kind, error.to_string())
}

/// How long a request may take.
pub(crate) fn timeout(options: &RequestOptions) -> Result<Duration, ClientError> {
    let timeout = options.timeout.unwrap_or(SERVER_TIMEOUT);
    let most = Deadline::MAX_TIMEOUT;
    if timeout.as_millis() >= 1 && timeout <= most {
        return Ok(timeout);
    }
    let (found, most) = (timeout.as_millis(), most.as_millis());
    let detail = format!("timeout={found}: write a whole number from 1 to {most}");
    Err(refused((400, "query-invalid", "Invalid query parameter"), detail))
}

/// A context in the nodes' format.
pub(crate) fn sealed(context: &Context) -> Result<SealedContext, ClientError> {
    let bytes = LENIENT.decode(context.0.as_bytes()).ok().filter(|bytes| !bytes.is_empty());
    bytes.map(|bytes| SealedContext::new(bytes.into())).ok_or_else(|| {
        let detail = "Stator-Context is not base64url: send back the whole context of a get or a put, \
                      unchanged";
        refused((400, "context-invalid", "The context is invalid"), detail.to_owned())
    })
}

fn text(context: &SealedContext) -> Context {
    Context(URL_SAFE_NO_PAD.encode(context.to_bytes()))
}

/// The value to store, in the nodes' format.
pub(crate) fn content(object: &NewObject) -> Result<Content, ClientError> {
    let mut user: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    for (name, value) in &object.meta {
        // Metadata that HTTP can't carry is refused, because readers over HTTP could not see it.
        let name = name.to_ascii_lowercase();
        if HeaderName::try_from(&name).is_err() {
            return Err(ClientError::Invalid(format!("{name:?} is not a metadata name")));
        }
        header_value("a metadata value", value)?;
        let texts = user.entry(name).or_default();
        if !texts.is_empty() {
            texts.extend_from_slice(b", ");
        }
        texts.extend_from_slice(value.as_bytes());
    }
    if let Some(kind) = &object.content_type {
        header_value("the content type", kind)?;
    }
    let metadata = Metadata {
        content_type: object.content_type.clone().unwrap_or_default().into(),
        user: user.into_iter().map(|(name, text)| (name.into(), text.into())).collect(),
        expires_at: None,
    };
    Ok(Content::Value(Value { bytes: object.value.clone(), metadata }))
}

/// The object's time to live.
pub(crate) fn ttl(object: &NewObject) -> Result<Option<Duration>, ClientError> {
    match object.ttl.map(|ttl| ttl.as_secs()) {
        Some(0) => {
            let detail = "the time to live is too short: use whole seconds, at least 1".to_owned();
            Err(refused((400, "ttl-invalid", "The time to live is invalid"), detail))
        }
        seconds => Ok(seconds.map(Duration::from_secs)),
    }
}

/// The result of a get. Nodes of the first release send all versions, even equal ones and deletions.
pub(crate) fn fetched(got: ObjectResponse) -> Fetched {
    let context = got.context.as_ref().map(text);
    let stored = |ResponseSibling { dot, written_at, content }| stator_core::object::Sibling {
        dot,
        stamp: Stamp::at(written_at),
        content,
    };
    let siblings: Vec<_> = got.siblings.into_iter().map(stored).collect();
    // The node has already decided which values have expired.
    let shown = VisibleState::new(&siblings, WallTime::from_millis(0));
    let versions = shown.versions();
    match shown.single_value() {
        _ if versions.values == 0 => Fetched::NotFound { context },
        Some((only, value)) => Fetched::Object(Object {
            head: Head {
                context,
                content_type: Some(content_type(value)),
                etag: Some(format!("\"{}\"", got.digest)),
                written_at: Some(httpdate::fmt_http_date(system_time(only.stamp.wall()))),
                meta: meta(value).collect(),
                deletions: got.deletions + versions.deletions,
            },
            value: value.bytes.clone(),
        }),
        None => Fetched::Siblings(Siblings {
            context,
            siblings: shown.siblings().iter().copied().map(sibling).collect(),
        }),
    }
}

fn sibling(got: &stator_core::object::Sibling) -> Sibling {
    let value = match &got.content {
        Content::Value(value) => Some(value),
        Content::Tombstone => None,
    };
    Sibling {
        value: value.map(|value| value.bytes.clone()).unwrap_or_default(),
        content_type: value.map(content_type),
        etag: Some(format!("\"{}-{:x}\"", got.dot.actor, got.dot.counter)),
        written_at: Some(human::rfc3339(system_time(got.stamp.wall()))),
        deleted: value.is_none(),
        meta: value.map(|value| meta(value).collect()).unwrap_or_default(),
    }
}

fn content_type(value: &Value) -> String {
    match &value.metadata.content_type {
        given if given.is_empty() => UNKNOWN_TYPE.to_owned(),
        given => String::from_utf8_lossy(given).into_owned(),
    }
}

fn meta(value: &Value) -> impl Iterator<Item = (String, String)> {
    let owned = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    value.metadata.user.iter().map(move |(name, text)| (owned(name), owned(text)))
}

fn system_time(at: WallTime) -> SystemTime {
    human::clamp_time(UNIX_EPOCH + Duration::from_millis(at.as_millis()))
}

/// The result of a put or a delete, and the number of remaining versions if there are several.
pub(crate) fn written(reply: &PutResponse) -> (Written, Option<Versions>) {
    let answered = reply.replicas;
    let versions = reply
        .versions
        .map(|versions| Versions { values: versions.values, deletions: versions.deletions });
    let written = Written {
        context: Some(text(&reply.context)),
        replicas: ReplicaCounts {
            acked: answered.total().into(),
            primaries: answered.primaries.into(),
            fallbacks: answered.fallbacks.into(),
            durable: answered.durable.into(),
        },
    };
    (written, versions)
}

#[cfg(test)]
mod tests;
