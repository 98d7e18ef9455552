//! The APIs of a node: HTTP, the Redis protocol, and the native protocol.
//!
//! The APIs don't know each other. What several of them need has modules of its own: `listener`,
//! `access`, `tls`, `memory`, `workers`, `feed`, `freeze`, `local`, `locate`, `clock`.
//!
//! An API decides nothing about data: it parses a request, makes one call of [`stator_db::Db`], and encodes the result in its
//! own protocol. The calls reach the node through the trait [`Backend`], as administrative requests do.
//!
//! Limits on keys, objects and metadata apply only to clients: repair, handoff and transfer always merge (rule 11, hints).

pub mod access;
mod ages;
pub mod backend;
mod clock;
mod endurance;
mod feed;
mod freeze;
pub mod http;
mod listener;
mod local;
mod locate;
mod memory;
pub mod native;
pub mod resp;
mod socket;
pub mod tls;
mod workers;

pub use access::{AccessControl, Audit};
pub use backend::{Backend, Reply};
pub use freeze::Freezes;
pub use http::{HttpConfig, serve, serve_within};
pub use listener::ConnectionLimits;
pub use memory::Memory;
pub use native::NativeConfig;
pub use resp::RespConfig;
pub use tls::Tls;
