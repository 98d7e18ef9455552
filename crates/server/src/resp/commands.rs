//! The commands, by topic.

pub(super) mod about;
pub(super) mod combined;
pub(super) mod connection;
pub(super) mod counter;
pub(super) mod expiry;
pub(super) mod flush;
pub(super) mod keys;
pub(super) mod members;
mod moment;
pub(super) mod objects;
mod options;
pub(super) mod read;
pub(super) mod scan;
pub(super) mod script;
mod several;
pub(super) mod sort;
mod sorted;
pub(super) mod strong;
pub(super) mod subscribe;
pub(super) mod transaction;
pub(super) mod write;
