//! The Redis API, which speaks RESP2 and RESP3 to existing Redis clients.
//!
//! ```text
//! connection  a TCP connection: input, commands in flight, output
//! request     parses requests, within limits; inline commands
//! batch       pipelined commands that may run at the same time
//! executor    runs the commands of stator-redis for one connection
//! commands    connection and server commands
//! failover    moves clients away from nodes that can't serve them
//! permissions checks the permissions that a command's row requires
//! client      per-connection state: protocol, database, name, user, transaction
//! scripts     the scripts of clients, and the threads that run them
//! channels    this node's subscribers by channel, and their queues of published messages
//! notifications   keyspace notifications
//! subscriptions   which messages and notifications one connection gets
//! ```
//!
//! Database `i` is the bucket `redis.i`, which is created as last-write-wins (safety rule 7). As in every
//! API, an acknowledged write is on disk on W nodes. Commands that need stronger guarantees (`NX`, scripts)
//! work in strong databases, numbered 16 and up. In other databases they fail with an explanatory error
//! rather than return a wrong result.

mod api_state;
mod batch;
mod channels;
mod client;
mod commands;
mod connection;
mod executor;
mod failover;
mod notifications;
mod permissions;
mod rates;
mod request;
mod scripts;
mod subscriptions;

pub use connection::{serve, serve_with_limits};

use std::time::Duration;

use stator_node::FreezeDetector;

use crate::access::{AccessControl, WithoutUsers};
use crate::backend::DEFAULT_TIMEOUT;
use crate::memory::Memory;
use crate::tls::Tls;

/// Configuration of the Redis API.
#[derive(Clone, Debug)]
pub struct RespConfig {
    /// The longest accepted key, in bytes. Values above [`stator_core::object::Key::MAX_LEN`] have no
    /// effect.
    pub max_key_bytes: usize,
    /// The largest accepted value, in bytes.
    pub max_object_bytes: usize,
    /// The timeout for data requests.
    pub request_timeout: Duration,
    /// The request memory pool, shared with the node's other APIs.
    pub memory: Memory,
    /// Detects process freezes. Writes that were queued during one are refused.
    pub freezes: FreezeDetector,
    /// How many reply bytes a client may leave unread before its commands are paused. Also limits the input
    /// that is buffered while they are paused.
    pub max_unread_bytes: usize,
    pub tls: Tls,
    /// Access control, shared with the node's other APIs.
    pub access: AccessControl,
    pub without_users: WithoutUsers,
}

impl Default for RespConfig {
    fn default() -> Self {
        Self {
            max_key_bytes: 64 * 1024,
            max_object_bytes: 8 * 1024 * 1024,
            request_timeout: DEFAULT_TIMEOUT,
            memory: Memory::default(),
            freezes: FreezeDetector::default(),
            max_unread_bytes: 64 * 1024 * 1024,
            tls: Tls::Off,
            access: AccessControl::default(),
            without_users: WithoutUsers::default(),
        }
    }
}
