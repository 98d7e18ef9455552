//! Takes over a data directory of 0.1.0. This release can't connect to nodes of 0.1.0, and only reads the engine of
//! its first build.

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::thread;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use stator_core::identity::{BootNonce, BootNumber, NodeId};
use stator_core::ring::RingVersion;
use stator_store::{check_room_to_convert, convert, needs_conversion};
use stator_wire::cipher::Cipher;
use stator_wire::handshake::{HandshakeError, Initiator, take_message};
use stator_wire::hello::{Hello, Lane, ProtocolRange, RefusalCode};
use stator_wire::secret::Keyring;

use crate::error::StartError;
use crate::identity::{DataDir, Identity};

/// How long a peer has to accept a connection, and then to respond.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Fails if 0.1.0 was the last release to use this directory, and a peer still runs it. The node would be cut off
/// then, and a converted store has no way back.
pub(crate) fn check_peers(data_dir: &DataDir, keyring: &Keyring) -> Result<(), StartError> {
    // The start itself reports a damaged identity.
    let Ok(identity) = Identity::peek(&data_dir.identity()) else { return Ok(()) };
    let Some((_, facts)) = &identity.cluster else { return Ok(()) };
    // Later releases record their number of shards.
    let was_upgraded = facts.nodes.get(&identity.node).is_some_and(|fact| fact.shards > 0);
    if was_upgraded && !needs_conversion(&data_dir.store())? {
        return Ok(());
    }
    let members = identity.ring().into_iter().flat_map(|ring| &ring.members);
    let peers = members.filter(|(node, _)| **node != identity.node);
    let names: Vec<String> = thread::scope(|scope| {
        let probes: Vec<_> = peers
            .filter_map(|(node, member)| {
                let address = &facts.nodes.get(node)?.addresses.peer;
                let probe =
                    move || is_too_old(address, keyring, PEER_TIMEOUT).then(|| member.name.clone());
                thread::Builder::new().spawn_scoped(scope, probe).ok()
            })
            .collect();
        probes.into_iter().filter_map(|probe| probe.join().expect("it doesn't panic")).collect()
    });
    if names.is_empty() { Ok(()) } else { Err(StartError::FirstReleasePeers { names }) }
}

fn is_too_old(address: &str, keyring: &Keyring, timeout: Duration) -> bool {
    matches!(
        try_handshake(address, keyring, timeout),
        Some(
            HandshakeError::Protocol(_)
                | HandshakeError::Refused { code: RefusalCode::Protocol, .. }
        )
    )
}

/// Begins a handshake as a stranger, and returns its error. The peer records nothing, since no proof follows.
fn try_handshake(address: &str, keyring: &Keyring, timeout: Duration) -> Option<HandshakeError> {
    let connect = |address| TcpStream::connect_timeout(&address, timeout).ok();
    let mut stream = address.to_socket_addrs().ok()?.find_map(connect)?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    let (initiator, message) = Initiator::new(keyring, stranger()).ok()?;
    stream.write_all(&message).ok()?;
    initiator.finish(&read_message(&mut stream)?).err()
}

fn stranger() -> Hello {
    Hello {
        protocols: ProtocolRange::SUPPORTED,
        node: NodeId::new(u64::MAX),
        cluster: None,
        boot: BootNumber(1),
        nonce: BootNonce(1),
        name: "an upgraded node".to_owned(),
        lane: Lane::Membership,
        shards: 1,
        ring: RingVersion::NONE,
        cipher: Cipher::fastest(),
    }
}

fn read_message(stream: &mut TcpStream) -> Option<Bytes> {
    let mut received = BytesMut::new();
    loop {
        if let Some(message) = take_message(&mut received).ok()? {
            return Some(message);
        }
        let mut buffer = [0; 1024];
        let length = stream.read(&mut buffer).ok().filter(|length| *length > 0)?;
        received.extend_from_slice(&buffer[..length]);
    }
}

/// Converts the store if it has the old engine. A damaged one stays as it is, for a salvage.
pub(crate) fn convert_store(data_dir: &DataDir) -> Result<(), StartError> {
    let dir = data_dir.store();
    check_room_to_convert(&dir, 0)?;
    if needs_conversion(&dir)? {
        tracing::info!(
            "converting the store from the engine of 0.1.0; a later start would resume this"
        );
    }
    let mut last_logged = Instant::now();
    let log_progress = |percent| {
        if last_logged.elapsed() >= PROGRESS_LOG_INTERVAL {
            last_logged = Instant::now();
            tracing::info!(percent, "converting the store");
        }
    };
    Ok(convert(&dir, log_progress)?)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use stator_wire::handshake::Responder;
    use stator_wire::secret::Secret;

    use super::*;

    /// Probes a peer that speaks `protocols`.
    fn probe(protocols: ProtocolRange) -> bool {
        let keyring = Keyring::new(&Secret::new(&b"secret"[..]), &[]);
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        thread::scope(|scope| {
            scope.spawn(|| {
                let (mut stream, _) = listener.accept().expect("a connection");
                let request = read_message(&mut stream).expect("a hello");
                let responder = Responder::accept(&keyring, &request).expect("the secret");
                let hello = Hello { protocols, node: NodeId::new(7), ..stranger() };
                let reply = responder.reply(&hello).expect("it fits");
                stream.write_all(&reply.message).expect("written");
            });
            is_too_old(&address, &keyring, Duration::from_mins(10))
        })
    }

    #[test]
    fn only_a_peer_of_the_first_release_is_too_old() {
        assert!(probe(ProtocolRange { min: 1, max: 2 }));
        assert!(!probe(ProtocolRange { min: 1, max: ProtocolRange::SUPPORTED.min }));
    }
}
