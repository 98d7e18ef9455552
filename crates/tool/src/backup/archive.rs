//! The place where backups are kept.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use async_trait::async_trait;

use super::format::{Backup, Pack, Time};
use crate::failure::Failure;

#[async_trait]
pub trait Archive: Send + Sync {
    /// The location as the user typed it.
    fn location(&self) -> &str;

    /// Lists the start times of all backups, oldest first.
    async fn backups(&self) -> Result<Vec<Time>, Failure>;

    /// Reads the complete backup taken at `time`. Returns `None` if it doesn't exist or was pruned.
    async fn find(&self, time: Time) -> Result<Option<Backup>, Failure>;

    /// Reads the checkpoint of a running or interrupted backup. Returns `None` if it is superseded by `last`, the
    /// latest complete backup.
    async fn unfinished(&self, last: Option<Time>) -> Option<Backup>;

    async fn pack_names(&self) -> Result<PackNames, Failure>;

    /// Reads a pack and verifies its hash.
    async fn read_pack(&self, name: &str) -> Result<Pack, ReadError>;

    /// Writes a pack. Returns its name and its size.
    async fn write_pack(&self, pack: Pack, pace: WriteRate) -> Result<(String, u64), Failure>;

    /// Saves the manifest of an unfinished backup, so that the next backup can resume from it.
    async fn write_checkpoint(&self, backup: Backup, pace: WriteRate) -> Result<(), Failure>;

    /// Publishes a complete backup, unless there is a conflict.
    async fn publish(&self, backup: &Backup) -> Result<Result<(), Conflict>, Failure>;
}

/// The packs of an archive.
#[derive(Debug, Default)]
pub struct PackNames {
    pub present: BTreeSet<String>,
    /// Those that a prune may delete.
    pub condemned: BTreeSet<String>,
}

impl PackNames {
    pub fn is_usable(&self, name: &str) -> bool {
        self.present.contains(name) && !self.condemned.contains(name)
    }
}

/// Why a pack or a backup can't be used.
#[derive(Debug)]
pub enum ReadError {
    /// The file is missing or corrupt.
    Damaged(Failure),
    /// The read failed or was denied. The file may be intact.
    Unreadable(Failure),
}

impl From<ReadError> for Failure {
    fn from((ReadError::Damaged(failure) | ReadError::Unreadable(failure)): ReadError) -> Self {
        failure
    }
}

/// Why a backup must restart. The next attempt reuses the parts of the draft that are still valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Conflict {
    NameTaken,
    PacksLost,
    Revoked,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NameTaken => "another backup began in the same second",
            Self::PacksLost => "packs of this backup were deleted, or a prune is deleting them",
            Self::Revoked => "newer backups have overtaken this one, and a prune has dropped it",
        })
    }
}

/// The minimum rate, so that an interrupted backup finishes within seconds.
const MIN_BYTES_PER_SEC: f64 = 8e6;
/// The ratio of the write rate to the arrival rate, so that writing is never the bottleneck.
const HEADROOM: f64 = 1.5;

/// The rate at which a file is written. Unlimited by default.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteRate {
    seconds_per_byte: f64,
}

impl WriteRate {
    /// A rate that keeps up with `bytes` arriving per `interval`.
    pub fn for_arrivals(bytes: u64, interval: Duration) -> Self {
        let seconds_per_byte = interval.as_secs_f64() / bytes.max(1) as f64 / HEADROOM;
        Self { seconds_per_byte: seconds_per_byte.min(1.0 / MIN_BYTES_PER_SEC) }
    }

    pub fn time_for(self, bytes: usize) -> Duration {
        Duration::from_secs_f64(self.seconds_per_byte * bytes as f64)
    }
}
