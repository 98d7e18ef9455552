//! Storing and deleting an object.

use axum::extract::Request;
use bytes::Bytes;
use http::HeaderMap;
use stator_core::object::{ObjectKey, Value};
use stator_db::{Expiry, Mutation};

use super::strong::Conditions;
use super::{headers, respond};
use crate::clock;
use crate::http::body;
use crate::http::front::Front;
use crate::http::path::Target;
use crate::http::problem::{Answer, Problem};
use crate::http::query::{KEYED_PARAMS, QueryParams};

/// `PUT`. If possible, errors are found before the body is read.
pub(super) async fn put(front: &Front, key: ObjectKey, request: Request) -> Answer {
    let params = QueryParams::parse(Target::of(&request).query, KEYED_PARAMS)?;
    let (parts, mut body) = request.into_parts();
    let conditions = Conditions::parse(&key, &parts.headers)?;
    let options = params.db_options()?;
    front.db(options).check_quorum(&key).map_err(Problem::of_write)?;
    let (mut value, expiry) = value(&parts.headers, Bytes::new())?;
    let held = body::object(front, &parts.headers, &mut body).await?;
    value.bytes = held.bytes.clone();
    let mutation = Mutation::Put(value, expiry);
    let guard = conditions.guard(front, &parts.headers, &params, &mutation);
    respond(front.db(options).write(key, mutation, guard).await.map_err(Problem::of_write)?, false)
}

/// A value with the metadata in these headers, and its expiry.
pub(in crate::http) fn value(
    headers: &HeaderMap,
    bytes: Bytes,
) -> Result<(Value, Expiry), Problem> {
    let metadata = headers::metadata(headers)?;
    Ok((Value { bytes, metadata }, headers::expiry(headers, clock::now())?))
}

/// `DELETE`: deletes the versions that the context covers; without a context, those that the
/// coordinator reads first.
pub(super) async fn delete(
    front: &Front,
    key: ObjectKey,
    params: &QueryParams,
    headers: &HeaderMap,
) -> Answer {
    let guard = Conditions::parse(&key, headers)?.guard(front, headers, params, &Mutation::Delete);
    let db = front.db(params.db_options()?);
    respond(db.write(key, Mutation::Delete, guard).await.map_err(Problem::of_write)?, false)
}
