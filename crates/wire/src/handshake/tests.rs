use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, prop_assert, prop_assert_eq, proptest};
use proptest::sample::Index;
use stator_core::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use stator_core::ring::RingVersion;

use super::*;
use crate::hello::{Lane, PROTOCOL, ProtocolRange};
use crate::secret::Secret;

fn secret(text: &str) -> Secret {
    Secret::new(text.as_bytes())
}

pub(crate) fn keyring(current: &str, older: &[&str]) -> Keyring {
    let older: Vec<Secret> = older.iter().map(|text| secret(text)).collect();
    Keyring::new(&secret(current), &older)
}

pub(crate) fn hello(node: u64, lane: Lane) -> Hello {
    Hello {
        protocols: ProtocolRange::SUPPORTED,
        node: NodeId::new(node),
        cluster: Some(ClusterId::new(7)),
        boot: BootNumber(3),
        nonce: BootNonce(0xfeed),
        name: format!("n{node}"),
        lane,
        shards: 2,
        ring: RingVersion(5),
        cipher: Cipher::AesGcm,
    }
}

pub(crate) fn dial(keyring: &Keyring, hello: Hello) -> (Initiator, Bytes) {
    let (initiator, bytes) = Initiator::new(keyring, hello).unwrap();
    (initiator, strip_header(&bytes))
}

pub(crate) fn strip_header(bytes: &[u8]) -> Bytes {
    let mut raw = BytesMut::from(bytes);
    let message = take_message(&mut raw).unwrap().expect("a complete message");
    assert!(raw.is_empty());
    message
}

/// Runs a handshake and returns the dialler's and the accepter's results.
fn run_handshake(
    dialler_keys: &Keyring,
    dialler: Hello,
    accepter_keys: &Keyring,
    accepter: Hello,
) -> (Established, Established) {
    let (initiator, request) = dial(dialler_keys, dialler);
    let response = Responder::accept(accepter_keys, &request).unwrap().reply(&accepter).unwrap();
    (initiator.finish(&strip_header(&response.message)).unwrap(), response.outcome.unwrap())
}

/// The two ends of a connection between nodes that both prefer this cipher.
pub(crate) fn transport_pair(cipher: Cipher) -> (Transport, Transport) {
    let keys = keyring("s", &[]);
    let hello = |node| Hello { cipher, ..hello(node, Lane::Shard(1)) };
    let (dialler, accepter) = run_handshake(&keys, hello(1), &keys, hello(2));
    (dialler.transport, accepter.transport)
}

#[test]
fn handshake_exchanges_hellos() {
    for lane in [Lane::Shard(0), Lane::Shard(255), Lane::Membership, Lane::Bulk] {
        let keys = keyring("s", &[]);
        let joining = Hello { cluster: None, ring: RingVersion(0), ..hello(1, lane) };
        let (dialler, accepter) = run_handshake(&keys, joining.clone(), &keys, hello(2, lane));
        assert_eq!((accepter.hello, accepter.protocol), (joining, PROTOCOL));
        assert_eq!((dialler.hello, dialler.protocol), (hello(2, lane), PROTOCOL));
    }
}

/// This also covers releases without cipher negotiation, since their hello reads as a preference for
/// ChaCha20-Poly1305.
#[test]
fn nodes_with_different_ciphers_interoperate() {
    use Cipher::{AesGcm, ChaChaPoly};

    for (dialler_cipher, accepter_cipher) in
        [(ChaChaPoly, AesGcm), (AesGcm, ChaChaPoly), (AesGcm, AesGcm)]
    {
        let keys = keyring("s", &[]);
        let hello = |node, cipher| Hello { cipher, ..hello(node, Lane::Bulk) };
        let (mut dialler, mut accepter) =
            run_handshake(&keys, hello(1, dialler_cipher), &keys, hello(2, accepter_cipher));
        let (mut raw, mut plaintext) = (BytesMut::new(), BytesMut::new());
        dialler.transport.sealer.seal(b"there", &mut raw).unwrap();
        accepter.transport.opener.feed(&mut raw, &mut plaintext).unwrap();
        accepter.transport.sealer.seal(b" and back", &mut raw).unwrap();
        dialler.transport.opener.feed(&mut raw, &mut plaintext).unwrap();
        assert_eq!(&plaintext[..], b"there and back", "{dialler_cipher:?} and {accepter_cipher:?}");
    }
}

#[test]
fn empty_secret_matches_only_empty_secret() {
    let (_, request) = dial(&keyring("", &[]), hello(1, Lane::Membership));
    assert!(Responder::accept(&keyring("", &[]), &request).is_ok());
    let result = Responder::accept(&keyring("s", &[]), &request);
    assert_eq!(result.unwrap_err(), HandshakeError::WrongSecret);
}

#[test]
fn wrong_secret_fails_on_both_sides() {
    let (initiator, request) = dial(&keyring("ours", &[]), hello(1, Lane::Membership));
    let error = Responder::accept(&keyring("theirs", &["older"]), &request).unwrap_err();
    assert_eq!(error, HandshakeError::WrongSecret);
    assert!(error.to_string().contains("STATOR_SECRET"));
    let (_, foreign_message) = dial(&keyring("theirs", &[]), hello(3, Lane::Membership));
    assert_eq!(initiator.finish(&foreign_message).unwrap_err(), HandshakeError::WrongSecret);
}

#[test]
fn secret_rotates_without_downtime() {
    let stages = [
        keyring("old", &[]),
        keyring("old", &["new"]),
        keyring("new", &["old"]),
        keyring("new", &[]),
    ];
    for pair in stages.windows(2) {
        for (dialler, accepter) in [(&pair[0], &pair[1]), (&pair[1], &pair[0])] {
            let hello = |node| hello(node, Lane::Membership);
            run_handshake(dialler, hello(1), accepter, hello(2));
        }
    }
}

#[test]
fn refusal_code_and_text_reach_peer() {
    let codes = [
        RefusalCode::ForeignCluster,
        RefusalCode::Removed,
        RefusalCode::Protocol,
        RefusalCode::Identity,
        RefusalCode::Busy,
        RefusalCode::Other(77),
    ];
    for code in codes {
        let keys = keyring("s", &[]);
        let (initiator, request) = dial(&keys, hello(1, Lane::Bulk));
        let refusal = Refusal { code, text: "it was removed: join anew".to_owned() };
        let message = Responder::accept(&keys, &request).unwrap().refuse(&refusal).unwrap();
        let error = initiator.finish(&strip_header(&message)).unwrap_err();
        assert!(error.to_string().ends_with("it was removed: join anew"));
        assert_eq!(error, HandshakeError::Refused { code, text: refusal.text });
    }
}

#[test]
fn long_refusal_is_truncated_at_char_boundary() {
    let keys = keyring("s", &[]);
    let (initiator, request) = dial(&keys, hello(1, Lane::Bulk));
    let text = format!("x{}", "ü".repeat(4000));
    let refusal = Refusal { code: RefusalCode::Busy, text };
    let message = Responder::accept(&keys, &request).unwrap().refuse(&refusal).unwrap();
    let HandshakeError::Refused { text, .. } =
        initiator.finish(&strip_header(&message)).unwrap_err()
    else {
        panic!("it was not refused");
    };
    assert_eq!(text.len(), Refusal::MAX_TEXT - 1);
    assert!(refusal.text.starts_with(&text));
}

#[test]
fn protocol_mismatch_is_reported_to_both_sides() {
    let keys = keyring("s", &[]);
    let (new, old) = (ProtocolRange { min: 4, max: 6 }, ProtocolRange { min: 2, max: 3 });
    let (initiator, request) = dial(&keys, Hello { protocols: new, ..hello(1, Lane::Bulk) });
    let local_hello = Hello { protocols: old, ..hello(2, Lane::Bulk) };
    let response = Responder::accept(&keys, &request).unwrap().reply(&local_hello).unwrap();
    let mismatch = ProtocolMismatch { ours: old, theirs: new };
    assert_eq!(response.outcome.unwrap_err(), HandshakeError::Protocol(mismatch));
    let error = initiator.finish(&strip_header(&response.message)).unwrap_err();
    let text = ProtocolMismatch { ours: new, theirs: old }.to_string();
    assert_eq!(error, HandshakeError::Refused { code: RefusalCode::Protocol, text });
}

#[test]
fn negotiates_newest_common_version() {
    let range = |min, max| ProtocolRange { min, max };
    let pairs = [
        (range(1, 1), range(1, 2), 1),
        (range(1, 3), range(2, 4), 3),
        (range(0, 2), range(1, 1), 1),
    ];
    for (a, b, newest) in pairs {
        for (dialler_range, accepter_range) in [(a, b), (b, a)] {
            let keys = keyring("s", &[]);
            let hello_with = |protocols, node| Hello { protocols, ..hello(node, Lane::Membership) };
            let (dialler, accepter) = run_handshake(
                &keys,
                hello_with(dialler_range, 1),
                &keys,
                hello_with(accepter_range, 2),
            );
            let negotiated = (dialler.protocol, accepter.protocol);
            assert_eq!(negotiated, (newest, newest), "{a} and {b}");
        }
    }
}

#[test]
fn unknown_hello_fields_are_skipped() {
    let local_hello = hello(1, Lane::Shard(1));
    let payload = encode_greeting(Greeting::Hello(&local_hello));
    // The hello is field 1, so the payload begins with a one-byte tag and a one-byte length.
    assert_eq!((payload[0], usize::from(payload[1])), (0x0a, payload.len() - 2));
    let unknown_field = [0xc2, 0x3e, 3, b'n', b'e', b'w'];
    let len = payload[1] + unknown_field.len() as u8;
    assert!(len < 0x80, "still one byte");
    let extended = [&[0x0a, len][..], &payload[2..], &unknown_field, &unknown_field].concat();
    assert_eq!(decode_greeting(extended.into()), Ok(Ok(local_hello)));
}

#[test]
fn partial_message_waits_for_more_bytes() {
    let (_, bytes) = Initiator::new(&keyring("s", &[]), hello(1, Lane::Bulk)).unwrap();
    for len in 0..bytes.len() {
        let mut raw = BytesMut::from(&bytes[..len]);
        assert_eq!(take_message(&mut raw), Ok(None), "{len} bytes");
        assert_eq!(raw.len(), len);
    }
    let mut raw = BytesMut::from(&[&bytes[..], b"record"].concat()[..]);
    assert_eq!(take_message(&mut raw).unwrap().unwrap(), bytes[HEADER_LEN..]);
    assert_eq!(&raw[..], b"record");
}

#[test]
fn foreign_protocols_are_detected_by_first_two_bytes() {
    let prefixes: [&[u8]; 6] =
        [b"GET / HTTP/1.1", b"POST", b"\x16\x03\x01", b"SSH-2.0", b"*1\r\n$4", b"\0\x01"];
    for prefix in prefixes {
        let result = take_message(&mut BytesMut::from(prefix));
        assert_eq!(result, Err(HandshakeError::ForeignProtocol), "{prefix:?}");
    }
}

#[test]
fn overlong_name_fails_locally() {
    let long_hello = Hello { name: "n".repeat(MAX_MESSAGE), ..hello(1, Lane::Bulk) };
    let error = Initiator::new(&keyring("s", &[]), long_hello).unwrap_err();
    assert!(matches!(error, HandshakeError::TooLong { len } if len > MAX_MESSAGE));
}

#[test]
fn invalid_hello_is_rejected() {
    let keys = keyring("s", &[]);
    let (_, request) = dial(&keys, Hello { shards: 0, ..hello(1, Lane::Bulk) });
    let error = Responder::accept(&keys, &request).unwrap_err();
    assert!(
        matches!(&error, HandshakeError::InvalidHello(WireError::OutOfRange { .. })),
        "{error}"
    );
}

#[test]
fn refusal_as_first_message_is_rejected() {
    let keys = keyring("s", &[]);
    let mut noise = build(keys.current().as_bytes(), Builder::build_initiator).unwrap();
    let refusal = Refusal { code: RefusalCode::Busy, text: String::new() };
    let message = write(&mut noise, &encode_greeting(Greeting::Refusal(&refusal))).unwrap();
    let error = Responder::accept(&keys, &strip_header(&message)).unwrap_err();
    assert_eq!(error, HandshakeError::ForeignProtocol);
}

#[test]
fn debug_output_hides_secrets() {
    let output = format!("{:?} {:?}", secret("hunter2"), keyring("hunter2", &["hunter1"]));
    assert_eq!(output, "Secret(…) Keyring(1 current, 1 older)");
    assert_eq!(format!("{:?}", secret("")), "Secret(empty)");
}

proptest! {
    // Few cases, since each generates keys, which is slow without optimization.
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn random_message_is_rejected(message in vec(any::<u8>(), 0..300)) {
        let keys = keyring("s", &["t"]);
        let (initiator, _) = dial(&keys, hello(1, Lane::Bulk));
        prop_assert!(Responder::accept(&keys, &message).is_err());
        prop_assert!(initiator.finish(&message).is_err());
    }

    #[test]
    fn tampered_message_is_rejected(index in any::<Index>(), mask in 1..=u8::MAX) {
        let keys = keyring("s", &[]);
        let (initiator, request) = dial(&keys, hello(1, Lane::Bulk));
        let mut tampered = request.to_vec();
        *index.get_mut(&mut tampered) ^= mask;
        prop_assert!(Responder::accept(&keys, &tampered).is_err());
        let response = Responder::accept(&keys, &request).unwrap().reply(&hello(2, Lane::Bulk)).unwrap();
        let mut tampered = strip_header(&response.message).to_vec();
        *index.get_mut(&mut tampered) ^= mask;
        prop_assert!(initiator.finish(&tampered).is_err());
    }
}

proptest! {
    #[test]
    fn random_payload_round_trips_or_fails(
        payload in vec(any::<u8>(), 0..100),
    ) {
        if let Ok(Ok(hello)) = decode_greeting(payload.into()) {
            let reencoded = encode_greeting(Greeting::Hello(&hello));
            prop_assert_eq!(decode_greeting(reencoded.into()), Ok(Ok(hello)));
        }
    }

    #[test]
    fn take_message_handles_arbitrary_bytes(raw in vec(any::<u8>(), 0..300)) {
        let len = raw.len();
        let mut raw = BytesMut::from(&raw[..]);
        if let Ok(Some(message)) = take_message(&mut raw) {
            prop_assert!(message.len() + HEADER_LEN + raw.len() == len);
        }
    }
}
