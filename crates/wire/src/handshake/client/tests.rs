use bytes::{Bytes, BytesMut};
use stator_core::identity::{ClusterId, NodeId};
use stator_core::ring::RingVersion;

use super::*;
use crate::cipher::Cipher;
use crate::handshake::tests::{dial, hello, keyring, strip_header};
use crate::handshake::{Incoming, Initiator, Responder, accept_any};
use crate::hello::Lane;
use crate::secret::Secret;

fn key(secret: &str) -> ClientKey {
    ClientKey::derive(&Secret::new(secret.as_bytes()))
}

fn client() -> ClientHello {
    ClientHello { protocols: CLIENT_PROTOCOLS, name: "a test".to_owned(), cipher: Cipher::AesGcm }
}

fn welcome() -> Welcome {
    Welcome {
        protocols: CLIENT_PROTOCOLS,
        node: NodeId::new(2),
        name: "n2".to_owned(),
        cluster: Some(ClusterId::new(7)),
        ring: RingVersion(5),
        cipher: Cipher::AesGcm,
    }
}

fn dial_as_client(key: &ClientKey, local_hello: &ClientHello) -> (ClientInitiator, Bytes) {
    let (initiator, bytes) = ClientInitiator::new(key, local_hello).unwrap();
    (initiator, strip_header(&bytes))
}

fn responder(keyring: &Keyring, message: &[u8]) -> ClientResponder {
    match accept_any(keyring, message).unwrap() {
        Incoming::Client(responder) => responder,
        Incoming::Peer(peer) => panic!("a client was taken for a peer: {peer:?}"),
    }
}

#[test]
fn handshake_exchanges_greetings_and_keys() {
    let (initiator, request) = dial_as_client(&key("s"), &client());
    let response = responder(&keyring("s", &[]), &request).reply(&welcome()).unwrap();
    let (mut node, client_hello) = response.outcome.unwrap();
    assert_eq!(client_hello, client());
    let mut established = initiator.finish(&strip_header(&response.message)).unwrap();
    assert_eq!(established.welcome, welcome());

    let (mut raw, mut plaintext) = (BytesMut::new(), BytesMut::new());
    established.transport.sealer.seal(b"a call", &mut raw).unwrap();
    node.opener.feed(&mut raw, &mut plaintext).unwrap();
    node.sealer.seal(b" and an answer", &mut raw).unwrap();
    established.transport.opener.feed(&mut raw, &mut plaintext).unwrap();
    assert_eq!(&plaintext[..], b"a call and an answer");
}

#[test]
fn key_distinguishes_clients_from_peers() {
    let keys = keyring("s", &[]);
    let (_, request) = dial(&keys, hello(1, Lane::Membership));
    assert!(matches!(accept_any(&keys, &request), Ok(Incoming::Peer(_))));
    let (_, request) = dial_as_client(&key("s"), &client());
    assert!(matches!(accept_any(&keys, &request), Ok(Incoming::Client(_))));
    assert_eq!(Responder::accept(&keys, &request).unwrap_err(), HandshakeError::WrongSecret);
    let (_, request) = dial_as_client(&key("another"), &client());
    assert_eq!(accept_any(&keys, &request).unwrap_err(), HandshakeError::WrongSecret);
}

#[test]
fn client_key_is_rejected_as_cluster_secret() {
    let from_bytes = Keyring::new(&Secret::new(*key("s").as_bytes()), &[]);
    let from_text = Keyring::new(&Secret::new(key("s").expose().into_bytes()), &[]);
    for keys in [from_bytes, from_text] {
        let (_, request) = dial(&keys, hello(1, Lane::Shard(0)));
        let result = accept_any(&keyring("s", &[]), &request);
        assert_eq!(result.unwrap_err(), HandshakeError::WrongSecret);
    }
}

/// The holder of a client key must not be able to pose as a node.
#[test]
fn node_hello_with_client_key_is_refused() {
    for lane in [Lane::Shard(0), Lane::Membership, Lane::Bulk] {
        let mut noise = build(key("s").as_bytes(), Builder::build_initiator).unwrap();
        let payload = crate::proto::hello::encode_greeting(crate::proto::hello::Greeting::Hello(
            &hello(9, lane),
        ));
        let request = strip_header(&write(&mut noise, &payload).unwrap());
        let response = responder(&keyring("s", &[]), &request).reply(&welcome()).unwrap();
        assert!(matches!(response.outcome, Err(HandshakeError::InvalidHello(_))));
        let plaintext = open(&mut noise, &strip_header(&response.message)).unwrap();
        let ClientGreeting::Refusal(refusal) = decode_client_greeting(plaintext).unwrap() else {
            panic!("expected a refusal");
        };
        assert_eq!(refusal.code, RefusalCode::NotAClient);
        assert!(refusal.text.contains("client key"), "{}", refusal.text);
    }
}

#[test]
fn old_client_key_works_while_secret_is_in_keyring() {
    let (_, request) = dial_as_client(&key("old"), &client());
    assert!(matches!(accept_any(&keyring("new", &["old"]), &request), Ok(Incoming::Client(_))));
    assert_eq!(
        accept_any(&keyring("new", &[]), &request).unwrap_err(),
        HandshakeError::WrongSecret
    );
}

#[test]
fn protocol_mismatch_is_reported_to_both_sides() {
    let newer_client = ClientHello { protocols: ProtocolRange { min: 8, max: 9 }, ..client() };
    let (initiator, request) = dial_as_client(&key("s"), &newer_client);
    let response = responder(&keyring("s", &[]), &request).reply(&welcome()).unwrap();
    let text = "the client speaks client protocol 8 to 9 and the node speaks 1";
    for error in [
        response.outcome.unwrap_err(),
        initiator.finish(&strip_header(&response.message)).unwrap_err(),
    ] {
        assert!(error.to_string().contains(text), "{error}");
    }
}

#[test]
fn refusal_reaches_client() {
    let (initiator, request) = dial_as_client(&key("s"), &client());
    let refusal = Refusal { code: RefusalCode::NoClients, text: "no API".to_owned() };
    let bytes = responder(&keyring("s", &[]), &request).refuse(&refusal).unwrap();
    let error = initiator.finish(&strip_header(&bytes)).unwrap_err();
    let HandshakeError::Refused { code, text } = error else { panic!("{error}") };
    assert_eq!((code, text), (refusal.code, refusal.text));
}

/// A client key must not allow posing as a node to a dialling peer.
#[test]
fn dialling_peer_rejects_response_with_client_key() {
    let (initiator, _) = Initiator::new(&keyring("s", &[]), hello(1, Lane::Membership)).unwrap();
    let (_, request) = dial_as_client(&key("s"), &client());
    let response = responder(&keyring("s", &[]), &request).reply(&welcome()).unwrap();
    assert!(initiator.finish(&strip_header(&response.message)).is_err());
}
