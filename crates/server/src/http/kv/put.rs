//! Storing and deleting an object.

use axum::extract::Request;
use bytes::Bytes;
use http::header::{
    CONTENT_RANGE, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, IF_UNMODIFIED_SINCE,
};
use http::{HeaderMap, HeaderName};
use stator_client::types::json;
use stator_core::object::context::SealedContext;
use stator_core::object::{ObjectKey, Value};
use stator_core::protocol::request::{NewValue, Operation, Precedence, PutRequest, RequestError};
use stator_core::quorum::QuorumOptions;
use stator_core::strong::Change;
use stator_core::time::WallTime;

use super::headers::Expiry;
use super::{headers, no_conditions, strong, written};
use crate::clock;
use crate::http::body;
use crate::http::front::Front;
use crate::http::path::Target;
use crate::http::problem::{Answer, Intent, Problem};
use crate::http::query::{KEYED_PARAMS, QueryParams};
use crate::typed::Requests;

/// `PUT`. If possible, errors are found before the body is read.
pub(super) async fn put(front: &Front, key: ObjectKey, request: Request) -> Answer {
    if key.bucket().is_strong() {
        return put_strong(front, key, request).await;
    }
    let params = QueryParams::parse(Target::of(&request).query, KEYED_PARAMS)?;
    no_conditions(request.headers(), &CONDITIONS)?;
    let mut put = put_request(front, key, request.headers(), params.quorum()?, Bytes::new())?;
    let timeout = params.timeout(front.config.request_timeout)?;
    let (parts, mut body) = request.into_parts();
    let held = body::object(front, &parts.headers, &mut body).await?;
    if let NewValue::Value(value) = &mut put.value {
        value.bytes = held.bytes.clone();
    }
    written(front.ask(Operation::Put(put), timeout, Intent::Write).await?)
}

/// `PUT` of a strong key, under any conditions in the headers.
async fn put_strong(front: &Front, key: ObjectKey, request: Request) -> Answer {
    let params = QueryParams::parse(Target::of(&request).query, KEYED_PARAMS)?;
    no_conditions(request.headers(), &PARTS)?;
    strong::condition(request.headers())?;
    let quorum = params.quorum()?;
    if quorum != QuorumOptions::default() {
        return Err(Problem::of_request(RequestError::MajorityOnly, Intent::Write));
    }
    let put = put_request(front, key, request.headers(), quorum, Bytes::new())?;
    let (parts, mut body) = request.into_parts();
    let held = body::object(front, &parts.headers, &mut body).await?;
    let NewValue::Value(mut value) = put.value else {
        return Err(Problem::mismatched(Intent::Write));
    };
    value.bytes = held.bytes.clone();
    if json::is_typed(&value) {
        let checked =
            Requests::new(&*front.backend, front.config.request_timeout).checked(&value).await;
        value = checked.map_err(|error| Problem::of_request(error, Intent::Write))?;
    }
    strong::change(front, put.key, (&parts.headers, &params), Change::Put(value)).await
}

/// Headers that writes don't support: conditions, and changes to a part of a value.
pub(super) static CONDITIONS: [HeaderName; 7] = [
    IF_MATCH,
    IF_NONE_MATCH,
    IF_MODIFIED_SINCE,
    IF_UNMODIFIED_SINCE,
    IF_RANGE,
    CONTENT_RANGE,
    strong::FENCE,
];

/// Those of them that writes to strong keys don't support either.
pub(super) static PARTS: [HeaderName; 4] =
    [IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE, IF_RANGE, CONTENT_RANGE];

/// The put of a value, with the metadata in these headers.
pub(in crate::http) fn put_request(
    front: &Front,
    key: ObjectKey,
    headers: &HeaderMap,
    quorum: QuorumOptions,
    bytes: Bytes,
) -> Result<PutRequest, Problem> {
    let mut metadata = headers::metadata(headers)?;
    metadata.expires_at = expiry(front, &key, headers)?;
    let context = headers::context(headers)?;
    let value = NewValue::Value(Value { bytes, metadata });
    Ok(PutRequest { key, context, value, quorum, precedence: Precedence::Newest })
}

/// When a value that is stored now expires.
pub(super) fn expiry(
    front: &Front,
    key: &ObjectKey,
    headers: &HeaderMap,
) -> Result<Option<WallTime>, Problem> {
    let now = clock::now();
    Ok(match headers::expiry(headers, now)? {
        Expiry::Usual => {
            let ttl = front.backend.view().bucket(key.bucket()).mutable.ttl;
            ttl.map(|ttl| now.after(ttl))
        }
        Expiry::Never => None,
        Expiry::At(at) => Some(at),
    })
}

/// `DELETE`: deletes the versions that the context covers; without a context, those that the
/// coordinator reads first.
pub(super) async fn delete(
    front: &Front,
    key: ObjectKey,
    params: &QueryParams,
    headers: &HeaderMap,
) -> Answer {
    if key.bucket().is_strong() {
        no_conditions(headers, &PARTS)?;
        return strong::change(front, key, (headers, params), Change::Delete).await;
    }
    no_conditions(headers, &CONDITIONS)?;
    let (quorum, timeout) = (params.quorum()?, params.timeout(front.config.request_timeout)?);
    let operation = delete_operation(key, headers::context(headers)?, quorum);
    written(front.ask(operation, timeout, Intent::Write).await?)
}

pub(in crate::http) fn delete_operation(
    key: ObjectKey,
    context: Option<SealedContext>,
    quorum: QuorumOptions,
) -> Operation {
    let Some(context) = context else { return Operation::Delete { key, quorum } };
    Operation::Put(PutRequest {
        key,
        context: Some(context),
        value: NewValue::Tombstone,
        quorum,
        precedence: Precedence::Newest,
    })
}
