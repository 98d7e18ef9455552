//! A node's persistent identity: `identity/` in its data directory (rule 19).
//!
//! ```text
//! DATA/lock               held while a process runs on the directory
//! DATA/identity/node      node id, starts counted, the start that store/ was last used in
//! DATA/identity/cluster   the cluster's id and all facts, the ring among them
//! DATA/identity/votes     votes given in registers
//! DATA/identity/join      the addresses of a cluster that the node was to join, but may not have joined
//! DATA/identity/backup    when the last complete backup ended
//! DATA/identity/*.spare   room for the next version of a file, in case the disk is full
//! DATA/store/             the engine's files; beside it, a store that was set aside or is being salvaged
//! ```
//!
//! Invariants: a start is counted durably before the node does anything else, and membership hears of a
//! save only once it is on disk. Each file is replaced whole ([`file`]). `identity/` must not be
//! restored from a copy, unless the whole cluster is: a voter that forgot a vote could let two rings be chosen.

mod file;
mod last_backup;
mod saver;

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, BytesMut};
use stator_core::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use stator_core::membership::effect::Save;
use stator_core::membership::facts::Facts;
use stator_core::membership::register::Votes;
use stator_core::ring::{Member, Ring};
use stator_store::{file_system, retry_while_busy};
use stator_wire::proto;

pub(crate) use last_backup::LastBackup;
pub(crate) use saver::{Saver, spawn as spawn_saver};

use self::file::{FileKind, ReadError};
use crate::error::StartError;

const LOCK: &str = "lock";
const IDENTITY: &str = "identity";
const STORE: &str = "store";
/// The copy of a damaged store's readable part: while it is being made, and once it is complete.
const SALVAGE: &str = "store.salvage";
const SALVAGED: &str = "store.salvaged";

/// A data directory, locked for this process for as long as this value lives.
#[derive(Debug)]
pub(crate) struct DataDir {
    root: PathBuf,
    /// The lock file. The system releases the lock when the process ends, however it ends.
    _lock: File,
}

impl DataDir {
    /// Creates the directory if needed and locks it.
    pub(crate) fn hold(root: &Path) -> Result<Self, StartError> {
        let identity = root.join(IDENTITY);
        file_system::create_dir_all(&identity)
            .map_err(|error| StartError::unwritable(&identity, error))?;
        let path = root.join(LOCK);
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
    pub(crate) fn hold_existing(root: &Path) -> Result<Self, StartError> {
        if !file_system::exists(&root.join(IDENTITY).join(FileKind::Node.name())) {
            let text = format!("{} is not the data directory of a node", root.display());
            return Err(StartError::Config(text));
        }
        Self::hold(root)
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// The directory of the node's own small files.
    pub(crate) fn identity(&self) -> PathBuf {
        self.root.join(IDENTITY)
    }

    /// The directory of the engine's files.
    pub(crate) fn store(&self) -> PathBuf {
        self.root.join(STORE)
    }

    pub(crate) fn has_store(&self) -> bool {
        file_system::exists(&self.store())
    }

    /// Refuses a start without the store that is on disk. It would have missed a start, and the next one on it
    /// would set it aside as an old copy.
    pub(crate) fn must_have_no_store(&self) -> Result<(), StartError> {
        if self.has_store() || file_system::exists(&self.root.join(SALVAGED)) {
            return Err(StartError::StoreOnDisk { path: self.root.clone() });
        }
        Ok(())
    }

    /// Renames the store; its new name has the start in which it was last used. Nothing is deleted.
    pub(crate) fn set_store_aside(&self, boot: BootNumber) -> Result<PathBuf, StartError> {
        let aside = self.free_aside(boot);
        self.rename(&self.store(), &aside)?;
        Ok(aside)
    }

    fn free_aside(&self, boot: BootNumber) -> PathBuf {
        let free = (0..).map(|number| self.root.join(format!("{STORE}.aside-{}-{number}", boot.0)));
        free.into_iter().find(|path| !file_system::exists(path)).expect("some number is free")
    }

    /// An empty place for a copy that will replace the store.
    pub(crate) fn begin_salvage(&self) -> Result<PathBuf, StartError> {
        self.give_up_salvage()?;
        Ok(self.root.join(SALVAGE))
    }

    /// Deletes an incomplete copy, if there is one.
    pub(crate) fn give_up_salvage(&self) -> Result<(), StartError> {
        let copy = self.root.join(SALVAGE);
        match file_system::remove_dir_all(&copy) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(StartError::unwritable(&copy, error))
            }
            _ => Ok(()),
        }
    }

    /// Lets the copy, now complete and on disk, take the place of the store, which is set aside. A crash
    /// on the way leaves either the store, or the copy for [`Self::resume_salvage`].
    pub(crate) fn finish_salvage(&self, boot: BootNumber) -> Result<PathBuf, StartError> {
        self.rename(&self.root.join(SALVAGE), &self.root.join(SALVAGED))?;
        let aside = self.set_store_aside(boot)?;
        self.resume_salvage()?;
        Ok(aside)
    }

    /// Moves a complete copy to the place of a store that was set aside. If the store is still there,
    /// the copy is deleted, since that store will be salvaged again. So is an incomplete one.
    pub(crate) fn resume_salvage(&self) -> Result<(), StartError> {
        self.give_up_salvage()?;
        let salvaged = self.root.join(SALVAGED);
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
    /// The number of this start; before [`Self::begin_start`] that of the last one.
    pub(crate) boot: BootNumber,
    /// The last start in which `store/` is known to have been used.
    pub(crate) store_boot: BootNumber,
    /// The random mark of this start.
    pub(crate) nonce: BootNonce,
    pub(crate) cluster: Option<(ClusterId, Facts)>,
    /// The votes that the node gave in registers, if any.
    pub(crate) votes: Option<Votes>,
}

impl Identity {
    /// Reads the identity in `directory`, or creates a new one, and durably counts this start.
    pub(crate) fn begin_start(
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

    /// Reads the identity in `directory` without counting a start.
    pub(crate) fn look(directory: &Path) -> Result<Self, StartError> {
        Self::read(directory, NodeId::new(0), BootNonce::default())
    }

    /// The ring that the node knows, if any.
    pub(crate) fn ring(&self) -> Option<&Ring> {
        self.cluster.as_ref()?.1.ring.as_deref()
    }

    /// The node's place in the ring that it knows, if it has one.
    pub(crate) fn member(&self) -> Option<&Member> {
        self.ring()?.members.get(&self.node)
    }

    /// The name of a node that was given none: the one that it had until now. A new node is called `n1`
    /// if it founds a cluster, and after a part of its id otherwise.
    pub(crate) fn usual_name(&self, founds: bool) -> String {
        if let Some((_, facts)) = &self.cluster {
            let said = facts.nodes.get(&self.node).map(|fact| &fact.name);
            if let Some(name) = self.member().map(|member| &member.name).or(said) {
                return name.clone();
            }
        } else if founds {
            return "n1".to_owned();
        }
        format!("n-{:06x}", self.node.get() >> 40)
    }

    /// Remembers which cluster a node is to join, so that it never founds one by itself.
    pub(crate) fn is_to_join(&self, seeds: &[String]) -> Result<(), StartError> {
        file::write(&self.directory, FileKind::Join, seeds.join(",").as_bytes())
            .map_err(|error| StartError::unwritable(&self.directory, error))
    }

    /// The addresses with which an earlier start was to join a cluster.
    pub(crate) fn was_to_join(&self) -> Option<String> {
        let seeds = file::read(&self.directory, FileKind::Join).ok()??;
        Some(String::from_utf8_lossy(&seeds).into_owned())
    }

    /// Whether the node had a store in an earlier start. Always true after [`Self::store_is_marked`].
    pub(crate) fn had_store(&self) -> bool {
        self.store_boot > BootNumber(0)
    }

    pub(crate) fn store_is_marked(&mut self) -> Result<(), StartError> {
        self.store_boot = self.boot;
        self.write_node()
    }

    /// Counts more starts and votes than the peers of a restored cluster can remember, since their copies may be newer.
    pub(crate) fn skip_ahead(&mut self) -> Result<(), StartError> {
        let mut votes = self.votes.take().unwrap_or_default();
        votes.sequence += SKIPPED_VOTES;
        write_save(&self.directory, &Save::Votes(votes.clone()))
            .map_err(|error| StartError::unwritable(&self.directory, error))?;
        (self.votes, self.boot) = (Some(votes), BootNumber(self.boot.0 + SKIPPED_STARTS));
        self.write_node()
    }

    fn read(directory: &Path, fresh: NodeId, nonce: BootNonce) -> Result<Self, StartError> {
        let damaged = |kind: FileKind, why: String| StartError::DamagedIdentity {
            path: directory.join(kind.name()),
            why,
        };
        let read = |kind: FileKind| match file::read(directory, kind) {
            Ok(payload) => Ok(payload),
            Err(ReadError::Io(error)) => {
                Err(StartError::unwritable(&directory.join(kind.name()), error))
            }
            Err(ReadError::Damaged(why)) => Err(damaged(kind, why.to_owned())),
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
            None => (fresh, BootNumber(0), BootNumber(0)),
        };
        let cluster = cluster
            .map(|payload| parse_cluster(&payload))
            .transpose()
            .map_err(|why| damaged(FileKind::Cluster, why))?;
        let votes = votes
            .map(|payload| proto::decode_votes(payload.into()).map_err(|error| error.to_string()))
            .transpose()
            .map_err(|why| damaged(FileKind::Votes, why))?;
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

/// By how much the snapshots of a restored cluster may differ.
const SKIPPED_STARTS: u64 = 64;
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

/// Writes a save of membership; returns once it is on disk.
fn write_save(directory: &Path, save: &Save) -> io::Result<()> {
    match save {
        Save::Cluster { cluster, facts } => {
            let mut payload = BytesMut::new();
            payload.put_u128(cluster.get());
            proto::encode_facts(facts, &mut payload);
            file::write(directory, FileKind::Cluster, &payload)
        }
        Save::Votes(votes) => {
            let mut payload = BytesMut::new();
            proto::encode_votes(votes, &mut payload);
            file::write(directory, FileKind::Votes, &payload)
        }
    }
}

#[cfg(test)]
mod tests;
