//! State shared by all native connections.

use std::sync::Arc;

use stator_core::ring::RingVersion;

use super::NativeConfig;
use crate::backend::Backend;
use crate::listener::ConnectionLimits;
use crate::memory::Memory;

/// The maximum size of a call, excluding its value. Covers names, context, metadata and numeric fields.
const MAX_CALL_OVERHEAD: usize = 256 * 1024;

pub(super) type SharedApi = Arc<ApiState>;

/// The node behind the API, and the API's settings.
pub(super) struct ApiState {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) config: NativeConfig,
    pub(super) limits: ConnectionLimits,
    pub(super) memory: Memory,
}

impl ApiState {
    pub(super) fn new(
        backend: Arc<dyn Backend>,
        config: NativeConfig,
        limits: ConnectionLimits,
    ) -> SharedApi {
        Arc::new(Self { backend, limits, memory: config.memory.clone(), config })
    }

    /// The maximum frame length. A longer frame closes the connection, so the limit is well above the maximum
    /// value size, to let a client with an oversized value get an ordinary error.
    pub(super) fn max_frame_len(&self) -> usize {
        self.config.max_object_bytes.saturating_mul(2).saturating_add(MAX_CALL_OVERHEAD)
    }

    /// The latest ring version known to this node.
    pub(super) fn ring(&self) -> RingVersion {
        self.backend.view().ring_version()
    }
}
