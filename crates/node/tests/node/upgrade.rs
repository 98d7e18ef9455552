//! Rolling upgrades: mixed-version clusters over real sockets.
//!
//! A relay ([`crate::relay`]) simulates the other version. Each node sees a peer that sends unknown message
//! kinds, and unknown fields at every nesting level.

use std::sync::atomic::Ordering;

use bytes::BytesMut;
use stator_core::identity::{BootNonce, BootNumber, NodeId};
use stator_core::membership::facts::Addresses;
use stator_core::ring::RingVersion;
use stator_node::{Node, NodeConfig, NodeHandle};
use stator_wire::cipher::Cipher;
use stator_wire::handshake::{HandshakeError, Initiator, Responder};
use stator_wire::hello::{Hello, Lane, MIN_PROTOCOL, PROTOCOL, ProtocolRange, RefusalCode};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use crate::log;
use crate::relay::{Relay, read_message};
use crate::rig::{
    commit, config, keyring, put, put_with, start, start_ready, temp_dir, values, w,
    wait_for_replicas, wait_until,
};

/// A range of protocol versions that are all newer than this build's.
const FUTURE_PROTOCOLS: ProtocolRange = ProtocolRange { min: PROTOCOL + 1, max: PROTOCOL + 2 };

/// A two-node cluster whose nodes reach each other only through relays.
struct Pair {
    nodes: [Node; 2],
    relays: [Relay; 2],
    _dirs: [TempDir; 2],
}

impl Pair {
    async fn start(protocols: ProtocolRange) -> Self {
        let dirs = [temp_dir(), temp_dir()];
        let relays = [
            Relay::new(keyring(b"secret"), protocols).await,
            Relay::new(keyring(b"secret"), protocols).await,
        ];
        let with_relay = |config: NodeConfig, relay: &Relay| {
            let advertise =
                Addresses { peer: relay.address().to_string(), ..config.advertise.clone() };
            NodeConfig { advertise, ..config }
        };
        let n1 = start_ready(with_relay(config("n1", dirs[0].path()), &relays[0])).await;
        relays[0].set_target(n1.peer_address());
        let joiner_config = NodeConfig {
            founding: stator_node::FoundingMode::Never,
            join: vec![relays[0].address().to_string()],
            ..config("n2", dirs[1].path())
        };
        let n2 = start(with_relay(joiner_config, &relays[1])).await;
        relays[1].set_target(n2.peer_address());
        let nodes = [n1, n2];
        commit(&nodes, 1).await;
        for node in &nodes {
            wait_for_replicas(&node.handle(), 2).await;
        }
        Self { nodes, relays, _dirs: dirs }
    }

    fn handle(&self, index: usize) -> NodeHandle {
        self.nodes[index].handle()
    }

    fn connections(&self) -> [usize; 2] {
        [0, 1].map(|index: usize| self.relays[index].stats.connections.load(Ordering::SeqCst))
    }

    fn closed_connections(&self) -> usize {
        self.relays.iter().map(|relay| relay.stats.closed_connections.load(Ordering::SeqCst)).sum()
    }

    async fn stop(self) {
        for node in self.nodes {
            node.stop().await;
        }
    }
}

#[tokio::test]
async fn node_ignores_unknown_fields_and_message_kinds() {
    log::capture();
    // Covers a newer peer that still supports this version, and the oldest one.
    let ranges = [
        (ProtocolRange { min: PROTOCOL, max: PROTOCOL + 1 }, PROTOCOL),
        (ProtocolRange { min: PROTOCOL - 1, max: PROTOCOL }, PROTOCOL),
        (ProtocolRange { min: 1, max: MIN_PROTOCOL }, MIN_PROTOCOL),
    ];
    for (protocols, expected) in ranges {
        let pair = Pair::start(protocols).await;
        let (closed_before, connections_before) = (pair.closed_connections(), pair.connections());
        for number in 0..50 {
            let name = format!("cart{number}");
            // One in five is a large message.
            let value = format!("milk{number}").repeat(if number % 5 == 0 { 60_000 } else { 1 });
            let value = value.into_bytes();
            let reply = put_with(&pair.handle(number % 2), &name, &value, None, w(2)).await;
            assert_eq!(reply.expect("acknowledged").replicas.primaries, 2);
            for index in 0..2 {
                assert_eq!(values(&pair.handle(index), &name).await, std::slice::from_ref(&value));
            }
        }
        for relay in &pair.relays {
            let stats = &relay.stats;
            let versions = stats.negotiated_versions.lock();
            assert!(!versions.is_empty() && versions.iter().all(|version| *version == expected));
            assert!(stats.membership_messages.load(Ordering::SeqCst) > 2, "{stats:?}");
            assert!(stats.shard_messages.load(Ordering::SeqCst) > 50, "{stats:?}");
        }
        assert_eq!(
            pair.closed_connections(),
            closed_before,
            "unknown messages close no connection"
        );
        assert_eq!(pair.connections(), connections_before, "no reconnects");
        pair.stop().await;
    }
    for (kind, min_count) in [("shard_message.kind", 100), ("membership_message.kind", 3)] {
        let ignored = log::count_lines(&["DEBUG", "ignoring a message", kind, "does not know"]);
        assert!(ignored >= min_count, "{ignored} messages of unknown {kind}");
    }
    assert_eq!(log::count_lines(&["invalid message"]), 0, "fields that were added are skipped");
}

fn hello(protocols: ProtocolRange) -> Hello {
    Hello {
        protocols,
        node: NodeId::new(77),
        cluster: None,
        boot: BootNumber(1),
        nonce: BootNonce(1),
        name: "later".to_owned(),
        lane: Lane::Membership,
        shards: 1,
        ring: RingVersion(0),
        cipher: Cipher::fastest(),
    }
}

/// Whether `text` reports both the local and the peer's protocol range.
fn mentions_both_ranges(text: &str, ours: ProtocolRange, theirs: ProtocolRange) -> bool {
    text.contains(&format!("speaks peer protocol {ours} and the peer speaks {theirs}:"))
}

#[tokio::test]
async fn incompatible_peer_is_refused_with_both_versions() {
    log::capture();
    let dir = temp_dir();
    let node = start_ready(config("n1", dir.path())).await;
    let mut stream = TcpStream::connect(node.peer_address()).await.expect("connected");
    let (initiator, message) =
        Initiator::new(&keyring(b"secret"), hello(FUTURE_PROTOCOLS)).expect("random numbers");
    stream.write_all(&message).await.expect("written");
    let response = read_message(&mut stream, &mut BytesMut::new()).await.expect("an answer");
    let error = initiator.finish(&response).expect_err("refused");
    let HandshakeError::Refused { code, text } = error else { panic!("{error}") };
    assert_eq!(code, RefusalCode::Protocol);
    assert!(mentions_both_ranges(&text, FUTURE_PROTOCOLS, ProtocolRange::SUPPORTED), "{text}");
    let expected_message = format!(
        "speaks peer protocol {} and the peer speaks {FUTURE_PROTOCOLS}:",
        ProtocolRange::SUPPORTED
    );
    wait_until("the node logs it", async || {
        (log::count_lines(&["WARN", "the peer port", &expected_message]) > 0).then_some(())
    })
    .await;
    put(&node.handle(), "cart", b"milk").await.expect("the node keeps serving");
    node.stop().await;
}

#[tokio::test]
async fn first_release_is_told_which_release_to_go_through() {
    let dir = temp_dir();
    let node = start_ready(config("n1", dir.path())).await;
    let mut stream = TcpStream::connect(node.peer_address()).await.expect("connected");
    let hello = hello(ProtocolRange { min: 1, max: 2 });
    let (initiator, message) = Initiator::new(&keyring(b"secret"), hello).expect("random numbers");
    stream.write_all(&message).await.expect("written");
    let response = read_message(&mut stream, &mut BytesMut::new()).await.expect("an answer");
    let error = initiator.finish(&response).expect_err("refused");
    assert!(error.to_string().contains("0.1.0 to 0.3.0 first"), "{error}");
    node.stop().await;
}

#[tokio::test]
async fn joining_newer_cluster_logs_both_versions() {
    log::capture();
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let newer_peer = tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let request = read_message(&mut stream, &mut BytesMut::new()).await.expect("a hello");
            let responder = Responder::accept(&keyring(b"secret"), &request).expect("the secret");
            let reply = responder.reply(&hello(FUTURE_PROTOCOLS)).expect("it fits");
            assert!(matches!(reply.outcome, Err(HandshakeError::Protocol(_))));
            stream.write_all(&reply.message).await.expect("written");
        }
    });
    let dir = temp_dir();
    let joiner_config = NodeConfig {
        founding: stator_node::FoundingMode::Never,
        join: vec![address.clone()],
        ..config("n1", dir.path())
    };
    let node = start(joiner_config).await;
    let expected_message = format!(
        "speaks peer protocol {} and the peer speaks {FUTURE_PROTOCOLS}:",
        ProtocolRange::SUPPORTED
    );
    wait_until("the node logs it", async || {
        (log::count_lines(&["WARN", "--join", &address, &expected_message]) > 0).then_some(())
    })
    .await;
    node.stop().await;
    newer_peer.abort();
}
