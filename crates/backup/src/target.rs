//! The backup destination: a local directory, or a bucket in an S3-compatible store.

mod intent;
mod marker;
mod publish;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use prost::Message;
use stator_core::quote::shell_word;
use stator_tool::backup::format::{Backup, Pack, Time};
use stator_tool::backup::{Archive, Conflict, PackNames, ReadError, WriteRate};
use stator_tool::failure::Failure;

use self::intent::REVOKED_DIR;
use self::marker::{Key, Marker};
use crate::background::{Background, CHUNK_BYTES};
use crate::local::LocalStore;
use crate::paced::{is_partial, write_file};
use crate::s3::S3;
use crate::seal::Seal;
use crate::store::{Entry, Store, create_once};

pub use self::marker::MARKER_FILE;

const UNFINISHED: &str = "unfinished";

/// Options for connecting to a target and decrypting its backups.
pub struct TargetOptions<'a> {
    /// The key file, if the backups are encrypted.
    pub key_file: Option<&'a Path>,
    /// A file of additional CA certificates to trust when connecting to S3.
    pub ca_file: Option<&'a Path>,
    /// Receives notes for the user, such as why a request is retried.
    pub notify: Box<dyn Fn(&str) + Send + Sync>,
}

pub struct Target {
    store: Box<dyn Store>,
    /// The location as the user typed it.
    location: String,
    seal: Arc<Seal>,
    background: Background,
}

impl Target {
    /// Opens an existing target.
    pub async fn open(location: &str, options: TargetOptions<'_>) -> Result<Self, Failure> {
        let key = options.key_file.map(Key::read).transpose()?;
        Self::open_in(open_store(location, options)?, location, key.as_ref()).await
    }

    /// Opens a target, creating it if necessary. A new target is encrypted if `options` has a key file.
    pub async fn create(location: &str, options: TargetOptions<'_>) -> Result<Self, Failure> {
        let key = options.key_file.map(Key::read).transpose()?;
        if !location.contains("://") {
            // Otherwise the typo `s3:/bucket` would create a local directory while appearing to upload.
            if location.to_lowercase().starts_with("s3:") && std::fs::metadata(location).is_err() {
                return Err(invalid_location(location, "a slash is missing after s3:"));
            }
            std::fs::create_dir_all(location).map_err(|error| match error.kind() {
                std::io::ErrorKind::AlreadyExists => {
                    invalid_location(location, "it is a file, not a folder")
                }
                _ => invalid_location(location, error),
            })?;
        }
        Self::create_in(open_store(location, options)?, location, key.as_ref()).await
    }

    async fn open_in(
        store: Box<dyn Store>,
        location: &str,
        key: Option<&Key>,
    ) -> Result<Self, Failure> {
        let Some(marker) = Marker::read(&*store, location).await? else {
            return Err(Failure::usage(format!("there are no backups in {location}"))
                .with_advice("make one with `stator backup`, or name the folder that has them"));
        };
        Ok(Self::new(store, location, marker.unlock(key, location)?))
    }

    async fn create_in(
        store: Box<dyn Store>,
        location: &str,
        key: Option<&Key>,
    ) -> Result<Self, Failure> {
        let seal = match Marker::read(&*store, location).await? {
            Some(marker) => {
                let seal = marker.unlock(key, location)?;
                marker.put_back(&*store, &seal).await?;
                Some(seal)
            }
            None => Marker::create(&*store, key).await?,
        };
        match seal {
            Some(seal) => Ok(Self::new(store, location, seal)),
            None => Self::open_in(store, location, key).await,
        }
    }

    fn new(store: Box<dyn Store>, location: &str, seal: Seal) -> Self {
        let (location, seal) = (location.to_owned(), Arc::new(seal));
        Self { store, location, seal, background: Background::default() }
    }

    /// Fails if the marker was replaced after the target was opened, e.g. by a concurrent first backup with a
    /// different key.
    pub(crate) async fn check_marker(&self) -> Result<(), Failure> {
        let marker = Marker::read(&*self.store, &self.location).await?;
        if marker.is_some_and(|marker| marker.accepts(&self.seal)) {
            return Ok(());
        }
        Err(Failure::new(format!(
            "{}/{MARKER_FILE} was replaced or deleted during the backup",
            self.location
        ))
        .with_advice("run it again, and use the same key for all backups in this place"))
    }

    fn damaged(&self, name: &str, reason: impl std::fmt::Display) -> ReadError {
        ReadError::Damaged(
            Failure::new(format!("{name} in {} is damaged: {reason}", self.location)).with_advice(
                "`stator backup verify` finds all damaged files; use an earlier backup",
            ),
        )
    }

    /// Seals and writes a large file in the background, and returns its name and size. `seal` produces the
    /// name and contents.
    async fn write_paced(
        &self,
        description: &str,
        length: usize,
        pace: WriteRate,
        seal: impl FnOnce(&dyn Fn()) -> std::io::Result<(String, Vec<u8>)> + Send + 'static,
    ) -> Result<(String, u64), Failure> {
        let root = self.store.local_dir().map(Path::to_owned);
        let sealed = self.background.run(length, move |yield_now| {
            let (name, bytes) = seal(yield_now)?;
            if let Some(root) = root {
                write_file(&root, &root.join(&name), &bytes, pace)?;
            }
            Ok((name, bytes))
        });
        let (name, bytes) = sealed.await.map_err(|error| {
            Failure::new(format!("can't write {description} in {}: {error}", self.location))
        })?;
        let size = bytes.len() as u64;
        if self.store.local_dir().is_none() {
            self.store.write(&name, bytes.into()).await?;
        }
        Ok((name, size))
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

    /// Writes the manifest of a complete backup. Returns `false` if another backup already has the same name.
    pub(crate) async fn create_backup(&self, backup: &Backup) -> Result<bool, Failure> {
        let name = format!("backups/{}", backup.started_at());
        let bytes =
            self.seal.seal_with_salt(&name, &backup.encode_to_vec()).map_err(Failure::new)?;
        create_once(&*self.store, &name, bytes.into()).await
    }

    pub(crate) async fn delete_unfinished(&self) -> Result<(), Failure> {
        self.store.delete(UNFINISHED).await
    }

    async fn list_times(&self, dir: &str) -> Result<BTreeSet<Time>, Failure> {
        let files = self.store.list(dir).await?;
        Ok(files.iter().filter_map(|file| Time::from_file_name(&file.name)).collect())
    }

    /// Lists the timestamps of all manifests, including those of revoked backups.
    pub(crate) async fn manifests(&self) -> Result<BTreeSet<Time>, Failure> {
        self.list_times("backups").await
    }

    pub(crate) async fn read_backup(&self, time: Time) -> Result<Option<Backup>, ReadError> {
        let manifest = self.read_manifest(&format!("backups/{time}")).await?;
        Ok(manifest.map(|backup| backup.with_time(time)))
    }

    /// Reads the backup of `time`, or else the latest before it, or the latest of all if `time` is `None`. One with gaps
    /// comes after all complete ones. Also returns the newer backups that were passed over for their gaps.
    pub async fn find_backup(&self, time: Option<Time>) -> Result<(Backup, Vec<Time>), Failure> {
        let times = self.backups().await?;
        let mut newest = None;
        let mut skipped = Vec::new();
        for &started_at in times.iter().rev().filter(|at| time.is_none_or(|time| **at <= time)) {
            let Some(backup) = self.find(started_at).await? else { continue };
            if !backup.has_gaps() || time == Some(started_at) {
                return Ok((backup, skipped));
            }
            skipped.push(started_at);
            newest.get_or_insert(backup);
        }
        newest.map(|backup| (backup, Vec::new())).ok_or_else(|| match (time, times.first()) {
            (Some(time), Some(first)) if time < *first => Failure::usage(format!(
                "there is no backup of {time} or earlier in {}: the first is of {first}",
                self.location
            ))
            .with_advice(self.list_advice()),
            _ => self.no_backup_error(time),
        })
    }

    fn list_advice(&self) -> String {
        format!("see all with `stator backup list {}`", shell_word(&self.location))
    }

    /// The error to report when there is no backup at `time`, or none at all.
    pub fn no_backup_error(&self, time: Option<Time>) -> Failure {
        let location = &self.location;
        match time {
            Some(time) => Failure::usage(format!("there is no backup of {time} in {location}"))
                .with_advice(self.list_advice()),
            None => Failure::usage(format!("there is no complete backup in {location}"))
                .with_advice(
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

    /// Lists packs, and partial files left by killed processes. Ignores unrelated files in the directory.
    pub(crate) async fn packs(&self) -> Result<Vec<Entry>, Failure> {
        let mut files = self.store.list("packs").await?;
        files.retain(|file| blake3::Hash::from_hex(&file.name).is_ok() || is_partial(&file.name));
        Ok(files)
    }
}

#[async_trait]
impl Archive for Target {
    fn location(&self) -> &str {
        &self.location
    }

    async fn backups(&self) -> Result<Vec<Time>, Failure> {
        // List manifests before revocations, because a manifest may be written after its revocation.
        let manifests = self.manifests().await?;
        Ok(manifests.difference(&self.list_times(REVOKED_DIR).await?).copied().collect())
    }

    async fn find(&self, time: Time) -> Result<Option<Backup>, Failure> {
        Ok(self.read_backup(time).await?)
    }

    async fn unfinished(&self, last: Option<Time>) -> Option<Backup> {
        // A checkpoint is only an optimisation. If it is damaged, the next backup copies more.
        let manifest = self.read_manifest(UNFINISHED).await.ok().flatten();
        manifest.filter(|backup| last < Some(backup.started_at()))
    }

    async fn read_pack(&self, name: &str) -> Result<Pack, ReadError> {
        let file = format!("packs/{name}");
        let Ok(hash) = blake3::Hash::from_hex(name) else {
            return Err(self.damaged("a backup", "it contains an invalid pack name"));
        };
        let Some(bytes) = self.store.read(&file).await.map_err(ReadError::Unreadable)? else {
            return Err(self.damaged(
                &file,
                "it is missing. Backups share old packs, so no rule of the store may expire them",
            ));
        };
        let seal = Arc::clone(&self.seal);
        let task = tokio::task::spawn_blocking(move || {
            if blake3::hash(&bytes) != hash {
                return Err("its contents have changed".to_owned());
            }
            let plain = seal.open("pack", bytes.into()).map_err(|error| error.to_string())?;
            Pack::decode(Bytes::from(plain)).map_err(|error| error.to_string())
        });
        let result = task.await.map_err(|error| ReadError::Unreadable(Failure::new(error)))?;
        result.map_err(|reason| self.damaged(&file, reason))
    }

    async fn write_pack(&self, pack: Pack, pace: WriteRate) -> Result<(String, u64), Failure> {
        let (seal, length) = (Arc::clone(&self.seal), pack.encoded_len());
        let write = self.write_paced("a pack", length, pace, move |yield_now| {
            let chunks = pack.into_chunks(CHUNK_BYTES).inspect(|_| yield_now());
            let bytes = seal.seal_chunks("pack", length, chunks)?;
            let mut hash = blake3::Hasher::new();
            for chunk in bytes.chunks(CHUNK_BYTES) {
                yield_now();
                hash.update(chunk);
            }
            Ok((format!("packs/{}", hash.finalize()), bytes))
        });
        let (file, size) = write.await?;
        Ok((file.trim_start_matches("packs/").to_owned(), size))
    }

    async fn write_checkpoint(&self, backup: Backup, pace: WriteRate) -> Result<(), Failure> {
        let (seal, length) = (Arc::clone(&self.seal), backup.encoded_len());
        let write = self.write_paced(UNFINISHED, length, pace, move |yield_now| {
            let plain = backup.encode_to_vec();
            let chunks = plain.chunks(CHUNK_BYTES).inspect(|_| yield_now());
            Ok((UNFINISHED.to_owned(), seal.seal_chunks(UNFINISHED, length, chunks)?))
        });
        write.await.map(drop)
    }

    async fn pack_names(&self) -> Result<PackNames, Failure> {
        // Read intents before packs, because a prune withdraws its intent after its last delete.
        let condemned = self.condemned_packs().await?;
        let present = self.packs().await?.into_iter().map(|pack| pack.name).collect();
        Ok(PackNames { present, condemned })
    }

    async fn publish(&self, backup: &Backup) -> Result<Result<(), Conflict>, Failure> {
        publish::publish(self, backup).await
    }
}

#[cfg(test)]
impl Target {
    pub(crate) fn in_memory(store: crate::store::memory::MemoryStore) -> Self {
        store.files().entry(MARKER_FILE.to_owned()).or_insert(r#"{"format":1}"#.into());
        Self::new(Box::new(store), "memory", Seal::plain())
    }
}

fn invalid_location(location: &str, reason: impl std::fmt::Display) -> Failure {
    Failure::usage(format!("{location}: {reason}"))
        .with_advice("name a folder, or an S3-compatible store as s3://BUCKET/FOLDER")
}

/// Opens the store at `location`.
fn open_store(location: &str, options: TargetOptions<'_>) -> Result<Box<dyn Store>, Failure> {
    match location.split_once("://") {
        Some(("s3", rest)) => {
            let s3_location = rest.parse().map_err(|reason| invalid_location(location, reason))?;
            Ok(Box::new(S3::open(s3_location, options.ca_file, options.notify)?))
        }
        Some((scheme, _)) => Err(invalid_location(location, format!("{scheme} is not supported"))),
        None => match std::fs::metadata(location) {
            Ok(metadata) if metadata.is_dir() => Ok(Box::new(LocalStore::new(location))),
            Ok(_) => Err(invalid_location(location, "it is a file, not a folder")),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                Err(invalid_location(location, "there is no such folder"))
            }
            Err(error) => Err(invalid_location(location, error)),
        },
    }
}
