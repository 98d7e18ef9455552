//! The API of native clients, which know the ring and send requests straight to a replica of their
//! key (the paper, 5: client-driven coordination).
//!
//! ```text
//! connection  frames in, frames out: many calls at a time, answered as soon as they are ready
//! call        what a call needs from the node, within the API's limits
//! picture     the ring, as clients receive it
//! ```
//!
//! A client is the user `native` until it signs in as another.
//!
//! The rule: a client can do nothing but what [`stator_wire::client::CallRequest`] names. Anything else ends
//! its connection, and the client is told why. The calls of one connection, those of all connections,
//! and their memory are limited. Beyond that nothing more is read.
//!
//! The node itself does the handshake and hands clients on ([`stator_node::Node::clients`]).

mod call;
mod connection;
mod front;
mod picture;

pub use connection::{serve, serve_within};

use crate::access::AccessControl;
use crate::freeze::Freezes;
use crate::memory::Memory;

#[derive(Clone, Debug)]
pub struct NativeConfig {
    /// The longest accepted key, in bytes. Values above [`stator_core::object::Key::MAX_LEN`] have no
    /// effect.
    pub max_key_bytes: usize,
    /// The largest accepted value, in bytes.
    pub max_object_bytes: usize,
    /// How many operations of all connections may be under way at the node; others wait.
    pub max_under_way: usize,
    /// The memory for requests, which the node's other APIs share.
    pub memory: Memory,
    /// Writes that waited through one of these are refused.
    pub freezes: Freezes,
    /// Who may do what, as the node's other APIs have it.
    pub access: AccessControl,
}

impl Default for NativeConfig {
    fn default() -> Self {
        Self {
            max_key_bytes: 64 * 1024,
            max_object_bytes: 8 * 1024 * 1024,
            max_under_way: 1024,
            memory: Memory::default(),
            freezes: Freezes::default(),
            access: AccessControl::default(),
        }
    }
}
