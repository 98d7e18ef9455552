//! The native protocol API. Native clients know the ring and send each request directly to a replica of its
//! key (the paper, 5: client-driven coordination).
//!
//! ```text
//! connection  frames in, frames out: many calls at a time, answered as soon as they are ready
//! call        executes a call, within the API's limits
//! topology    the ring, as clients receive it
//! ```
//!
//! A client acts as the `native` user until it signs in.
//!
//! A client can only send a [`stator_wire::client::CallRequest`]. Anything else closes its connection with an
//! explanation. Concurrent calls are limited per connection, per node and by memory. When a limit is reached,
//! the node stops reading from the connection.
//!
//! The node performs the handshake and then passes clients to this API ([`stator_node::Node::clients`]).

mod api_state;
mod call;
mod connection;
mod topology;

pub use connection::{serve, serve_with_limits};

use stator_node::FreezeDetector;

use crate::access::{AccessControl, WithoutUsers};
use crate::memory::Memory;

#[derive(Clone, Debug)]
pub struct NativeConfig {
    /// The longest accepted key, in bytes. Values above [`stator_core::object::Key::MAX_LEN`] have no
    /// effect.
    pub max_key_bytes: usize,
    /// The largest accepted value, in bytes.
    pub max_object_bytes: usize,
    /// The request memory pool, shared with the node's other APIs.
    pub memory: Memory,
    /// Detects process freezes. Writes that were queued during one are refused.
    pub freezes: FreezeDetector,
    /// Access control, shared with the node's other APIs.
    pub access: AccessControl,
    pub without_users: WithoutUsers,
}

impl Default for NativeConfig {
    fn default() -> Self {
        Self {
            max_key_bytes: 64 * 1024,
            max_object_bytes: 8 * 1024 * 1024,
            memory: Memory::default(),
            freezes: FreezeDetector::default(),
            access: AccessControl::default(),
            without_users: WithoutUsers::default(),
        }
    }
}
