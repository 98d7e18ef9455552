//! The network between the nodes: a proxy in front of each peer port, and one link per ordered pair of nodes
//! that can be cut, silenced or slowed. HTTP ports have fault-free proxies too, because clients reach members
//! at their advertised host.
//!
//! A node listens on 127.0.0.1 and advertises [`PROXY_HOST`], where a proxy on the same port forwards
//! connections. Nodes send only on connections that they dialled, so the connections from `a` to `b` form a
//! one-way link that can fail independently of the reverse link.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::dialler::Diallers;
use super::pump::{pump, wait_for_link};
use crate::harness::Node;

/// The host that nodes advertise.
pub(super) const PROXY_HOST: &str = "127.0.0.2";

/// The state of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkState {
    /// Traffic passes normally.
    Open,
    /// Existing connections are closed, and new ones are closed immediately.
    Cut,
    /// Connections stay open, but data is held back until the link reopens and then arrives late, as after a
    /// network outage.
    Silent,
    /// Every chunk is delayed by this long.
    Slow(Duration),
}

/// The two ends of a one-way link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    /// The index of the node that dials and sends.
    pub(super) from: usize,
    /// The index of the node that accepts.
    pub(super) to: usize,
}

/// The links between all pairs of nodes.
#[derive(Debug)]
pub(super) struct Network {
    /// Indexed as `links[from][to]`.
    links: Vec<Vec<watch::Sender<LinkState>>>,
    diallers: Diallers,
}

impl Network {
    /// Starts a proxy in front of each node. Must be called within a runtime.
    pub(super) async fn start(nodes: &[Node]) -> Arc<Self> {
        let link = |_| watch::Sender::new(LinkState::Open);
        let row = |_| (0..nodes.len()).map(link).collect();
        let data_dirs = nodes.iter().map(|node| node.data.clone()).collect();
        let network = Arc::new(Self {
            links: (0..nodes.len()).map(row).collect(),
            diallers: Diallers::new(data_dirs),
        });
        for (to, node) in nodes.iter().enumerate() {
            let target: SocketAddr = node.peer.parse().expect("the harness made the address");
            let listener = TcpListener::bind((PROXY_HOST, target.port())).await;
            let listener = listener.expect("nobody else uses the proxies' address");
            tokio::spawn(Arc::clone(&network).accept(listener, target, to));
            let http: SocketAddr = node.http.parse().expect("the harness made the address");
            let listener = TcpListener::bind((PROXY_HOST, http.port())).await;
            tokio::spawn(forward_all(
                listener.expect("nobody else uses the proxies' address"),
                http,
            ));
        }
        network
    }

    /// Sets a link's state, which also applies to its existing connections.
    pub(super) fn set(&self, route: Route, link: LinkState) {
        self.links[route.from][route.to].send_replace(link);
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, target: SocketAddr, to: usize) {
        loop {
            let Ok((stream, from)) = listener.accept().await else { continue };
            tokio::spawn(Arc::clone(&self).proxy_connection(stream, from, target, to));
        }
    }

    /// Proxies one connection until it ends or its link is cut.
    async fn proxy_connection(
        self: Arc<Self>,
        stream: TcpStream,
        from: SocketAddr,
        to: SocketAddr,
        target_node: usize,
    ) {
        let Ok(proxy) = stream.local_addr() else { return };
        let network = Arc::clone(&self);
        let accepted_at = Instant::now();
        let lookup = move || network.diallers.identify(from, proxy, accepted_at);
        let result = tokio::task::spawn_blocking(lookup).await;
        // Drop the connection if the dialling process has already exited.
        let Ok(Some(dialler)) = result else { return };
        let link = self.links[dialler][target_node].subscribe();
        tokio::select! {
            biased;
            () = wait_for_link(link.clone(), |link| link == LinkState::Cut) => {}
            _ = relay(stream, to, link) => {}
        }
    }
}

/// Forwards all connections without faults.
async fn forward_all(listener: TcpListener, target: SocketAddr) {
    let open = watch::Sender::new(LinkState::Open);
    loop {
        let Ok((stream, _)) = listener.accept().await else { continue };
        tokio::spawn(relay(stream, target, open.subscribe()));
    }
}

async fn relay(
    inbound: TcpStream,
    target: SocketAddr,
    link: watch::Receiver<LinkState>,
) -> std::io::Result<()> {
    wait_for_link(link.clone(), |link| link != LinkState::Silent).await;
    let outbound = TcpStream::connect(target).await?;
    inbound.set_nodelay(true)?;
    outbound.set_nodelay(true)?;
    let (from_dialler, to_dialler) = inbound.into_split();
    let (from_target, to_target) = outbound.into_split();
    tokio::select! {
        result = pump(from_dialler, to_target, link.clone()) => result,
        result = pump(from_target, to_dialler, link) => result,
    }
}
