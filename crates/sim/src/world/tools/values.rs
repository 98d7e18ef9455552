//! Converts between the nodes' types and those of the client library, as the HTTP API and its client do.

#![expect(clippy::disallowed_types, reason = "the client library names its times so")]

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use stator_client::{
    ClientError, Context, Expiry, ObjectName, Outcome, StoredObject, StoredValue, human,
};
use stator_core::object::context::SealedContext;
use stator_core::object::{BucketName, Key, Metadata, ObjectKey, Value};
use stator_core::protocol::request::{GetResponse, RequestError};
use stator_core::time::WallTime;
use stator_core::types::TypeError;
use stator_db::{Error, Mutation, context};

use super::connection::{named_problem, problem};

pub(super) fn bucket(name: &[u8]) -> BucketName {
    BucketName::new(Bytes::copy_from_slice(name)).expect("tools name valid buckets")
}

pub(super) fn key(name: ObjectName<'_>) -> ObjectKey {
    let key = Key::new(Bytes::copy_from_slice(name.key)).expect("tools name valid keys");
    ObjectKey::new(bucket(name.bucket), key)
}

pub(super) fn system_time(time: WallTime) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(time.as_millis())
}

pub(super) fn wall_time(time: SystemTime) -> WallTime {
    WallTime::from_millis(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64)
}

pub(super) fn sealed(context: Option<&Context>) -> Option<SealedContext> {
    context.map(|Context(text)| context::decode(text.as_bytes()).expect("a node has encoded it"))
}

pub(super) fn object(key: &ObjectKey, reply: &GetResponse, now: WallTime) -> StoredObject {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let values = reply.state.siblings().iter().filter_map(|sibling| {
        let Value { bytes, metadata } = sibling.live(now)?;
        Some(StoredValue {
            value: bytes.clone(),
            content_type: Some(text(&metadata.content_type)).filter(|text| !text.is_empty()),
            meta: metadata.user.iter().map(|(name, value)| (text(name), text(value))).collect(),
            written_at: Some(human::rfc3339(system_time(sibling.stamp.wall()))),
            expiry: metadata.expires_at.map_or(Expiry::Never, |at| Expiry::At(system_time(at))),
        })
    });
    let values: Vec<StoredValue> = values.collect();
    let version = reply.digest.as_bytes().last_chunk().copied().map(u64::from_be_bytes);
    let version = version.filter(|_| key.bucket().is_strong() && !values.is_empty());
    StoredObject {
        context: reply.context.as_ref().map(|context| Context(context::encode(context))),
        etag: version.map(|version| format!("\"{version}\"")),
        values,
    }
}

pub(super) fn put(value: &StoredValue) -> Mutation {
    let user = value.meta.iter().map(|(name, text)| (name.clone().into(), text.clone().into()));
    let metadata = Metadata {
        content_type: value.content_type.clone().unwrap_or_default().into(),
        user: user.collect(),
        expires_at: None,
    };
    Mutation::Put(Value { bytes: value.value.clone(), metadata }, expiry(value.expiry))
}

pub(super) fn expiry(expiry: Expiry) -> stator_db::Expiry {
    match expiry {
        Expiry::OfBucket => stator_db::Expiry::Default,
        Expiry::Never => stator_db::Expiry::Never,
        Expiry::After(duration) => stator_db::Expiry::After(duration),
        Expiry::At(at) => stator_db::Expiry::At(wall_time(at)),
    }
}

pub(super) fn error(error: &Error, outcome: Outcome) -> ClientError {
    if let Error::Request(RequestError::Type(TypeError::WrongType { .. })) = error {
        return named_problem(409, "wrong-type", error.to_string(), outcome);
    }
    if *error == Error::Request(RequestError::Overtaken) {
        return problem(412, error.to_string(), outcome);
    }
    let is_transient = matches!(error, Error::Request(_) | Error::Contended);
    problem(if is_transient { 503 } else { 422 }, error.to_string(), outcome)
}
