//! The APIs of a node: HTTP, the Redis protocol, and the native protocol.
//!
//! The APIs are independent of each other. Shared code is in `listener`, `access`, `tls`, `memory`, `budget`,
//! `workers`, `feed`, `freeze`, `local`, `locate` and `clock`.
//!
//! An API contains no data logic: it parses a request, makes one call to [`stator_db::Db`], and encodes the
//! result in its own protocol. These calls, like admin requests, reach the node through the [`Backend`]
//! trait.
//!
//! Limits on keys, objects and metadata apply only to clients: repair, handoff and transfer always merge (rule 11, hints).

pub mod access;
pub mod backend;
mod budget;
mod clock;
mod feed;
pub mod http;
mod input;
mod listener;
mod local;
mod locate;
mod memory;
pub mod native;
pub mod resp;
mod socket;
pub mod tls;
mod workers;

pub use access::{AccessControl, Audit, WithoutUsers};
pub use backend::{Backend, BackendFuture};
pub use http::{HttpConfig, HttpListeners, serve, serve_with_limits};
pub use listener::ConnectionLimits;
pub use memory::Memory;
pub use native::NativeConfig;
pub use resp::RespConfig;
pub use tls::Tls;
