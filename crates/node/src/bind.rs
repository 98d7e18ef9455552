//! Opens the ports of a node.

use std::io;
use std::net::{SocketAddr, TcpListener};

use socket2::SockRef;

/// Listens without blocking. As many connections may wait to be accepted as the system allows, since a failover moves all
/// clients at once.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    // The kernel lowers this to `somaxconn`.
    SockRef::from(&listener).listen(i32::MAX)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::TcpStream;
    use std::time::Duration;

    use super::*;

    #[test]
    fn burst_of_connections_waits_in_the_kernel() {
        let limit = std::fs::read_to_string("/proc/sys/net/core/somaxconn").expect("Linux has it");
        let count = limit.trim().parse::<usize>().expect("a number").min(200);
        let listener = bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let connect = |_| TcpStream::connect_timeout(&address, Duration::from_secs(30));
        (0..count).map(connect).collect::<io::Result<Vec<_>>>().expect("none is dropped");
    }
}
