//! `BUCKET/PREFIX`, as a restore and an export take it.

use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use stator_core::object::ObjectKey;

use crate::keys::{format_key, from_percent};

/// Selects a bucket, or its keys with a given prefix.
pub struct Selector {
    pub(crate) bucket: Bytes,
    pub(crate) prefix: Bytes,
    /// Whether anything in the backup has matched.
    pub(crate) has_matched: AtomicBool,
}

impl Selector {
    /// Parses `BUCKET` or `BUCKET/PREFIX`.
    pub fn parse(text: &OsStr) -> Self {
        let text = text.as_bytes();
        let slash = text.iter().position(|&byte| byte == b'/');
        let (bucket, prefix) = slash.map_or((text, &b""[..]), |i| (&text[..i], &text[i + 1..]));
        Self {
            // The bucket is percent-encoded as in listings, since its name may contain a slash.
            bucket: from_percent(OsStr::from_bytes(bucket))
                .unwrap_or_else(|_| Bytes::copy_from_slice(bucket)),
            prefix: Bytes::copy_from_slice(prefix),
            has_matched: AtomicBool::new(false),
        }
    }

    /// Whether anything in the backup has matched so far.
    pub fn has_matched(&self) -> bool {
        self.has_matched.load(Ordering::Relaxed)
    }

    pub const fn bucket(&self) -> &Bytes {
        &self.bucket
    }

    pub(crate) fn matches(&self, name: &ObjectKey) -> bool {
        *name.bucket().as_bytes() == self.bucket && name.key().as_bytes().starts_with(&self.prefix)
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_key(&self.bucket))?;
        if self.prefix.is_empty() { Ok(()) } else { write!(f, "/{}", format_key(&self.prefix)) }
    }
}
