//! Handles the forms of an object's page. A form becomes an operation that takes the same way as any
//! other write. Then the page is shown again with the result.

use axum::extract::Request;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue};
use stator_core::object::ObjectKey;
use stator_core::protocol::request::ReplicaCounts;
use stator_core::quorum::QuorumOptions;
use stator_core::time::WallTime;
use stator_db::{Expiry, Put};

use super::super::form::{self, Form};
use super::super::page::Page;
use super::super::{layout, sent};
use super::Asked;
use crate::clock;
use crate::http::front::Front;
use crate::http::kv::{headers, put};
use crate::http::problem::{Answer, Problem, kind};
use crate::http::query::{self, DbOptions};

/// `POST /console/key`.
pub(in super::super) async fn posted(front: &Front, request: Request) -> Answer {
    let (form, _held) = sent(front, request).await?;
    match carried_out(front, &form).await {
        Ok((key, answered)) => Ok(layout::see_other(&after(&key, answered))),
        Err(problem) => Ok(layout::trouble(front, &Page::Key(Asked::read(&form)), &problem)),
    }
}

async fn carried_out(front: &Front, form: &Form) -> Result<(ObjectKey, ReplicaCounts), Problem> {
    let key = form::object(form, front.config.max_key_bytes)?
        .ok_or_else(|| Problem::new(kind::KEY_EMPTY, "no key is given: start at /console/key"))?;
    let db = front.db(DbOptions { quorum: quorum(form)?, timeout: None });
    let reply = match form.get("action") {
        Some("put") => db.put(written(&key, form)?).await,
        Some("keep") => db.put(kept(front, &key, form).await?).await,
        Some("delete") => db.delete(key.clone(), context(form)?).await,
        _ => {
            let detail = "the form has no valid action: put, keep or delete";
            return Err(Problem::new(kind::BODY_MALFORMED, detail));
        }
    };
    Ok((key, reply.map_err(Problem::of_write)?.replicas))
}

fn quorum(form: &Form) -> Result<QuorumOptions, Problem> {
    let level =
        form.get("w").map(|text| query::level(kind::QUERY_INVALID, "w", text)).transpose()?;
    Ok(QuorumOptions { w: level, ..QuorumOptions::default() })
}

/// The fields of a form, as the headers of a put.
fn said(form: &Form) -> Result<HeaderMap, Problem> {
    let mut said = HeaderMap::new();
    let params: [(HeaderName, _); 2] =
        [(CONTENT_TYPE, form.get("content_type")), (headers::CONTEXT, form.get("context"))];
    for (name, value) in params {
        let Some(value) = value else { continue };
        let header = HeaderValue::from_str(value).map_err(|_| {
            let detail = format!("the form's value for {name} is not allowed in a header");
            Problem::new(kind::METADATA_INVALID, detail)
        })?;
        said.insert(name, header);
    }
    for (name, hex) in form.beginning(headers::META) {
        let text = form::from_hex(hex).and_then(|text| HeaderValue::from_bytes(&text).ok());
        let (Ok(header), Some(text)) = (HeaderName::from_bytes(name.as_bytes()), text) else {
            let detail = format!("the form's value for {name} is no metadata in hex");
            return Err(Problem::new(kind::METADATA_INVALID, detail));
        };
        said.append(header, text);
    }
    Ok(said)
}

/// The expiry of the value that the form replaces, if it has one. It must not have passed: the new
/// value would be gone at once.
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
    headers::context(&said(form)?)
}

/// The put of the value in the text field. Browsers send line breaks as CR LF, however they were
/// typed.
fn written(key: &ObjectKey, form: &Form) -> Result<Put, Problem> {
    let text = form.raw("value").unwrap_or_default().replace("\r\n", "\n");
    let (value, default) = put::value(&said(form)?, Bytes::from(text))?;
    Ok(Put::new(key.clone(), context(form)?, value, expiry(form)?.map_or(default, Expiry::At)))
}

/// A put of one sibling, which replaces everything that the form's context covers.
async fn kept(front: &Front, key: &ObjectKey, form: &Form) -> Result<Put, Problem> {
    let found = front.db(DbOptions::default()).get(key).await.map_err(Problem::of_read)?;
    let tag = form.get("etag");
    let chosen = found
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

/// The address of the object's page, with the number of acknowledgements.
fn after(key: &ObjectKey, answered: ReplicaCounts) -> String {
    let address = form::key_address(key.bucket().as_bytes(), key.key().as_bytes());
    let ReplicaCounts { primaries, fallbacks, durable, .. } = answered;
    let acked = answered.total();
    format!("{address}&acked={acked}&primaries={primaries}&fallbacks={fallbacks}&durable={durable}")
}
