//! The files and formats of backup, [`import`] and [`export`]. `stator-tool` decides about the data; this crate reads
//! and writes it. The caller displays progress and results.
//!
//! ```text
//! prune, verify                delete and check backups
//! target, seal                 layout and encryption, despite concurrent backups and prunes
//! store, local, s3             storage backends
//! export, import               directories and JSON Lines; import also reads Redis
//! line, manifest, properties   the formats of exports
//! rdb                          reads Redis RDB files
//! state_file                   the journals of a bucket copy and an import
//! ```
//!
//! A backup covers a whole cluster, and is stored in a directory or an S3-compatible store:
//!
//! ```text
//! stator-backup.json          the format, and the salt of the key if the backups are encrypted
//! backups/TIME                one backup: its settings, where the objects of each leaf are, and the salt again
//! packs/HASH                  about 16 MiB of objects, which several backups may share
//! unfinished                  the progress of an interrupted backup, for resuming
//! claims, deleting, revoked   coordination between backups and prunes
//! ```
//!
//! Backups and packs are compressed, and encrypted if there is a key. A file's name is either its content hash or is
//! verified along with its contents.

mod background;
pub mod export;
mod files;
pub mod import;
pub mod line;
mod local;
mod manifest;
mod paced;
mod properties;
mod prune;
mod rdb;
mod s3;
mod seal;
mod state_file;
mod store;
mod target;
mod time;
mod verify;

pub use prune::{PruneStats, prune};
pub use rdb::is_rdb;
pub use state_file::{ImportJournals, state_file};
pub use target::{MARKER_FILE, Target, TargetOptions};
pub use time::parse_backup_time;
pub use verify::{Damage, Verdict, verify};
