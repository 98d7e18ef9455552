//! What all connections of native clients share.

use std::sync::Arc;

use stator_core::ring::RingVersion;
use tokio::sync::Semaphore;

use super::NativeConfig;
use crate::backend::Backend;
use crate::listener::ConnectionLimits;
use crate::memory::Memory;

/// The maximum size of a call without its value: names, context, metadata, numbers.
const BESIDE_VALUE: usize = 256 * 1024;

pub(super) type Shared = Arc<Front>;

/// The node behind the API, and the API's settings.
pub(super) struct Front {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) config: NativeConfig,
    pub(super) limits: ConnectionLimits,
    pub(super) memory: Memory,
    /// Limits the operations under way at the node.
    pub(super) under_way: Semaphore,
}

impl Front {
    pub(super) fn new(
        backend: Arc<dyn Backend>,
        config: NativeConfig,
        limits: ConnectionLimits,
    ) -> Shared {
        Arc::new(Self {
            backend,
            limits,
            memory: config.memory.clone(),
            under_way: Semaphore::new(config.max_under_way.max(1)),
            config,
        })
    }

    /// The longest accepted frame; a longer one ends the connection. Frames may be larger than the
    /// largest value, so that a client whose value is too large gets an error instead.
    pub(super) fn longest_frame(&self) -> usize {
        self.config.max_object_bytes.saturating_mul(2).saturating_add(BESIDE_VALUE)
    }

    /// The newest ring that the node knows.
    pub(super) fn ring(&self) -> RingVersion {
        self.backend.view().ring_version()
    }
}
