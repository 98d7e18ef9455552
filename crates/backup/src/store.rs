//! The operations that backups need of a folder or a bucket.
//!
//! Each write is atomic and durable, and later reads and listings see it. A listing is not atomic: it has the files that
//! exist from its start to its end, and maybe others.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use stator_tool::failure::Failure;

/// A file in a listing.
pub(crate) struct Entry {
    /// Without its folder.
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) age: Duration,
}

/// The result of a conditional write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Created {
    /// Also if the store has ignored the condition.
    Written,
    Exists,
    /// The store has no conditional writes, and nothing was written.
    Unsupported,
}

/// Files by name, such as `packs/HASH`.
#[async_trait]
pub(crate) trait Store: Send + Sync {
    /// None if there is no such file.
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Failure>;

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Failure>;

    /// Writes a file unless it exists.
    async fn create(&self, name: &str, bytes: Bytes) -> Result<Created, Failure>;

    /// The files directly in a folder; none if there is no such folder.
    async fn list(&self, folder: &str) -> Result<Vec<Entry>, Failure>;

    /// Deletes a file, if it exists.
    async fn delete(&self, name: &str) -> Result<(), Failure>;

    /// The location, however it was typed.
    fn canonical_name(&self) -> String;

    /// The root, if the files are on this machine.
    fn folder(&self) -> Option<&Path> {
        None
    }
}

/// Writes a file unless it exists, and returns whether the file has these bytes now. Without conditional writes, the
/// second of two simultaneous writers may replace the file of the first.
pub(crate) async fn create_once(
    store: &dyn Store,
    name: &str,
    bytes: Bytes,
) -> Result<bool, Failure> {
    if let Some(found) = store.read(name).await? {
        return Ok(found == bytes);
    }
    match store.create(name, bytes.clone()).await? {
        Created::Written => Ok(true),
        // The write may have been repeated because its response was lost.
        Created::Exists => Ok(store.read(name).await? == Some(bytes)),
        Created::Unsupported => store.write(name, bytes).await.map(|()| true),
    }
}

#[cfg(test)]
pub(crate) mod memory;
