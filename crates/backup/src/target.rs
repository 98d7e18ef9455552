//! Where backups are: a folder, or a bucket of an S3-compatible store.

mod intent;
mod mark;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use stator_tool::failure::Failure;

use self::intent::REVOKED;
use self::mark::{Key, Mark};
use crate::background::{Background, PIECE};
use crate::folder::Folder;
use crate::format::{Backup, Pack, Time};
use crate::paced::{Pace, is_partial, write_file};
use crate::s3::S3;
use crate::seal::Seal;
use crate::store::{Entry, Store, create_once};

pub use self::mark::MARK;

const UNFINISHED: &str = "unfinished";

/// What is needed to reach and read a target.
pub struct Access<'a> {
    /// The file with the key, if the backups are encrypted.
    pub key_file: Option<&'a Path>,
    /// A file with more CAs to trust for an S3 store.
    pub ca_file: Option<&'a Path>,
    /// Receives notes for the user, such as why a request is retried.
    pub notify: Box<dyn Fn(&str) + Send + Sync>,
}

pub struct Target {
    store: Box<dyn Store>,
    /// As it was typed.
    place: String,
    seal: Arc<Seal>,
    background: Background,
}

/// Why a pack or a backup can't be used.
#[derive(Debug)]
pub(crate) enum ReadError {
    /// The file is missing or has changed.
    Damaged(Failure),
    /// The store has failed or refused, and the file may be intact.
    Unreadable(Failure),
}

impl From<ReadError> for Failure {
    fn from((ReadError::Damaged(failure) | ReadError::Unreadable(failure)): ReadError) -> Self {
        failure
    }
}

impl Target {
    /// Opens a target that has backups.
    pub async fn open(place: &str, access: Access<'_>) -> Result<Self, Failure> {
        let key = access.key_file.map(Key::read).transpose()?;
        Self::open_in(store(place, access)?, place, key.as_ref()).await
    }

    /// Opens a target, or prepares a new one. Its backups will be encrypted if there is a key.
    pub async fn create(place: &str, access: Access<'_>) -> Result<Self, Failure> {
        let key = access.key_file.map(Key::read).transpose()?;
        if !place.contains("://") {
            // `s3:/bucket` would become a local folder, and the backup would look like an upload.
            if place.to_lowercase().starts_with("s3:") && std::fs::metadata(place).is_err() {
                return Err(invalid(place, "a slash is missing after s3:"));
            }
            std::fs::create_dir_all(place).map_err(|error| match error.kind() {
                std::io::ErrorKind::AlreadyExists => invalid(place, "it is a file, not a folder"),
                _ => invalid(place, error),
            })?;
        }
        Self::create_in(store(place, access)?, place, key.as_ref()).await
    }

    async fn open_in(
        store: Box<dyn Store>,
        place: &str,
        key: Option<&Key>,
    ) -> Result<Self, Failure> {
        let Some(mark) = Mark::read(&*store, place).await? else {
            return Err(Failure::usage(format!("there are no backups in {place}"))
                .try_next("make one with `stator backup`, or name the folder that has them"));
        };
        Ok(Self::new(store, place, mark.unlock(key, place)?))
    }

    async fn create_in(
        store: Box<dyn Store>,
        place: &str,
        key: Option<&Key>,
    ) -> Result<Self, Failure> {
        let seal = match Mark::read(&*store, place).await? {
            Some(mark) => Some(mark.unlock(key, place)?),
            None => Mark::create(&*store, key).await?,
        };
        match seal {
            Some(seal) => Ok(Self::new(store, place, seal)),
            None => Self::open_in(store, place, key).await,
        }
    }

    fn new(store: Box<dyn Store>, place: &str, seal: Seal) -> Self {
        let (place, seal) = (place.to_owned(), Arc::new(seal));
        Self { store, place, seal, background: Background::default() }
    }

    pub(crate) fn place(&self) -> &str {
        &self.place
    }

    /// Fails if the mark was replaced since the target was opened, as by a first backup with another key.
    pub(crate) async fn check_mark(&self) -> Result<(), Failure> {
        let mark = Mark::read(&*self.store, &self.place).await?;
        if mark.is_some_and(|mark| mark.accepts(&self.seal)) {
            return Ok(());
        }
        Err(Failure::new(format!(
            "{}/{MARK} was replaced or deleted during the backup",
            self.place
        ))
        .try_next("run it again, and use the same key for all backups in this place"))
    }

    fn damaged(&self, name: &str, why: impl std::fmt::Display) -> ReadError {
        ReadError::Damaged(
            Failure::new(format!("{name} in {} is damaged: {why}", self.place))
                .try_next("`stator backup verify` finds all damaged files; use an earlier backup"),
        )
    }

    /// Seals and writes a large file in the background. `seal` returns its name and its bytes; this, its name and size.
    async fn write_paced(
        &self,
        what: &str,
        (length, pace): (usize, Pace),
        seal: impl FnOnce(&dyn Fn()) -> std::io::Result<(String, Vec<u8>)> + Send + 'static,
    ) -> Result<(String, u64), Failure> {
        let root = self.store.folder().map(Path::to_owned);
        let sealed = self.background.run(length, move |give_way| {
            let (name, bytes) = seal(give_way)?;
            if let Some(root) = root {
                write_file(&root, &root.join(&name), &bytes, pace)?;
            }
            Ok((name, bytes))
        });
        let (name, bytes) = sealed.await.map_err(|error| {
            Failure::new(format!("can't write {what} in {}: {error}", self.place))
        })?;
        let size = bytes.len() as u64;
        if self.store.folder().is_none() {
            self.store.write(&name, bytes.into()).await?;
        }
        Ok((name, size))
    }

    /// Writes a pack. Returns its name and its size.
    pub(crate) async fn write_pack(
        &self,
        pack: Pack,
        pace: Pace,
    ) -> Result<(String, u64), Failure> {
        let (seal, length) = (Arc::clone(&self.seal), pack.encoded_len());
        let written = self.write_paced("a pack", (length, pace), move |give_way| {
            let pieces = pack.into_pieces(PIECE).inspect(|_| give_way());
            let bytes = seal.close_pieces("pack", length, pieces)?;
            let mut hash = blake3::Hasher::new();
            for piece in bytes.chunks(PIECE) {
                give_way();
                hash.update(piece);
            }
            Ok((format!("packs/{}", hash.finalize()), bytes))
        });
        let (file, size) = written.await?;
        Ok((file.trim_start_matches("packs/").to_owned(), size))
    }

    /// Reads a pack, and checks that nothing in it has changed.
    pub(crate) async fn read_pack(&self, name: &str) -> Result<Pack, ReadError> {
        let file = format!("packs/{name}");
        let Ok(hash) = blake3::Hash::from_hex(name) else {
            return Err(self.damaged("a backup", "it has an invalid name of a pack"));
        };
        let Some(bytes) = self.store.read(&file).await.map_err(ReadError::Unreadable)? else {
            return Err(self.damaged(&file, "it is missing"));
        };
        let seal = Arc::clone(&self.seal);
        let opened = tokio::task::spawn_blocking(move || {
            if blake3::hash(&bytes) != hash {
                return Err("its contents have changed".to_owned());
            }
            let plain = seal.open("pack", bytes.into()).map_err(|error| error.to_string())?;
            Pack::decode(Bytes::from(plain)).map_err(|error| error.to_string())
        });
        let opened = opened.await.map_err(|error| ReadError::Unreadable(Failure::new(error)))?;
        opened.map_err(|why| self.damaged(&file, why))
    }

    async fn read_manifest(&self, name: &str) -> Result<Option<Backup>, ReadError> {
        let bytes = self.store.read(name).await.map_err(ReadError::Unreadable)?;
        let Some(bytes) = bytes else { return Ok(None) };
        let plain =
            self.seal.open(name, bytes.into()).map_err(|error| self.damaged(name, error))?;
        let backup = Backup::decode(&plain[..]).map_err(|error| self.damaged(name, error))?;
        if backup.partitions().is_none() || backup.contents().is_none() {
            return Err(self.damaged(name, "its index is invalid"));
        }
        Ok(Some(backup))
    }

    /// Writes the manifest of a complete backup. Returns false if another backup has its name.
    pub(crate) async fn create_backup(&self, backup: &Backup) -> Result<bool, Failure> {
        let name = format!("backups/{}", backup.began());
        let bytes = self.seal.close(&name, &backup.encode_to_vec()).map_err(Failure::new)?;
        create_once(&*self.store, &name, bytes.into()).await
    }

    /// Writes what a backup has copied so far, for the next one.
    pub(crate) async fn suspend(&self, backup: Backup, pace: Pace) -> Result<(), Failure> {
        let (seal, length) = (Arc::clone(&self.seal), backup.encoded_len());
        let written = self.write_paced(UNFINISHED, (length, pace), move |give_way| {
            let plain = backup.encode_to_vec();
            let pieces = plain.chunks(PIECE).inspect(|_| give_way());
            Ok((UNFINISHED.to_owned(), seal.close_pieces(UNFINISHED, length, pieces)?))
        });
        written.await.map(drop)
    }

    /// The backup that is running or was interrupted, unless the last complete one has overtaken it.
    pub async fn unfinished(&self, last: Option<Time>) -> Option<Backup> {
        // It only saves work. If it is damaged, the next backup copies more.
        let found = self.read_manifest(UNFINISHED).await.ok().flatten();
        found.filter(|backup| last < Some(backup.began()))
    }

    pub(crate) async fn delete_unfinished(&self) -> Result<(), Failure> {
        self.store.delete(UNFINISHED).await
    }

    async fn times(&self, folder: &str) -> Result<BTreeSet<Time>, Failure> {
        let files = self.store.list(folder).await?;
        Ok(files.iter().filter_map(|file| Time::of_file(&file.name)).collect())
    }

    /// The times of all manifests, also of revoked backups.
    pub(crate) async fn manifests(&self) -> Result<BTreeSet<Time>, Failure> {
        self.times("backups").await
    }

    /// When the backups began, the oldest first.
    pub async fn backups(&self) -> Result<Vec<Time>, Failure> {
        // In this order: a manifest may be written after its revocation.
        let manifests = self.manifests().await?;
        Ok(manifests.difference(&self.times(REVOKED).await?).copied().collect())
    }

    pub(crate) async fn read_backup(&self, time: Time) -> Result<Option<Backup>, ReadError> {
        let found = self.read_manifest(&format!("backups/{time}")).await?;
        Ok(found.map(|backup| backup.named(time)))
    }

    /// A complete backup; none if there is none of this time, or a prune has deleted it.
    pub async fn find(&self, time: Time) -> Result<Option<Backup>, Failure> {
        Ok(self.read_backup(time).await?)
    }

    /// The last backup that began at or before a time; without a time, the latest.
    pub async fn backup(&self, time: Option<Time>) -> Result<Backup, Failure> {
        let times = self.backups().await?;
        let found = match times.iter().rfind(|began| time.is_none_or(|time| **began <= time)) {
            Some(&time) => self.find(time).await?,
            None => None,
        };
        found.ok_or_else(|| match (time, times.first()) {
            (Some(time), Some(first)) if time < *first => Failure::usage(format!(
                "there is no backup of {time} or earlier in {}: the first is of {first}",
                self.place
            ))
            .try_next(format!("see all with `stator backup list {}`", self.place)),
            _ => self.no_backup(time),
        })
    }

    /// The error for a target without a backup of this time, or without any.
    pub fn no_backup(&self, time: Option<Time>) -> Failure {
        let place = &self.place;
        match time {
            Some(time) => Failure::usage(format!("there is no backup of {time} in {place}"))
                .try_next(format!("see all with `stator backup list {place}`")),
            None => Failure::usage(format!("there is no complete backup in {place}")).try_next(
                "make one with `stator backup`, which continues one that was interrupted",
            ),
        }
    }

    pub(crate) async fn delete_backup(&self, time: Time) -> Result<(), Failure> {
        self.store.delete(&format!("backups/{time}")).await
    }

    pub(crate) async fn delete_pack(&self, name: &str) -> Result<(), Failure> {
        self.store.delete(&format!("packs/{name}")).await
    }

    /// The packs and the remains of killed processes. The folder may have other people's files too.
    pub(crate) async fn packs(&self) -> Result<Vec<Entry>, Failure> {
        let mut files = self.store.list("packs").await?;
        files.retain(|file| blake3::Hash::from_hex(&file.name).is_ok() || is_partial(&file.name));
        Ok(files)
    }
}

#[cfg(test)]
impl Target {
    pub(crate) fn in_memory(store: crate::store::memory::Memory) -> Self {
        store.files().entry(MARK.to_owned()).or_insert(r#"{"format":1}"#.into());
        Self::new(Box::new(store), "memory", Seal::plain())
    }
}

fn invalid(place: &str, why: impl std::fmt::Display) -> Failure {
    Failure::usage(format!("{place}: {why}"))
        .try_next("name a folder, or an S3-compatible store as s3://BUCKET/FOLDER")
}

/// The store behind a target's name.
fn store(place: &str, access: Access<'_>) -> Result<Box<dyn Store>, Failure> {
    match place.split_once("://") {
        Some(("s3", rest)) => {
            let location = rest.parse().map_err(|why| invalid(place, why))?;
            Ok(Box::new(S3::open(location, access.ca_file, access.notify)?))
        }
        Some((scheme, _)) => Err(invalid(place, format!("{scheme} is not supported"))),
        None => match std::fs::metadata(place) {
            Ok(metadata) if metadata.is_dir() => Ok(Box::new(Folder::new(place))),
            Ok(_) => Err(invalid(place, "it is a file, not a folder")),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                Err(invalid(place, "there is no such folder"))
            }
            Err(error) => Err(invalid(place, error)),
        },
    }
}
