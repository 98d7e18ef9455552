//! Measures a running node's resident memory per connection, for idle connections and for stalled readers of
//! an 8 MiB object. Linux only, since it reads `/proc`.
//!
//! ```text
//! cargo run --release -p stator-server --example connections -- 127.0.0.1:7411 PID
//! ```
//!
//! The node is driven only through sockets. Its memory is read from `/proc/PID/status`, which excludes kernel
//! socket buffers.

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

type BenchResult<T> = Result<T, Box<dyn Error>>;

const OBJECT_BYTES: usize = 8 * 1024 * 1024;
const LIVEZ_REQUEST: &[u8] = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";

/// How long to wait for the node to disconnect stalled readers.
const DISCONNECT_DELAY: Duration = Duration::from_secs(45);

#[tokio::main(flavor = "current_thread")]
async fn main() -> BenchResult<()> {
    let mut arguments = std::env::args().skip(1);
    let (Some(address), Some(pid)) = (arguments.next(), arguments.next()) else {
        return Err("pass the node's HTTP address and its process id".into());
    };
    let node = Node { address: address.parse()?, pid: pid.parse()? };
    measure_idle(&node, "idle, no request", 1000, b"").await?;
    measure_idle(&node, "idle after one request", 1000, LIVEZ_REQUEST).await?;
    measure_idle(&node, "idle after one request", 5000, LIVEZ_REQUEST).await?;
    for number in 0..40 {
        node.store(number).await?;
    }
    measure_idle(&node, "idle after a get of 8 MiB", 200, get_request(0).as_bytes()).await?;
    for readers in [1, 10, 40] {
        measure_slow_readers(&node, readers).await?;
    }
    Ok(())
}

fn get_request(number: u64) -> String {
    format!("GET /v1/kv/measured/{number}?r=1 HTTP/1.1\r\nHost: localhost\r\n\r\n")
}

struct Node {
    address: SocketAddr,
    pid: u32,
}

impl Node {
    /// The node's resident memory in KiB.
    fn resident_kib(&self) -> BenchResult<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kib = line.and_then(|rest| rest.trim().strip_suffix(" kB"));
        Ok(kib.ok_or("no VmRSS")?.trim().parse()?)
    }

    async fn store(&self, number: u64) -> BenchResult<()> {
        let mut stream = TcpStream::connect(self.address).await?;
        let head = format!(
            "PUT /v1/kv/measured/{number} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
             Content-Length: {OBJECT_BYTES}\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await?;
        stream.write_all(&vec![7; OBJECT_BYTES]).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        if response.starts_with("HTTP/1.1 204") { Ok(()) } else { Err(response.into()) }
    }
}

fn report(label: &str, count: u64, before: u64, after: u64) {
    let per_connection = (after as f64 - before as f64) / count as f64;
    println!(
        "{label}: {count} connections, {before} KiB -> {after} KiB, {per_connection:.1} KiB each"
    );
}

/// Measures connections that go idle after an optional request.
async fn measure_idle(node: &Node, label: &str, count: u64, request: &[u8]) -> BenchResult<()> {
    let before = node.resident_kib()?;
    let mut streams = Vec::new();
    for _ in 0..count {
        let mut stream = TcpStream::connect(node.address).await?;
        if !request.is_empty() {
            stream.write_all(request).await?;
            read_response(&mut stream).await?;
        }
        streams.push(stream);
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    report(label, count, before, node.resident_kib()?);
    drop(streams);
    tokio::time::sleep(Duration::from_secs(2)).await;
    println!("  closed again: {} KiB", node.resident_kib()?);
    Ok(())
}

async fn read_response(stream: &mut TcpStream) -> BenchResult<()> {
    let mut bytes = Vec::new();
    let mut expected_len = usize::MAX;
    while bytes.len() < expected_len {
        if stream.read_buf(&mut bytes).await? == 0 {
            return Err("the node closed the connection".into());
        }
        if expected_len == usize::MAX {
            expected_len = response_len(&bytes).unwrap_or(usize::MAX);
        }
    }
    Ok(())
}

/// The total length of a response, once its headers have arrived.
fn response_len(bytes: &[u8]) -> Option<usize> {
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&bytes[..end]).ok()?.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "))?;
    Some(end + 4 + length.parse::<usize>().ok()?)
}

/// Measures readers that each request a different object, read the status line, and then stall.
async fn measure_slow_readers(node: &Node, count: u64) -> BenchResult<()> {
    let before = node.resident_kib()?;
    let mut streams = Vec::new();
    for number in 0..count {
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(16 * 1024)?;
        let mut stream = socket.connect(node.address).await?;
        stream.write_all(get_request(number).as_bytes()).await?;
        let mut status = [0; 12];
        stream.read_exact(&mut status).await?;
        if &status != b"HTTP/1.1 200" {
            return Err(String::from_utf8_lossy(&status).into());
        }
        streams.push(stream);
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    report("stalled readers of 8 MiB", count, before, node.resident_kib()?);
    tokio::time::sleep(DISCONNECT_DELAY).await;
    let mut complete_count = 0;
    for stream in &mut streams {
        let mut rest = Vec::new();
        // The read may fail if the node has closed the connection.
        let _ = stream.read_to_end(&mut rest).await;
        complete_count += u64::from(rest.len() >= OBJECT_BYTES);
    }
    let (after, wait_secs) = (node.resident_kib()?, DISCONNECT_DELAY.as_secs());
    println!(
        "  {wait_secs} s later: {after} KiB; {complete_count} of {count} can still be read to the end"
    );
    Ok(())
}
