//! Messages between nodes, requests of clients, effects for the shell, and the traits of a store: all of it
//! plain data.

pub mod changes;
pub mod collect;
pub mod copy;
pub mod effect;
pub mod keys;
pub mod mark;
pub mod members;
pub mod message;
pub mod observe;
mod position;
pub mod probe;
pub mod query;
pub mod request;
pub mod status;
pub mod store;
pub mod stored;
