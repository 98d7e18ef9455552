//! The Redis protocol.

mod abandoned;
mod bad_input;
mod client;
mod connection;
mod expiry;
mod failures;
mod handshake;
pub(crate) mod in_memory;
mod keys;
mod objects;
mod strings;
mod transactions;
