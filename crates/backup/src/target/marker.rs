//! The marker file that identifies a target. It records the format version, and the salt if backups are
//! encrypted. It is the oldest file, and so the first that a store's expiry rule removes. Each manifest can stand in for it.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use stator_client::credential_file;
use stator_tool::backup::format::Time;
use stator_tool::failure::Failure;

use crate::paced::partial_name;
use crate::seal::{SALT_LEN, Seal, random, salt_of};
use crate::store::{CreateOutcome, Store, create_once};

pub const MARKER_FILE: &str = "stator-backup.json";
const FORMAT_VERSION: u32 = 1;
/// Bounds the read in case the key file is an endless device, such as `/dev/zero`.
const MAX_KEY_FILE_BYTES: u64 = 1 << 30;

#[derive(Serialize, Deserialize)]
pub(super) struct Marker {
    format: u32,
    /// The key derivation salt, in base64. `None` if backups are not encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    salt: Option<String>,
    /// A known value encrypted with the key, in base64. Used to verify the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    check: Option<String>,
    /// If the file is gone, the name and contents of the manifest that verifies the key instead.
    #[serde(skip)]
    manifest: Option<(String, Bytes)>,
}

/// The backup encryption key, as read from a key file.
pub(crate) struct Key {
    file: String,
    /// Possible interpretations of the key file, any of which may have produced the cipher key. A new target
    /// uses the first.
    variants: Vec<Vec<u8>>,
}

impl Key {
    pub(crate) fn read(file: &Path) -> Result<Self, Failure> {
        let mut bytes = Vec::new();
        let result = std::fs::File::open(file)
            .and_then(|file| file.take(MAX_KEY_FILE_BYTES + 1).read_to_end(&mut bytes));
        let file = file.display().to_string();
        let key = result.and_then(|length| match length as u64 {
            ..=MAX_KEY_FILE_BYTES => Self::new(&file, &bytes),
            _ => Err(io::Error::other("it has more than 1 GiB")),
        });
        key.map_err(|error| Failure::usage(format!("can't use the key file {file}: {error}")))
    }

    pub(crate) fn new(file: &str, bytes: &[u8]) -> io::Result<Self> {
        // A binary key file is used without decoding. Version 0.1 didn't decode text files either.
        let raw = bytes.trim_ascii().to_vec();
        let candidates = match credential_file::decode(bytes) {
            Ok(text) => {
                let text = text.trim_ascii();
                let mut candidates = vec![text.as_bytes().to_vec(), raw];
                candidates.extend(windows_encodings(text));
                candidates
            }
            Err(_) => vec![raw],
        };
        if bytes.trim_ascii().is_empty() {
            return Err(io::Error::other("it is empty"));
        }
        let mut variants = Vec::new();
        for candidate in candidates {
            if !variants.contains(&candidate) {
                variants.push(candidate);
            }
        }
        Ok(Self { file: file.to_owned(), variants })
    }

    /// Derives the seal for a new target.
    fn new_seal(&self, salt: &[u8; SALT_LEN]) -> Result<Seal, Failure> {
        if self.variants[0].is_empty() {
            return Err(Failure::usage(format!(
                "can't use the key file {}: it is empty",
                self.file
            )));
        }
        Seal::with_key(&self.variants[0], salt).map_err(Failure::new)
    }
}

/// Returns the key as Notepad or PowerShell might have encoded it. Version 0.1 used the raw file contents, so
/// trying these encodings lets a plain-text copy of the key open backups made with a Windows key file.
fn windows_encodings(text: &str) -> [Vec<u8>; 5] {
    let crlf = text.replace('\n', "\r\n");
    let utf16 = |text: String| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    [
        format!("\u{feff}{crlf}").into_bytes(),
        format!("\u{feff}{text}").into_bytes(),
        utf16(format!("\u{feff}{crlf}\r\n")),
        utf16(format!("\u{feff}{crlf}")),
        crlf.into_bytes(),
    ]
}

impl Marker {
    pub(super) async fn read(store: &dyn Store, location: &str) -> Result<Option<Self>, Failure> {
        let Some(text) = store.read(MARKER_FILE).await? else {
            return Self::recover(store, location).await;
        };
        let marker: Self =
            serde_json::from_slice(&text).map_err(|error| damaged(location, error))?;
        if marker.format != FORMAT_VERSION {
            let format = marker.format;
            return Err(Failure::new(format!("{location} has backups of format {format}"))
                .with_advice("use a newer version of stator"));
        }
        Ok(Some(marker))
    }

    /// Derives the marker from the newest manifest that tells it. Returns `None` if there are no backups.
    async fn recover(store: &dyn Store, location: &str) -> Result<Option<Self>, Failure> {
        let files = store.list("backups").await?;
        let times: BTreeSet<Time> =
            files.iter().filter_map(|file| Time::from_file_name(&file.name)).collect();
        for time in times.iter().rev() {
            let name = format!("backups/{time}");
            let Some(bytes) = store.read(&name).await? else { continue };
            let salt = salt_of(&bytes).map(|salt| STANDARD.encode(salt));
            if salt.is_some() || Seal::plain().open(&name, bytes.to_vec()).is_ok() {
                let manifest = Some((name, bytes));
                return Ok(Some(Self { format: FORMAT_VERSION, salt, check: None, manifest }));
            }
        }
        if times.is_empty() {
            return Ok(None);
        }
        Err(damaged(location, "it is missing, and the backups there don't have its salt"))
    }

    /// Writes the marker of a new target and returns its seal. Returns `None` if another process wrote a
    /// marker first.
    pub(super) async fn create(
        store: &dyn Store,
        key: Option<&Key>,
    ) -> Result<Option<Seal>, Failure> {
        let seal = match key {
            Some(key) => key.new_seal(&new_salt(store).await?)?,
            None => Seal::plain(),
        };
        Ok(Self::write(store, &seal).await?.then_some(seal))
    }

    /// Writes the file again if it is gone.
    pub(super) async fn put_back(&self, store: &dyn Store, seal: &Seal) -> Result<(), Failure> {
        if self.manifest.is_some() {
            Self::write(store, seal).await?;
        }
        Ok(())
    }

    /// Returns `false` if the target has another marker.
    async fn write(store: &dyn Store, seal: &Seal) -> Result<bool, Failure> {
        let mut marker = Self { format: FORMAT_VERSION, salt: None, check: None, manifest: None };
        if let Some(salt) = seal.salt() {
            let check = seal.seal(MARKER_FILE, MARKER_FILE.as_bytes()).map_err(Failure::new)?;
            marker.salt = Some(STANDARD.encode(salt));
            marker.check = Some(STANDARD.encode(check));
        }
        let text = serde_json::to_vec(&marker).expect("all keys are strings");
        create_once(store, MARKER_FILE, text.into()).await
    }

    /// Verifies the key and returns the seal for the target's files.
    pub(super) fn unlock(&self, key: Option<&Key>, location: &str) -> Result<Seal, Failure> {
        let (salt, key) = match (&self.salt, key) {
            (None, None) => return Ok(Seal::plain()),
            (None, Some(_)) => {
                return Err(Failure::usage(format!("the backups in {location} are not encrypted"))
                    .with_advice("leave out --key-file, or begin with another folder"));
            }
            (Some(_), None) => {
                return Err(Failure::usage(format!("the backups in {location} are encrypted"))
                    .with_advice("name the file with their key: --key-file FILE"));
            }
            (Some(salt), Some(key)) => (salt, key),
        };
        let salt = STANDARD.decode(salt).ok().and_then(|salt| salt.try_into().ok());
        let salt: [u8; SALT_LEN] = salt.ok_or_else(|| damaged(location, "its salt is invalid"))?;
        for variant in &key.variants {
            let seal = Seal::with_key(variant, &salt).map_err(Failure::new)?;
            if self.accepts(&seal) {
                return Ok(seal);
            }
        }
        Err(Failure::usage(format!(
            "{} does not have the key of the backups in {location}",
            key.file
        ))
        .with_advice("name the file that was used for the first backup there"))
    }

    /// Whether `seal` matches the target's encryption setting and key.
    pub(super) fn accepts(&self, seal: &Seal) -> bool {
        let check = self.check.as_ref().and_then(|check| STANDARD.decode(check).ok());
        self.salt.is_some() == seal.is_encrypted()
            && check.is_none_or(|check| seal.open(MARKER_FILE, check).is_ok())
            && self
                .manifest
                .as_ref()
                .is_none_or(|(name, bytes)| seal.open(name, bytes.to_vec()).is_ok())
    }
}

/// Returns a random salt if the store honours conditional writes. Otherwise two concurrent first backups
/// could both write the marker, so the salt is derived from the location.
async fn new_salt(store: &dyn Store) -> Result<[u8; SALT_LEN], Failure> {
    let probe = format!("packs/{}", partial_name().map_err(Failure::new)?);
    store.create(&probe, "probe".into()).await?;
    let second = store.create(&probe, "probe".into()).await?;
    // If this fails, a prune will delete the probe.
    let _ = store.delete(&probe).await;
    if second == CreateOutcome::Exists {
        return random().map_err(Failure::new);
    }
    let hash = blake3::derive_key("stator backup salt", store.canonical_name().as_bytes());
    Ok(std::array::from_fn(|i| hash[i]))
}

fn damaged(location: &str, reason: impl std::fmt::Display) -> Failure {
    Failure::new(format!("{location}/{MARKER_FILE} can't be read: {reason}"))
        .with_advice(r#"put back a copy of the file. Without encryption, it is {"format":1}"#)
}

#[cfg(test)]
mod tests;
