//! The Redis protocol's API: RESP2 and RESP3, for existing clients.
//!
//! ```text
//! connection  a TCP connection: input, commands under way, output
//! request     parses requests, within limits; inline commands
//! batch       pipelined commands that may run at the same time
//! window, reads   how many operations one connection, and all reads, may have at the node at a time
//! executor    runs the commands of stator-redis for one connection
//! commands    the commands that are about a connection or its node
//! rights      checks the permissions that a command's row requires
//! client      what a connection has chosen: protocol, database, name, user, transaction
//! scripts     the scripts of clients, and the threads that run them
//! channels    this node's subscribers by channel, and their queues of published messages
//! notifications   what has happened to keys
//! subscriptions   which messages and notifications one connection gets
//! ```
//!
//! Database `i` is the bucket `redis.i`, which is last-write-wins from its creation (rule 7). An
//! acknowledged write is on disk on W nodes, as through every API. Commands that need more than that
//! (`NX`, scripts) work in strong databases, from 16 on. In the others they are refused with an
//! error that says so, never answered wrongly.

mod batch;
mod channels;
mod client;
mod commands;
mod connection;
mod executor;
mod front;
mod notifications;
mod rates;
mod reads;
mod request;
mod rights;
mod scripts;
mod semaphore;
mod subscriptions;
mod window;

pub use connection::{serve, serve_within};

use std::time::Duration;

use crate::access::AccessControl;
use crate::backend::DEFAULT_TIMEOUT;
use crate::freeze::Freezes;
use crate::memory::Memory;
use crate::tls::Tls;

/// Limits of the Redis protocol's API.
#[derive(Clone, Debug)]
pub struct RespConfig {
    /// The longest accepted key, in bytes. Values above [`stator_core::object::Key::MAX_LEN`] have no
    /// effect.
    pub max_key_bytes: usize,
    /// The largest accepted value, in bytes.
    pub max_object_bytes: usize,
    /// The time limit of requests for data.
    pub request_timeout: Duration,
    /// How many operations of all connections may be under way at the node; others wait.
    pub max_under_way: usize,
    /// The memory for requests, which the node's other APIs share.
    pub memory: Memory,
    /// Writes that waited through one of these are refused.
    pub freezes: Freezes,
    /// How many bytes of replies a client may leave unread while its commands go on. As many bytes of
    /// further commands are read and stored until it reads its replies.
    pub max_unread_bytes: usize,
    pub tls: Tls,
    /// Who may do what, as the node's other APIs have it.
    pub access: AccessControl,
}

impl Default for RespConfig {
    fn default() -> Self {
        Self {
            max_key_bytes: 64 * 1024,
            max_object_bytes: 8 * 1024 * 1024,
            request_timeout: DEFAULT_TIMEOUT,
            max_under_way: 1024,
            memory: Memory::default(),
            freezes: Freezes::default(),
            max_unread_bytes: 64 * 1024 * 1024,
            tls: Tls::Off,
            access: AccessControl::default(),
        }
    }
}
