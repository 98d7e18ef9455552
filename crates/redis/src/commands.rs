//! The commands, grouped by topic. Each file starts with its entries in the command table.

pub(crate) mod connection;
pub(crate) mod counter;
mod decimal;
pub(crate) mod expiry;
pub(crate) mod flush;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod keys;
mod members;
mod multi_key;
pub(crate) mod objects;
mod options;
pub(crate) mod scan;
pub(crate) mod script;
pub(crate) mod set;
pub(crate) mod sort;
pub(crate) mod sorted_set;
pub(crate) mod string;
