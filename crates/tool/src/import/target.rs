//! A bucket that an import writes to, with its journal.

use std::cell::RefCell;
use std::io;
use std::time::Duration;

use bytes::Bytes;

use super::decision::Mode;
use super::errors::is_denied;
use super::journal::{Entry, Journal, JournalFolder, Slot};
use crate::bucket::Bucket;
use crate::cluster::{Remote, Reply};
use crate::failure::Failure;
use crate::keys::format_key;
use crate::progress::Progress;
use crate::writer::compare::hash;

const LOCK_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The journal's record of the bucket itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// It was empty, and no import has ended yet.
    Filling = 1,
    InUse = 2,
}

/// What to do if another import has the journal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfLocked {
    Wait,
    /// Two imports that each hold a journal could wait for each other.
    Fail,
}

/// The facts about a bucket before an import writes to it.
pub(super) struct Found {
    /// Identifies the cluster and the bucket.
    id: u128,
    generation: u64,
    /// `None` if the user may not list it.
    is_empty: Option<bool>,
    read_quorum: Option<u8>,
}

impl Found {
    pub(super) async fn fetch(cluster: &Remote, name: &Bytes) -> Reply<Self> {
        let bucket = Bucket::discover(cluster, name).await?;
        let id = cluster.retry(|| cluster.cluster_id()).await?;
        let id = id.unwrap_or_else(|| cluster.endpoint().to_string());
        let listing = if bucket.exists() { cluster.is_empty(name).await } else { Ok(true) };
        let is_empty = match listing {
            Err(error) if is_denied(&error) => None,
            result => Some(result?),
        };
        Ok(Self {
            id: hash(&[id.as_bytes(), name]),
            generation: bucket.generation(),
            is_empty,
            read_quorum: bucket.overlapping_r(cluster).await?,
        })
    }
}

pub(super) struct Target {
    /// Distinguishes its entries from those of other buckets, and of its own before a drop.
    scope: [u8; 16],
    journal: RefCell<Option<Journal>>,
    /// Why a new journal was given up, until the user has been told.
    lost_journal: RefCell<Option<Failure>>,
    /// Set if the bucket's own `r` could miss a write.
    pub(super) read_quorum: Option<u8>,
    pub(super) was_empty: bool,
    /// Whether the journal knows an earlier import.
    pub(super) is_known: bool,
    pub(super) is_in_use: bool,
}

impl Target {
    /// Opens the journal. Fails if there is none, and the import could undo what applications have done.
    pub(super) async fn open(
        cluster: &Remote,
        name: &Bytes,
        found: &Found,
        (folder, if_locked): (&dyn JournalFolder, IfLocked),
        mode: Mode,
        progress: &dyn Progress,
    ) -> Result<Self, Failure> {
        let scope = hash(&[&found.id.to_le_bytes(), &found.generation.to_le_bytes()]);
        let mut target = Self {
            scope: scope.to_le_bytes(),
            journal: RefCell::default(),
            lost_journal: RefCell::default(),
            read_quorum: found.read_quorum,
            was_empty: found.is_empty == Some(true),
            is_known: false,
            is_in_use: found.is_empty != Some(true),
        };
        let opened = lock(cluster, name, found.id, folder, if_locked, progress).await?;
        let unusable = opened.map(|journal| target.journal.replace(Some(journal))).err();
        let stage = target.slot(&[])?.entry.written;
        target.is_known = stage != 0;
        if target.is_known {
            target.is_in_use = stage == Stage::InUse as u64;
        } else if mode == Mode::Report && !target.was_empty {
            return Err(refusal(name, found, unusable.as_ref()));
        }
        if let Some(cause) = unusable {
            target.lost_journal.replace(Some(cause));
            // It still tells which of several records with one key has written the object.
            target.journal.replace(folder.temporary().and_then(|file| Journal::open(file).ok()));
        }
        target.record(if target.is_in_use { Stage::InUse } else { Stage::Filling })?;
        Ok(target)
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Slot, Failure> {
        self.slot(&[key])
    }

    fn slot(&self, name: &[&[u8]]) -> Result<Slot, Failure> {
        let key = hash(&[&[&self.scope[..]], name].concat());
        Ok(self.with_journal(|journal| journal.get(key))?.unwrap_or_else(Slot::unknown))
    }

    pub(super) fn set(&self, slot: &mut Slot, entry: Entry) -> Result<(), Failure> {
        self.with_journal(|journal| journal.set(slot, entry)).map(drop)
    }

    /// Makes the journal durable. Once an import has ended, applications may use the bucket.
    pub(super) fn close(&self, has_ended: bool, progress: &dyn Progress) -> Result<(), Failure> {
        self.record(if has_ended || self.is_in_use { Stage::InUse } else { Stage::Filling })?;
        if let Some(cause) = self.lost_journal.take() {
            progress.warn(&format!(
                "{cause}. So another import into this bucket will need --add or --overwrite"
            ));
        }
        Ok(())
    }

    fn record(&self, stage: Stage) -> Result<(), Failure> {
        self.set(&mut self.slot(&[])?, Entry { written: stage as u64, ..Entry::default() })?;
        self.with_journal(|journal| journal.file.sync()).map(drop)
    }

    /// A journal that this run has begun isn't needed for it, so the run goes on without one that fails.
    fn with_journal<T>(
        &self,
        access: impl FnOnce(&Journal) -> io::Result<T>,
    ) -> Result<Option<T>, Failure> {
        let mut place = self.journal.borrow_mut();
        let Some(journal) = &*place else { return Ok(None) };
        let failure = match access(journal) {
            Ok(output) => return Ok(Some(output)),
            Err(error) => io_failure(&journal.file.name(), &error),
        };
        // A later import must not trust the part that was written.
        if !journal.is_new || journal.file.clear().is_err() {
            return Err(failure);
        }
        *place = None;
        self.lost_journal.borrow_mut().get_or_insert(failure);
        Ok(None)
    }
}

/// The inner error says why there can be no journal.
async fn lock(
    cluster: &Remote,
    name: &[u8],
    id: u128,
    folder: &dyn JournalFolder,
    if_locked: IfLocked,
    progress: &dyn Progress,
) -> Result<Result<Journal, Failure>, Failure> {
    let busy = format!("another import into {} is running", format_key(name));
    let mut is_first = true;
    loop {
        match folder.open(id) {
            Ok(Some(file)) => {
                let path = file.name();
                return Ok(Journal::open(file).map_err(|error| io_failure(&path, &error)));
            }
            Ok(None) if if_locked == IfLocked::Fail => {
                return Err(Failure::new(busy).with_advice("run this one again when it has ended"));
            }
            Ok(None) if std::mem::take(&mut is_first) => {
                progress.note(&format!("waiting, since {busy}"));
            }
            Ok(None) => cluster.sleep(LOCK_POLL_INTERVAL).await,
            Err(cause) => return Ok(Err(cause)),
        }
    }
}

fn refusal(name: &[u8], found: &Found, cause: Option<&Failure>) -> Failure {
    let state = if found.is_empty.is_some() {
        "has objects"
    } else {
        "may have objects (this user can't list it)"
    };
    let journal = cause.map_or("there is no journal of an earlier import here", Failure::cause);
    Failure::new(format!("{} {state}, and {journal}. So nothing was stored in it", format_key(name))).with_advice(
        "--add stores only the missing keys, and --overwrite replaces the others too; both bring back keys that were deleted. If the journal is elsewhere, name it with --state-file",
    )
}

/// The failure for a journal that can't be read or written.
pub fn io_failure(path: &str, error: &io::Error) -> Failure {
    Failure::new(format!("the import's journal can't be kept in {path}: {error}"))
        .with_advice("check its folder and the free space, or name another file with --state-file")
}
