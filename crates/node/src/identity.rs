//! A node's persistent identity: `identity/` in its data directory (rule 19).
//!
//! ```text
//! DATA/lock               held while a process runs on the directory
//! DATA/identity/node      node id, boot number, the last boot that used store/
//! DATA/identity/cluster   the cluster's id and all facts, the ring among them
//! DATA/identity/votes     the node's votes on rings
//! DATA/identity/join      the seed addresses of a requested, possibly unfinished join
//! DATA/identity/backup    when the last complete backup ended
//! DATA/identity/round     the highest collection round at any start or restore
//! DATA/identity/mark      how far the store had synced, up to a minute before the node stopped
//! DATA/identity/removed   present once a member has refused the node as removed
//! DATA/identity/*.spare   space reserved for the next version of a file, in case the disk is full
//! DATA/store/             the engine's files; beside it, a store that is quarantined or being salvaged
//! ```
//!
//! Invariants: the boot number is incremented durably before the node does anything else, and membership is
//! notified of a save only once it is on disk. Each file is replaced atomically ([`file`]). `identity/` must
//! not be restored from a copy unless the whole cluster is: a voter that forgot a vote could let two rings be
//! chosen.

mod file;
mod number;
mod saver;

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, BytesMut};
use stator_core::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use stator_core::membership::effect::Save;
use stator_core::membership::facts::Facts;
use stator_core::membership::register::Votes;
use stator_core::ring::{Member, Ring, RingVersion};
use stator_store::{file_system, retry_while_busy};
use stator_wire::proto;

pub(crate) use number::{HighestRound, SavedMark, SavedTime};
pub(crate) use saver::{Saver, spawn as spawn_saver};

use self::file::{FileKind, ReadError};
use crate::error::StartError;

const LOCK_FILE: &str = "lock";
const IDENTITY_DIR: &str = "identity";
const STORE_DIR: &str = "store";
const QUARANTINE_PREFIX: &str = "store.aside-";
const DAMAGED_PREFIX: &str = "damaged-";
/// The directory into which a damaged store's readable data is copied.
const SALVAGE_DIR: &str = "store.salvage";
/// The name that [`SALVAGE_DIR`] gets once the copy is complete.
const SALVAGED_DIR: &str = "store.salvaged";

/// A data directory, locked for this process for as long as this value lives.
#[derive(Debug)]
pub(crate) struct DataDir {
    root: PathBuf,
    /// The lock file. The system releases the lock when the process ends, however it ends.
    _lock: File,
}

impl DataDir {
    /// Creates the directory if needed and locks it.
    pub(crate) fn lock(root: &Path) -> Result<Self, StartError> {
        let identity = root.join(IDENTITY_DIR);
        file_system::create_dir_all(&identity)
            .map_err(|error| StartError::unwritable(&identity, error))?;
        let path = root.join(LOCK_FILE);
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(|error| StartError::unwritable(&path, error))?;
        match retry_while_busy(
            || file_system::try_lock(&lock),
            |error| matches!(error, TryLockError::WouldBlock),
        ) {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(StartError::InUse { path: root.to_owned() });
            }
            Err(TryLockError::Error(error)) => return Err(StartError::unwritable(&path, error)),
        }
        file::sync_directory(root).map_err(|error| StartError::unwritable(root, error))?;
        Ok(Self { root: root.to_owned(), _lock: lock })
    }

    /// Locks the directory of a node that has been started before.
    pub(crate) fn lock_existing(root: &Path) -> Result<Self, StartError> {
        if !file_system::exists(&root.join(IDENTITY_DIR).join(FileKind::Node.name())) {
            let message = format!("{} is not the data directory of a node", root.display());
            return Err(StartError::Config(message));
        }
        Self::lock(root)
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// The path of the `identity/` directory.
    pub(crate) fn identity(&self) -> PathBuf {
        self.root.join(IDENTITY_DIR)
    }

    /// The path of the storage engine's directory.
    pub(crate) fn store(&self) -> PathBuf {
        self.root.join(STORE_DIR)
    }

    pub(crate) fn has_store(&self) -> bool {
        file_system::exists(&self.store())
    }

    /// Fails if there is a store on disk. Booting without that store would make it look like a stale copy,
    /// which the next boot would quarantine.
    pub(crate) fn check_no_store(&self) -> Result<(), StartError> {
        if self.has_store() || file_system::exists(&self.root.join(SALVAGED_DIR)) {
            return Err(StartError::StoreOnDisk { path: self.root.clone() });
        }
        Ok(())
    }

    /// Quarantines the store by renaming it. The new name includes `boot`, the last boot that used the store.
    /// Nothing is deleted.
    pub(crate) fn quarantine_store(&self, boot: BootNumber) -> Result<PathBuf, StartError> {
        let quarantine_path = self.unused_path(QUARANTINE_PREFIX, boot);
        self.rename(&self.store(), &quarantine_path)?;
        Ok(quarantine_path)
    }

    pub(crate) fn quarantined_stores(&self) -> Vec<PathBuf> {
        let mut paths = file_system::entries(&self.root).unwrap_or_default();
        paths.retain(|path| {
            path.file_name()
                .is_some_and(|name| name.to_string_lossy().starts_with(QUARANTINE_PREFIX))
        });
        paths
    }

    /// The store that was quarantined since `boot` last used it.
    pub(crate) fn store_quarantined_after(&self, boot: BootNumber) -> Option<PathBuf> {
        self.candidates(QUARANTINE_PREFIX, boot).take_while(|path| file_system::exists(path)).last()
    }

    /// A place for the damaged files of a store that stays in use.
    pub(crate) fn unused_damaged_path(&self, boot: BootNumber) -> PathBuf {
        self.unused_path(DAMAGED_PREFIX, boot)
    }

    fn unused_path(&self, prefix: &str, boot: BootNumber) -> PathBuf {
        let mut candidates = self.candidates(prefix, boot);
        candidates.find(|path| !file_system::exists(path)).expect("some number is free")
    }

    fn candidates(&self, prefix: &str, boot: BootNumber) -> impl Iterator<Item = PathBuf> {
        (0..u32::MAX).map(move |suffix| self.root.join(format!("{prefix}{}-{suffix}", boot.0)))
    }

    /// Returns an unused path for the copy that will replace the store.
    pub(crate) fn start_salvage(&self) -> Result<PathBuf, StartError> {
        self.abort_salvage()?;
        Ok(self.root.join(SALVAGE_DIR))
    }

    /// Deletes an incomplete copy, if there is one.
    pub(crate) fn abort_salvage(&self) -> Result<(), StartError> {
        let copy = self.root.join(SALVAGE_DIR);
        match file_system::remove_dir_all(&copy) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(StartError::unwritable(&copy, error))
            }
            _ => Ok(()),
        }
    }

    /// Quarantines the store and replaces it with the complete, synced copy. After a crash, either the old
    /// store is still in place, or [`Self::resume_salvage`] can install the copy.
    pub(crate) fn finish_salvage(&self, boot: BootNumber) -> Result<PathBuf, StartError> {
        self.rename(&self.root.join(SALVAGE_DIR), &self.root.join(SALVAGED_DIR))?;
        let quarantine_path = self.quarantine_store(boot)?;
        self.resume_salvage()?;
        Ok(quarantine_path)
    }

    /// Moves a complete copy into place if the store has been quarantined. If the store still exists, the
    /// copy is deleted, since the salvage will be redone. An incomplete copy is always deleted.
    pub(crate) fn resume_salvage(&self) -> Result<(), StartError> {
        self.abort_salvage()?;
        let salvaged = self.root.join(SALVAGED_DIR);
        if !file_system::exists(&salvaged) {
            return Ok(());
        }
        if !self.has_store() {
            return self.rename(&salvaged, &self.store());
        }
        file_system::remove_dir_all(&salvaged)
            .map_err(|error| StartError::unwritable(&salvaged, error))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<(), StartError> {
        file_system::rename(from, to)
            .and_then(|()| file::sync_directory(&self.root))
            .map_err(|error| StartError::unwritable(to, error))
    }
}

/// The contents of `identity/`.
#[derive(Debug)]
pub(crate) struct Identity {
    directory: PathBuf,
    pub(crate) node: NodeId,
    /// The current boot number, or the previous one before [`Self::start_boot`].
    pub(crate) boot: BootNumber,
    /// The last boot that is known to have used `store/`.
    pub(crate) store_boot: BootNumber,
    /// A random value that identifies this boot.
    pub(crate) nonce: BootNonce,
    pub(crate) cluster: Option<(ClusterId, Facts)>,
    /// The node's votes in ring registers, if any.
    pub(crate) votes: Option<Votes>,
}

impl Identity {
    /// Reads or creates the identity in `directory`, and durably increments its boot number.
    pub(crate) fn start_boot(
        directory: &Path,
        node: NodeId,
        nonce: BootNonce,
    ) -> Result<Self, StartError> {
        let mut identity = Self::read(directory, node, nonce)?;
        identity.boot = BootNumber(identity.boot.0 + 1);
        identity.write_node()?;
        for kind in [FileKind::Cluster, FileKind::Votes] {
            file::reserve(directory, kind);
        }
        Ok(identity)
    }

    /// Reads the identity in `directory` without incrementing its boot number.
    pub(crate) fn peek(directory: &Path) -> Result<Self, StartError> {
        Self::read(directory, NodeId::new(0), BootNonce::default())
    }

    /// The ring that the node knows, if any.
    pub(crate) fn ring(&self) -> Option<&Ring> {
        self.cluster.as_ref()?.1.ring.as_deref()
    }

    /// The node's entry in its ring, if it is a member.
    pub(crate) fn member(&self) -> Option<&Member> {
        self.ring()?.members.get(&self.node)
    }

    /// The name to use if none is configured. An existing node keeps its previous name, a new founder is
    /// named `n1`, and any other new node gets a name derived from its id.
    pub(crate) fn default_name(&self, is_founder: bool) -> String {
        if let Some((_, facts)) = &self.cluster {
            let gossiped_name = facts.nodes.get(&self.node).map(|fact| &fact.name);
            if let Some(name) = self.member().map(|member| &member.name).or(gossiped_name) {
                return name.clone();
            }
        } else if is_founder {
            return "n1".to_owned();
        }
        format!("n-{:06x}", self.node.get() >> 40)
    }

    /// Persists the seeds of a requested join, so that the node never founds a cluster by accident.
    pub(crate) fn save_join_seeds(&self, seeds: &[String]) -> Result<(), StartError> {
        file::write(&self.directory, FileKind::Join, seeds.join(",").as_bytes())
            .map_err(|error| StartError::unwritable(&self.directory, error))
    }

    pub(crate) fn highest_round(&self) -> HighestRound {
        HighestRound::load(self.directory.clone())
    }

    pub(crate) fn saved_mark(&self) -> SavedMark {
        SavedMark::load(self.directory.clone())
    }

    /// Records a restore of the whole cluster, after which removed nodes hand nothing over (rule 33).
    pub(crate) fn record_restore(&mut self) -> Result<(), StartError> {
        let Some((cluster, facts)) = &mut self.cluster else { return Ok(()) };
        if facts.restore_version() <= facts.change.restored {
            return Ok(());
        }
        facts.change.restored = facts.restore_version();
        let format = facts.format_of(self.node);
        let save = Save::Cluster { cluster: *cluster, format, facts: Box::new(facts.clone()) };
        write_save(&self.directory, &save)
            .map_err(|error| StartError::unwritable(&self.directory, error))
    }

    /// The seeds with which an earlier boot tried to join a cluster.
    pub(crate) fn join_seeds(&self) -> Option<String> {
        let seeds = file::read(&self.directory, FileKind::Join).ok()??;
        Some(String::from_utf8_lossy(&seeds).into_owned())
    }

    /// See [`Save::Expulsion`]. If the file is damaged, the members repeat their refusal.
    pub(crate) fn expulsion(&self) -> Option<RingVersion> {
        let payload = file::read(&self.directory, FileKind::Removed).ok()??;
        Some(RingVersion(u64::from_be_bytes(payload.try_into().ok()?)))
    }

    /// Whether an earlier boot had a store. Always true after [`Self::record_store_boot`].
    pub(crate) fn had_store(&self) -> bool {
        self.store_boot > BootNumber(0)
    }

    pub(crate) fn record_store_boot(&mut self) -> Result<(), StartError> {
        self.store_boot = self.boot;
        self.write_node()
    }

    /// Advances the boot number and vote sequence after a cluster restore. Peers may have been restored from
    /// newer snapshots, so both numbers must exceed anything that they remember.
    pub(crate) fn skip_ahead(&mut self) -> Result<(), StartError> {
        let mut votes = self.votes.take().unwrap_or_default();
        votes.sequence += SKIPPED_VOTES;
        write_save(&self.directory, &Save::Votes(votes.clone()))
            .map_err(|error| StartError::unwritable(&self.directory, error))?;
        (self.votes, self.boot) = (Some(votes), BootNumber(self.boot.0 + SKIPPED_BOOTS));
        self.write_node()
    }

    fn read(directory: &Path, new_id: NodeId, nonce: BootNonce) -> Result<Self, StartError> {
        let damaged = |kind: FileKind, reason: String| StartError::DamagedIdentity {
            path: directory.join(kind.name()),
            reason,
        };
        let read = |kind: FileKind| match file::read(directory, kind) {
            Ok(payload) => Ok(payload),
            Err(ReadError::Io(error)) => {
                Err(StartError::unwritable(&directory.join(kind.name()), error))
            }
            Err(error @ ReadError::NewerFormat(_)) => {
                Err(StartError::Config(format!("{}: {error}", directory.display())))
            }
            Err(ReadError::Damaged(reason)) => Err(damaged(kind, reason.to_owned())),
        };
        let node = read(FileKind::Node)?;
        let cluster = read(FileKind::Cluster)?;
        let votes = read(FileKind::Votes)?;
        if node.is_none() && (cluster.is_some() || votes.is_some()) {
            return Err(damaged(FileKind::Node, "it is missing, but others exist".to_owned()));
        }
        let (node, boot, store_boot) = match node {
            Some(payload) => parse_node(&payload)
                .ok_or_else(|| damaged(FileKind::Node, "its length is wrong".to_owned()))?,
            None => (new_id, BootNumber(0), BootNumber(0)),
        };
        let cluster = cluster
            .map(|payload| parse_cluster(&payload))
            .transpose()
            .map_err(|reason| damaged(FileKind::Cluster, reason))?;
        let votes = votes
            .map(|payload| proto::decode_votes(payload.into()).map_err(|error| error.to_string()))
            .transpose()
            .map_err(|reason| damaged(FileKind::Votes, reason))?;
        let directory = directory.to_owned();
        Ok(Self { directory, node, boot, store_boot, nonce, cluster, votes })
    }

    fn write_node(&self) -> Result<(), StartError> {
        let mut payload = Vec::with_capacity(NODE_LEN);
        payload.put_u64(self.node.get());
        payload.put_u64(self.boot.0);
        payload.put_u64(self.store_boot.0);
        file::write(&self.directory, FileKind::Node, &payload)
            .map_err(|error| StartError::unwritable(&self.directory, error))
    }
}

/// The maximum number of boots by which a restored cluster's snapshots may differ.
const SKIPPED_BOOTS: u64 = 64;
/// The maximum number of votes by which a restored cluster's snapshots may differ.
const SKIPPED_VOTES: u64 = 1 << 16;

const NODE_LEN: usize = 24;

fn parse_node(mut payload: &[u8]) -> Option<(NodeId, BootNumber, BootNumber)> {
    if payload.len() != NODE_LEN {
        return None;
    }
    let node = NodeId::new(payload.get_u64());
    Some((node, BootNumber(payload.get_u64()), BootNumber(payload.get_u64())))
}

fn parse_cluster(payload: &[u8]) -> Result<(ClusterId, Facts), String> {
    let Some((id, facts)) = payload.split_first_chunk() else {
        return Err("it is too short".to_owned());
    };
    let facts = proto::decode_facts(facts.to_vec().into()).map_err(|error| error.to_string())?;
    Ok((ClusterId::new(u128::from_be_bytes(*id)), facts))
}

/// Persists membership state, and returns once it is on disk.
fn write_save(directory: &Path, save: &Save) -> io::Result<()> {
    match save {
        Save::Cluster { cluster, format, facts } => {
            let mut payload = BytesMut::new();
            payload.put_u128(cluster.get());
            proto::encode_facts(facts, &mut payload);
            file::write_with_format(directory, FileKind::Cluster, *format, &payload)
        }
        Save::Votes(votes) => {
            let mut payload = BytesMut::new();
            proto::encode_votes(votes, &mut payload);
            file::write(directory, FileKind::Votes, &payload)
        }
        Save::Expulsion(version) => {
            file::write(directory, FileKind::Removed, &version.0.to_be_bytes())
        }
    }
}

#[cfg(test)]
mod tests;
