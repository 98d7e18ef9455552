//! Changes an object in place: adds to it, renews it, or updates its members.

use std::time::Duration;

use axum::extract::Request;
use stator_client::human;
use stator_core::object::{Amount, ObjectKey};
use stator_core::protocol::request::RequestError;
use stator_core::quorum::QuorumOptions;
use stator_core::strong::Change;

use super::put::{CONDITIONS, PARTS, expiry};
use super::{no_conditions, strong, typed};
use crate::clock;
use crate::http::front::Front;
use crate::http::path::Target;
use crate::http::problem::{Answer, Intent, Problem, kind};
use crate::http::query::{POST_PARAMS, QueryParams};
use crate::http::{body, when};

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
            let at = time.map(|time| clock::now().after(time)).or_else(|| when::parse(text));
            if at.is_none() && text != "never" {
                return Err(wrong(
                    "renew takes a time above 0, such as 30 or 5m, a date in UTC such as 2030-01-31T12:00:00Z, or never",
                ));
            }
            if !is_strong {
                return typed::renew(front, key, &params, at).await;
            }
            Change::Expire(at)
        }
        _ => return typed::update(front, key, asked, &held.bytes).await,
    };
    strong::change(front, key, asked, change).await
}
