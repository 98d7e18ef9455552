//! Storing and deleting an object.

use std::time::Duration;

use axum::extract::Request;
use bytes::Bytes;
use http::header::{
    CONTENT_RANGE, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, IF_UNMODIFIED_SINCE,
};
use http::{HeaderMap, HeaderName};
use stator_client::human;
use stator_client::types::json;
use stator_core::object::context::SealedContext;
use stator_core::object::{Amount, ObjectKey, Value};
use stator_core::protocol::request::{NewValue, Operation, Precedence, PutRequest, RequestError};
use stator_core::quorum::QuorumOptions;
use stator_core::strong::Change;
use stator_core::time::WallTime;

use super::headers::Expiry;
use super::{headers, no_conditions, strong, typed, written};
use crate::clock;
use crate::http::body;
use crate::http::front::Front;
use crate::http::path::Target;
use crate::http::problem::{Answer, Intent, Problem, kind};
use crate::http::query::{KEYED_PARAMS, POST_PARAMS, QueryParams};
use crate::typed::Requests;

/// `PUT`. If possible, errors are found before the body is read.
pub(super) async fn put(front: &Front, key: ObjectKey, request: Request) -> Answer {
    if key.bucket().is_strong() {
        return put_strong(front, key, request).await;
    }
    let Order { mut put, timeout } = parse(front, key, &request)?;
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

/// `POST …?add=N` adds to a number, `POST …?renew=SECONDS` lets a value expire later, and a body updates a typed object.
pub(super) async fn post(front: &Front, key: ObjectKey, request: Request) -> Answer {
    let params = QueryParams::parse(Target::of(&request).query, POST_PARAMS)?;
    let (parts, mut body) = request.into_parts();
    let (asked, is_strong) = ((&parts.headers, &params), key.bucket().is_strong());
    let (add, renew) = (params.get("add"), params.get("renew"));
    if is_strong && params.quorum()? != QuorumOptions::default() {
        return Err(Problem::of_request(RequestError::MajorityOnly, Intent::Write));
    }
    let has_conditions = is_strong && add.or(renew).is_some();
    no_conditions(&parts.headers, if has_conditions { &PARTS } else { &CONDITIONS })?;
    let wrong = |detail: &str| Problem::new(kind::QUERY_INVALID, detail);
    let held = body::object(front, &parts.headers, &mut body).await?;
    let is_one = [add.is_some(), renew.is_some(), !held.bytes.is_empty()]
        .into_iter()
        .filter(|it| *it)
        .count()
        == 1;
    if !is_one {
        return Err(wrong(
            "a POST does one thing: write ?add=N, or ?renew=SECONDS, or send an update such as {\"insert\": [\"apple\"]}",
        ));
    }
    let change = match (add, renew) {
        (Some(text), None) if is_strong => {
            let number = text.parse().map_err(|_| {
                wrong("in a strong bucket, add takes a whole number such as 1 or -1")
            })?;
            Change::Add { number, expires_at: expiry(front, &key, &parts.headers)? }
        }
        (Some(text), None) => {
            let amount = Amount::parse(text.as_bytes()).ok_or_else(|| {
                wrong("add takes a number of at most 64 bits, such as 1, -1 or 0.5")
            })?;
            return typed::add(front, key, asked, amount).await;
        }
        (None, Some(text)) => {
            let time = human::duration(text, Duration::from_secs).filter(|time| !time.is_zero());
            let time = time.ok_or_else(|| wrong("renew takes a time above 0, such as 30 or 5m"))?;
            if !is_strong {
                return typed::renew(front, key, &params, time).await;
            }
            Change::Expire(Some(clock::now().after(time)))
        }
        _ => return typed::update(front, key, asked, &held.bytes).await,
    };
    strong::change(front, key, asked, change).await
}

struct Order {
    put: PutRequest,
    timeout: Duration,
}

/// Headers that writes don't support: conditions, and changes to a part of a value.
static CONDITIONS: [HeaderName; 7] = [
    IF_MATCH,
    IF_NONE_MATCH,
    IF_MODIFIED_SINCE,
    IF_UNMODIFIED_SINCE,
    IF_RANGE,
    CONTENT_RANGE,
    strong::FENCE,
];

/// Those of them that writes to strong keys don't support either.
static PARTS: [HeaderName; 4] = [IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE, IF_RANGE, CONTENT_RANGE];

fn parse(front: &Front, key: ObjectKey, request: &Request) -> Result<Order, Problem> {
    let params = QueryParams::parse(Target::of(request).query, KEYED_PARAMS)?;
    let asked = request.headers();
    no_conditions(asked, &CONDITIONS)?;
    let put = put_request(front, key, asked, params.quorum()?, Bytes::new())?;
    Ok(Order { put, timeout: params.timeout(front.config.request_timeout)? })
}

/// The put of a value, with the metadata in these headers.
pub(in crate::http) fn put_request(
    front: &Front,
    key: ObjectKey,
    asked: &HeaderMap,
    quorum: QuorumOptions,
    bytes: Bytes,
) -> Result<PutRequest, Problem> {
    let mut metadata = headers::metadata(asked)?;
    metadata.expires_at = expiry(front, &key, asked)?;
    let context = headers::context(asked)?;
    let value = NewValue::Value(Value { bytes, metadata });
    Ok(PutRequest { key, context, value, quorum, precedence: Precedence::Newest })
}

/// When a value that is stored now expires.
pub(super) fn expiry(
    front: &Front,
    key: &ObjectKey,
    asked: &HeaderMap,
) -> Result<Option<WallTime>, Problem> {
    let now = clock::now();
    Ok(match headers::expiry(asked, now)? {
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
    asked: &HeaderMap,
) -> Answer {
    if key.bucket().is_strong() {
        no_conditions(asked, &PARTS)?;
        return strong::change(front, key, (asked, params), Change::Delete).await;
    }
    no_conditions(asked, &CONDITIONS)?;
    let (quorum, timeout) = (params.quorum()?, params.timeout(front.config.request_timeout)?);
    let operation = delete_operation(key, headers::context(asked)?, quorum);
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
