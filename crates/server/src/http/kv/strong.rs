//! Strong keys (buckets whose names begin with `strong.`): conditions, counters and fencing tokens.
//!
//! A strong key's entity tag is its version, a monotonically increasing number that doubles as a fencing
//! token.

use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use http::header::{
    CONTENT_RANGE, CONTENT_TYPE, ETAG, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE,
    IF_UNMODIFIED_SINCE,
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use stator_core::object::{ObjectDigest, ObjectKey, StrongState, WriteId};
use stator_core::protocol::request::{StrongOutcome, StrongResponse};
use stator_core::strong::{Condition, Refusal};
use stator_core::time::WallTime;
use stator_db::{HAS_SIBLINGS, Idempotency, Mutation, Preconditions};

use super::{headers, reject_conditions, replicas_header};
use crate::clock;
use crate::http::api_state::ApiState;
use crate::http::json;
use crate::http::problem::{HandlerResult, Intent, Problem, kind};
use crate::http::query::QueryParams;

const FENCE: HeaderName = HeaderName::from_static("stator-fence");
/// How far a client's clock may be ahead.
const MAX_CLOCK_SKEW: Duration = Duration::from_mins(1);
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Headers that no write supports: date preconditions and partial updates.
static UNSUPPORTED: [HeaderName; 4] =
    [IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE, IF_RANGE, CONTENT_RANGE];
/// Headers that only strong keys support.
static CONDITIONS: [HeaderName; 3] = [IF_MATCH, IF_NONE_MATCH, FENCE];

/// The preconditions of a write, parsed from its headers.
pub(super) struct Conditions {
    guard: Preconditions,
    /// The `Idempotency-Key` and its timestamp.
    idempotency_key: Option<(u128, WallTime)>,
}

impl Conditions {
    /// Parses the preconditions for a write to `key`. Unsupported conditions are rejected, never ignored.
    pub(super) fn parse(key: &ObjectKey, headers: &HeaderMap) -> Result<Self, Problem> {
        if !key.bucket().is_strong() {
            reject_conditions(headers, &CONDITIONS)?;
            reject_conditions(headers, &UNSUPPORTED)?;
            let guard =
                Preconditions { context: headers::context(headers)?, ..Preconditions::default() };
            return Ok(Self { guard, idempotency_key: None });
        }
        reject_conditions(headers, &UNSUPPORTED)?;
        let (condition, context) = (condition(headers)?, headers::context(headers)?);
        if context.is_some() && condition != Condition::None {
            let detail = "send either Stator-Context or If-Match and If-None-Match, not both";
            return Err(Problem::new(kind::CONTEXT_INVALID, detail));
        }
        let fence = fence(headers)?;
        let keeps_expiry = headers::keeps_expiry(headers)?;
        let guard = Preconditions { context, condition, fence, idempotency: None, keeps_expiry };
        Ok(Self { guard, idempotency_key: idempotency_key(headers)? })
    }

    /// Parses the headers of a typed object update, which may have an idempotency key but no conditions, even
    /// in a strong bucket.
    pub(super) fn for_update(headers: &HeaderMap) -> Result<Self, Problem> {
        reject_conditions(headers, &CONDITIONS)?;
        reject_conditions(headers, &UNSUPPORTED)?;
        Ok(Self { guard: Preconditions::default(), idempotency_key: idempotency_key(headers)? })
    }

    pub(super) fn for_add(key: &ObjectKey, headers: &HeaderMap) -> Result<Self, Problem> {
        if key.bucket().is_strong() { Self::parse(key, headers) } else { Self::for_update(headers) }
    }

    pub(super) fn into_preconditions(
        self,
        headers: &HeaderMap,
        params: &QueryParams,
        mutation: &Mutation,
    ) -> Preconditions {
        let idempotency = self.idempotency_key.map(|(key, sent_at)| Idempotency {
            key,
            sent_at,
            id: write_id(key, headers, params, mutation),
        });
        Preconditions { idempotency, ..self.guard }
    }
}

/// `GET` with `tokens=true`: the key's last version and highest fence, even if it is deleted.
pub(super) async fn tokens(api: &ApiState, key: ObjectKey, params: &QueryParams) -> HandlerResult {
    let StrongState { version, fence, .. } =
        api.db(params.db_options()?).read_strong(&key).await.map_err(Problem::from_read)?;
    Ok(json::response(StatusCode::OK, &serde_json::json!({ "version": version, "fence": fence })))
}

pub(super) fn respond(result: &StrongResponse, returns_sum: bool) -> HandlerResult {
    let StrongResponse { outcome, context, replicas } = result;
    let (version, sum) = match outcome {
        StrongOutcome::State(state) => {
            let sum = state.value().map(|value| String::from_utf8_lossy(&value.bytes).into_owned());
            (state.visible_version(), sum)
        }
        StrongOutcome::Duplicate { version, sum } => (*version, sum.map(|sum| sum.to_string())),
        StrongOutcome::Refused(_, state) => (state.visible_version(), None),
    };
    let mut common = HeaderMap::new();
    common.insert(headers::CONTEXT, headers::context_value(context));
    common.insert(headers::REPLICAS, replicas_header(*replicas, Intent::Write));
    common.extend(tag(version).map(|tag| (ETAG, tag)));
    if let StrongOutcome::Refused(refusal, state) = outcome {
        return Err(refusal_problem(*refusal, state).extend_headers(&common));
    }
    let sum = sum.filter(|_| returns_sum);
    let status = if sum.is_some() { StatusCode::OK } else { StatusCode::NO_CONTENT };
    if sum.is_some() {
        common.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    }
    let mut response = Response::new(sum.map_or_else(Body::empty, Body::from));
    (*response.status_mut(), *response.headers_mut()) = (status, common);
    Ok(response)
}

pub(in crate::http) fn refusal_problem(refusal: Refusal, state: &StrongState) -> Problem {
    let (version, has_siblings) = (state.visible_version(), state.has_siblings(clock::now()));
    let current = if version == 0 {
        "the object does not exist".to_owned()
    } else if has_siblings {
        format!("its version is {version}, and {HAS_SIBLINGS}")
    } else {
        format!("its version is {version}")
    };
    match refusal {
        Refusal::Condition => {
            let detail = format!("the condition does not hold: {current}");
            Problem::new(kind::CONDITION_FAILED, detail)
        }
        Refusal::Fence(highest) => {
            let detail = format!(
                "Stator-Fence is too low: {highest} was used since, so another client holds the lock"
            );
            Problem::new(kind::CONDITION_FAILED, detail)
        }
        Refusal::NotANumber if has_siblings => Problem::new(kind::NOT_A_NUMBER, HAS_SIBLINGS),
        Refusal::NotANumber => {
            let detail =
                "the value is not a whole number of 64 bits, written without spaces or an end of line, so nothing \
                 can be added to it";
            Problem::new(kind::NOT_A_NUMBER, detail)
        }
        Refusal::TooLarge => Problem::new(kind::NOT_A_NUMBER, "the sum does not fit into 64 bits"),
        Refusal::IdReused => {
            let detail = "another request to this object had the same Idempotency-Key: send each request with \
                          a new one, and repeat it unchanged";
            Problem::new(kind::KEY_REUSED, detail)
        }
    }
    .with_member("version", version.into())
}

/// Builds the entity tag for a version. Returns `None` for version 0, which means that there is no value.
fn tag(version: u64) -> Option<HeaderValue> {
    let tag =
        HeaderValue::from_str(&format!("\"{version}\"")).expect("digits are a header's value");
    (version > 0).then_some(tag)
}

/// The entity tag of a strong key, whose version is in the last 8 bytes of its digest.
pub(in crate::http) fn etag_from_digest(digest: &ObjectDigest) -> HeaderValue {
    let version = digest.as_bytes()[8..].iter().fold(0, |sum, &byte| sum << 8 | u64::from(byte));
    tag(version).unwrap_or_else(|| HeaderValue::from_static("\"0\""))
}

/// Parses the condition in `If-Match` or `If-None-Match` (RFC 9110, 13.1).
fn condition(headers: &HeaderMap) -> Result<Condition, Problem> {
    let (if_match, if_none_match) =
        (entity_tags(headers, &IF_MATCH), entity_tags(headers, &IF_NONE_MATCH));
    // Reject empty headers, so that an unset variable in a script can't make a write unconditional.
    let is_empty =
        |name: &HeaderName, tags: &[&[u8]]| headers.contains_key(name) && tags.is_empty();
    if is_empty(&IF_MATCH, &if_match) || is_empty(&IF_NONE_MATCH, &if_none_match) {
        let detail =
            "If-Match or If-None-Match is empty: send the ETag of an answer, or leave it out";
        return Err(Problem::new(kind::CONDITION_INVALID, detail));
    }
    let weak_version = |tag: &&[u8]| parse_version(tag.strip_prefix(b"W/").unwrap_or(tag));
    let is_version = |tag: &&[u8]| weak_version(tag).is_some();
    match (&if_match[..], &if_none_match[..]) {
        ([], []) => Ok(Condition::None),
        ([b"*"], []) => Ok(Condition::Exists),
        ([], [b"*"]) => Ok(Condition::absent()),
        // Reject tags that aren't versions. `If-None-Match` with a quoted `*` would always pass, letting one
        // client take another's lock.
        (tags, []) | ([], tags) if !tags.iter().all(is_version) => {
            let detail = "If-Match and If-None-Match take the ETag of an answer, such as \"17\", or * without quotes";
            Err(Problem::new(kind::CONDITION_INVALID, detail))
        }
        // `If-Match` uses strong comparison, so weak tags never match.
        (tags, []) => {
            Ok(Condition::Versions(tags.iter().filter_map(|tag| parse_version(tag)).collect()))
        }
        ([], tags) => Ok(Condition::Not(tags.iter().filter_map(weak_version).collect())),
        _ => {
            let detail = "send either If-Match or If-None-Match, not both";
            Err(Problem::new(kind::CONDITION_INVALID, detail))
        }
    }
}

/// Collects the entity tags from all occurrences of a header.
fn entity_tags<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Vec<&'a [u8]> {
    let values = headers.get_all(name).iter();
    let tags = values.flat_map(|value| value.as_bytes().split(|&byte| byte == b','));
    tags.map(<[u8]>::trim_ascii).filter(|tag| !tag.is_empty()).collect()
}

/// Parses the version in an entity tag. Quotes are optional, since users often omit them.
fn parse_version(tag: &[u8]) -> Option<u64> {
    let quoted = tag.strip_prefix(b"\"").and_then(|tag| tag.strip_suffix(b"\""));
    let digits = quoted.unwrap_or(tag);
    std::str::from_utf8(digits).ok()?.parse().ok()
}

fn fence(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    let Some(value) = headers.get(FENCE) else { return Ok(None) };
    let detail = "Stator-Fence is a fencing token: the ETag that a lock had when it was taken, such as \"17\"";
    parse_version(value.as_bytes())
        .map(Some)
        .ok_or_else(|| Problem::new(kind::CONDITION_INVALID, detail))
}

/// Parses `Idempotency-Key`, a `UUIDv7`, into the request's id and the time when it was first sent.
fn idempotency_key(headers: &HeaderMap) -> Result<Option<(u128, WallTime)>, Problem> {
    let Some(value) = headers.get(IDEMPOTENCY_KEY) else { return Ok(None) };
    let text: String = value.to_str().unwrap_or_default().replace(['-', '"'], "");
    let id = u128::from_str_radix(&text, 16).ok().filter(|_| text.len() == 32);
    let id = id.filter(|id| id >> 76 & 0xf == 7).ok_or_else(|| {
        let detail = "Idempotency-Key must be a UUID of version 7, since it says when the request was \
                      first sent";
        Problem::new(kind::CONDITION_INVALID, detail)
    })?;
    let sent_at = WallTime::from_millis((id >> 80) as u64);
    if sent_at > clock::now().after(MAX_CLOCK_SKEW) {
        let detail = "the time in Idempotency-Key is in the future: set the clock of this machine";
        return Err(Problem::new(kind::CONDITION_INVALID, detail));
    }
    Ok(Some((id, sent_at)))
}

/// Derives the id of a retryable write from its idempotency key and content.
fn write_id(key: u128, headers: &HeaderMap, params: &QueryParams, mutation: &Mutation) -> WriteId {
    let names = [IF_MATCH, IF_NONE_MATCH, headers::CONTEXT, FENCE, headers::TTL, headers::EXPIRES];
    let number = if let Mutation::Add(amount, _) = mutation { amount.whole() } else { None };
    let number = number.unwrap_or_default().to_be_bytes();
    let mut parts: Vec<&[u8]> =
        names.iter().map(|name| headers.get(name).map_or(&[][..], HeaderValue::as_bytes)).collect();
    parts.extend(match mutation {
        Mutation::Put(value, _) => [&b"put"[..], &value.bytes],
        Mutation::Delete => [&b"delete"[..], b""],
        Mutation::Add(..) => [&b"add"[..], &number],
        Mutation::Renew(_) => [&b"renew"[..], b""],
        Mutation::Update(..) => [&b"update"[..], b""],
    });
    parts.extend(params.get("renew").map(str::as_bytes));
    if let Mutation::Put(value, _) = mutation {
        parts.push(&value.metadata.content_type);
        parts.extend(value.metadata.user.iter().flat_map(|(name, text)| [&name[..], text]));
    }
    WriteId::for_request(key, &parts)
}
