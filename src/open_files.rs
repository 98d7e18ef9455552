//! Raises the process's limit on open files. Each connection and each of the store's tables needs a
//! descriptor, so the typical 1,024 would run out long before the connection limit.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use stator_node::open_files;

/// A warning is logged if the limit allows fewer client connections than this.
const MIN_CLIENT_CONNECTIONS: u64 = 1000;
/// Limits to try if the soft limit can't be raised to the hard limit. The last is macOS's `OPEN_MAX`.
const FALLBACK_LIMITS: [u64; 3] = [65_536, 24_576, 10_240];

/// Raises the limit as far as the system allows.
pub(crate) fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let set = |limit| setrlimit(Resource::Nofile, Rlimit { current: limit, maximum });
    // macOS reports an unlimited hard limit, but rejects values above the kernel's per-process maximum.
    let mut fallbacks =
        FALLBACK_LIMITS.into_iter().map(Some).filter(|limit| current.is_some() && *limit > current);
    if let Err(error) = set(maximum)
        && !fallbacks.any(|limit| set(limit).is_ok())
    {
        tracing::warn!("can't raise the limit of {current:?} open files: {error}");
    }
    if let Some(capacity) =
        open_files::max_clients().filter(|&capacity| capacity < MIN_CLIENT_CONNECTIONS)
    {
        tracing::warn!(
            "the limit on open files leaves room for only {capacity} client connections: raise the \
             hard limit (`ulimit -Hn`, or LimitNOFILE in systemd)"
        );
    }
}
