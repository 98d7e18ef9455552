//! Code shared by the `stator` commands, `stator-backup` and `stator-bench`. Nothing here prints or parses
//! flags.
//!
//! ```text
//! failure  exit statuses; a failure's cause and advice
//! keys     keys as text
//! text     sizes, lists of partitions and times to live as text
//! survey   queries every member of a cluster for its status
//! verify   whether the replicas agree, and whether a node can be stopped
//! owners   the members' own copies of an object
//! wire     connections to servers, plain or with TLS
//! ```

pub mod failure;
pub mod keys;
pub mod owners;
pub mod survey;
pub mod text;
pub mod verify;
pub mod wire;
