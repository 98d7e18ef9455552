//! A TCP relay that simulates a network with heavy-tailed latency.
//!
//! A node listens on 127.0.0.1 and advertises [`HOST`], where its relay listens on the same port. Nodes send only
//! on connections that they dial, so only that direction is delayed.

use std::f64::consts::TAU;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

pub(super) const HOST: &str = "127.0.0.2";

const CHUNK_BYTES: usize = 64 * 1024;
const MAX_CHUNKS_IN_FLIGHT: usize = 1024;
/// Delays are log-normal with a sigma of 1, so 99 % are below 31 ms.
const MEDIAN_DELAY: Duration = Duration::from_millis(3);
const MAX_DELAY: Duration = Duration::from_secs(1);

pub(super) async fn start(node: SocketAddr) -> io::Result<()> {
    let listener = TcpListener::bind((HOST, node.port())).await?;
    tokio::spawn(async move {
        while let Ok((inbound, _)) = listener.accept().await {
            tokio::spawn(forward(inbound, node));
        }
    });
    Ok(())
}

/// Forwards a connection until either side closes it. As in TCP, a late chunk delays all later ones.
async fn forward(mut inbound: TcpStream, node: SocketAddr) -> io::Result<()> {
    let mut outbound = TcpStream::connect(node).await?;
    inbound.set_nodelay(true)?;
    outbound.set_nodelay(true)?;
    let (mut from_peer, mut to_peer) = inbound.split();
    let (mut from_node, mut to_node) = outbound.split();
    let (sender, mut receiver) = mpsc::channel(MAX_CHUNKS_IN_FLIGHT);
    let read = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let len @ 1.. = from_peer.read(&mut buffer).await? {
            let due = Instant::now() + random_delay();
            sender.send((due, buffer[..len].to_vec())).await.map_err(io::Error::other)?;
        }
        io::Result::Ok(())
    };
    let write = async {
        while let Some((due, chunk)) = receiver.recv().await {
            sleep_until(due).await;
            to_node.write_all(&chunk).await?;
        }
        Ok(())
    };
    tokio::select! {
        result = futures_util::future::try_join(read, write) => result.map(drop),
        result = tokio::io::copy(&mut from_node, &mut to_peer) => result.map(drop),
    }
}

/// Draws a delay with the Box-Muller transform.
fn random_delay() -> Duration {
    let radius = (-2.0 * (1.0 - rand::random::<f64>()).ln()).sqrt();
    let normal = radius * (TAU * rand::random::<f64>()).cos();
    MEDIAN_DELAY.mul_f64(normal.exp()).min(MAX_DELAY)
}
