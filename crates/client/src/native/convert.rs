//! Converts between the native protocol and this crate's types, which mirror the HTTP API.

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

use super::failure::{kind, refused};
use crate::error::ClientError;
use crate::human;
use crate::object::{
    Context, Fetched, Head, NewObject, Object, ObjectName, ReplicaCounts, RequestOptions, Sibling,
    Siblings, Versions, Written, header_value, whole_seconds,
};
use crate::transport::SERVER_TIMEOUT;

const LENIENT_BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);
/// The content type of values that were written without one.
const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";
/// Converts an object's name, checking the limits that apply on every node.
pub(crate) fn key(name: ObjectName<'_>) -> Result<ObjectKey, ClientError> {
    let bucket = BucketName::new(Bytes::copy_from_slice(name.bucket)).map_err(name_error)?;
    let key = Key::new(Bytes::copy_from_slice(name.key)).map_err(name_error)?;
    Ok(ObjectKey::new(bucket, key))
}

fn name_error(error: NameError) -> ClientError {
    let kind = match error {
        NameError::Empty { kind: "bucket" } => {
            kind(400, "bucket-empty", "The bucket name is empty")
        }
        NameError::Empty { .. } => kind(400, "key-empty", "The key is empty"),
        NameError::TooLong { kind: "bucket", .. } => {
            kind(413, "bucket-too-large", "The bucket name is too long")
        }
        NameError::TooLong { .. } => kind(413, "key-too-large", "The key is too long"),
    };
    refused(kind, error.to_string())
}

/// Validates the request's timeout, or returns the default.
pub(crate) fn timeout(options: &RequestOptions) -> Result<Duration, ClientError> {
    let timeout = options.timeout.unwrap_or(SERVER_TIMEOUT);
    let max_timeout = Deadline::MAX_TIMEOUT;
    if timeout.as_millis() >= 1 && timeout <= max_timeout {
        return Ok(timeout);
    }
    let (millis, max_millis) = (timeout.as_millis(), max_timeout.as_millis());
    let detail = format!("timeout={millis}: write a whole number from 1 to {max_millis}");
    Err(refused(kind(400, "query-invalid", "Invalid query parameter"), detail))
}

/// Decodes a base64url context into its wire format.
pub(crate) fn decode_context(context: &Context) -> Result<SealedContext, ClientError> {
    let bytes = LENIENT_BASE64.decode(context.0.as_bytes()).ok().filter(|bytes| !bytes.is_empty());
    bytes.map(|bytes| SealedContext::new(bytes.into())).ok_or_else(|| {
        let detail = "Stator-Context is not base64url: send back the whole context of a get or a put, \
                      unchanged";
        refused(kind(400, "context-invalid", "The context is invalid"), detail.to_owned())
    })
}

fn encode_context(context: &SealedContext) -> Context {
    Context(URL_SAFE_NO_PAD.encode(context.to_bytes()))
}

/// Validates an object's metadata and converts the object to its wire format.
pub(crate) fn content(object: &NewObject) -> Result<Content, ClientError> {
    let mut user: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    for (name, value) in &object.meta {
        // Refuse metadata that isn't valid in a header, because HTTP clients couldn't read it back.
        let name = name.to_ascii_lowercase();
        if HeaderName::try_from(&name).is_err() {
            return Err(ClientError::Invalid(format!("{name:?} is not a metadata name")));
        }
        header_value("a metadata value", value)?;
        let joined = user.entry(name).or_default();
        if !joined.is_empty() {
            joined.extend_from_slice(b", ");
        }
        joined.extend_from_slice(value.as_bytes());
    }
    if let Some(content_type) = &object.content_type {
        header_value("the content type", content_type)?;
    }
    let metadata = Metadata {
        content_type: object.content_type.clone().unwrap_or_default().into(),
        user: user.into_iter().map(|(name, text)| (name.into(), text.into())).collect(),
        expires_at: None,
    };
    Ok(Content::Value(Value { bytes: object.value.clone(), metadata }))
}

/// Validates the object's TTL and truncates it to whole seconds.
pub(crate) fn ttl(object: &NewObject) -> Result<Option<Duration>, ClientError> {
    match object.ttl.map(whole_seconds) {
        Some(0) => {
            let detail = "the time to live is too short: use whole seconds, at least 1".to_owned();
            Err(refused(kind(400, "ttl-invalid", "The time to live is invalid"), detail))
        }
        seconds => Ok(seconds.map(Duration::from_secs)),
    }
}

/// Converts a get response. Collapses duplicate values and tombstones, which 0.1.0 nodes return as separate
/// siblings.
pub(crate) fn fetched(response: ObjectResponse) -> Fetched {
    let context = response.context.as_ref().map(encode_context);
    let to_sibling = |ResponseSibling { dot, written_at, content }| stator_core::object::Sibling {
        dot,
        stamp: Stamp::at(written_at),
        content,
        renewal: None,
    };
    let siblings: Vec<_> = response.siblings.into_iter().map(to_sibling).collect();
    // The node has already decided which values have expired.
    let visible = VisibleState::new(&siblings, WallTime::from_millis(0));
    let versions = visible.versions();
    match visible.single_value() {
        _ if versions.values == 0 => Fetched::NotFound { context },
        Some((version, value)) => Fetched::Object(Object {
            head: Head {
                context,
                content_type: Some(content_type(value)),
                etag: Some(format!("\"{}\"", response.digest)),
                written_at: Some(httpdate::fmt_http_date(system_time(version.stamp.wall()))),
                meta: meta(value).collect(),
                deletions: response.deletions + versions.deletions,
            },
            value: value.bytes.clone(),
        }),
        None => Fetched::Siblings(Siblings {
            context,
            siblings: visible.siblings().iter().copied().map(sibling).collect(),
        }),
    }
}

fn sibling(version: &stator_core::object::Sibling) -> Sibling {
    let value = match &version.content {
        Content::Value(value) => Some(value),
        Content::Tombstone => None,
    };
    Sibling {
        value: value.map(|value| value.bytes.clone()).unwrap_or_default(),
        content_type: value.map(content_type),
        etag: Some(format!("\"{}-{:x}\"", version.dot.actor, version.dot.counter)),
        written_at: Some(human::rfc3339(system_time(version.stamp.wall()))),
        deleted: value.is_none(),
        meta: value.map(|value| meta(value).collect()).unwrap_or_default(),
    }
}

fn content_type(value: &Value) -> String {
    match &value.metadata.content_type {
        bytes if bytes.is_empty() => DEFAULT_CONTENT_TYPE.to_owned(),
        bytes => String::from_utf8_lossy(bytes).into_owned(),
    }
}

fn meta(value: &Value) -> impl Iterator<Item = (String, String)> {
    let to_string = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    value.metadata.user.iter().map(move |(name, text)| (to_string(name), to_string(text)))
}

pub(crate) fn system_time(at: WallTime) -> SystemTime {
    human::clamp_time(UNIX_EPOCH + Duration::from_millis(at.as_millis()))
}

/// Converts a put or delete response. Also returns the version counts if several versions remain.
pub(crate) fn written(reply: &PutResponse) -> (Written, Option<Versions>) {
    let counts = reply.replicas;
    let versions = reply
        .versions
        .map(|versions| Versions { values: versions.values, deletions: versions.deletions });
    let written = Written {
        context: Some(encode_context(&reply.context)),
        replicas: ReplicaCounts {
            acked: counts.total().into(),
            primaries: counts.primaries.into(),
            fallbacks: counts.fallbacks.into(),
            durable: counts.durable.into(),
        },
    };
    (written, versions)
}

#[cfg(test)]
mod tests;
