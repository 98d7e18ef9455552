//! State shared by all Redis connections.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use stator_node::PubSub;
use stator_redis::database::FIRST_STRONG;

use super::RespConfig;
use super::channels::Channels;
use super::failover::Failover;
use super::notifications::Notifier;
use super::request::RequestLimits;
use super::scripts::Scripts;
use crate::backend::Backend;
use crate::budget::Budget;
use crate::listener::ConnectionLimits;
use crate::memory::Memory;

const MAX_ARGUMENTS: usize = 64 * 1024;
/// The maximum request size, as a multiple of the maximum value size.
const MAX_VALUES_PER_REQUEST: usize = 8;
/// A floor for the argument size limit, since a key may be longer than the largest value.
const MIN_ARGUMENT_LIMIT: usize = 64 * 1024;
const MAX_RETAINED_BYTES: usize = 256 << 20;

pub(super) type SharedApi = Arc<ApiState>;

/// The node behind the API, and the API's settings and counters.
pub(super) struct ApiState {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) config: RespConfig,
    pub(super) limits: ConnectionLimits,
    pub(super) listen_ip: IpAddr,
    pub(super) memory: Memory,
    /// The memory for subscriptions and long client names.
    pub(super) retained: Budget,
    pub(super) failover: Failover,
    pub(super) scripts: Scripts,
    pub(super) notifier: Notifier,
    pub(super) channels: Arc<Channels>,
    /// The handle for reaching subscribers on other nodes.
    pub(super) pubsub: Option<PubSub>,
    pub(super) started_at: Instant,
    clients: AtomicU64,
    /// Cloned by each connection, so its reference count tracks the open connections.
    connection_token: Arc<()>,
    commands: AtomicU64,
}

impl ApiState {
    pub(super) fn new(
        backend: Arc<dyn Backend>,
        config: RespConfig,
        limits: ConnectionLimits,
        listen_ip: IpAddr,
    ) -> io::Result<SharedApi> {
        let channels = Arc::<Channels>::default();
        Ok(Arc::new(Self {
            pubsub: backend.start_pubsub(channels.clone()).transpose()?,
            channels,
            notifier: Notifier::new(Arc::clone(&backend), config.request_timeout),
            backend,
            limits,
            listen_ip,
            memory: config.memory.clone(),
            retained: Budget::new(MAX_RETAINED_BYTES),
            failover: Failover::new(),
            config,
            scripts: Scripts::new(),
            started_at: Instant::now(),
            clients: AtomicU64::new(0),
            connection_token: Arc::default(),
            commands: AtomicU64::new(0),
        }))
    }

    /// Resolves a client's database number, redirecting databases 0 to 15 to their strong counterparts if
    /// they have been made strong.
    pub(super) fn database(&self, number: u8) -> u8 {
        if number < FIRST_STRONG && self.backend.view().is_strong_database(number) {
            number + FIRST_STRONG
        } else {
            number
        }
    }

    pub(super) fn request_limits(&self) -> RequestLimits {
        let max_argument_bytes = self.config.max_object_bytes.max(MIN_ARGUMENT_LIMIT);
        let max_request_bytes = max_argument_bytes.saturating_mul(MAX_VALUES_PER_REQUEST);
        RequestLimits { max_arguments: MAX_ARGUMENTS, max_argument_bytes, max_request_bytes }
    }

    pub(super) fn next_client_id(&self) -> u64 {
        self.clients.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns a token that counts as an open connection until it is dropped.
    pub(super) fn connection_token(&self) -> Arc<()> {
        Arc::clone(&self.connection_token)
    }

    /// The number of open connections.
    pub(super) fn connected(&self) -> usize {
        Arc::strong_count(&self.connection_token) - 1
    }

    /// The number of connections accepted so far.
    pub(super) fn clients(&self) -> u64 {
        self.clients.load(Ordering::Relaxed)
    }

    pub(super) fn count_command(&self) {
        self.commands.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of commands received so far.
    pub(super) fn commands(&self) -> u64 {
        self.commands.load(Ordering::Relaxed)
    }
}
