//! The storage interface for backups, implemented for local directories and S3 buckets.
//!
//! Each write is atomic, durable, and visible to later reads and listings. A listing is not atomic: it
//! includes every file that exists throughout the call, and possibly others.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use stator_tool::failure::Failure;

/// A file in a listing.
pub(crate) struct Entry {
    /// The file name, without the directory.
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) age: Duration,
}

/// The result of a conditional write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CreateOutcome {
    /// The file was written. It may have existed already if the store ignores the condition.
    Written,
    Exists,
    /// The store has no conditional writes, and nothing was written.
    Unsupported,
}

/// A store of named files, such as `packs/HASH`.
#[async_trait]
pub(crate) trait Store: Send + Sync {
    /// Reads a file, or returns `None` if it doesn't exist.
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Failure>;

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Failure>;

    /// Writes a file unless it exists.
    async fn create(&self, name: &str, bytes: Bytes) -> Result<CreateOutcome, Failure>;

    /// Lists the files directly in `dir`. A missing directory is treated as empty.
    async fn list(&self, dir: &str) -> Result<Vec<Entry>, Failure>;

    /// Deletes a file, if it exists.
    async fn delete(&self, name: &str) -> Result<(), Failure>;

    /// The normalised location, independent of how the user spelled it.
    fn canonical_name(&self) -> String;

    /// The root directory, if the store is local.
    fn local_dir(&self) -> Option<&Path> {
        None
    }
}

/// Writes a file unless it exists, and returns whether it now contains `bytes`. Without conditional writes,
/// one of two concurrent writers may overwrite the other's file.
pub(crate) async fn create_once(
    store: &dyn Store,
    name: &str,
    bytes: Bytes,
) -> Result<bool, Failure> {
    if let Some(existing) = store.read(name).await? {
        return Ok(existing == bytes);
    }
    match store.create(name, bytes.clone()).await? {
        CreateOutcome::Written => Ok(true),
        // The file may be ours, if the write was retried after a lost response.
        CreateOutcome::Exists => Ok(store.read(name).await? == Some(bytes)),
        CreateOutcome::Unsupported => store.write(name, bytes).await.map(|()| true),
    }
}

#[cfg(test)]
pub(crate) mod memory;
