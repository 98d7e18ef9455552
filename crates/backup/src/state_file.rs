//! The files in which `stator bucket copy` and `stator import` keep their journals.

use std::cell::RefCell;
use std::fs::{self, File, TryLockError};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use stator_tool::copy::{JournalFile, OpenJournal, io_failure};
use stator_tool::failure::Failure;
use stator_tool::import::{self, BlockFile, JournalFolder};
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

/// Keeps the journals of an import: all in one file, or else one for each bucket in a folder.
pub struct ImportJournals {
    path: Option<PathBuf>,
    dir: Option<PathBuf>,
    /// The file at `path`, once it is locked.
    shared: RefCell<Option<Rc<dyn BlockFile>>>,
}

impl ImportJournals {
    pub fn new(path: Option<PathBuf>, dir: Option<PathBuf>) -> Self {
        Self { path, dir, shared: RefCell::default() }
    }
}

impl JournalFolder for ImportJournals {
    fn open(&self, id: u128) -> Result<Option<Rc<dyn BlockFile>>, Failure> {
        if let Some(path) = &self.path {
            let mut shared = self.shared.borrow_mut();
            if shared.is_none() {
                *shared = Blocks::lock(path)?;
            }
            return Ok(shared.clone());
        }
        let dir = self
            .dir
            .as_ref()
            .ok_or_else(|| Failure::new("there is no home folder for the import's journal"))?;
        fs::create_dir_all(dir)
            .map_err(|error| import::io_failure(&dir.display().to_string(), &error))?;
        Blocks::lock(&dir.join(format!("import-{id:032x}")))
    }

    fn temporary(&self) -> Option<Rc<dyn BlockFile>> {
        Some(Rc::new(Blocks {
            name: "a temporary file".to_owned(),
            file: tempfile::tempfile().ok()?,
        }))
    }
}

struct Blocks {
    name: String,
    file: File,
}

impl Blocks {
    /// Returns `None` if another process has locked it.
    fn lock(path: &Path) -> Result<Option<Rc<dyn BlockFile>>, Failure> {
        let name = path.display().to_string();
        let failure = |error| import::io_failure(&name, &error);
        let mut options = File::options();
        let file =
            options.read(true).write(true).create(true).mode(0o600).open(path).map_err(failure)?;
        if !file.metadata().map_err(failure)?.is_file() {
            return Err(failure(io::Error::other("it is not a regular file")));
        }
        // Some file systems have no locks.
        if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
            return Ok(None);
        }
        Ok(Some(Rc::new(Self { name, file })))
    }
}

impl BlockFile for Blocks {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        // A regular file gives fewer bytes only at its end.
        let length = self.file.read_at(buffer, offset)?;
        buffer[length..].fill(0);
        Ok(())
    }

    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn clear(&self) -> io::Result<()> {
        self.file.set_len(0)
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
