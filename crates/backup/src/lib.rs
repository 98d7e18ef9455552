//! Copies data out of a cluster and into it: backup, [`restore`], [`import`] and [`export`]. It is a client, and needs no
//! code of the server. Its caller reports the progress and the results.
//!
//! ```text
//! save, prune, verify, restore   make, delete, check and restore backups
//! publish                        lists a backup, safely beside other backups and prunes
//! format, target, seal           their files, and how they are kept
//! store, folder, s3              where they are kept
//! export, import                 folders and JSON Lines; import also reads Redis, and copies buckets
//! collection                     a large set or map, in parts
//! line, manifest, properties     the formats of exports
//! rdb                            reads the files of Redis
//! ```
//!
//! Backups are of a whole cluster, in a folder or an S3-compatible store:
//!
//! ```text
//! stator-backup.json          the format, and the salt of the key if the backups are encrypted
//! backups/TIME                one backup: its settings, and where the objects of each leaf are
//! packs/HASH                  about 16 MiB of objects, which several backups may share
//! unfinished                  what an interrupted backup has copied, for the next one
//! claims, deleting, revoked   what backups and prunes tell each other
//! ```
//!
//! A backup has a Merkle tree, as each replica has. So the next one reads only the leaves that have changed
//! ([`stator_core::backup`]), and refers to the packs of earlier ones for the rest. Backups and packs are compressed,
//! and encrypted if there is a key. Their names are the hashes of their contents, or are checked with the contents.

mod background;
mod cluster;
mod collection;
pub mod export;
mod files;
mod folder;
mod format;
pub mod import;
pub mod line;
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
mod same;
mod save;
mod seal;
mod settings;
mod store;
mod target;
mod verify;

pub use files::retried;
pub use format::{Backup, Contents, Time};
pub use outage::Outage;
pub use progress::Progress;
pub use prune::{Pruned, prune};
pub use rdb::is_rdb;
pub use save::{Saving, save};
pub use target::{Access, MARK, Target};
pub use verify::{Damage, Verdict, verify};
