//! Lets a client bound the time at which its write may start (rule 2).
//!
//! A timeout runs from a request's arrival. So without a deadline, an attempt that was delayed in the network could
//! undo the writes that have followed its retry.

use std::time::{Duration, Instant};

use axum::response::Response;
use http::{HeaderMap, HeaderName};

use crate::clock;
use crate::http::problem::{Problem, kind};
use crate::http::request_headers::RareHeaders;

pub(super) const DEADLINE: HeaderName = HeaderName::from_static("stator-deadline");
const TIME: HeaderName = HeaderName::from_static("stator-time");

pub(super) fn parse(headers: &HeaderMap) -> Result<Option<Instant>, Problem> {
    let mut values = headers.find_all(&DEADLINE);
    let Some(value) = values.next() else { return Ok(None) };
    let millis = value.to_str().ok().and_then(|text| text.parse::<u64>().ok());
    let Some(millis) = millis.filter(|_| values.next().is_none()) else {
        let detail = "send Stator-Deadline once, as whole milliseconds since 1970 on the clock of Stator-Time";
        return Err(Problem::new(kind::DEADLINE_INVALID, detail));
    };
    // Read first, so that a pause between the two readings makes the deadline earlier.
    let now = Instant::now();
    Ok(now.checked_add(Duration::from_millis(millis.saturating_sub(clock::now().as_millis()))))
}

/// Adds this node's time, from which the client computes its deadlines.
pub(super) fn with_time(mut response: Response) -> Response {
    response.headers_mut().insert(TIME, clock::now().as_millis().into());
    response
}
