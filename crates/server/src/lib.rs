//! The APIs of a node: HTTP, the Redis protocol, and the native protocol.
//!
//! The APIs don't know each other. What several of them need has modules of its own: `listener`,
//! `access`, `tls`, `memory`, `scan`, `feed`, `typed`, `locate`, `context`, `clock`, `largest`.
//!
//! An API parses requests, enforces limits and refuses what it must; it decides nothing about data.
//! An accepted request becomes an [`stator_core::protocol::request::Operation`] or an
//! [`stator_core::membership::admin::AdminRequest`], which goes to the node through the trait
//! [`Backend`]. The API then writes the node's answer in its own protocol.
//!
//! The limits on keys, objects and metadata are enforced here and only here: repair, handoff and
//! transfer always merge (rule 11, hints).

pub mod access;
mod ages;
pub mod backend;
mod clock;
mod context;
mod endurance;
mod feed;
pub mod http;
mod largest;
mod listener;
mod locate;
mod memory;
pub mod native;
pub mod resp;
mod scan;
mod socket;
pub mod tls;
mod typed;

pub use access::{AccessControl, Audit};
pub use backend::{Backend, Reply};
pub use http::{HttpConfig, serve, serve_within};
pub use listener::ConnectionLimits;
pub use native::NativeConfig;
pub use resp::RespConfig;
pub use tls::Tls;
