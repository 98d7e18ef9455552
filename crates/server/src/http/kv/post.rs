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
use crate::http::front::Front;
use crate::http::path::Target;
use crate::http::problem::{Answer, Problem, kind};
use crate::http::query::{DbOptions, POST_PARAMS, QueryParams};
use crate::http::{body, when};

/// `POST …?add=N` adds to a number, `POST …?renew=SECONDS` lets a value expire later, and a body updates a typed object.
pub(super) async fn post(front: &Front, key: ObjectKey, request: Request) -> Answer {
    let params = QueryParams::parse(Target::of(&request).query, POST_PARAMS)?;
    let (parts, mut body) = request.into_parts();
    let (add, renew, options) = (params.get("add"), params.get("renew"), params.db_options()?);
    front.db(options).check_quorum(&key).map_err(Problem::of_write)?;
    let conditions = match (add, renew) {
        (None, None) => Conditions::of_update(&parts.headers)?,
        (Some(_), _) => Conditions::of_add(&key, &parts.headers)?,
        (None, Some(_)) => Conditions::parse(&key, &parts.headers)?,
    };
    let held = body::object(front, &parts.headers, &mut body).await?;
    let expiry = || headers::expiry(&parts.headers, clock::now());
    let mutation = match (add, renew, &held.bytes[..]) {
        (Some(text), None, []) => Mutation::Add(amount(text)?, expiry()?),
        (None, Some(text), []) => Mutation::Renew(time(text)?),
        (None, None, body @ [_, ..]) => {
            Mutation::Update(update(front, &parts.headers, body).await?, expiry()?)
        }
        _ => {
            return Err(invalid(
                "a POST does one thing: write ?add=N, or ?renew=SECONDS, or send an update such as {\"insert\": [\"apple\"]}",
            ));
        }
    };
    let guard = conditions.guard(front, &parts.headers, &params, &mutation);
    let written = front.db(options).write(key, mutation, guard).await;
    respond(written.map_err(Problem::of_write)?, add.is_some())
}

fn invalid(detail: &str) -> Problem {
    Problem::new(kind::QUERY_INVALID, detail)
}

fn amount(text: &str) -> Result<Amount, Problem> {
    let amount = Amount::parse(text.strip_prefix('+').unwrap_or(text).as_bytes());
    amount.ok_or_else(|| invalid("add takes a number of at most 64 bits, such as 1, -1 or 0.5"))
}

fn time(text: &str) -> Result<Option<WallTime>, Problem> {
    let duration = human::duration(text, Duration::from_secs).filter(|time| !time.is_zero());
    let at = duration.map(|duration| clock::now().after(duration)).or_else(|| when::parse(text));
    if at.is_none() && text != "never" {
        return Err(invalid(
            "renew takes a time above 0, such as 30 or 5m, a date in UTC such as 2030-01-31T12:00:00Z, or never",
        ));
    }
    Ok(at)
}

/// An update, or a set or a map whose members are added.
async fn update(front: &Front, headers: &HeaderMap, body: &[u8]) -> Result<Update, Problem> {
    let is_value =
        headers.get(CONTENT_TYPE).is_some_and(|media_type| media_type == json::MEDIA_TYPE);
    let read: fn(&[u8]) -> _ = if is_value {
        |body| json::read(body).map(Update::with_members_of)
    } else {
        json::read_update
    };
    front.db(DbOptions::default()).parse(body, read).await.map_err(Problem::of_write)
}
