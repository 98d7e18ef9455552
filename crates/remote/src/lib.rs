//! Connects the commands to the real world: [`stator_tool::cluster::Cluster`] over HTTP, and plain sockets.

mod cluster;
mod machine;
pub mod wire;

pub use cluster::{Http, query_members, remote};
pub use machine::{Machine, retry};
