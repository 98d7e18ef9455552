//! Budgets the process's file descriptors. Each connection, table and journal needs a descriptor, and the
//! store fails permanently if it can't open a file.
//!
//! Invariant: clients leave half of the descriptors to peers and the store, and peers leave a quarter to the
//! store. The kernel always assigns the lowest free descriptor, so a new connection's descriptor shows how
//! many are in use.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use rustix::process::{Resource, getrlimit};

/// The number of descriptors withheld from clients. It is lower with a small limit, and higher with a very large one, with
/// which the store keeps more files open.
const INTERNAL_RESERVE: u64 = 8192;
/// The number of descriptors reserved for the store alone, with the same exceptions.
const STORE_RESERVE: u64 = 2048;

/// The process's open file limit, or `None` if it is unlimited.
fn limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

fn client_limit(limit: u64) -> u64 {
    limit - INTERNAL_RESERVE.max(limit / 16).min(limit / 2)
}

fn peer_limit(limit: u64) -> u64 {
    limit - STORE_RESERVE.max(limit / 24).min(limit / 4)
}

/// How many descriptors were in use, at least, when a connection was opened.
pub fn in_use(connection: &impl AsFd) -> u64 {
    u64::try_from(connection.as_fd().as_raw_fd()).unwrap_or_default()
}

fn is_below_limit(connection: &impl AsFd, share: impl Fn(u64) -> u64) -> bool {
    limit().is_none_or(|limit| in_use(connection) < share(limit))
}

/// Whether a client's new connection leaves enough files for peers and the store. If not, it must be
/// refused.
pub(crate) fn can_accept_client(connection: &impl AsFd) -> bool {
    is_below_limit(connection, client_limit)
}

/// Whether a peer's new connection leaves enough files for the store.
pub fn can_accept_peer(connection: &impl AsFd) -> bool {
    is_below_limit(connection, peer_limit)
}

/// The maximum number of client connections, or `None` if there is no limit.
pub fn max_clients() -> Option<u64> {
    limit().map(client_limit)
}

/// Whether an error means that the process or the system is out of file descriptors.
pub(crate) fn is_exhausted(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let codes = [Errno::MFILE, Errno::NFILE].map(Errno::raw_os_error);
    error.raw_os_error().is_some_and(|error| codes.contains(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserves_descriptors_for_peers_and_store() {
        for (limit, clients, peers) in [
            (256, 128, 192),
            (1024, 512, 768),
            (20_000, 11_808, 17_952),
            (1 << 20, 983_040, 1_004_886),
        ] {
            assert_eq!((client_limit(limit), peer_limit(limit)), (clients, peers));
        }
    }
}
