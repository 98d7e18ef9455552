//! The HTTP API.
//!
//! ```text
//! connection  a TCP connection: limits, the version of HTTP, targets that are too long
//! router      a route for each path; the guard before it, error documents after it
//! sign_in     authenticates a request
//! api_state   state shared by all routes, including this client's access to the node
//! body        reads a request's body, within the limits of memory and time
//! path, query parse the raw bytes of the request's target
//! request_headers   looks up the headers that most requests don't have
//! kv          get, put and delete of one object; siblings; headers
//! batch       many gets, puts and deletes in one request
//! listing     a bucket's keys
//! changes     the change feed
//! openapi     the description of all routes
//! stored      storage usage by bucket and by prefix
//! bucket, users, backup, rescue, locate, replica, cluster, staleness, node, history, top, metrics, health   the other routes
//! console     the web console
//! peer        node-to-node requests
//! requests    request ids, response statuses and the request log
//! problem     all errors, and the one table of their statuses
//! ```

mod accept;
mod api_state;
mod backup;
mod batch;
mod body;
mod bucket;
mod changes;
mod cluster;
mod connection;
mod console;
mod console_state;
mod deadline;
mod guard;
mod health;
mod history;
mod json;
mod kv;
mod leftovers;
mod locate;
mod metrics;
mod ndjson;
mod node;
mod openapi;
mod path;
mod peer;
mod problem;
mod query;
mod replica;
mod request_headers;
mod requests;
mod rescue;
mod router;
mod sign_in;
mod staleness;
mod stored;
mod timestamp;
mod top;
mod usage_snapshot;
mod users;

pub use connection::{HttpListeners, serve, serve_with_limits};

use std::time::Duration;

use stator_node::FreezeDetector;

use crate::access::{AccessControl, WithoutUsers};
use crate::backend::DEFAULT_TIMEOUT;
use crate::memory::Memory;
use crate::tls::Tls;

/// Limits and access control settings of the HTTP API.
#[derive(Clone, Debug)]
pub struct HttpConfig {
    /// The longest accepted key, in bytes. Values above [`stator_core::object::Key::MAX_LEN`] have no
    /// effect.
    pub max_key_bytes: usize,
    pub max_object_bytes: usize,
    /// The timeout for data requests that don't specify one.
    pub request_timeout: Duration,
    /// The request memory pool, shared with the node's other APIs.
    pub memory: Memory,
    /// Detects process freezes, so that writes delayed by a freeze can be refused.
    pub freezes: FreezeDetector,
    /// The bearer token required for administration on a non-loopback listener, derived from the cluster
    /// secret. If `None`, administration is disabled on non-loopback listeners.
    pub admin_token: Option<String>,
    /// Whether the listener is on loopback. If so, requests must name a loopback host and must not come from
    /// a foreign web page.
    pub is_loopback: bool,
    pub tls: Tls,
    /// The access control, shared with the node's other APIs.
    pub access: AccessControl,
    pub without_users: WithoutUsers,
    /// The listeners, including Redis ones, that accept unencrypted remote connections.
    pub unencrypted: Vec<String>,
    /// The listeners, including Redis ones, that serve any remote client while there are no users.
    pub exposed: Vec<String>,
}

impl HttpConfig {
    /// The maximum size of a batch document: enough for one maximum-size object in base64, with room to
    /// spare.
    const fn max_batch_bytes(&self) -> usize {
        2 * self.max_object_bytes + 16 * 1024 * 1024
    }
}

impl Default for HttpConfig {
    fn default() -> Self {
        Self {
            max_key_bytes: 64 * 1024,
            max_object_bytes: 8 * 1024 * 1024,
            request_timeout: DEFAULT_TIMEOUT,
            memory: Memory::default(),
            freezes: FreezeDetector::default(),
            admin_token: None,
            is_loopback: true,
            tls: Tls::Off,
            access: AccessControl::default(),
            without_users: WithoutUsers::default(),
            unencrypted: Vec::new(),
            exposed: Vec::new(),
        }
    }
}
