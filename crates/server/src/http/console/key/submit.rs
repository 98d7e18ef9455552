//! Handles the forms on an object's page. Each becomes an ordinary write, followed by a redirect to the page
//! with the result.

use axum::extract::Request;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue};
use stator_core::object::ObjectKey;
use stator_core::protocol::request::ReplicaCounts;
use stator_core::quorum::QuorumSettings;
use stator_core::time::WallTime;
use stator_db::{Expiry, Put};

use super::super::form::{self, Form};
use super::super::page::Page;
use super::super::{layout, read_form};
use super::KeyParams;
use crate::clock;
use crate::http::api_state::ApiState;
use crate::http::kv::{headers, put};
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::{self, DbOptions};

/// `POST /console/key`.
pub(in super::super) async fn handle_post(api: &ApiState, request: Request) -> HandlerResult {
    let (form, _reservation) = read_form(api, request).await?;
    match execute(api, &form).await {
        Ok((key, acks)) => Ok(layout::see_other(&result_url(&key, acks))),
        Err(problem) => Ok(layout::error_page(api, &Page::Key(KeyParams::parse(&form)), &problem)),
    }
}

async fn execute(api: &ApiState, form: &Form) -> Result<(ObjectKey, ReplicaCounts), Problem> {
    let key = form::object_key(form, api.config.max_key_bytes)?
        .ok_or_else(|| Problem::new(kind::KEY_EMPTY, "no key is given: start at /console/key"))?;
    let db = api.db(DbOptions { quorum: quorum(form)?, timeout: None });
    let reply = match form.get("action") {
        Some("put") => db.put(text_put(&key, form)?).await,
        Some("keep") => db.put(sibling_put(api, &key, form).await?).await,
        Some("delete") => db.delete(key.clone(), context(form)?).await,
        _ => {
            let detail = "the form has no valid action: put, keep or delete";
            return Err(Problem::new(kind::BODY_MALFORMED, detail));
        }
    };
    Ok((key, reply.map_err(Problem::from_write)?.replicas))
}

fn quorum(form: &Form) -> Result<QuorumSettings, Problem> {
    let level =
        form.get("w").map(|text| query::level(kind::QUERY_INVALID, "w", text)).transpose()?;
    Ok(QuorumSettings { w: level, ..QuorumSettings::default() })
}

/// Converts form fields into the equivalent put headers.
fn to_headers(form: &Form) -> Result<HeaderMap, Problem> {
    let mut header_map = HeaderMap::new();
    let params: [(HeaderName, _); 2] =
        [(CONTENT_TYPE, form.get("content_type")), (headers::CONTEXT, form.get("context"))];
    for (name, value) in params {
        let Some(value) = value else { continue };
        let header = HeaderValue::from_str(value).map_err(|_| {
            let detail = format!("the form's value for {name} is not allowed in a header");
            Problem::new(kind::METADATA_INVALID, detail)
        })?;
        header_map.insert(name, header);
    }
    for (name, hex) in form.with_prefix(headers::META) {
        let text = form::from_hex(hex).and_then(|text| HeaderValue::from_bytes(&text).ok());
        let (Ok(header), Some(text)) = (HeaderName::from_bytes(name.as_bytes()), text) else {
            let detail = format!("the form's value for {name} is not hex-encoded metadata");
            return Err(Problem::new(kind::METADATA_INVALID, detail));
        };
        header_map.append(header, text);
    }
    Ok(header_map)
}

/// Parses the expiry carried over from the replaced value. A past expiry is an error, since the new value
/// would vanish immediately.
fn expiry(form: &Form) -> Result<Option<WallTime>, Problem> {
    let Some(text) = form.get("expires_at") else { return Ok(None) };
    let expiry = text.parse().ok().map(WallTime::from_millis);
    let expiry = expiry.filter(|expiry| *expiry > clock::now());
    expiry.map(Some).ok_or_else(|| {
        let detail = format!(
            "the value to replace has expired (expires_at={text}), so nothing was written: read \
             the object again"
        );
        Problem::new(kind::TTL_INVALID, detail)
    })
}

fn context(form: &Form) -> Result<Option<stator_core::object::context::SealedContext>, Problem> {
    headers::context(&to_headers(form)?)
}

/// Builds a put from the text field. Browsers always send line breaks as CRLF, so they are normalised.
fn text_put(key: &ObjectKey, form: &Form) -> Result<Put, Problem> {
    let text = form.raw("value").unwrap_or_default().replace("\r\n", "\n");
    let (value, default) = put::value(&to_headers(form)?, Bytes::from(text))?;
    Ok(Put::new(key.clone(), context(form)?, value, expiry(form)?.map_or(default, Expiry::At)))
}

/// Builds a put that keeps the chosen sibling's value, replacing all versions covered by the form's context.
async fn sibling_put(api: &ApiState, key: &ObjectKey, form: &Form) -> Result<Put, Problem> {
    let response = api.db(DbOptions::default()).get(key).await.map_err(Problem::from_read)?;
    let tag = form.get("etag");
    let chosen = response
        .state
        .siblings()
        .iter()
        .find(|sibling| Some(headers::sibling_etag(sibling).as_str()) == tag);
    let value = chosen.and_then(|sibling| sibling.live(clock::now())).ok_or_else(|| {
        let detail = "the sibling to keep no longer exists, so nothing was written: read the \
                      object again";
        Problem::new(kind::NOT_FOUND, detail)
    })?;
    Ok(Put::new(key.clone(), context(form)?, value.clone(), value.metadata.expires_at.into()))
}

/// The URL of the object's page, with the acknowledgement counts.
fn result_url(key: &ObjectKey, acks: ReplicaCounts) -> String {
    let url = form::key_url(key.bucket().as_bytes(), key.key().as_bytes());
    let ReplicaCounts { primaries, fallbacks, durable, .. } = acks;
    let acked = acks.total();
    format!("{url}&acked={acked}&primaries={primaries}&fallbacks={fallbacks}&durable={durable}")
}
