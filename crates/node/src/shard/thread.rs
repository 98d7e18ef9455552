//! A shard's thread: a current-thread runtime whose main task runs the event loop.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use stator_core::object::context::Sealer;
use stator_core::protocol::collect::COLLECT_INTERVAL;
use stator_core::random::Random;
use stator_core::shard::{MAX_SCRUB_BYTES, ShardConfig};
use tokio::runtime::Handle;

use super::ShardParts;
use super::core_loop::CoreLoop;
use super::stop::StopReceiver;
use crate::config::Engine;
use crate::disk::DiskGauge;
use crate::mail::{ShardMailbox, ShardReceiver};
use crate::me::Me;
use crate::stats::Counters;
use crate::store_writer::ShardIndex;

pub(super) struct Setup {
    pub(super) parts: Arc<ShardParts>,
    pub(super) me: Arc<Me>,
    pub(super) index: ShardIndex,
    pub(super) config: ShardConfig,
    pub(super) random: Random,
    /// None for an engine that stores nothing on disk.
    pub(super) disk: Option<DiskGauge>,
    pub(super) counters: Arc<Counters>,
    pub(super) shards: Arc<[ShardMailbox]>,
    pub(super) stop: StopReceiver,
}

impl Setup {
    pub(super) fn new(
        parts: &Arc<ShardParts>,
        index: ShardIndex,
        sealer: Sealer,
        shards: Arc<[ShardMailbox]>,
        stop: StopReceiver,
    ) -> Self {
        let node = &parts.config;
        let config = ShardConfig {
            me: parts.me.node,
            shard: index.0,
            shards: parts.me.shards,
            sealer,
            boot: parts.me.boot,
            store: parts.store_condition,
            is_in_memory: parts.config.engine == crate::Engine::Memory,
            hint_limits: node.hint_limits,
            cache_bytes: node.cache_bytes / u64::from(parts.me.shards),
            scrub_interval: node.scrub_interval,
            change_retention: node.change_retention,
            max_scrub_bytes: MAX_SCRUB_BYTES,
            read_ahead: matches!(node.engine, Engine::Disk(_)),
            collect_interval: COLLECT_INTERVAL,
            max_background_rate: node.background_rate.per_shard(parts.me.shards),
            max_requests: node.max_requests,
        };
        let disk = match node.engine {
            Engine::Disk(_) => Some(DiskGauge::new(parts.store_dir.clone(), node.disk_reserve)),
            Engine::Memory => None,
        };
        Self {
            parts: Arc::clone(parts),
            me: Arc::clone(&parts.me),
            index,
            config,
            random: parts.random.child(&format!("shard {}", index.0)),
            disk,
            counters: Arc::clone(&parts.counters[usize::from(index.0)]),
            shards,
            stop,
        }
    }
}

/// Starts the thread and returns a handle for spawning other tasks on it. The thread and its tasks end
/// when the node stops or fails.
pub(super) fn spawn(setup: Setup, receiver: ShardReceiver) -> io::Result<(JoinHandle<()>, Handle)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let failure = setup.me.failure.clone();
    let builder = std::thread::Builder::new().name(format!("stator-shard-{}", setup.index.0));
    let thread = builder.spawn(move || {
        let _guard = failure.guard();
        runtime.spawn(receiver.calls.run_wakeups());
        // Run the core as a spawned task, like the socket tasks, so that it is queued behind those that are
        // already ready and its next iteration includes their inputs. Running it directly in `block_on` would
        // also cost a system call per wake-up. The future is boxed because it is large in builds with tracing
        // spans.
        let core =
            runtime.spawn(async move { Box::pin(CoreLoop::new(setup, receiver).run()).await });
        if let Err(error) = runtime.block_on(core) {
            std::panic::resume_unwind(error.into_panic());
        }
    })?;
    Ok((thread, handle))
}
