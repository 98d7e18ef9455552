//! The HTTP API.
//!
//! ```text
//! connection  a TCP connection: limits, the version of HTTP, targets that are too long
//! router      a route for each path; the guard before it, error documents after it
//! sign_in     who a request comes from
//! front       what all routes share: the node, as this client may use it
//! body        reads a request's body, within the limits of memory and time
//! path, query parse the raw bytes of the request's target
//! kv          get, put and delete of one object; siblings; headers
//! batch       many gets, puts and deletes in one request
//! listing     a bucket's keys
//! changes     the change feed
//! openapi     the description of all routes
//! stored      how much there is, in each bucket and below each prefix
//! bucket, users, backup, rescue, locate, replica, cluster, staleness, node, history, top, metrics, health   the other routes
//! console     pages for people
//! peer        what one node asks another
//! requests    the id of each request, its answer's status, and its line in the log
//! problem     all errors, and the one table of their statuses
//! ```

mod accept;
mod backup;
mod batch;
mod body;
mod bucket;
mod changes;
mod cluster;
mod connection;
mod console;
mod console_state;
mod counted;
mod front;
mod guard;
mod health;
mod history;
mod json;
mod kv;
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
mod requests;
mod rescue;
mod router;
mod sign_in;
mod staleness;
mod stored;
mod top;
mod users;
mod when;

pub use connection::{serve, serve_within};

use std::time::Duration;

use crate::access::AccessControl;
use crate::backend::DEFAULT_TIMEOUT;
use crate::freeze::Freezes;
use crate::memory::Memory;
use crate::tls::Tls;

/// Limits of the HTTP API, and who may administer the cluster through it.
#[derive(Clone, Debug)]
pub struct HttpConfig {
    /// The longest accepted key, in bytes. Values above [`stator_core::object::Key::MAX_LEN`] have no
    /// effect.
    pub max_key_bytes: usize,
    pub max_object_bytes: usize,
    /// The time limit of requests for data that name none.
    pub request_timeout: Duration,
    /// The memory for requests, which the node's other APIs share.
    pub memory: Memory,
    /// Writes that waited through one of these are refused.
    pub freezes: Freezes,
    /// What `Authorization: Bearer` must have for administration through a listener that is not on
    /// loopback, derived from the cluster's secret. Without it, nobody can administer there.
    pub admin_token: Option<String>,
    /// Whether the listener is on loopback. Then only requests are answered that name a loopback host
    /// and come from no foreign web page.
    pub is_loopback: bool,
    pub tls: Tls,
    /// Who may do what, as the node's other APIs have it.
    pub access: AccessControl,
    /// Where clients on other machines can connect without encryption, also for the Redis protocol.
    pub unencrypted: Vec<String>,
    /// Where anybody on other machines can connect, also for the Redis protocol.
    pub exposed: Vec<String>,
}

impl HttpConfig {
    /// The largest accepted batch document, in bytes: enough for an object of the largest size in
    /// base64, and for others besides.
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
            freezes: Freezes::default(),
            admin_token: None,
            is_loopback: true,
            tls: Tls::Off,
            access: AccessControl::default(),
            unencrypted: Vec::new(),
            exposed: Vec::new(),
        }
    }
}
