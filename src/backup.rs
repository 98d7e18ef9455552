//! Backups of a whole cluster, in a folder or an S3-compatible store.
//!
//! ```text
//! stator-backup.json          the format, and the salt of the key if the backups are encrypted
//! backups/TIME                one backup: its settings, and where the objects of each leaf are
//! packs/HASH                  about 16 MiB of objects, which several backups may share
//! unfinished                  what an interrupted backup has copied, for the next one
//! ```
//!
//! A backup has a Merkle tree, as each replica has. So the next one reads only the leaves that have changed
//! ([`stator_core::backup`]), and refers to the packs of earlier ones for the rest. All files but the first are compressed,
//! and encrypted if there is a key. Their names are the hashes of their contents, or are checked with the contents.

mod background;
mod cluster;
mod format;
mod paced;
mod patience;
mod prune;
mod s3;
mod save;
mod seal;
mod target;

pub(crate) use format::{Backup, Stored, Time, place_of};
pub(crate) use patience::Outage;
pub(crate) use prune::prune;
pub(crate) use save::{Saving, Settings, save};
pub(crate) use target::{MARK, Target};
