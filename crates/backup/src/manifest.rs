//! An exported directory's manifest, which holds the object metadata that plain files can't.
//!
//! Each object has one JSON line with its expiry, its metadata and, unless implied by the file name, its
//! content type. `import` reads the manifest but doesn't store it as an object. The next export uses the origin
//! and the digest to tell which files are its own to delete.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::Path;

use serde::{Deserialize, Serialize};
use stator_client::{Expiry, StoredValue};
use stator_tool::failure::Failure;
use stator_tool::keys::{format_key, from_percent};

use crate::files::DEFAULT_CONTENT_TYPE;
use crate::line::{NEVER, format_expiry};

/// The manifest's file name, in the export's root directory.
pub(crate) const MANIFEST_FILE: &str = ".stator-manifest.jsonl";
/// The file that holds the bucket's properties, next to the manifest.
pub(crate) const PROPERTIES_FILE: &str = ".stator-bucket.json";
/// The directory for incomplete files, next to the manifest.
pub(crate) const PARTIAL_DIR: &str = ".stator-partial";

/// Whether a name in the root directory is reserved for the export's own files.
pub(crate) fn is_reserved(name: &OsStr) -> bool {
    name == MANIFEST_FILE || name == PROPERTIES_FILE || name == PARTIAL_DIR
}

/// The metadata of a directory's objects, by key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Manifest(BTreeMap<Vec<u8>, Entry>);

/// The metadata of one exported object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Entry {
    /// The expiry time in RFC 3339, or `never` if the bucket has a TTL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expires_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) content_type: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) meta: BTreeMap<String, String>,
    /// The entity tag of a strong key, which is its version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) etag: Option<String>,
    /// The BLAKE3 digest of the object's file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) blake3: Option<String>,
    /// The object's bucket, or `None` for the first bucket that was exported into this directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) bucket: Option<String>,
    /// The cluster and the bucket's generation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<String>,
    /// When that cluster had last gone back to a copy, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_rollback: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct Line {
    /// The key, as `stator keys` prints it.
    key: String,
    #[serde(flatten)]
    entry: Entry,
}

impl Entry {
    /// Creates an entry without a digest. `guessed_type` is the content type that the file name implies.
    pub(crate) fn new(value: &StoredValue, guessed_type: Option<&str>, has_ttl: bool) -> Self {
        let stored_type = value.content_type.as_deref().unwrap_or(DEFAULT_CONTENT_TYPE);
        let is_implied = stored_type == guessed_type.unwrap_or(DEFAULT_CONTENT_TYPE);
        Self {
            expires_at: format_expiry(value.expiry, has_ttl),
            content_type: (!is_implied).then(|| stored_type.to_owned()),
            meta: value.meta.clone(),
            ..Self::default()
        }
    }

    pub(crate) fn expiry(&self) -> Expiry {
        match self.expires_at.as_deref() {
            None => Expiry::OfBucket,
            Some(NEVER) => Expiry::Never,
            Some(at) => {
                Expiry::At(humantime::parse_rfc3339(at).expect("it was checked with its line"))
            }
        }
    }

    pub(crate) fn version(&self) -> Option<u64> {
        self.etag.as_ref()?.trim_matches('"').parse().ok()
    }
}

impl Manifest {
    /// Reads a directory's manifest, or returns an empty one if there is none.
    pub(crate) fn read(dir: &Path) -> Result<Self, Failure> {
        let path = dir.join(MANIFEST_FILE);
        if !path.is_file() {
            return Ok(Self::default());
        }
        let invalid = |reason: String| {
            Failure::new(format!("can't read the manifest {}: {reason}", path.display())).with_advice(
                "correct it, or remove it to do without the expiries and metadata of its objects",
            )
        };
        let text = std::fs::read_to_string(&path).map_err(|error| invalid(error.to_string()))?;
        let lines = (1..).zip(text.lines()).map(|(number, line)| {
            parse_line(line).map_err(|reason| invalid(format!("line {number}: {reason}")))
        });
        Ok(Self(lines.collect::<Result<_, _>>()?))
    }

    /// The keys whose entries have this [`Entry::bucket`].
    pub(crate) fn keys(&self, bucket: Option<&str>) -> impl Iterator<Item = &[u8]> {
        let entries = self.0.iter().filter(move |(_, entry)| entry.bucket.as_deref() == bucket);
        entries.map(|(key, _)| key.as_slice())
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.0.get(key)
    }

    pub(crate) fn set(&mut self, key: &[u8], entry: Entry) {
        if entry == Entry::default() {
            self.0.remove(key);
        } else {
            self.0.insert(key.to_vec(), entry);
        }
    }

    /// Encodes the manifest as JSON Lines. Empty if it has no entries.
    pub(crate) fn encode(&self) -> String {
        self.0.iter().map(|(key, entry)| encode_line(key, entry)).collect()
    }
}

/// Of several lines with one key, the last counts.
pub(crate) fn encode_line(key: &[u8], entry: &Entry) -> String {
    let line = Line { key: format_key(key), entry: entry.clone() };
    serde_json::to_string(&line).expect("strings always serialize") + "\n"
}

fn parse_line(line: &str) -> Result<(Vec<u8>, Entry), String> {
    let Line { key, entry } = serde_json::from_str(line).map_err(|error| error.to_string())?;
    if let Some(at) = &entry.expires_at
        && at != NEVER
    {
        humantime::parse_rfc3339(at).map_err(|error| format!("expires_at {at:?}: {error}"))?;
    }
    let key = from_percent(OsStr::new(&key)).map_err(|error| error.to_string())?;
    Ok((key.into(), entry))
}

#[cfg(test)]
mod tests;
