//! The Redis protocol.

mod abandoned;
mod bad_input;
mod client;
mod connection;
mod expiry;
mod failing;
mod handshake;
mod keys;
mod objects;
pub(crate) mod shelf;
mod strings;
mod transactions;
