//! The logic of the operator's commands. It reaches a cluster and a clock only through [`cluster::Cluster`], so the
//! simulator runs it as it is shipped. Nothing here prints or parses flags.
//!
//! ```text
//! backup, restore   read a cluster into an archive, and write it back
//! import, copy      store objects from elsewhere; mirror one bucket to another
//! export            chooses what to write out, once all earlier writes can be found
//! rescue            merges a removed node's rows
//! verify            whether the replicas agree, and whether a node can be stopped
//!
//! writer            writes whole objects, for a restore, an import or a copy
//! pipeline          keeps many objects in flight, and gathers their requests into batches
//! bucket, drops     a bucket's properties; whether it was dropped meanwhile
//! repairs           waits for the writes that lie in hints
//! versions          keeps the versions of strong keys rising
//! survey, owners    every member's report; their own copies of an object
//! cluster           the way to a cluster
//! failure, progress exit statuses and advice; events for the user
//! keys, text        keys, sizes and times as text
//! selector          BUCKET/PREFIX
//! ```

pub mod backup;
pub mod bucket;
pub mod cluster;
pub mod copy;
pub mod drops;
pub mod export;
pub mod failure;
pub mod import;
pub mod keys;
pub mod owners;
pub mod pipeline;
pub mod progress;
pub mod repairs;
pub mod rescue;
pub mod restore;
pub mod selector;
pub mod survey;
pub mod text;
pub mod verify;
mod versions;
pub mod writer;
