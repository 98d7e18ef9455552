//! Copies data out of and into a cluster: backup, [`restore`], [`import`] and [`export`]. This crate is only
//! a client, and uses no server code. The caller displays progress and results.
//!
//! ```text
//! save, prune, verify, restore   create, delete, check and restore backups
//! publish                        commits a backup, despite concurrent backups and prunes
//! format, target, seal           file formats, layout and encryption
//! store, local, s3               storage backends
//! export, import                 directories and JSON Lines; import also reads Redis, and copies buckets
//! collection                     splits a large set or map into parts
//! line, manifest, properties     the formats of exports
//! rdb                            reads Redis RDB files
//! ```
//!
//! A backup covers a whole cluster, and is stored in a directory or an S3-compatible store:
//!
//! ```text
//! stator-backup.json          the format, and the salt of the key if the backups are encrypted
//! backups/TIME                one backup: its settings, and where the objects of each leaf are
//! packs/HASH                  about 16 MiB of objects, which several backups may share
//! unfinished                  the progress of an interrupted backup, for resuming
//! claims, deleting, revoked   coordination between backups and prunes
//! ```
//!
//! Like a replica, a backup has a Merkle tree. The next backup therefore reads only the changed leaves
//! ([`stator_core::backup`]), and refers to earlier packs for the rest. Backups and packs are compressed, and
//! encrypted if there is a key. A file's name is either its content hash or is verified along with its
//! contents.

mod background;
mod cluster;
mod collection;
mod compare;
mod drops;
pub mod export;
mod files;
mod format;
pub mod import;
pub mod line;
mod local;
mod manifest;
mod outage;
mod paced;
mod progress;
pub mod properties;
mod prune;
mod publish;
mod rdb;
pub mod restore;
mod s3;
mod save;
mod seal;
mod settings;
mod store;
mod target;
mod verify;
mod versions;

pub use drops::DropWatch;
pub use files::retry;
pub use format::{Backup, Contents, Time};
pub use outage::Outage;
pub use progress::Progress;
pub use prune::{PruneStats, prune};
pub use rdb::is_rdb;
pub use save::{BackupJob, save};
pub use settings::decode_users;
pub use target::{MARKER_FILE, Target, TargetOptions};
pub use verify::{Damage, Verdict, verify};
