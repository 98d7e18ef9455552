//! Object names and replicated object state (section 4.4 of the paper).
//!
//! The state consists of siblings and a version vector, which records the writes that it has seen. It is
//! always sent and stored whole (rule 3, whole states).

mod amount;
mod codec;
pub mod context;
mod digest;
pub(crate) mod entry;
pub(crate) mod fields;
mod hex;
mod merge;
mod name;
mod prune;
mod renewal;
mod sketch;
mod state;
mod store_key;
mod stripped;
mod strong;
mod visible;

pub use amount::Amount;
pub use codec::FORMAT;
pub use digest::ObjectDigest;
pub(crate) use digest::hash_with_name;
pub use entry::{Cell, CounterStep, Entry, Slot, Writer};
pub use fields::{DecodeError, take_varint};
pub use hex::Hex;
pub use name::{BucketName, Container, Generation, Key, NameError, ObjectKey};
pub use renewal::Renewal;
pub use sketch::Sketch;
pub use state::{ConflictRule, Content, Metadata, ObjectState, Sibling, Value};
pub use store_key::StoreKey;
#[cfg(test)]
pub(crate) use strong::legacy::tests as legacy_tests;
pub use strong::{Ballot, STRONG_FORMAT, StrongState, WriteId, WriteRecord};
pub use visible::{VersionCounts, VisibleState};

#[cfg(test)]
mod tests;
