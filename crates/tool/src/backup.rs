//! Reads a cluster into an archive.
//!
//! Like a replica, a backup has a Merkle tree. The next backup therefore reads only the changed leaves
//! ([`stator_core::backup`]), and refers to earlier packs for the rest.

mod archive;
mod draft;
pub mod format;
mod index;
mod nodes;
mod outage;
mod save;
mod settings;

pub use archive::{Archive, Conflict, PackNames, ReadError, WriteRate};
pub use draft::{Draft, Source, start_draft};
pub use index::{Mismatch, PackIndex};
pub(crate) use nodes::parse_id;
pub use outage::Outage;
pub use save::{BackupJob, save};
pub use settings::decode_users;
