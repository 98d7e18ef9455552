//! The file that marks a target. It has the format, and the salt if the backups are encrypted.

use std::io::{self, Read};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use stator_client::credential_file;
use stator_tool::failure::Failure;

use crate::paced::partial_name;
use crate::seal::{SALT, Seal, random};
use crate::store::{Created, Store, create_once};

pub const MARK: &str = "stator-backup.json";
const FORMAT: u32 = 1;
/// Stops the read of a device without an end.
const MAX_KEY_FILE_BYTES: u64 = 1 << 30;

#[derive(Serialize, Deserialize)]
pub(super) struct Mark {
    format: u32,
    /// For the key, in base64. None if nothing is encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    salt: Option<String>,
    /// Something that only the key opens, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    check: Option<String>,
}

/// The key of encrypted backups.
pub(crate) struct Key {
    file: String,
    /// The bytes from which the cipher's key may have been derived. A new target uses the first.
    readings: Vec<Vec<u8>>,
}

impl Key {
    pub(crate) fn read(file: &Path) -> Result<Self, Failure> {
        let mut bytes = Vec::new();
        let read = std::fs::File::open(file)
            .and_then(|file| file.take(MAX_KEY_FILE_BYTES + 1).read_to_end(&mut bytes));
        let file = file.display().to_string();
        let key = read.and_then(|length| match length as u64 {
            ..=MAX_KEY_FILE_BYTES => Self::new(&file, &bytes),
            _ => Err(io::Error::other("it has more than 1 GiB")),
        });
        key.map_err(|error| Failure::usage(format!("can't use the key file {file}: {error}")))
    }

    pub(crate) fn new(file: &str, bytes: &[u8]) -> io::Result<Self> {
        // A binary key is used as it is. Version 0.1 read text files like that too.
        let raw = bytes.trim_ascii().to_vec();
        let candidates = match credential_file::decode(bytes) {
            Ok(text) => {
                let text = text.trim_ascii();
                let mut candidates = vec![text.as_bytes().to_vec(), raw];
                candidates.extend(as_windows_saves(text));
                candidates
            }
            Err(_) => vec![raw],
        };
        if bytes.trim_ascii().is_empty() {
            return Err(io::Error::other("it is empty"));
        }
        let mut readings = Vec::new();
        for candidate in candidates {
            if !readings.contains(&candidate) {
                readings.push(candidate);
            }
        }
        Ok(Self { file: file.to_owned(), readings })
    }

    /// The seal of a new target.
    fn new_seal(&self, salt: &[u8; SALT]) -> Result<Seal, Failure> {
        if self.readings[0].is_empty() {
            return Err(Failure::usage(format!(
                "can't use the key file {}: it is empty",
                self.file
            )));
        }
        Seal::with_key(&self.readings[0], salt).map_err(Failure::new)
    }
}

/// How version 0.1 read a key that Notepad or PowerShell had saved, so that a plain copy opens those backups too.
fn as_windows_saves(text: &str) -> [Vec<u8>; 5] {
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

impl Mark {
    pub(super) async fn read(store: &dyn Store, place: &str) -> Result<Option<Self>, Failure> {
        let Some(text) = store.read(MARK).await? else { return Ok(None) };
        let mark: Self = serde_json::from_slice(&text).map_err(|error| damaged(place, error))?;
        if mark.format != FORMAT {
            let format = mark.format;
            return Err(Failure::new(format!("{place} has backups of format {format}"))
                .try_next("use a newer version of stator"));
        }
        Ok(Some(mark))
    }

    /// Marks a new target. Returns its seal, or none if another process has marked it first.
    pub(super) async fn create(
        store: &dyn Store,
        key: Option<&Key>,
    ) -> Result<Option<Seal>, Failure> {
        let (mut mark, mut seal) =
            (Self { format: FORMAT, salt: None, check: None }, Seal::plain());
        if let Some(key) = key {
            let salt = new_salt(store).await?;
            seal = key.new_seal(&salt)?;
            let check = seal.close(MARK, MARK.as_bytes()).map_err(Failure::new)?;
            (mark.salt, mark.check) = (Some(STANDARD.encode(salt)), Some(STANDARD.encode(check)));
        }
        let text = serde_json::to_vec(&mark).expect("a document has texts for names");
        Ok(create_once(store, MARK, text.into()).await?.then_some(seal))
    }

    /// The seal of the target's files.
    pub(super) fn unlock(&self, key: Option<&Key>, place: &str) -> Result<Seal, Failure> {
        let (salt, key) = match (&self.salt, key) {
            (None, None) => return Ok(Seal::plain()),
            (None, Some(_)) => {
                return Err(Failure::usage(format!("the backups in {place} are not encrypted"))
                    .try_next("leave out --key-file, or begin with another folder"));
            }
            (Some(_), None) => {
                return Err(Failure::usage(format!("the backups in {place} are encrypted"))
                    .try_next("name the file with their key: --key-file FILE"));
            }
            (Some(salt), Some(key)) => (salt, key),
        };
        let salt = STANDARD.decode(salt).ok().and_then(|salt| salt.try_into().ok());
        let salt: [u8; SALT] = salt.ok_or_else(|| damaged(place, "its salt is invalid"))?;
        for reading in &key.readings {
            let seal = Seal::with_key(reading, &salt).map_err(Failure::new)?;
            if self.accepts(&seal) {
                return Ok(seal);
            }
        }
        Err(Failure::usage(format!("{} does not have the key of the backups in {place}", key.file))
            .try_next("name the file that was used for the first backup there"))
    }

    /// Whether files with this seal belong in the target.
    pub(super) fn accepts(&self, seal: &Seal) -> bool {
        let check = self.check.as_ref().and_then(|check| STANDARD.decode(check).ok());
        self.salt.is_some() == seal.encrypts()
            && check.is_none_or(|check| seal.open(MARK, check).is_ok())
    }
}

/// A random salt, if only one of two first backups can write the mark. Otherwise both must choose the same.
async fn new_salt(store: &dyn Store) -> Result<[u8; SALT], Failure> {
    let probe = format!("packs/{}", partial_name().map_err(Failure::new)?);
    store.create(&probe, "probe".into()).await?;
    let second = store.create(&probe, "probe".into()).await?;
    // Otherwise a prune deletes it.
    let _ = store.delete(&probe).await;
    if second == Created::Exists {
        return random().map_err(Failure::new);
    }
    let hash = blake3::derive_key("stator backup salt", store.canonical_name().as_bytes());
    Ok(std::array::from_fn(|at| hash[at]))
}

fn damaged(place: &str, why: impl std::fmt::Display) -> Failure {
    Failure::new(format!("{place}/{MARK} can't be read: {why}"))
        .try_next(r#"put back a copy of the file. Without encryption, it is {"format":1}"#)
}

#[cfg(test)]
mod tests;
