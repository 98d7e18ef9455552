//! The ports of the demo's nodes. They are fixed, so that the printed commands work on every run.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use stator_client::Endpoint;

use crate::failure::Failure;

/// A node's name and ports. Node `k` uses port `base + 10 * k` for peers, and the next two for HTTP and the
/// Redis protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodePorts {
    /// `n1`, `n2`, …
    pub(super) name: String,
    pub(super) peer: SocketAddr,
    pub(super) http: SocketAddr,
    pub(super) resp: SocketAddr,
    pub(super) region: Option<&'static str>,
}

impl NodePorts {
    /// The name and ports of node `number`, counted from 1.
    pub(super) fn new(base: u16, number: u16) -> Self {
        let peer_port = base + 10 * number;
        let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self {
            name: format!("n{number}"),
            peer: address(peer_port),
            http: address(peer_port + 1),
            resp: address(peer_port + 2),
            region: None,
        }
    }

    /// The address that peers connect to. In a region, it is that of the node's relay.
    pub(super) fn advertised(&self) -> SocketAddr {
        SocketAddr::new(
            self.peer.ip(),
            self.peer.port() + if self.region.is_some() { 5 } else { 0 },
        )
    }

    /// The flags that put the node in its region, if it has one.
    pub(super) fn region_flags(&self) -> Vec<String> {
        let flags = |region| {
            ["--region", region, "--advertise", &self.advertised().to_string()].map(str::to_owned)
        };
        self.region.into_iter().flat_map(flags).collect()
    }

    pub(super) fn endpoint(&self) -> Endpoint {
        self.http.to_string().parse().expect("a socket's address is an endpoint")
    }
}

/// Checks that every port is free, so that a conflict is reported before any node starts.
pub(super) fn check_free(nodes: &[NodePorts]) -> Result<(), Failure> {
    for node in nodes {
        let ports = [(node.peer, "peers"), (node.http, "HTTP"), (node.resp, "the Redis protocol")];
        for (address, purpose) in ports {
            let Err(error) = TcpListener::bind(address) else { continue };
            return Err(Failure::new(format!(
                "port {} is taken ({error}), but {} needs it for {purpose}",
                address.port(),
                node.name
            ))
            .with_advice("choose other ports with --base-port, such as --base-port 17400"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_match_documentation() {
        let node = NodePorts::new(7400, 1);
        let ports = [node.peer, node.http, node.resp].map(|address| address.port());
        assert_eq!(ports, [7410, 7411, 7412]);
        assert_eq!(NodePorts::new(7400, 5).http.port(), 7451);
        assert_eq!(node.endpoint().to_string(), "http://127.0.0.1:7411");
    }

    #[test]
    fn error_names_port_in_use() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
        let http = listener.local_addr().expect("it is bound");
        let free = TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
        let peer = free.local_addr().expect("it is bound");
        drop(free);
        let resp = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let node = NodePorts { name: "n1".into(), peer, http, resp, region: None };
        let failure = check_free(&[node]).expect_err("taken");
        assert!(failure.to_string().contains(&format!("port {} is taken", http.port())));
    }
}
