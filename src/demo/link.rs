//! The link between the demo's regions. Each node advertises the port of a relay, which delays the other region's
//! traffic and can cut it off.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{self, AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::demo::dialler::Diallers;
use crate::demo::ports::NodePorts;
use crate::failure::Failure;

/// The delay in each direction.
pub(super) const DELAY: Duration = Duration::from_millis(35);
const CHUNK_BYTES: usize = 16 << 10;
const MAX_CHUNKS_IN_FLIGHT: usize = 256;

/// The relays, which stop when this is dropped.
pub(super) struct Link {
    is_cut: watch::Sender<bool>,
    _relays: JoinSet<()>,
}

#[derive(Clone)]
struct Relay {
    nodes: Arc<[NodePorts]>,
    /// The index of the node behind the relay.
    target: usize,
    diallers: Arc<Diallers>,
    is_cut: watch::Receiver<bool>,
}

impl Link {
    pub(super) async fn start(data: &Path, nodes: &[NodePorts]) -> Result<Self, Failure> {
        if !cfg!(target_os = "linux") {
            return Err(
                Failure::new("the demo of regions needs Linux").with_advice("leave out --regions")
            );
        }
        let diallers =
            Arc::new(Diallers::new(nodes.iter().map(|node| data.join(&node.name)).collect()));
        let (is_cut, mut relays) = (watch::Sender::new(false), JoinSet::new());
        for (target, node) in nodes.iter().enumerate() {
            let listener = TcpListener::bind(node.advertised()).await.map_err(|error| {
                Failure::new(format!("can't listen on {}: {error}", node.advertised()))
                    .with_advice("choose other ports with --base-port")
            })?;
            let relay = Relay {
                nodes: nodes.into(),
                target,
                diallers: Arc::clone(&diallers),
                is_cut: is_cut.subscribe(),
            };
            relays.spawn(async move {
                while let Ok((stream, source)) = listener.accept().await {
                    tokio::spawn(relay.clone().forward(stream, source));
                }
            });
        }
        Ok(Self { is_cut, _relays: relays })
    }

    pub(super) fn set_cut(&self, is_cut: bool) {
        self.is_cut.send_replace(is_cut);
    }
}

impl Relay {
    async fn forward(mut self, mut client: TcpStream, source: SocketAddr) -> io::Result<()> {
        let (target, now) = (&self.nodes[self.target], std::time::Instant::now());
        let (diallers, address) = (self.diallers, target.advertised());
        let dialler =
            tokio::task::spawn_blocking(move || diallers.identify(source, address, now)).await?;
        let mut server = TcpStream::connect(target.peer).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        // A dialler that is not a node is a native client.
        if dialler.is_none_or(|dialler| self.nodes[dialler].region == target.region) {
            return io::copy_bidirectional(&mut client, &mut server).await.map(drop);
        }
        let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
        tokio::select! {
            biased;
            _ = self.is_cut.wait_for(|&is_cut| is_cut) => Ok(()),
            result = copy_with_delay(from_client, to_server) => result,
            result = copy_with_delay(from_server, to_client) => result,
        }
    }
}

async fn copy_with_delay(mut reader: ReadHalf<'_>, mut writer: WriteHalf<'_>) -> io::Result<()> {
    let (sender, mut receiver) = mpsc::channel(MAX_CHUNKS_IN_FLIGHT);
    let read = async move {
        let mut buffer = BytesMut::with_capacity(CHUNK_BYTES);
        while reader.read_buf(&mut buffer).await? > 0
            && sender.send((Instant::now() + DELAY, buffer.split())).await.is_ok()
        {
            buffer.reserve(CHUNK_BYTES);
        }
        Ok(())
    };
    let write = async move {
        while let Some((due, chunk)) = receiver.recv().await {
            sleep_until(due).await;
            writer.write_all(&chunk).await?;
        }
        Ok(())
    };
    tokio::try_join!(read, write).map(drop)
}
