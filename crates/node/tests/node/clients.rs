//! Native clients on the peer port: identification by key, authentication, and handover to their API.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use stator_wire::cipher::Cipher;
use stator_wire::client::{CLIENT_PROTOCOLS, ClientHello};
use stator_wire::handshake::client::{ClientEstablished, ClientInitiator};
use stator_wire::handshake::{HandshakeError, take_message};
use stator_wire::hello::RefusalCode;
use stator_wire::secret::{ClientKey, Secret};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::rig::{config, get, key, put, start_ready, temp_dir};

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn client_key(secret: &[u8]) -> ClientKey {
    ClientKey::derive(&Secret::new(secret))
}

fn start_handshake(secret: &[u8]) -> (ClientInitiator, Bytes) {
    let hello = ClientHello {
        protocols: CLIENT_PROTOCOLS,
        name: "a test".to_owned(),
        cipher: Cipher::fastest(),
    };
    ClientInitiator::new(&client_key(secret), &hello).expect("keys")
}

/// Sends bytes and returns the node's response, or `None` if it closes the connection.
async fn round_trip(stream: &mut TcpStream, bytes: &[u8]) -> Option<Bytes> {
    stream.write_all(bytes).await.expect("the node listens");
    let mut raw = BytesMut::new();
    loop {
        if let Some(message) = take_message(&mut raw).expect("a valid handshake message") {
            return Some(message);
        }
        let result = timeout(TEST_TIMEOUT, stream.read_buf(&mut raw)).await.expect("in time");
        if matches!(result, Ok(0) | Err(_)) {
            return None;
        }
    }
}

async fn dial(
    address: SocketAddr,
    secret: &[u8],
) -> Option<(TcpStream, Result<ClientEstablished, HandshakeError>)> {
    let (initiator, request) = start_handshake(secret);
    let mut stream = TcpStream::connect(address).await.expect("the node listens");
    let response = round_trip(&mut stream, &request).await?;
    Some((stream, initiator.finish(&response)))
}

#[tokio::test]
async fn client_is_handed_to_api_with_buffered_data() {
    let dir = temp_dir();
    let node = start_ready(config("n1", dir.path())).await;
    let mut clients = node.clients().expect("the channel of clients");
    assert!(node.clients().is_none(), "there is one such channel");
    let (mut stream, result) = dial(node.peer_address(), b"secret").await.expect("it is answered");
    let mut established = result.expect("the client is accepted");
    assert_eq!(established.welcome.name, "n1");
    assert_eq!(established.welcome.node, node.handle().me());
    let mut sealed = BytesMut::new();
    established.transport.sealer.seal(b"a call", &mut sealed).expect("keys");
    stream.write_all(&sealed).await.expect("the node listens");
    let mut client =
        timeout(TEST_TIMEOUT, clients.recv()).await.expect("in time").expect("a client");
    assert_eq!(client.name, "a test");
    client.transport.opener.feed(&mut client.raw, &mut client.plaintext).expect("records");
    assert_eq!(&client.plaintext[..], b"a call");
    node.stop().await;
}

#[tokio::test]
async fn client_is_refused_without_native_api() {
    let dir = temp_dir();
    let node = start_ready(config("n1", dir.path())).await;
    let (_, result) = dial(node.peer_address(), b"secret").await.expect("it is answered");
    let Err(HandshakeError::Refused { code, text }) = result else { panic!("{result:?}") };
    assert_eq!(code, RefusalCode::NoClients, "{text}");
    put(&node.handle(), "cart", b"milk").await.expect("the node goes on");
    node.stop().await;
}

#[tokio::test]
async fn wrong_key_gets_no_response() {
    let dir = temp_dir();
    let node = start_ready(config("n1", dir.path())).await;
    let _clients = node.clients().expect("the channel of clients");
    assert!(dial(node.peer_address(), b"guess").await.is_none(), "a wrong key got a response");
    node.stop().await;
}

/// Session guarantees rely on the node opening and comparing the contexts that it has sealed.
#[tokio::test]
async fn has_seen_compares_sealed_contexts() {
    let dir = temp_dir();
    let node = start_ready(config("n1", dir.path())).await;
    let handle = node.handle();
    let first = put(&handle, "cart", b"milk").await.expect("acknowledged").context;
    let old = get(&handle, "cart").await.expect("it is read").context;
    let second = put(&handle, "cart", b"eggs").await.expect("acknowledged").context;
    let new = get(&handle, "cart").await.expect("it is read").context;
    let has_seen = |current, required| handle.has_seen(&key("cart"), current, required);
    assert_eq!(has_seen(old.as_ref(), &first), Ok(true));
    assert_eq!(has_seen(old.as_ref(), &second), Ok(false));
    assert_eq!(has_seen(new.as_ref(), &second), Ok(true));
    assert_eq!(has_seen(None, &first), Ok(false));
    let foreign = handle.has_seen(&key("another"), new.as_ref(), &first);
    assert_eq!(foreign, Err(stator_core::object::context::ContextError::Forged));
    node.stop().await;
}

/// An attacker without the key replays a client's hello.
#[tokio::test]
async fn replayed_hello_is_rejected() {
    let dir = temp_dir();
    let node = start_ready(config("n1", dir.path())).await;
    let mut clients = node.clients().expect("the channel of clients");
    let (_, recorded) = start_handshake(b"secret");
    let mut stream = TcpStream::connect(node.peer_address()).await.expect("the node listens");
    assert!(round_trip(&mut stream, &recorded).await.is_some());
    // A record that was sealed with other keys.
    stream.write_all(&[&[0, 32][..], &[7; 32]].concat()).await.expect("the node listens");
    let mut rest = Vec::new();
    let result =
        timeout(TEST_TIMEOUT, stream.read_to_end(&mut rest)).await.expect("the node hangs up");
    assert!(matches!(result, Ok(0) | Err(_)), "unexpected data: {rest:?}");
    assert!(clients.try_recv().is_err(), "a replay was accepted");
    node.stop().await;
}
