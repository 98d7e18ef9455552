//! An export's output directory. Each file appears atomically, once its data is on disk.

use std::fs::{File, Permissions};
use std::io::{Error, ErrorKind, Write as _};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use stator_tool::failure::Failure;
use stator_tool::keys::format_key;

use crate::manifest::{MANIFEST_FILE, PARTIAL_DIR};

/// A directory that an export is writing to.
pub(super) struct ExportDir {
    pub(super) path: PathBuf,
}

impl ExportDir {
    /// Creates the directory if needed, and removes partial files left by an interrupted export.
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        let partial = path.join(PARTIAL_DIR);
        let result =
            remove_dir_if_exists(&partial).and_then(|()| std::fs::create_dir_all(&partial));
        result.map_err(|error| {
            Failure::new(format!("can't create the folder {}: {error}", partial.display()))
        })?;
        Ok(Self { path: path.to_owned() })
    }

    /// Writes a file atomically, by creating it in `PARTIAL_DIR` and renaming it into place.
    pub(super) async fn write(&self, path: &Path, value: &Bytes) -> Result<(), String> {
        let parent = path.parent().unwrap_or(&self.path);
        self.reject_symlinks(parent).await?;
        tokio::fs::create_dir_all(parent).await.map_err(|error| write_error(&error, parent))?;
        let (partial, target, value) =
            (self.path.join(PARTIAL_DIR), path.to_owned(), value.clone());
        let task = tokio::task::spawn_blocking(move || {
            let mut builder = tempfile::Builder::new();
            // Use the usual permissions for a new file, subject to the umask.
            builder.permissions(Permissions::from_mode(0o666));
            let mut file = builder.tempfile_in(&partial)?;
            file.write_all(&value)?;
            file.as_file().sync_data()?;
            file.persist(&target).map(drop).map_err(|error| error.error)
        });
        let result = task.await.map_err(|error| error.to_string())?;
        result.map_err(|error| write_error(&error, path))
    }

    /// Adds a line to the manifest at once, so that it lists a file even if the export is killed.
    pub(super) fn announce(&self, line: &str) -> Result<(), String> {
        let path = self.path.join(MANIFEST_FILE);
        let file = File::options().create(true).append(true).open(&path);
        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .map_err(|error| write_error(&error, &path))
    }

    /// Writes one of the export's metadata files, or removes it if `text` is empty.
    pub(super) async fn write_metadata(&self, name: &str, text: String) -> Result<(), Failure> {
        let path = self.path.join(name);
        if !text.is_empty() {
            return self.write(&path, &text.into()).await.map_err(Failure::new);
        }
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(Failure::new(format!("can't remove {}: {error}", path.display())))
            }
            _ => Ok(()),
        }
    }

    /// Syncs all directory entries to disk. `PARTIAL_DIR` is kept unless `is_complete`, so that an import can
    /// detect an incomplete export.
    pub(super) async fn close(&self, is_complete: bool) -> Result<(), Failure> {
        let sync_error = |error: String| {
            Failure::new(format!("can't be sure that {} is on disk: {error}", self.path.display()))
        };
        let path = self.path.clone();
        let task = tokio::task::spawn_blocking(move || {
            if is_complete {
                remove_dir_if_exists(&path.join(PARTIAL_DIR))?;
            }
            sync_file_system(&File::open(path)?)
        });
        let result = task.await.map_err(|error| sync_error(error.to_string()))?;
        result.map_err(|error| sync_error(error.to_string()))
    }

    /// Fails if `parent` goes through a symbolic link, which could let a key escape the export directory.
    async fn reject_symlinks(&self, parent: &Path) -> Result<(), String> {
        let Ok(relative) = parent.strip_prefix(&self.path) else { return Ok(()) };
        let mut path = self.path.clone();
        for component in relative.components() {
            path.push(component);
            let Ok(metadata) = tokio::fs::symlink_metadata(&path).await else { return Ok(()) };
            if metadata.is_symlink() {
                let name = format_key(path.as_os_str().as_bytes());
                return Err(format!("{name} is a symbolic link, which may lead out of the folder"));
            }
        }
        Ok(())
    }
}

#[cfg(target_os = "linux")]
fn sync_file_system(dir: &File) -> std::io::Result<()> {
    Ok(rustix::fs::syncfs(dir)?)
}

/// Syncs all file systems, since only Linux has `syncfs`. `sync` doesn't flush the disk's cache, so
/// `sync_all` is needed as well.
#[cfg(not(target_os = "linux"))]
fn sync_file_system(dir: &File) -> std::io::Result<()> {
    rustix::fs::sync();
    dir.sync_all()
}

/// Explains why a file or directory can't be written.
fn write_error(error: &Error, path: &Path) -> String {
    let name = format_key(path.as_os_str().as_bytes());
    match error.kind() {
        ErrorKind::NotADirectory | ErrorKind::AlreadyExists | ErrorKind::IsADirectory => {
            format!("{name} is a file, but this key needs a folder, or the other way round")
        }
        _ => format!("can't write {name}: {error}"),
    }
}

fn remove_dir_if_exists(dir: &Path) -> std::io::Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests;
