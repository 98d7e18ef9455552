//! The lines of a listing, and the filter that selects its keys.

use http::HeaderMap;
use http::header::{ACCEPT, ACCEPT_ENCODING, USER_AGENT};
use serde::Serialize;
use stator_core::object::VersionCounts;
use stator_core::protocol::request::ListEntry;
use stator_core::time::WallTime;

use crate::http::kv::current::Current;
use crate::http::path;
use crate::http::problem::{Problem, kind};

/// The state of an object in a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyState {
    /// One value.
    Live,
    /// Deleted, or expired.
    Tombstone,
    /// Several values.
    Conflict,
}

impl KeyState {
    const fn from_versions(versions: VersionCounts) -> Self {
        match versions.values {
            0 => Self::Tombstone,
            1 => Self::Live,
            _ => Self::Conflict,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Live => "live",
            Self::Tombstone => "tombstone",
            Self::Conflict => "conflict",
        }
    }
}

/// The states that are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Include([Option<KeyState>; 3]);

impl Include {
    /// Parses `include=`, a comma-separated list of states. Defaults to `live,conflict`.
    pub(super) fn parse(text: Option<&str>) -> Result<Self, Problem> {
        let mut included = [None; 3];
        for word in text.unwrap_or("live,conflict").split(',') {
            match word {
                "live" => included[0] = Some(KeyState::Live),
                "tombstone" => included[1] = Some(KeyState::Tombstone),
                "conflict" => included[2] = Some(KeyState::Conflict),
                _ => {
                    let detail = format!(
                        "include={word} is invalid: use live, tombstone or conflict, separated by \
                         commas"
                    );
                    return Err(Problem::new(kind::QUERY_INVALID, detail));
                }
            }
        }
        Ok(Self(included))
    }

    /// Whether objects in every state are listed.
    pub(super) fn is_all(self) -> bool {
        self.0.iter().all(Option::is_some)
    }

    pub(super) fn matches(self, entry: &ListEntry, now: WallTime) -> bool {
        self.0.contains(&Some(KeyState::from_versions(entry.outline.outlined_versions(now))))
    }
}

/// How keys are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyFormat {
    /// Ready to append to a bucket's URL, using `?key=…` where necessary.
    ForUrls,
    /// Percent-encoded, but never prefixed with `?key=`.
    Encoded,
}

impl KeyFormat {
    /// Picks a format that the client understands. Version 0.1.0 clients percent-decode the whole key and
    /// can't parse `?key=…`. They can be recognised because they send no `User-Agent`, `Accept` or
    /// `Accept-Encoding` header.
    pub(super) fn for_client(headers: &HeaderMap) -> Self {
        let is_recent_client =
            [USER_AGENT, ACCEPT, ACCEPT_ENCODING].iter().any(|name| headers.contains_key(name));
        if is_recent_client { Self::ForUrls } else { Self::Encoded }
    }

    fn format(self, key: &[u8]) -> String {
        let text = path::encode_key(key);
        match text.strip_prefix("?key=") {
            Some(encoded) if self == Self::Encoded => encoded.to_owned(),
            _ => text,
        }
    }
}

/// One key of a bucket.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = ListedKey))]
pub(in crate::http) struct Line {
    /// The key as it is written after the bucket in a URL, and in a batch.
    key: String,
    /// `live`, `tombstone` (deleted or expired) or `conflict` (several values).
    state: &'static str,
    /// The number of versions, including deletions.
    siblings: u32,
    /// The key's token in hex. By default, listings are in the order of tokens.
    token: String,
    /// The value for `after=` that continues the listing after this key.
    cursor: String,
    /// Only with `values=true`.
    #[serde(flatten)]
    #[cfg_attr(feature = "schema", schema(value_type = Current, inline))]
    pub(super) current: Option<Current>,
}

impl Line {
    pub(super) fn new(
        entry: &ListEntry,
        key_format: KeyFormat,
        cursor: String,
        now: WallTime,
    ) -> Self {
        let versions = entry.outline.outlined_versions(now);
        Self {
            key: key_format.format(entry.key.key().as_bytes()),
            state: KeyState::from_versions(versions).name(),
            siblings: versions.total(),
            token: entry.key.token().to_string(),
            cursor,
            current: None,
        }
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.state == KeyState::Tombstone.name()
    }
}
