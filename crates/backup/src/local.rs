//! A backup target on a local file system.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use bytes::Bytes;
use stator_tool::backup::WriteRate;
use stator_tool::failure::Failure;

use crate::paced::{create_file, write_file};
use crate::store::{CreateOutcome, Entry, Store};

pub(crate) struct LocalStore {
    root: PathBuf,
}

impl LocalStore {
    pub(crate) fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    /// Runs `operation` on a blocking thread, passing it the root and the file's path.
    async fn execute<T: Send + 'static>(
        &self,
        verb: &str,
        name: &str,
        operation: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let (root, path) = (self.root.clone(), self.root.join(name));
        let result = tokio::task::spawn_blocking(move || operation(&root, &path)).await;
        result.map_err(io::Error::other).flatten().map_err(|error| {
            Failure::new(format!("can't {verb} {name} in {}: {error}", self.root.display()))
        })
    }
}

#[async_trait]
impl Store for LocalStore {
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        self.execute("read", name, |_, path| {
            // Reading a pipe or a device might never end.
            if !if_found(fs::metadata(path))?.is_some_and(|metadata| metadata.is_file()) {
                return Ok(None);
            }
            Ok(if_found(fs::read(path))?.map(Bytes::from))
        })
        .await
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        let write =
            move |root: &Path, path: &Path| write_file(root, path, &bytes, WriteRate::default());
        self.execute("write", name, write).await
    }

    async fn create(&self, name: &str, bytes: Bytes) -> Result<CreateOutcome, Failure> {
        self.execute("write", name, move |root, path| create_file(root, path, &bytes)).await
    }

    async fn list(&self, dir: &str) -> Result<Vec<Entry>, Failure> {
        self.execute("list", dir, |_, path| {
            let mut entries = Vec::new();
            for entry in if_found(fs::read_dir(path))?.into_iter().flatten() {
                let entry = entry?;
                let Ok(name) = entry.file_name().into_string() else { continue };
                let metadata = if_found(fs::metadata(entry.path()))?;
                let Some(metadata) = metadata.filter(fs::Metadata::is_file) else { continue };
                let age = metadata.modified()?.elapsed().unwrap_or_default();
                entries.push(Entry { name, bytes: metadata.len(), age });
            }
            Ok(entries)
        })
        .await
    }

    async fn delete(&self, name: &str) -> Result<(), Failure> {
        self.execute("delete", name, |root, path| {
            if_found(fs::remove_file(path))?;
            // Sync the deletion, so that a power failure can't resurrect a backup whose packs are gone.
            let dir = if_found(File::open(path.parent().unwrap_or(root)))?;
            dir.map_or(Ok(()), |dir| dir.sync_all())
        })
        .await
    }

    fn canonical_name(&self) -> String {
        self.root.canonicalize().as_ref().unwrap_or(&self.root).display().to_string()
    }

    fn local_dir(&self) -> Option<&Path> {
        Some(&self.root)
    }
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn create_does_not_overwrite() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let store = LocalStore::new(dir.path());
        for (text, expected) in
            [("first", CreateOutcome::Written), ("second", CreateOutcome::Exists)]
        {
            assert_eq!(store.create("a/b", text.into()).await.expect("writable"), expected);
        }
        assert_eq!(store.read("a/b").await.expect("readable"), Some("first".into()));
        assert_eq!(store.list("packs").await.expect("readable").len(), 0, "no partial file");
    }
}
