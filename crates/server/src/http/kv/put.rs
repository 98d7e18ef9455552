//! Storing and deleting an object.

use axum::extract::Request;
use bytes::Bytes;
use http::HeaderMap;
use stator_core::object::{ObjectKey, Value};
use stator_core::quorum::QuorumSettings;
use stator_db::{Db, Expiry, Mutation, MutationOutcome, Preconditions, Yield};

use super::strong::Conditions;
use super::{headers, respond};
use crate::clock;
use crate::http::api_state::ApiState;
use crate::http::body;
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Problem};
use crate::http::query::{KEYED_PARAMS, QueryParams};

/// `PUT`. Validates as much as possible before reading the body.
pub(super) async fn put(api: &ApiState, key: ObjectKey, request: Request) -> HandlerResult {
    let params = QueryParams::parse(Target::from_request(&request).query, KEYED_PARAMS)?;
    let (parts, mut body) = request.into_parts();
    let conditions = Conditions::parse(&key, &parts.headers)?;
    let options = params.db_options()?;
    api.db(options).check_quorum(&key).map_err(Problem::from_write)?;
    let (mut value, expiry) = value(&parts.headers, Bytes::new())?;
    let buffered = if stator_db::json::is_typed(&value) {
        Box::pin(body::read_typed(api, &parts.headers, &mut body)).await?
    } else {
        body::read_object(api, &parts.headers, &mut body).await?
    };
    value.bytes = buffered.bytes.clone();
    let mutation = Mutation::Put(value, expiry);
    let guard = conditions.into_preconditions(&parts.headers, &params, &mutation);
    let db = api.db(options);
    let yielding = headers::yielding(&parts.headers)?;
    respond(write(&db, key, mutation, guard, yielding).await?, false)
}

pub(in crate::http) async fn write(
    db: &Db<'_>,
    key: ObjectKey,
    mutation: Mutation,
    guard: Preconditions,
    yielding: Option<Yield>,
) -> Result<MutationOutcome, Problem> {
    let Some(yielding) = yielding else {
        return db.write(key, mutation, guard).await.map_err(Problem::from_write);
    };
    Box::pin(db.write_yielding(key, mutation, guard, yielding)).await.map_err(Problem::from_write)
}

/// Builds a value from `bytes`, parsing its metadata and expiry from `headers`.
pub(in crate::http) fn value(
    headers: &HeaderMap,
    bytes: Bytes,
) -> Result<(Value, Expiry), Problem> {
    let metadata = headers::metadata(headers)?;
    Ok((Value { bytes, metadata }, headers::expiry(headers, clock::now())?))
}

/// `DELETE`: deletes the versions covered by the context. Without a context, the coordinator reads the object
/// first and deletes the versions it finds.
pub(super) async fn delete(
    api: &ApiState,
    key: ObjectKey,
    params: &QueryParams,
    headers: &HeaderMap,
) -> HandlerResult {
    let guard =
        Conditions::parse(&key, headers)?.into_preconditions(headers, params, &Mutation::Delete);
    let mut options = params.db_options()?;
    if key.bucket().is_strong() {
        // Released versions accept quorums here, and use a majority anyway.
        options.quorum = QuorumSettings::default();
    }
    let db = api.db(options);
    respond(db.write(key, Mutation::Delete, guard).await.map_err(Problem::from_write)?, false)
}
