//! The manifest of an exported folder: what a file can't say about its object.
//!
//! It has one line of JSON for each object: when it expires, its metadata, and a content type that the
//! file's name does not say. `import` reads it, and does not store it. By the entity tag and the digest the
//! next export knows what it need not read again.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use stator_client::Head;
use stator_tool::failure::Failure;
use stator_tool::keys::{from_percent, show};

use crate::files::UNTYPED;

/// The manifest's name, at the top of its folder.
pub(crate) const NAME: &str = ".stator-manifest.jsonl";
/// The file with the bucket's properties, beside the manifest.
pub(crate) const PROPERTIES: &str = ".stator-bucket.json";
/// The folder for files that are not complete yet, beside the manifest.
pub(crate) const PARTIAL: &str = ".stator-partial";

/// Metadata that imports of earlier versions have added: the digest of the file.
const DIGEST_META: &str = "blake3";

/// Whether a name at the top of an exported folder is the export's own, and no object's.
pub(crate) fn is_of_export(name: &OsStr) -> bool {
    name == NAME || name == PROPERTIES || name == PARTIAL
}

/// What is known of the objects below a folder, by key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Manifest(BTreeMap<Vec<u8>, Entry>);

/// What a file can't say about its object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Entry {
    /// In RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expires_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) content_type: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) meta: BTreeMap<String, String>,
    /// The entity tag of the object that was exported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) etag: Option<String>,
    /// The BLAKE3 digest of its file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) blake3: Option<String>,
    /// The object's bucket, unless it is the first one that was exported into the folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) bucket: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Line {
    /// As `stator keys` prints it.
    key: String,
    #[serde(flatten)]
    entry: Entry,
}

impl Entry {
    /// The entry for an object whose file's name says this content type, without the file's digest.
    pub(crate) fn of(head: &Head, named: Option<&str>, expires_at: Option<String>) -> Self {
        let stored = head.content_type.as_deref().unwrap_or(UNTYPED);
        let is_named = stored == named.unwrap_or(UNTYPED);
        let meta = head.meta.iter().filter(|(name, _)| name != DIGEST_META).cloned();
        Self {
            expires_at,
            content_type: (!is_named).then(|| stored.to_owned()),
            meta: meta.collect(),
            etag: head.etag.clone(),
            ..Self::default()
        }
    }

    /// Whether the object is still the one that was exported, and the file what was written then. Manifests
    /// of older versions don't say.
    pub(crate) fn is_of(&self, head: &Head, digest: &str) -> bool {
        self.etag.is_some() && self.etag == head.etag && self.blake3.as_deref() == Some(digest)
    }

    /// How long the object has left: zero if it has expired, none if it never does.
    pub(crate) fn time_left(&self) -> Option<Duration> {
        let at = humantime::parse_rfc3339(self.expires_at.as_deref()?).ok()?;
        Some(at.duration_since(SystemTime::now()).unwrap_or_default())
    }
}

impl Manifest {
    /// Reads a folder's manifest; an empty one if it has none.
    pub(crate) fn read(folder: &Path) -> Result<Self, Failure> {
        let path = folder.join(NAME);
        if !path.is_file() {
            return Ok(Self::default());
        }
        let invalid = |why: String| {
            Failure::new(format!("can't read the manifest {}: {why}", path.display())).try_next(
                "correct it, or remove it to do without the expiries and metadata of its objects",
            )
        };
        let text = std::fs::read_to_string(&path).map_err(|error| invalid(error.to_string()))?;
        let lines = (1..).zip(text.lines()).map(|(number, line)| {
            entry(line).map_err(|why| invalid(format!("line {number}: {why}")))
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

    /// The manifest's lines; empty if there is nothing to say.
    pub(crate) fn text(&self) -> String {
        let line = |(key, entry): (&Vec<u8>, &Entry)| {
            let line = Line { key: show(key), entry: entry.clone() };
            serde_json::to_string(&line).expect("texts are JSON") + "\n"
        };
        self.0.iter().map(line).collect()
    }
}

fn entry(line: &str) -> Result<(Vec<u8>, Entry), String> {
    let Line { key, entry } = serde_json::from_str(line).map_err(|error| error.to_string())?;
    if let Some(at) = &entry.expires_at {
        humantime::parse_rfc3339(at).map_err(|error| format!("expires_at {at:?}: {error}"))?;
    }
    let key = from_percent(OsStr::new(&key)).map_err(|error| error.to_string())?;
    Ok((key.into(), entry))
}

#[cfg(test)]
mod tests;
