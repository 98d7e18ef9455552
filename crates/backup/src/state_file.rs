//! The file in which `stator bucket copy` keeps its journal.

use std::fs::{self, File, TryLockError};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use stator_tool::copy::{JournalFile, OpenJournal, io_failure};
use stator_tool::failure::Failure;
use tempfile::NamedTempFile;

struct StateFile {
    /// Without symbolic links, so that a replacement leaves them in place.
    path: PathBuf,
    file: BufWriter<File>,
}

/// Opens the file at `path`, or else one for each copy in `dir`.
pub fn state_file(path: Option<PathBuf>, dir: Option<PathBuf>) -> OpenJournal {
    Box::new(move |copy| {
        let is_writable = |dir: &&PathBuf| {
            fs::create_dir_all(dir).and_then(|()| tempfile::tempfile_in(dir)).is_ok()
        };
        let default_path =
            || Some(dir.as_ref().filter(is_writable)?.join(format!("copy-{copy:032x}.jsonl")));
        let Some(path) = path.clone().or_else(default_path) else { return Ok(None) };
        Ok(Some(Box::new(StateFile::open(&path)?)))
    })
}

impl StateFile {
    fn open(path: &Path) -> Result<Self, Failure> {
        let refusal = |reason: &str| Failure::new(format!("{} {reason}", path.display()));
        let failure = |error| io_failure(&path.display().to_string(), &error);
        let file = File::options()
            .read(true)
            .append(true)
            .create(true)
            .mode(0o600)
            .open(path)
            .map_err(failure)?;
        if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(refusal("is in use by another copy").with_advice("stop that copy first"));
        }
        if !file.metadata().map_err(failure)?.is_file() {
            return Err(
                refusal("is not a regular file").with_advice("name another with --state-file")
            );
        }
        Ok(Self { path: fs::canonicalize(path).map_err(failure)?, file: BufWriter::new(file) })
    }
}

impl Write for StateFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl JournalFile for StateFile {
    fn name(&self) -> String {
        self.path.display().to_string()
    }

    fn contents(&self) -> io::Result<Box<dyn BufRead>> {
        Ok(Box::new(BufReader::new(File::open(&self.path)?)))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.flush()?;
        self.file.get_ref().sync_data()
    }

    fn replace(&mut self, write: &dyn Fn(&mut dyn Write) -> io::Result<()>) -> io::Result<()> {
        let mut temp =
            BufWriter::new(NamedTempFile::new_in(self.path.parent().unwrap_or(&self.path))?);
        write(&mut temp)?;
        let temp = temp.into_inner()?;
        temp.as_file().sync_data()?;
        // Some file systems have no locks.
        _ = temp.as_file().try_lock();
        self.file = BufWriter::new(temp.persist(&self.path)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stays_locked_after_a_replacement() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("state");
        let mut file = StateFile::open(&path).expect("created");
        file.replace(&|out| out.write_all(b"first ")).expect("written");
        file.write_all(b"second").and_then(|()| file.sync()).expect("written");
        assert!(StateFile::open(&path).is_err());
        assert_eq!(fs::read(&path).expect("readable"), b"first second");
    }
}
