//! What all connections of the Redis protocol share.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use stator_node::PubSub;
use stator_redis::database::FIRST_STRONG;

use super::RespConfig;
use super::channels::Channels;
use super::notifications::Notifier;
use super::reads::Reads;
use super::request::RequestLimits;
use super::scripts::Scripts;
use super::semaphore::Semaphore;
use crate::backend::Backend;
use crate::listener::ConnectionLimits;
use crate::memory::Memory;

const ARGUMENTS: usize = 64 * 1024;
/// All arguments of one request may have this many times the size of the largest value.
const VALUES: usize = 8;
/// The lowest limit for one argument: a key may be longer than the largest value.
const LEAST_ARGUMENT: usize = 64 * 1024;

pub(super) type Shared = Arc<Front>;

/// The node behind the API, and the API's settings and counters.
pub(super) struct Front {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) config: RespConfig,
    pub(super) limits: ConnectionLimits,
    pub(super) listens_on: IpAddr,
    pub(super) memory: Memory,
    /// Limits the operations under way at the node.
    pub(super) under_way: Semaphore,
    /// Limits the reads among them.
    pub(super) reads: Reads,
    pub(super) scripts: Scripts,
    pub(super) notifier: Notifier,
    pub(super) channels: Arc<Channels>,
    /// The subscribers of other nodes.
    pub(super) pubsub: Option<PubSub>,
    pub(super) opened: Instant,
    clients: AtomicU64,
    /// Each connection has a copy of this.
    present: Arc<()>,
    commands: AtomicU64,
}

impl Front {
    pub(super) fn new(
        backend: Arc<dyn Backend>,
        config: RespConfig,
        limits: ConnectionLimits,
        listens_on: IpAddr,
    ) -> io::Result<Shared> {
        let channels = Arc::<Channels>::default();
        Ok(Arc::new(Self {
            pubsub: backend.start_pubsub(channels.clone()).transpose()?,
            channels,
            notifier: Notifier::new(Arc::clone(&backend), config.request_timeout),
            backend,
            limits,
            listens_on,
            memory: config.memory.clone(),
            under_way: Semaphore::new(config.max_under_way.max(1)),
            reads: Reads::new(&config),
            config,
            scripts: Scripts::new(),
            opened: Instant::now(),
            clients: AtomicU64::new(0),
            present: Arc::default(),
            commands: AtomicU64::new(0),
        }))
    }

    /// The database that a client means by this number. Those from 0 to 15 may have been made strong.
    pub(super) fn database(&self, number: u8) -> u8 {
        if number < FIRST_STRONG && self.backend.view().is_strong_database(number) {
            number + FIRST_STRONG
        } else {
            number
        }
    }

    pub(super) fn request_limits(&self) -> RequestLimits {
        let argument_bytes = self.config.max_object_bytes.max(LEAST_ARGUMENT);
        let request_bytes = argument_bytes.saturating_mul(VALUES);
        RequestLimits { arguments: ARGUMENTS, argument_bytes, request_bytes }
    }

    pub(super) fn next_client(&self) -> u64 {
        self.clients.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// What a connection keeps as long as it is open.
    pub(super) fn presence(&self) -> Arc<()> {
        Arc::clone(&self.present)
    }

    /// The number of open connections.
    pub(super) fn connected(&self) -> usize {
        Arc::strong_count(&self.present) - 1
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
