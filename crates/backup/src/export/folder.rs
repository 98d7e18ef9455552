//! The folder of an export. A file appears in it whole, once its data is on disk.

use std::fs::{File, Permissions};
use std::io::{Error, ErrorKind, Write as _};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use stator_tool::failure::Failure;
use stator_tool::keys::show;

use crate::manifest::PARTIAL;

/// A folder that is being written to.
pub(super) struct Folder {
    pub(super) path: PathBuf,
}

impl Folder {
    /// Creates the folder if needed, and removes the incomplete files of an export that was interrupted.
    pub(super) fn open(path: &Path) -> Result<Self, Failure> {
        let partial = path.join(PARTIAL);
        let emptied = remove(&partial).and_then(|()| std::fs::create_dir_all(&partial));
        emptied.map_err(|error| {
            Failure::new(format!("can't create the folder {}: {error}", partial.display()))
        })?;
        Ok(Self { path: path.to_owned() })
    }

    /// Writes a file completely or not at all: beside all others at first, and then moved into place.
    pub(super) async fn place(&self, path: &Path, value: &Bytes) -> Result<(), String> {
        let parent = path.parent().unwrap_or(&self.path);
        self.has_no_link(parent).await?;
        tokio::fs::create_dir_all(parent).await.map_err(|error| unwritable(&error, parent))?;
        let (partial, target, value) = (self.path.join(PARTIAL), path.to_owned(), value.clone());
        let moved = tokio::task::spawn_blocking(move || {
            let mut builder = tempfile::Builder::new();
            // The umask applies as for any new file.
            builder.permissions(Permissions::from_mode(0o666));
            let mut file = builder.tempfile_in(&partial)?;
            file.write_all(&value)?;
            file.as_file().sync_data()?;
            file.persist(&target).map(drop).map_err(|error| error.error)
        });
        let moved = moved.await.map_err(|error| error.to_string())?;
        moved.map_err(|error| unwritable(&error, path))
    }

    /// Writes a text of the export itself, or removes it if there is nothing to say.
    pub(super) async fn note(&self, name: &str, text: String) -> Result<(), Failure> {
        let path = self.path.join(name);
        if !text.is_empty() {
            return self.place(&path, &text.into()).await.map_err(Failure::new);
        }
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(Failure::new(format!("can't remove {}: {error}", path.display())))
            }
            _ => Ok(()),
        }
    }

    /// Waits until the names of all files are on disk, as their data is. What is left of an export that is not
    /// complete tells that to an import.
    pub(super) async fn close(&self, is_complete: bool) -> Result<(), Failure> {
        let failed = |error: String| {
            Failure::new(format!("can't be sure that {} is on disk: {error}", self.path.display()))
        };
        let path = self.path.clone();
        let synced = tokio::task::spawn_blocking(move || {
            if is_complete {
                remove(&path.join(PARTIAL))?;
            }
            sync_file_system(&File::open(path)?)
        });
        let synced = synced.await.map_err(|error| failed(error.to_string()))?;
        synced.map_err(|error| failed(error.to_string()))
    }

    /// Refuses symbolic links below the folder, which could lead a key out of it.
    async fn has_no_link(&self, parent: &Path) -> Result<(), String> {
        let Ok(below) = parent.strip_prefix(&self.path) else { return Ok(()) };
        let mut path = self.path.clone();
        for component in below.components() {
            path.push(component);
            let Ok(metadata) = tokio::fs::symlink_metadata(&path).await else { return Ok(()) };
            if metadata.is_symlink() {
                let shown = show(path.as_os_str().as_bytes());
                return Err(format!(
                    "{shown} is a symbolic link, which may lead out of the folder"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(target_os = "linux")]
fn sync_file_system(folder: &File) -> std::io::Result<()> {
    Ok(rustix::fs::syncfs(folder)?)
}

/// Other systems can only sync all file systems, and don't flush the disk's cache for that.
#[cfg(not(target_os = "linux"))]
fn sync_file_system(folder: &File) -> std::io::Result<()> {
    rustix::fs::sync();
    folder.sync_all()
}

/// Why a file or a folder can't be written.
fn unwritable(error: &Error, path: &Path) -> String {
    let shown = show(path.as_os_str().as_bytes());
    match error.kind() {
        ErrorKind::NotADirectory | ErrorKind::AlreadyExists | ErrorKind::IsADirectory => {
            format!("{shown} is a file, but this key needs a folder, or the other way round")
        }
        _ => format!("can't write {shown}: {error}"),
    }
}

fn remove(folder: &Path) -> std::io::Result<()> {
    match std::fs::remove_dir_all(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests;
