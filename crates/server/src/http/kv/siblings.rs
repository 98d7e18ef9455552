//! `300 Multiple Choices`: all versions of an object in one answer, in multipart form as in Riak, or
//! as JSON.

mod form;
mod pieces;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, ETAG, LAST_MODIFIED, VARY};
use http::{HeaderName, HeaderValue, StatusCode};
use stator_core::object::{ObjectDigest, Sibling, Value};
use stator_core::protocol::request::GetResponse;
use stator_core::time::WallTime;

pub(super) use self::form::Form;
use self::pieces::Pieces;
use super::{headers, told};
use crate::http::json;
use stator_db::context;

/// All versions, in the form that the request prefers. If it accepts neither form, the answer is
/// `multipart/mixed`, since an answer in the wrong form is better than none.
pub(super) fn respond(
    siblings: &[&Sibling],
    reply: &GetResponse,
    form: Form,
    at: WallTime,
) -> Response {
    let mut response = match form {
        Form::Json => as_json(siblings, reply, at),
        Form::Multipart => as_multipart(siblings, &reply.digest, at),
    };
    *response.status_mut() = StatusCode::MULTIPLE_CHOICES;
    response.headers_mut().insert(VARY, HeaderValue::from_static("accept"));
    response
}

fn as_json(siblings: &[&Sibling], reply: &GetResponse, at: WallTime) -> Response {
    let document = told::Siblings {
        context: reply.context.as_ref().map(context::encode),
        siblings: siblings.iter().map(|sibling| told::Version::of(sibling, at)).collect(),
    };
    let mut response = Response::new(Body::from(json::text(&document)));
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

/// The versions as parts. Values are not copied, and the length is known in advance.
fn as_multipart(siblings: &[&Sibling], digest: &ObjectDigest, at: WallTime) -> Response {
    let boundary = boundary(siblings, digest);
    let mut pieces: Vec<Bytes> = Vec::with_capacity(siblings.len() * 3 + 1);
    for sibling in siblings {
        let value = sibling.live(at);
        pieces.push(part_head(&boundary, sibling, value));
        pieces.extend(value.map(|value| value.bytes.clone()));
        pieces.push(Bytes::from_static(b"\r\n"));
    }
    pieces.push(Bytes::from(format!("--{boundary}--\r\n")));

    let mut response = Response::new(Body::new(Pieces::of(pieces)));
    let content_type = format!("multipart/mixed; boundary={boundary}");
    let content_type = HeaderValue::from_str(&content_type).expect("a boundary is letters");
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

/// Everything before a part's bytes. The part of a tombstone has no bytes and a header that says so.
fn part_head(boundary: &str, sibling: &Sibling, value: Option<&Value>) -> Bytes {
    let mut headers = value.map(headers::describe).unwrap_or_default();
    if value.is_none() {
        headers.insert(headers::DELETED, HeaderValue::from_static("true"));
    }
    let tag = HeaderValue::from_str(&headers::sibling_etag(sibling));
    headers.insert(ETAG, tag.expect("hex in quotes is a header's value"));
    headers.insert(LAST_MODIFIED, headers::last_modified(sibling));
    headers.insert(CONTENT_LENGTH, HeaderValue::from(value.map_or(0, |value| value.bytes.len())));

    let mut head = format!("--{boundary}\r\n").into_bytes();
    for (name, text) in &headers {
        head.extend_from_slice(written_out(name).as_bytes());
        head.extend_from_slice(b": ");
        head.extend_from_slice(text.as_bytes());
        head.extend_from_slice(b"\r\n");
    }
    head.extend_from_slice(b"\r\n");
    head.into()
}

/// The name of a header with a capital letter in each word, as people write it.
fn written_out(name: &HeaderName) -> String {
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

/// A boundary that is in none of the values.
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
