//! Identifies the node that opened a connection to a proxy.
//!
//! The handshake is encrypted and all nodes share one IP address, so this looks up the process that owns the
//! other end of the socket in Linux's `/proc`. A scan takes up to 25 ms of CPU, so concurrent lookups share
//! one snapshot.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Instant;

use parking_lot::Mutex;

/// Maps connections to processes, and processes to nodes by their `--data` argument.
#[derive(Debug)]
pub(super) struct Diallers {
    data_dirs: Vec<PathBuf>,
    snapshot: Mutex<Option<Sockets>>,
}

/// A snapshot of the machine's sockets.
#[derive(Debug)]
struct Sockets {
    /// When the scan started. It includes all connections opened before then.
    taken_at: Instant,
    /// The system's table of TCP connections.
    table: String,
    /// Maps each socket's name to the index of the node that owns it.
    holders: HashMap<PathBuf, usize>,
}

impl Diallers {
    /// Takes the nodes' data directories, in node order.
    pub(super) fn new(data_dirs: Vec<PathBuf>) -> Self {
        Self { data_dirs, snapshot: Mutex::default() }
    }

    /// Returns the node that connected from `source` to `proxy` before `accepted_at`, or `None` if the
    /// process has exited or isn't a node. Does blocking I/O.
    pub(super) fn identify(
        &self,
        source: SocketAddr,
        proxy: SocketAddr,
        accepted_at: Instant,
    ) -> Option<usize> {
        let mut snapshot = self.snapshot.lock();
        if snapshot.as_ref().is_none_or(|snapshot| snapshot.taken_at <= accepted_at) {
            *snapshot = Some(self.scan()?);
        }
        snapshot.as_ref()?.holder(source, proxy)
    }

    fn scan(&self) -> Option<Sockets> {
        let taken_at = Instant::now();
        let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
        let pids = std::fs::read_dir("/proc").ok()?;
        let pids = pids.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let nodes = pids.filter_map(|pid| Some((pid, self.node_index(pid)?)));
        let holders = nodes.flat_map(|(pid, index)| open_files(pid).map(move |file| (file, index)));
        Some(Sockets { taken_at, table, holders: holders.collect() })
    }

    fn node_index(&self, pid: u32) -> Option<usize> {
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let mut args = command.split(|&byte| byte == 0);
        args.find(|arg| *arg == b"--data")?;
        let data = args.next()?;
        self.data_dirs.iter().position(|dir| dir.as_os_str().as_bytes() == data)
    }
}

impl Sockets {
    /// Finds the node that owns the socket from `local` to `remote`. Both addresses must match, since sockets
    /// with different destinations can share a local address.
    fn holder(&self, local: SocketAddr, remote: SocketAddr) -> Option<usize> {
        let addresses = format!(" {} {} ", format_address(local)?, format_address(remote)?);
        let (_, rest) = self.table.split_once(&addresses)?;
        let inode = rest.split_whitespace().nth(6)?;
        self.holders.get(&PathBuf::from(format!("socket:[{inode}]"))).copied()
    }
}

/// Formats an address as in `/proc/net/tcp`, where the IP is one hex number in native byte order.
fn format_address(address: SocketAddr) -> Option<String> {
    let SocketAddr::V4(address) = address else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port()))
}

/// The files and sockets that a process has open.
fn open_files(pid: u32) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(format!("/proc/{pid}/fd"));
    entries.into_iter().flatten().filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok())
}
