//! Request and response headers for objects.

use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue};
use stator_client::human;
use stator_core::object::context::SealedContext;
use stator_core::object::{Hex, Metadata, ObjectDigest, Sibling, Value, VersionCounts};
use stator_core::time::WallTime;
use stator_db::{Expiry, Yield};

use crate::http::problem::{Problem, kind};
use crate::http::request_headers::RareHeaders;
use crate::http::timestamp;
use stator_db::context;

pub(in crate::http) const CONTEXT: HeaderName = HeaderName::from_static("stator-context");
pub(super) const REPLICAS: HeaderName = HeaderName::from_static("stator-replicas");
pub(super) const VERSIONS: HeaderName = HeaderName::from_static("stator-versions");
pub(super) const DELETED: HeaderName = HeaderName::from_static("stator-deleted");
pub(in crate::http) const TTL: HeaderName = HeaderName::from_static("stator-ttl");
pub(in crate::http) const EXPIRES: HeaderName = HeaderName::from_static("stator-expires");
pub(super) const CONFIRM: HeaderName = HeaderName::from_static("stator-confirm");
const KEEP_EXPIRY: HeaderName = HeaderName::from_static("stator-keep-expiry");
const EXCLUSIVE: HeaderName = HeaderName::from_static("stator-exclusive");
const YIELD: HeaderName = HeaderName::from_static("stator-yield");
pub(in crate::http) const META: &str = "stator-meta-";

/// The maximum total size of a value's content type and user metadata.
const MAX_METADATA_BYTES: usize = 16 * 1024;

pub(in crate::http) fn context(headers: &HeaderMap) -> Result<Option<SealedContext>, Problem> {
    let mut values = headers.get_all(CONTEXT).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(invalid_context("Stator-Context was sent twice: send one"));
    }
    if value.is_empty() {
        let detail = "Stator-Context is empty: leave it out to write without a context, or send \
                      the one that a get or a put returned";
        return Err(invalid_context(detail));
    }
    let sealed = context::decode(value.as_bytes()).ok_or_else(|| {
        invalid_context(
            "Stator-Context is not base64url: send back the whole context of a get or a put, \
             unchanged",
        )
    })?;
    Ok(Some(sealed))
}

/// Whether a read must wait until as many regions have its result as a write would need.
pub(in crate::http) fn confirms_read(headers: &HeaderMap) -> Result<bool, Problem> {
    match headers.find(&CONFIRM) {
        None => Ok(false),
        Some(value) if value == "regions" => Ok(true),
        Some(_) => Err(Problem::new(
            kind::CONDITION_INVALID,
            "the only value of Stator-Confirm is `regions`: send that, or leave the header out",
        )),
    }
}

/// Whether the put of a strong key keeps a renewal that came after its client's read.
pub(super) fn keeps_expiry(headers: &HeaderMap) -> Result<bool, Problem> {
    match headers.find(&KEEP_EXPIRY) {
        None => Ok(false),
        Some(value) if value == "true" => Ok(true),
        Some(_) => Err(Problem::new(
            kind::TTL_INVALID,
            "the only value of Stator-Keep-Expiry is `true`: send that, or leave the header out",
        )),
    }
}

/// Which writes of others a tool's write must not replace.
pub(super) fn yielding(headers: &HeaderMap) -> Result<Option<Yield>, Problem> {
    let Some(value) = headers.find(&YIELD) else { return Ok(None) };
    let seconds = value.to_str().ok().and_then(|text| text.parse::<u32>().ok());
    let invalid = || {
        let detail =
            "Stator-Yield is invalid: send a whole number of seconds, or leave the header out";
        Problem::new(kind::CONDITION_INVALID, detail)
    };
    let period = Duration::from_secs(seconds.ok_or_else(invalid)?.into());
    let is_exclusive = headers.find(&EXCLUSIVE).is_some_and(|value| value == "true");
    Ok(Some(Yield { period, is_exclusive }))
}

fn invalid_context(detail: &str) -> Problem {
    Problem::new(kind::CONTEXT_INVALID, detail)
}

pub(super) fn context_value(context: &SealedContext) -> HeaderValue {
    HeaderValue::try_from(context::encode(context)).expect("base64url is a valid header value")
}

/// Parses the metadata in a put's headers. `Content-Encoding` is rejected: values are stored verbatim, so
/// every reader would have to support the encoding.
pub(in crate::http) fn metadata(headers: &HeaderMap) -> Result<Metadata, Problem> {
    let encoding = headers.find_all(&CONTENT_ENCODING).find(|value| *value != "identity");
    if let Some(coding) = encoding {
        let detail = format!(
            "Content-Encoding {:?} is not supported: leave the header out, and describe the \
             encoding in Content-Type or in a Stator-Meta-* header",
            String::from_utf8_lossy(coding.as_bytes())
        );
        return Err(Problem::new(kind::CODING_UNSUPPORTED, detail));
    }
    let metadata = Metadata {
        content_type: content_type(headers)?,
        user: user_metadata(headers)?,
        expires_at: None,
    };
    check_metadata_size(&metadata).map(|()| metadata)
}

pub(in crate::http) fn check_metadata_size(metadata: &Metadata) -> Result<(), Problem> {
    let user_bytes =
        metadata.user.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>();
    let size = metadata.content_type.len() + user_bytes;
    if size > MAX_METADATA_BYTES {
        let detail = format!(
            "Content-Type and Stator-Meta-* have {size} bytes together: at most {MAX_METADATA_BYTES} \
             are allowed"
        );
        return Err(Problem::new(kind::METADATA_TOO_LARGE, detail));
    }
    Ok(())
}

fn content_type(headers: &HeaderMap) -> Result<Bytes, Problem> {
    let mut values = headers.find_all(&CONTENT_TYPE);
    let Some(value) = values.next() else { return Ok(Bytes::new()) };
    if values.next().is_some() {
        return Err(Problem::new(kind::METADATA_INVALID, "Content-Type was sent twice: send one"));
    }
    Ok(Bytes::copy_from_slice(value.as_bytes()))
}

/// Parses user metadata, sorted by name. Repeated headers are joined into a comma-separated list, as is
/// standard in HTTP.
fn user_metadata(headers: &HeaderMap) -> Result<Vec<(Bytes, Bytes)>, Problem> {
    let mut entries: BTreeMap<&str, Vec<u8>> = BTreeMap::new();
    for (name, value) in headers {
        let Some(name) = name.as_str().strip_prefix(META) else { continue };
        if name.is_empty() {
            let detail = "the header Stator-Meta- has no name: add one after the last dash";
            return Err(Problem::new(kind::METADATA_INVALID, detail));
        }
        let text = entries.entry(name).or_default();
        if !text.is_empty() {
            text.extend_from_slice(b", ");
        }
        text.extend_from_slice(value.as_bytes());
    }
    let to_owned =
        |(name, text): (&str, Vec<u8>)| (Bytes::copy_from_slice(name.as_bytes()), text.into());
    Ok(entries.into_iter().map(to_owned).collect())
}

/// Parses a put's expiry from `Stator-TTL`, or from a `Stator-Expires` that may be echoed from an earlier
/// response.
pub(in crate::http) fn expiry(headers: &HeaderMap, now: WallTime) -> Result<Expiry, Problem> {
    let ttl = ttl(headers)?;
    let mut values = headers.find_all(&EXPIRES);
    let Some(value) = values.next() else {
        return Ok(ttl.map_or(Expiry::Default, Expiry::After));
    };
    if ttl.is_some() || values.next().is_some() {
        let detail = "send either Stator-Expires or Stator-TTL, and only once";
        return Err(Problem::new(kind::TTL_INVALID, detail));
    }
    if value == "never" {
        return Ok(Expiry::Never);
    }
    let at = value.to_str().ok().and_then(timestamp::parse).filter(|at| *at > now);
    at.map(Expiry::At).ok_or_else(|| {
        let detail = "Stator-Expires is invalid: send a time in the future, such as \
                      2030-01-31T12:00:00Z, or never";
        Problem::new(kind::TTL_INVALID, detail)
    })
}

/// Parses the `Stator-TTL` header.
fn ttl(headers: &HeaderMap) -> Result<Option<Duration>, Problem> {
    let mut values = headers.find_all(&TTL);
    let Some(value) = values.next() else { return Ok(None) };
    let ttl = value.to_str().ok().and_then(|text| human::duration(text, Duration::from_secs));
    let ttl = ttl.filter(|ttl| ttl.as_secs() > 0 && ttl.subsec_nanos() == 0);
    if ttl.is_some() && values.next().is_none() {
        return Ok(ttl);
    }
    let detail = "Stator-TTL is invalid: send it once, as whole seconds, at least 1, or as a time \
                  such as 1h";
    Err(Problem::new(kind::TTL_INVALID, detail))
}

/// Room for all the headers of a usual response, so that the map needn't grow.
const RESPONSE_HEADERS: usize = 12;

/// The headers that describe a stored value, for a response or a multipart section.
pub(in crate::http) fn describe(value: &Value) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(RESPONSE_HEADERS);
    let content_type = Some(&value.metadata.content_type).filter(|stored| !stored.is_empty());
    let content_type =
        content_type.and_then(|stored| HeaderValue::from_maybe_shared(stored.clone()).ok());
    let fallback = HeaderValue::from_static("application/octet-stream");
    headers.insert(CONTENT_TYPE, content_type.unwrap_or(fallback));
    if let Some(at) = value.metadata.expires_at {
        let text = HeaderValue::from_str(&timestamp::rfc3339(at));
        headers.insert(EXPIRES, text.expect("a time is a valid header value"));
    }
    for (name, text) in &value.metadata.user {
        // Another API may have stored a name or value that isn't valid in a header.
        let name = HeaderName::from_bytes(&[META.as_bytes(), name].concat());
        let text = HeaderValue::from_maybe_shared(text.clone());
        if let (Ok(name), Ok(text)) = (name, text) {
            headers.insert(name, text);
        }
    }
    headers
}

/// Builds the `Stator-Versions` header, if there are multiple versions.
pub(super) fn versions(versions: VersionCounts) -> Option<(HeaderName, HeaderValue)> {
    let VersionCounts { values, deletions } = versions;
    (versions.total() > 1)
        .then(|| (VERSIONS, formatted(format_args!("values={values}; deletions={deletions}"))))
}

/// Builds an entity tag from a digest.
pub(in crate::http) fn etag(digest: &ObjectDigest) -> HeaderValue {
    let mut text = [b'"'; 34];
    Hex(digest.as_bytes()).write_to(&mut text[1..33]);
    HeaderValue::from_bytes(&text).expect("hex digits are printable")
}

/// Formats a header value that is known to be printable ASCII.
pub(super) fn formatted(text: fmt::Arguments<'_>) -> HeaderValue {
    let mut buffer = BytesMut::with_capacity(80);
    buffer.write_fmt(text).expect("the buffer grows");
    HeaderValue::from_maybe_shared(buffer.freeze()).expect("the text is printable")
}

/// Builds a version's entity tag from its dot, which is never reused.
pub(in crate::http) fn sibling_etag(sibling: &Sibling) -> String {
    format!("\"{}-{:x}\"", sibling.dot.actor, sibling.dot.counter)
}

/// Builds the `Last-Modified` header value for a version.
pub(super) fn last_modified(sibling: &Sibling) -> HeaderValue {
    formatted(format_args!("{}", timestamp::http_date(sibling.stamp.wall())))
}
