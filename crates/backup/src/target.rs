//! Where backups are: a folder, or a bucket of an S3-compatible store.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::TryStreamExt;
use object_store::local::LocalFileSystem;
use object_store::path::Path as Name;
use object_store::{ObjectStore, ObjectStoreExt};
use prost::Message;
use rand::TryRngCore;
use rand::rngs::OsRng;
use serde::{Deserialize, Serialize};
use stator_tool::failure::Failure;

use crate::background::{Background, PIECE};
use crate::format::{Backup, Pack, Time};
use crate::paced::{Pace, is_partial, write_file};
use crate::s3;
use crate::seal::{SALT, Seal};

pub const MARK: &str = "stator-backup.json";
const UNFINISHED: &str = "unfinished";
const S3: &str = "s3://";
const FORMAT: u32 = 1;

/// The file that says what the others are.
#[derive(Serialize, Deserialize)]
struct Mark {
    format: u32,
    /// For the key, in base64. None if nothing is encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    salt: Option<String>,
    /// Something that only the key opens, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    check: Option<String>,
}

pub struct Target {
    store: Arc<dyn ObjectStore>,
    prefix: Name,
    /// As it was typed.
    place: String,
    seal: Arc<Seal>,
    background: Background,
}

impl Target {
    fn at(place: &str, creates: bool) -> Result<Self, Failure> {
        let ((store, prefix), seal) = (store(place, creates)?, Arc::new(Seal::plain()));
        Ok(Self { store, prefix, place: place.to_owned(), seal, background: Background::default() })
    }

    /// Opens a target that has backups.
    pub async fn open(place: &str, key: Option<&Path>) -> Result<Self, Failure> {
        let target = Self::at(place, false)?;
        let Some(mark) = target.mark().await? else {
            return Err(Failure::usage(format!("there are no backups in {place}"))
                .try_next("make one with `stator backup`, or name the folder that has them"));
        };
        target.with_key(&mark, key)
    }

    /// Opens a target, or prepares a new one. Its backups will be encrypted if there is a key.
    pub async fn create(place: &str, key: Option<&Path>) -> Result<Self, Failure> {
        let target = Self::at(place, true)?;
        if let Some(mark) = target.mark().await? {
            return target.with_key(&mark, key);
        }
        let mut salt = [0; SALT];
        OsRng.try_fill_bytes(&mut salt).map_err(|error| Failure::new(error.to_string()))?;
        let salt = key.map(|_| STANDARD.encode(salt));
        let mut mark = Mark { format: FORMAT, salt, check: None };
        let target = target.with_key(&mark, key)?;
        if key.is_some() {
            let check = target.seal.close(MARK, MARK.as_bytes());
            let check = check.map_err(|error| Failure::new(error.to_string()))?;
            mark.check = Some(STANDARD.encode(check));
        }
        let text = serde_json::to_vec(&mark).expect("a document has texts for names");
        target.put(MARK, text).await?;
        Ok(target)
    }

    async fn mark(&self) -> Result<Option<Mark>, Failure> {
        let Some(text) = self.read(MARK).await? else { return Ok(None) };
        let mark: Mark = serde_json::from_slice(&text).map_err(|error| {
            Failure::new(format!("{}/{MARK} can't be read: {error}", self.place))
        })?;
        if mark.format != FORMAT {
            let format = mark.format;
            return Err(Failure::new(format!("{} has backups of format {format}", self.place))
                .try_next("use a newer version of stator"));
        }
        Ok(Some(mark))
    }

    fn with_key(self, mark: &Mark, key: Option<&Path>) -> Result<Self, Failure> {
        let place = &self.place;
        let salt = mark.salt.as_ref().map(|salt| STANDARD.decode(salt).unwrap_or_default());
        let seal = match (salt, key) {
            (None, None) => return Ok(self),
            (None, Some(_)) => {
                return Err(Failure::usage(format!("the backups in {place} are not encrypted"))
                    .try_next("leave out --key-file, or begin with another folder"));
            }
            (Some(_), None) => {
                return Err(Failure::usage(format!("the backups in {place} are encrypted"))
                    .try_next("name the file with their key: --key-file FILE"));
            }
            (Some(salt), Some(file)) => {
                let failed = |error: std::io::Error| {
                    Failure::usage(format!("can't use the key file {}: {error}", file.display()))
                };
                let text = std::fs::read(file).map_err(failed)?;
                let text = text.trim_ascii();
                if text.is_empty() {
                    return Err(failed(std::io::Error::other("it is empty")));
                }
                let salt = salt[..].try_into().unwrap_or([0; SALT]);
                let seal = Seal::with_key(text, &salt).map_err(failed)?;
                let check = mark.check.as_ref().and_then(|check| STANDARD.decode(check).ok());
                if check.is_some_and(|check| seal.open(MARK, check).is_err()) {
                    let file = file.display();
                    let what = format!("{file} does not have the key of the backups in {place}");
                    return Err(Failure::usage(what)
                        .try_next("name the file that was used for the first backup there"));
                }
                seal
            }
        };
        Ok(Self { seal: Arc::new(seal), ..self })
    }

    fn name(&self, name: &str) -> Name {
        let parts = name.split('/').map(Into::into);
        self.prefix.parts().chain(parts).collect()
    }

    fn failed(&self, what: &str, error: &object_store::Error) -> Failure {
        let place = &self.place;
        if let object_store::Error::PermissionDenied { .. }
        | object_store::Error::Unauthenticated { .. } = error
        {
            return Failure::new(format!("can't {what} in {place}: the credentials are refused"))
                .try_next(
                    "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and what this key may do",
                );
        }
        let causes = std::iter::successors(Some(error as &dyn Error), |&error| error.source());
        let of_the_disk = causes.filter(|cause| cause.is::<std::io::Error>()).last();
        // The rest may be a whole document.
        let text = of_the_disk.filter(|_| !place.starts_with(S3)).unwrap_or(error).to_string();
        let line = text.lines().next().unwrap_or_default();
        Failure::new(format!("can't {what} in {place}: {line}"))
    }

    async fn read(&self, name: &str) -> Result<Option<Vec<u8>>, Failure> {
        let found = match self.store.get(&self.name(name)).await {
            Ok(found) => found.bytes().await,
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            Err(error) => Err(error),
        };
        let found = found.map_err(|error| self.failed(&format!("read {name}"), &error))?;
        Ok(Some(found.into()))
    }

    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Failure> {
        let put = self.store.put(&self.name(name), bytes.into()).await;
        put.map(drop).map_err(|error| self.failed(&format!("write {name}"), &error))
    }

    fn damaged(&self, name: &str, why: impl std::fmt::Display) -> Failure {
        Failure::new(format!("{name} in {} is damaged: {why}", self.place))
            .try_next("`stator backup verify` finds all damaged files; use an earlier backup")
    }

    /// The path of a file, if the target is a folder.
    fn path(&self, name: &str) -> Option<PathBuf> {
        (!self.place.starts_with(S3)).then(|| Path::new(&self.place).join(name))
    }

    /// Writes a pack. Returns its name and its size.
    pub(crate) async fn write_pack(
        &self,
        pack: Pack,
        pace: Pace,
    ) -> Result<(String, u64), Failure> {
        let (seal, folder) = (Arc::clone(&self.seal), self.path("packs"));
        let is_folder = folder.is_some();
        let length = pack.encoded_len();
        let closed = self.background.run(length, move |give_way| {
            let pieces = pack.into_pieces(PIECE).inspect(|_| give_way());
            let bytes = seal.close_pieces("pack", length, pieces)?;
            let mut hash = blake3::Hasher::new();
            for piece in bytes.chunks(PIECE) {
                give_way();
                hash.update(piece);
            }
            let name = hash.finalize().to_hex().to_string();
            if let Some(folder) = folder {
                write_file(&folder, &folder.join(&name), &bytes, pace)?;
            }
            Ok((name, bytes))
        });
        let (name, bytes) = closed.await.map_err(|error| {
            Failure::new(format!("can't write a pack in {}: {error}", self.place))
        })?;
        let size = bytes.len() as u64;
        if !is_folder {
            self.put(&format!("packs/{name}"), bytes).await?;
        }
        Ok((name, size))
    }

    /// Reads a pack, and checks that nothing in it has changed.
    pub(crate) async fn read_pack(&self, name: &str) -> Result<Pack, Failure> {
        let file = format!("packs/{name}");
        let Some(bytes) = self.read(&file).await? else {
            return Err(self.damaged(&file, "it is missing"));
        };
        let (seal, name) = (Arc::clone(&self.seal), name.to_owned());
        let opened = tokio::task::spawn_blocking(move || {
            if blake3::hash(&bytes).to_hex().as_str() != name {
                return Err("its contents have changed".to_owned());
            }
            let plain = seal.open("pack", bytes).map_err(|error| error.to_string())?;
            Pack::decode(bytes::Bytes::from(plain)).map_err(|error| error.to_string())
        });
        let opened = opened.await.map_err(|error| Failure::new(error.to_string()))?;
        opened.map_err(|why| self.damaged(&file, why))
    }

    async fn read_backup(&self, name: &str) -> Result<Option<Backup>, Failure> {
        let Some(bytes) = self.read(name).await? else { return Ok(None) };
        let plain = self.seal.open(name, bytes).map_err(|error| self.damaged(name, error))?;
        Backup::decode(&plain[..]).map(Some).map_err(|error| self.damaged(name, error))
    }

    /// Writes a complete backup.
    pub(crate) async fn finish(&self, backup: &Backup) -> Result<(), Failure> {
        let name = format!("backups/{}", backup.began());
        let bytes = self.seal.close(&name, &backup.encode_to_vec());
        self.put(&name, bytes.map_err(|error| Failure::new(error.to_string()))?).await?;
        self.delete(UNFINISHED).await
    }

    /// Writes what a backup has copied so far, for the next one.
    pub(crate) async fn suspend(&self, backup: Backup, pace: Pace) -> Result<(), Failure> {
        let (seal, paths) = (Arc::clone(&self.seal), self.path("packs").zip(self.path(UNFINISHED)));
        let (length, is_folder) = (backup.encoded_len(), paths.is_some());
        let closed = self.background.run(length, move |give_way| {
            let plain = backup.encode_to_vec();
            let pieces = plain.chunks(PIECE).inspect(|_| give_way());
            let bytes = seal.close_pieces(UNFINISHED, length, pieces)?;
            if let Some((packs, file)) = paths {
                write_file(&packs, &file, &bytes, pace)?;
            }
            Ok(bytes)
        });
        let bytes = closed.await.map_err(|error| {
            Failure::new(format!("can't write {UNFINISHED} in {}: {error}", self.place))
        })?;
        if is_folder { Ok(()) } else { self.put(UNFINISHED, bytes).await }
    }

    /// The backup that is under way or was interrupted, unless the last complete one has overtaken it.
    pub async fn unfinished(&self, last: Option<Time>) -> Option<Backup> {
        // It only saves work. If it is damaged, the next backup copies more.
        let found = self.read_backup(UNFINISHED).await.ok().flatten();
        found.filter(|backup| last < Some(backup.began()))
    }

    /// When the backups began, the oldest first.
    pub async fn backups(&self) -> Result<Vec<Time>, Failure> {
        let prefix = self.name("backups");
        let all: Vec<_> = self
            .store
            .list(Some(&prefix))
            .try_collect()
            .await
            .map_err(|error| self.failed("list the backups", &error))?;
        let time = |name: &Name| name.filename()?.parse().ok();
        let mut times: Vec<Time> = all.iter().filter_map(|found| time(&found.location)).collect();
        times.sort_unstable();
        Ok(times)
    }

    /// A complete backup.
    pub async fn backup(&self, time: Time) -> Result<Backup, Failure> {
        let found = self.read_backup(&format!("backups/{time}")).await?;
        found.ok_or_else(|| {
            Failure::usage(format!("there is no backup of {time} in {}", self.place))
                .try_next(format!("see all with `stator backup list {}`", self.place))
        })
    }

    /// Deletes a file, if it is there.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), Failure> {
        let Err(error) = self.store.delete(&self.name(name)).await else { return Ok(()) };
        // Stores differ in how they report a missing file here: Garage 2.2 has an error of its own.
        match self.store.head(&self.name(name)).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            _ => Err(self.failed(&format!("delete {name}"), &error)),
        }
    }

    /// The packs and the remains of killed processes, with their sizes and ages. The folder may have other people's files too.
    pub(crate) async fn packs(&self) -> Result<Vec<(String, u64, Duration)>, Failure> {
        let prefix = self.name("packs");
        let all: Vec<_> = self
            .store
            .list(Some(&prefix))
            .try_collect()
            .await
            .map_err(|error| self.failed("list the packs", &error))?;
        let pack = |found: object_store::ObjectMeta| {
            let written = SystemTime::from(found.last_modified);
            let age = SystemTime::now().duration_since(written).unwrap_or_default();
            let name = found.location.filename()?;
            let is_pack = blake3::Hash::from_hex(name).is_ok() || is_partial(name);
            is_pack.then(|| (name.to_owned(), found.size, age))
        };
        Ok(all.into_iter().filter_map(pack).collect())
    }
}

/// The store behind a target's name, and the folder within it.
fn store(place: &str, creates: bool) -> Result<(Arc<dyn ObjectStore>, Name), Failure> {
    let wrong = |why: String| {
        Failure::usage(format!("{place}: {why}"))
            .try_next("name a folder, or an S3-compatible store as s3://BUCKET/FOLDER")
    };
    if let Some(rest) = place.strip_prefix(S3) {
        let (bucket, folder) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.is_empty() {
            return Err(wrong("the name of the bucket is missing".to_owned()));
        }
        let folder = Name::parse(folder).map_err(|error| wrong(error.to_string()))?;
        return Ok((s3::open(bucket)?, folder));
    }
    if let Some((scheme, _)) = place.split_once("://") {
        return Err(wrong(format!("{scheme} is not supported")));
    }
    if creates {
        std::fs::create_dir_all(place).map_err(|error| match error.kind() {
            std::io::ErrorKind::AlreadyExists => wrong("it is a file, not a folder".to_owned()),
            _ => wrong(error.to_string()),
        })?;
    }
    let folder = LocalFileSystem::new_with_prefix(place).map_err(|error| match error {
        _ if !Path::new(place).exists() => wrong("there is no such folder".to_owned()),
        error => wrong(error.to_string()),
    })?;
    Ok((Arc::new(folder.with_fsync(true)), Name::default()))
}
