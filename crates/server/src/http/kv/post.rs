//! Changes an object in place: adds to it, renews it, or updates its members.

use std::time::Duration;

use axum::extract::Request;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use stator_client::human;
use stator_core::object::{Amount, ObjectKey};
use stator_core::time::WallTime;
use stator_core::types::Update;
use stator_db::{Mutation, json};

use super::strong::Conditions;
use super::{headers, respond};
use crate::clock;
use crate::http::api_state::ApiState;
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::{DbOptions, POST_PARAMS, QueryParams};
use crate::http::{body, timestamp};

/// `POST …?add=N` adds to a number, `POST …?renew=SECONDS` extends a value's expiry, and a body updates a
/// typed object.
pub(super) async fn post(api: &ApiState, key: ObjectKey, request: Request) -> HandlerResult {
    let params = QueryParams::parse(Target::from_request(&request).query, POST_PARAMS)?;
    let (parts, mut body) = request.into_parts();
    let (add, renew, options) = (params.get("add"), params.get("renew"), params.db_options()?);
    api.db(options).check_quorum(&key).map_err(Problem::from_write)?;
    let conditions = match (add, renew) {
        (None, None) => Conditions::for_update(&parts.headers)?,
        (Some(_), _) => Conditions::for_add(&key, &parts.headers)?,
        (None, Some(_)) => Conditions::parse(&key, &parts.headers)?,
    };
    let buffered = body::read_typed(api, &parts.headers, &mut body).await?;
    let expiry = || headers::expiry(&parts.headers, clock::now());
    let mutation = match (add, renew, &buffered.bytes[..]) {
        (Some(text), None, []) => Mutation::Add(parse_amount(text)?, expiry()?),
        (None, Some(text), []) => {
            Mutation::Renew(parse_renewal(text, api.db(options).ttl_start())?)
        }
        (None, None, body @ [_, ..]) => {
            Mutation::Update(parse_update(api, &parts.headers, body).await?, expiry()?)
        }
        _ => {
            return Err(invalid(
                "a POST does one thing: write ?add=N, or ?renew=SECONDS, or send an update such as {\"insert\": [\"apple\"]}",
            ));
        }
    };
    let guard = conditions.into_preconditions(&parts.headers, &params, &mutation);
    let db = api.db(options);
    let yielding = headers::yielding(&parts.headers)?;
    respond(super::put::write(&db, key, mutation, guard, yielding).await?, add.is_some())
}

fn invalid(detail: &str) -> Problem {
    Problem::new(kind::QUERY_INVALID, detail)
}

fn parse_amount(text: &str) -> Result<Amount, Problem> {
    let amount = Amount::parse(text.strip_prefix('+').unwrap_or(text).as_bytes());
    amount.ok_or_else(|| invalid("add takes a number of at most 64 bits, such as 1, -1 or 0.5"))
}

fn parse_renewal(text: &str, ttl_start: WallTime) -> Result<Option<WallTime>, Problem> {
    let duration = human::duration(text, Duration::from_secs).filter(|time| !time.is_zero());
    let at = duration.map(|duration| ttl_start.after(duration)).or_else(|| timestamp::parse(text));
    if at.is_none() && text != "never" {
        return Err(invalid(
            "renew takes a time above 0, such as 30 or 5m, a date in UTC such as 2030-01-31T12:00:00Z, or never",
        ));
    }
    Ok(at)
}

/// Parses the body as an update, or as a set or map whose members are to be added.
async fn parse_update(api: &ApiState, headers: &HeaderMap, body: &[u8]) -> Result<Update, Problem> {
    let is_value =
        headers.get(CONTENT_TYPE).is_some_and(|media_type| media_type == json::MEDIA_TYPE);
    let parse: fn(&[u8]) -> _ = if is_value {
        |body| json::read(body).map(Update::with_members_of)
    } else {
        json::read_update
    };
    api.db(DbOptions::default()).parse(body, parse).await.map_err(Problem::from_write)
}
