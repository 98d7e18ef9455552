//! Raises the process's limit of open files. Each connection takes one, and so do the store's tables:
//! the usual 1,024 would be used up long before the limit for connections.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use stator_node::open_files;

/// If there is room for fewer clients than this, the operator is warned.
const FEW: u64 = 1000;
/// Limits to try if the hard limit is refused. The last is `OPEN_MAX` of macOS.
const FALLBACKS: [u64; 3] = [65_536, 24_576, 10_240];

/// Raises the limit as far as the system allows.
pub(crate) fn allow_as_many_as_may_be() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let set = |limit| setrlimit(Resource::Nofile, Rlimit { current: limit, maximum });
    // macOS reports no hard limit, but refuses more than its kernel allows each process.
    let mut lower =
        FALLBACKS.into_iter().map(Some).filter(|limit| current.is_some() && *limit > current);
    if let Err(error) = set(maximum)
        && !lower.any(|limit| set(limit).is_ok())
    {
        tracing::warn!("can't raise the limit of {current:?} open files: {error}");
    }
    if let Some(room) = open_files::max_clients().filter(|&room| room < FEW) {
        tracing::warn!(
            "the limit on open files leaves room for only {room} client connections: raise the \
             hard limit (`ulimit -Hn`, or LimitNOFILE in systemd)"
        );
    }
}
