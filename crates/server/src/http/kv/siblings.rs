//! `300 Multiple Choices`: all versions of an object in one response, as multipart (like Riak) or as JSON.

mod chunks;
mod format;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, ETAG, LAST_MODIFIED, VARY};
use http::{HeaderName, HeaderValue, StatusCode};
use stator_core::object::{ObjectDigest, Sibling, Value};
use stator_core::protocol::request::GetResponse;
use stator_core::time::WallTime;

use self::chunks::ChunksBody;
pub(super) use self::format::SiblingFormat;
use super::{documents, headers};
use crate::http::json;
use stator_db::context;

/// Returns all versions in the preferred format. If the client accepts neither JSON nor multipart, falls back
/// to `multipart/mixed`, which is more useful than an error.
pub(super) fn respond(
    siblings: &[&Sibling],
    reply: &GetResponse,
    format: SiblingFormat,
    now: WallTime,
) -> Response {
    let mut response = match format {
        SiblingFormat::Json => as_json(siblings, reply, now),
        SiblingFormat::Multipart => as_multipart(siblings, &reply.digest, now),
    };
    *response.status_mut() = StatusCode::MULTIPLE_CHOICES;
    response.headers_mut().insert(VARY, HeaderValue::from_static("accept"));
    response
}

fn as_json(siblings: &[&Sibling], reply: &GetResponse, now: WallTime) -> Response {
    let document = documents::Siblings {
        context: reply.context.as_ref().map(context::encode),
        siblings: siblings
            .iter()
            .map(|sibling| documents::Version::from_sibling(sibling, now))
            .collect(),
    };
    let mut response = Response::new(Body::from(json::to_vec(&document)));
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

/// Builds a multipart body of known length, without copying the values.
fn as_multipart(siblings: &[&Sibling], digest: &ObjectDigest, now: WallTime) -> Response {
    let boundary = boundary(siblings, digest);
    let mut chunks: Vec<Bytes> = Vec::with_capacity(siblings.len() * 3 + 1);
    for sibling in siblings {
        let value = sibling.live(now);
        chunks.push(part_head(&boundary, sibling, value));
        chunks.extend(value.map(|value| value.bytes.clone()));
        chunks.push(Bytes::from_static(b"\r\n"));
    }
    chunks.push(Bytes::from(format!("--{boundary}--\r\n")));

    let mut response = Response::new(Body::new(ChunksBody::new(chunks)));
    let content_type = format!("multipart/mixed; boundary={boundary}");
    let content_type = HeaderValue::from_str(&content_type).expect("a boundary is letters");
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

/// Encodes a part's boundary and headers. A tombstone has an empty body and `Stator-Deleted`.
fn part_head(boundary: &str, sibling: &Sibling, value: Option<&Value>) -> Bytes {
    let mut headers = value.map(headers::describe).unwrap_or_default();
    if value.is_none() {
        headers.insert(headers::DELETED, HeaderValue::from_static("true"));
    }
    let tag = HeaderValue::from_str(&headers::sibling_etag(sibling));
    headers.insert(ETAG, tag.expect("hex in quotes is a valid header value"));
    headers.insert(LAST_MODIFIED, headers::last_modified(sibling));
    headers.insert(CONTENT_LENGTH, HeaderValue::from(value.map_or(0, |value| value.bytes.len())));

    let mut head = format!("--{boundary}\r\n").into_bytes();
    for (name, text) in &headers {
        head.extend_from_slice(title_case(name).as_bytes());
        head.extend_from_slice(b": ");
        head.extend_from_slice(text.as_bytes());
        head.extend_from_slice(b"\r\n");
    }
    head.extend_from_slice(b"\r\n");
    head.into()
}

/// Formats a header name in conventional title case.
fn title_case(name: &HeaderName) -> String {
    if *name == ETAG {
        return "ETag".to_owned();
    }
    let mut out = String::with_capacity(name.as_str().len());
    for letter in name.as_str().chars() {
        let first = out.is_empty() || out.ends_with('-');
        out.push(if first { letter.to_ascii_uppercase() } else { letter });
    }
    out
}

/// Picks a boundary that occurs in none of the values.
fn boundary(siblings: &[&Sibling], digest: &ObjectDigest) -> String {
    let mut attempt = 0_u32;
    loop {
        let boundary = format!("stator-{digest}-{attempt}");
        let finder = memchr::memmem::Finder::new(boundary.as_bytes());
        let occurs = |sibling: &&Sibling| match &sibling.content {
            stator_core::object::Content::Value(value) => finder.find(&value.bytes).is_some(),
            stator_core::object::Content::Tombstone => false,
        };
        if !siblings.iter().any(occurs) {
            return boundary;
        }
        attempt += 1;
    }
}

#[cfg(test)]
mod tests;
