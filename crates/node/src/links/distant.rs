//! Keeps a socket's backlog short on a link between regions. Linux would buffer megabytes of a large value, and a request
//! can overtake only the chunks that are still in the process. Other systems keep their defaults.

use std::io;

use tokio::net::TcpStream;

#[cfg(target_os = "linux")]
const MAX_UNSENT_BYTES: u32 = 4 * 1024;

#[cfg(target_os = "linux")]
pub(super) fn limit_unsent_bytes(stream: &TcpStream) {
    if let Err(error) = socket2::SockRef::from(stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES) {
        tracing::warn!(%error, "requests to another region may wait behind large values");
    }
}

/// Without `MSG_EOR`, the kernel appends up to 64 KiB to its last packet before it checks the limit.
#[cfg(target_os = "linux")]
pub(super) fn try_write(stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    use rustix::net::{SendFlags, send};

    let flags = SendFlags::EOR | SendFlags::NOSIGNAL;
    stream.try_io(tokio::io::Interest::WRITABLE, || Ok(send(stream, bytes, flags)?))
}

#[cfg(not(target_os = "linux"))]
pub(super) const fn limit_unsent_bytes(_: &TcpStream) {}

#[cfg(not(target_os = "linux"))]
pub(super) fn try_write(stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    stream.try_write(bytes)
}
