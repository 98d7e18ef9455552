//! Parses the path of a request: buckets and keys are bytes, percent-encoded once.
//!
//! The path is used exactly as it was sent. Nothing is normalised: dots and double slashes belong to
//! the key, `+` is a plus, and nothing is decoded twice. The bucket ends at the first literal slash;
//! every later slash belongs to the key. An invalid escape is refused, not guessed at.
//!
//! However, clients remove the segments `.` and `..` from a path before they send it (RFC 3986,
//! 5.2.4), escaped or not, and some proxies merge double slashes. So keys are printed in a form that
//! survives this. The keys `.` and `..`, which no path can carry, are sent in the query parameter
//! `key`, which works for any other key, too.

use bytes::Bytes;
use http::Request;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use stator_core::object::{BucketName, Key, NameError, ObjectKey};

use crate::http::problem::{Problem, kind};

/// The query parameter with an object's key, if the path names only the bucket.
pub(super) const KEY: &str = "key";

/// The query parameter with the beginning of keys.
pub(super) const PREFIX: &str = "prefix";

/// The query parameter that repeats the name of a bucket to drop.
pub(super) const CONFIRM: &str = "confirm";

/// The complete target of a request, if it is longer than the 65,534 bytes that an [`http::Uri`] can
/// hold. The request's own URI then has only the beginning, enough to find the route.
#[derive(Clone, Debug)]
pub(super) struct LongTarget(pub(super) Bytes);

/// The raw path and query of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Target<'a> {
    pub(super) path: &'a [u8],
    pub(super) query: &'a [u8],
}

impl<'a> Target<'a> {
    pub(super) fn of<B>(request: &'a Request<B>) -> Self {
        if let Some(LongTarget(whole)) = request.extensions().get() {
            return Self::split(whole);
        }
        let query = request.uri().query().unwrap_or_default().as_bytes();
        Self { path: request.uri().path().as_bytes(), query }
    }

    fn split(whole: &'a [u8]) -> Self {
        match whole.iter().position(|&byte| byte == b'?') {
            Some(at) => Self { path: &whole[..at], query: &whole[at + 1..] },
            None => Self { path: whole, query: b"" },
        }
    }

    /// The path after `row`, the prefix that the router has matched.
    pub(super) fn behind(self, row: &str) -> &'a [u8] {
        self.path.strip_prefix(row.as_bytes()).unwrap_or_default()
    }

    /// The bucket that is all the rest of the path, for routes that take a prefix of keys in the query.
    pub(super) fn bucket_behind(self, row: &str) -> Result<BucketName, Problem> {
        let raw = self.behind(row);
        if raw.contains(&b'/') {
            let detail = format!(
                "a bucket name ends at the first slash: use {row}BUCKET?prefix=PREFIX, and write a slash in the name as %2F"
            );
            return Err(Problem::new(kind::NO_SUCH_PATH, detail));
        }
        bucket(raw)
    }
}

/// Characters that need no escape within a segment of a path.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The same with slashes, for keys whose segments no client changes.
const PLAIN: &AsciiSet = &SEGMENT.remove(b'/');

/// The two keys that no path can carry, and how they are printed.
const DOTS: [(&[u8], &str); 2] = [(b".", "?key=%2E"), (b"..", "?key=%2E%2E")];

/// A key as it is printed: appended to `/v1/kv/BUCKET/`, it names the object for any client.
pub(super) fn shown(key: &[u8]) -> String {
    if let Some((_, text)) = DOTS.iter().find(|(dots, _)| *dots == key) {
        return (*text).to_owned();
    }
    let is_kept = |segment: &[u8]| !matches!(segment, b"" | b"." | b"..");
    let set = if key.split(|&byte| byte == b'/').all(is_kept) { PLAIN } else { SEGMENT };
    percent_encode(key, set).to_string()
}

/// The beginning of keys as it is printed, for the query parameter `prefix`.
pub(super) fn shown_prefix(prefix: &[u8]) -> String {
    percent_encode(prefix, PLAIN).to_string()
}

/// A bucket as it is printed, to be appended to `/v1/kv/`.
pub(super) fn shown_bucket(bucket: &[u8]) -> String {
    percent_encode(bucket, SEGMENT).to_string()
}

/// Undoes percent-encoding, once.
pub(super) fn decode(raw: &[u8]) -> Result<Bytes, Problem> {
    let mut decoded = Vec::with_capacity(raw.len());
    let mut rest = raw;
    while let Some((&byte, after)) = rest.split_first() {
        rest = after;
        if byte != b'%' {
            decoded.push(byte);
            continue;
        }
        let (Some(high), Some(low)) = (digit(rest.first()), digit(rest.get(1))) else {
            let shown = String::from_utf8_lossy(&rest[..rest.len().min(2)]).into_owned();
            let detail = format!(
                "%{shown} is not a valid escape: write two hexadecimal digits after a percent \
                 sign, and a percent sign itself as %25"
            );
            return Err(Problem::new(kind::PATH_MALFORMED, detail));
        };
        decoded.push(high << 4 | low);
        rest = &rest[2..];
    }
    Ok(decoded.into())
}

fn digit(byte: Option<&u8>) -> Option<u8> {
    char::from(*byte?).to_digit(16).map(|digit| digit as u8)
}

pub(super) fn bucket(raw: &[u8]) -> Result<BucketName, Problem> {
    Ok(BucketName::new(decode(raw)?)?)
}

/// What a path names: `bucket` or `bucket/key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Named {
    /// A bucket: the path has no slash.
    Bucket(BucketName),
    Object(ObjectKey),
}

impl Target<'_> {
    /// What the target names after `row`: by its path alone, or also by the query parameter `key`.
    pub(super) fn named(self, row: &str, max_key: usize) -> Result<Named, Problem> {
        let raw = self.behind(row);
        let Some(key) = bytes_in(self.query, KEY)? else { return named(raw, max_key) };
        match raw.strip_suffix(b"/").unwrap_or(raw) {
            raw_bucket if !raw_bucket.contains(&b'/') => {
                object_of(bucket(raw_bucket)?, key, max_key).map(Named::Object)
            }
            _ => {
                let detail = "the key is both in the path and in the query: use only one of them";
                Err(Problem::new(kind::QUERY_INVALID, detail))
            }
        }
    }
}

/// The key or the prefix in a raw query, if there is one. A plus means a space, as usual in queries.
pub(super) fn bytes_in(raw: &[u8], name: &str) -> Result<Option<Bytes>, Problem> {
    let mut given = raw.split(|&byte| byte == b'&').filter_map(|piece| {
        let rest = piece.strip_prefix(name.as_bytes())?;
        if rest.is_empty() { Some(rest) } else { rest.strip_prefix(b"=") }
    });
    let Some(bytes) = given.next() else { return Ok(None) };
    if given.next().is_some() {
        let detail = format!("{name} is given twice: use it only once");
        return Err(Problem::new(kind::QUERY_INVALID, detail));
    }
    let spaced: Vec<u8> =
        bytes.iter().map(|&byte| if byte == b'+' { b' ' } else { byte }).collect();
    decode(&spaced).map(Some)
}

/// Parses what follows a route's prefix. A key may have up to `max_key` bytes.
pub(super) fn named(raw: &[u8], max_key: usize) -> Result<Named, Problem> {
    let Some(slash) = raw.iter().position(|&byte| byte == b'/') else {
        return bucket(raw).map(Named::Bucket);
    };
    object(&raw[..slash], &raw[slash + 1..], max_key).map(Named::Object)
}

/// Parses an object's name from the raw bytes of its bucket and its key, which may have up to
/// `max_key` bytes. The key may also be in its printed form.
pub(super) fn object(
    raw_bucket: &[u8],
    raw_key: &[u8],
    max_key: usize,
) -> Result<ObjectKey, Problem> {
    let bucket = bucket(raw_bucket)?;
    let printed = DOTS.iter().find(|(_, text)| text.as_bytes() == raw_key);
    let key = match printed {
        Some((dots, _)) => Bytes::from_static(dots),
        None => decode(raw_key)?,
    };
    object_of(bucket, key, max_key)
}

fn object_of(bucket: BucketName, bytes: Bytes, max_key: usize) -> Result<ObjectKey, Problem> {
    let max = max_key.min(Key::MAX_LEN);
    if bytes.len() > max {
        return Err(NameError::TooLong { kind: "key", len: bytes.len(), max }.into());
    }
    Ok(ObjectKey::new(bucket, Key::new(bytes)?))
}

#[cfg(test)]
mod tests;
