//! Plain data types for peer messages, client requests and effects, plus the store traits.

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
mod size;
pub mod snapshot;
pub mod status;
pub mod store;
pub mod stored;
