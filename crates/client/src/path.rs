//! Paths of the HTTP API: raw bytes are percent-encoded exactly once.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// Everything but the unreserved characters of RFC 3986. Slashes in a key are encoded too, so that proxies
/// don't treat them as separators and collapse them.
const ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Percent-encodes bytes.
pub(crate) fn encode(bytes: &[u8]) -> String {
    percent_encode(bytes, ENCODE_SET).to_string()
}

/// Returns an object path that works with any HTTP client: `/v1/kv/{bucket}/{key}`. The keys `.` and `..` use
/// `/v1/kv/{bucket}?key={key}` instead, because most clients strip dot segments.
pub fn object_path(bucket: &[u8], key: &[u8]) -> String {
    match key {
        b"." => format!("/v1/kv/{}?key=%2E", encode(bucket)),
        b".." => format!("/v1/kv/{}?key=%2E%2E", encode(bucket)),
        _ => direct_path(bucket, key),
    }
}

/// Like `object_path`, but without the `?key=` form, which 0.1.0 nodes don't support. This client doesn't
/// need that form, because it never normalises paths.
pub(crate) fn direct_path(bucket: &[u8], key: &[u8]) -> String {
    format!("/v1/kv/{}/{}", encode(bucket), encode(key))
}

/// The path of a bucket's listing.
pub(crate) fn listing_path(bucket: &[u8]) -> String {
    format!("/v1/kv/{}", encode(bucket))
}

/// The path of a bucket's properties.
pub(crate) fn bucket_path(bucket: &[u8]) -> String {
    format!("/v1/buckets/{}", encode(bucket))
}

/// The path of a bucket's storage usage.
pub(crate) fn stored_path(bucket: &[u8]) -> String {
    format!("/v1/stored/{}", encode(bucket))
}

/// The path of a user.
pub(crate) fn user_path(name: &str) -> String {
    format!("/v1/users/{}", encode(name.as_bytes()))
}

/// The path of an object's location.
pub(crate) fn locate_path(bucket: &[u8], key: &[u8]) -> String {
    format!("/v1/locate/{}/{}", encode(bucket), encode(key))
}

/// The path of a node's own copy of an object.
pub(crate) fn replica_path(bucket: &[u8], key: &[u8]) -> String {
    format!("/v1/replica/{}/{}", encode(bucket), encode(key))
}

/// A query string builder.
#[derive(Default)]
pub(crate) struct Query(String);

impl Query {
    /// Adds a parameter, if it has a value.
    pub(crate) fn with(self, name: &str, value: Option<String>) -> Self {
        self.with_bytes(name, value.as_ref().map(String::as_bytes))
    }

    pub(crate) fn with_bytes(mut self, name: &str, value: Option<&[u8]>) -> Self {
        let Some(value) = value else { return self };
        self.0.push(if self.0.is_empty() { '?' } else { '&' });
        self.0.push_str(name);
        self.0.push('=');
        self.0.push_str(&encode(value));
        self
    }

    /// Appends the parameters to `path`, which may have some already.
    pub(crate) fn append_to(self, path: &str) -> String {
        match self.0.strip_prefix('?') {
            Some(params) if path.contains('?') => format!("{path}&{params}"),
            _ => format!("{path}{}", self.0),
        }
    }
}

#[cfg(test)]
mod tests;
