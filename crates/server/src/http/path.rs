//! Request path parsing. Bucket names and keys are arbitrary bytes, percent-encoded once.
//!
//! The path is used exactly as it was sent. Nothing is normalised: dots and double slashes belong to
//! the key, `+` is a plus, and nothing is decoded twice. The bucket ends at the first literal slash;
//! every later slash belongs to the key. An invalid escape is refused, not guessed at.
//!
//! However, clients remove `.` and `..` segments before sending a path (RFC 3986, 5.2.4), even if they are
//! escaped, and some proxies merge double slashes. Keys in responses are therefore encoded to survive this
//! normalisation. The keys `.` and `..` can't appear in a path at all, so they are sent in the `key` query
//! parameter, which also accepts any other key.

use bytes::Bytes;
use http::Request;
use percent_encoding::{AsciiSet, percent_encode};
use stator_core::object::{BucketName, Key, NameError, ObjectKey};
use stator_status::bucket::SEGMENT;
pub(super) use stator_status::bucket::encode_name as encode_bucket;

use crate::http::problem::{Problem, kind};

/// The query parameter that specifies the key when the path names only a bucket.
pub(super) const KEY: &str = "key";

/// The query parameter that specifies a key prefix.
pub(super) const PREFIX: &str = "prefix";

/// The query parameters for the bounds of a listing.
pub(super) const START: &str = "start";
pub(super) const END: &str = "end";

/// The query parameter that confirms a drop by repeating the bucket's name.
pub(super) const CONFIRM: &str = "confirm";

/// A request target that is too long for [`http::Uri`], which holds at most 65,534 bytes. The request's URI
/// keeps only enough of the target for routing.
#[derive(Clone, Debug)]
pub(super) struct LongTarget(pub(super) Bytes);

/// The raw path and query of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Target<'a> {
    pub(super) path: &'a [u8],
    pub(super) query: &'a [u8],
}

impl<'a> Target<'a> {
    pub(super) fn from_request<B>(request: &'a Request<B>) -> Self {
        if let Some(LongTarget(target)) = request.extensions().get() {
            return Self::split(target);
        }
        let query = request.uri().query().unwrap_or_default().as_bytes();
        Self { path: request.uri().path().as_bytes(), query }
    }

    fn split(target: &'a [u8]) -> Self {
        match target.iter().position(|&byte| byte == b'?') {
            Some(index) => Self { path: &target[..index], query: &target[index + 1..] },
            None => Self { path: target, query: b"" },
        }
    }

    /// The path after `route`, the prefix that the router matched.
    pub(super) fn path_after(self, route: &str) -> &'a [u8] {
        self.path.strip_prefix(route.as_bytes()).unwrap_or_default()
    }

    /// Parses the rest of the path as a bucket name, for routes that take a key prefix in the query.
    pub(super) fn bucket_after(self, route: &str) -> Result<BucketName, Problem> {
        let raw = self.path_after(route);
        if raw.contains(&b'/') {
            let detail = format!(
                "a bucket name ends at the first slash: use {route}BUCKET?prefix=PREFIX, and write a slash in the name as %2F"
            );
            return Err(Problem::new(kind::NO_SUCH_PATH, detail));
        }
        bucket(raw)
    }
}

/// Like `SEGMENT`, but keeps slashes. Used for keys whose segments clients won't normalise.
const PATH: &AsciiSet = &SEGMENT.remove(b'/');

/// The two keys that can't appear in a path, with their query string encodings.
const DOT_KEYS: [(&[u8], &str); 2] = [(b".", "?key=%2E"), (b"..", "?key=%2E%2E")];

/// Encodes a key so that appending it to `/v1/kv/BUCKET/` addresses the object from any client.
pub(super) fn encode_key(key: &[u8]) -> String {
    if let Some((_, text)) = DOT_KEYS.iter().find(|(dots, _)| *dots == key) {
        return (*text).to_owned();
    }
    let is_safe = |segment: &[u8]| !matches!(segment, b"" | b"." | b"..");
    let set = if key.split(|&byte| byte == b'/').all(is_safe) { PATH } else { SEGMENT };
    percent_encode(key, set).to_string()
}

/// Encodes a key prefix for the `prefix` query parameter.
pub(super) fn encode_prefix(prefix: &[u8]) -> String {
    percent_encode(prefix, PATH).to_string()
}

/// Decodes one layer of percent-encoding.
pub(super) fn decode(raw: &[u8]) -> Result<Bytes, Problem> {
    if !raw.contains(&b'%') {
        return Ok(Bytes::copy_from_slice(raw));
    }
    let mut decoded = Vec::with_capacity(raw.len());
    let mut rest = raw;
    while let Some((&byte, after)) = rest.split_first() {
        rest = after;
        if byte != b'%' {
            decoded.push(byte);
            continue;
        }
        let (Some(high), Some(low)) = (hex_digit(rest.first()), hex_digit(rest.get(1))) else {
            let escape = String::from_utf8_lossy(&rest[..rest.len().min(2)]).into_owned();
            let detail = format!(
                "%{escape} is not a valid escape: write two hexadecimal digits after a percent \
                 sign, and a percent sign itself as %25"
            );
            return Err(Problem::new(kind::PATH_MALFORMED, detail));
        };
        decoded.push(high << 4 | low);
        rest = &rest[2..];
    }
    Ok(decoded.into())
}

fn hex_digit(byte: Option<&u8>) -> Option<u8> {
    char::from(*byte?).to_digit(16).map(|digit| digit as u8)
}

pub(super) fn bucket(raw: &[u8]) -> Result<BucketName, Problem> {
    Ok(BucketName::new(decode(raw)?)?)
}

/// The resource that a path addresses: `bucket` or `bucket/key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    /// A bucket: the path has no slash.
    Bucket(BucketName),
    Object(ObjectKey),
}

impl Target<'_> {
    /// Parses the resource after `route`. The key may be in the path or in the `key` query parameter.
    pub(super) fn resource(self, route: &str, max_key: usize) -> Result<Resource, Problem> {
        let raw = self.path_after(route);
        let Some(key) = query_bytes(self.query, KEY)? else { return parse_resource(raw, max_key) };
        match raw.strip_suffix(b"/").unwrap_or(raw) {
            raw_bucket if !raw_bucket.contains(&b'/') => {
                object_key(bucket(raw_bucket)?, key, max_key).map(Resource::Object)
            }
            _ => {
                let detail = "the key is both in the path and in the query: use only one of them";
                Err(Problem::new(kind::QUERY_INVALID, detail))
            }
        }
    }
}

/// Returns the decoded bytes of a query parameter, such as a key or prefix. `+` decodes to a space.
pub(super) fn query_bytes(raw: &[u8], name: &str) -> Result<Option<Bytes>, Problem> {
    let mut values = raw.split(|&byte| byte == b'&').filter_map(|pair| {
        let rest = pair.strip_prefix(name.as_bytes())?;
        if rest.is_empty() { Some(rest) } else { rest.strip_prefix(b"=") }
    });
    let Some(bytes) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        let detail = format!("{name} is given twice: use it only once");
        return Err(Problem::new(kind::QUERY_INVALID, detail));
    }
    let spaced: Vec<u8> =
        bytes.iter().map(|&byte| if byte == b'+' { b' ' } else { byte }).collect();
    decode(&spaced).map(Some)
}

/// Parses the path after a route's prefix. Keys are limited to `max_key` bytes.
pub(super) fn parse_resource(raw: &[u8], max_key: usize) -> Result<Resource, Problem> {
    let Some(slash) = raw.iter().position(|&byte| byte == b'/') else {
        return bucket(raw).map(Resource::Bucket);
    };
    parse_object_key(&raw[..slash], &raw[slash + 1..], max_key).map(Resource::Object)
}

/// Parses a percent-encoded bucket name and key, limiting the key to `max_key` bytes. Also accepts the
/// `?key=…` forms that `encode_key` produces for `.` and `..`.
pub(super) fn parse_object_key(
    raw_bucket: &[u8],
    raw_key: &[u8],
    max_key: usize,
) -> Result<ObjectKey, Problem> {
    let bucket = bucket(raw_bucket)?;
    let dot_key = DOT_KEYS.iter().find(|(_, text)| text.as_bytes() == raw_key);
    let key = match dot_key {
        Some((dots, _)) => Bytes::from_static(dots),
        None => decode(raw_key)?,
    };
    object_key(bucket, key, max_key)
}

fn object_key(bucket: BucketName, bytes: Bytes, max_key: usize) -> Result<ObjectKey, Problem> {
    let max = max_key.min(Key::MAX_LEN);
    if bytes.len() > max {
        return Err(NameError::TooLong { kind: "key", len: bytes.len(), max }.into());
    }
    Ok(ObjectKey::new(bucket, Key::new(bytes)?))
}

#[cfg(test)]
mod tests;
