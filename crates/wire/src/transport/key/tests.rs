use snow::Builder;

use super::*;

fn builder(cipher: Cipher) -> Builder<'static> {
    let pattern = match cipher {
        Cipher::ChaChaPoly => "Noise_NN_25519_ChaChaPoly_BLAKE2s",
        Cipher::AesGcm => "Noise_NN_25519_AESGCM_BLAKE2s",
    };
    Builder::new(pattern.parse().expect("a pattern"))
}

/// Runs a Noise handshake configured with `cipher`, and returns both sides.
fn noise(cipher: Cipher) -> (HandshakeState, HandshakeState) {
    let mut dialler = builder(cipher).build_initiator().expect("keys");
    let mut accepter = builder(cipher).build_responder().expect("keys");
    let (mut message, mut payload) = ([0; 100], [0; 100]);
    let len = dialler.write_message(&[], &mut message).expect("it is its turn");
    accepter.read_message(&message[..len], &mut payload).expect("genuine");
    let len = accepter.write_message(&[], &mut message).expect("it is its turn");
    dialler.read_message(&message[..len], &mut payload).expect("genuine");
    (dialler, accepter)
}

fn seal(key: &mut Key, number: u64, plaintext: &[u8]) -> BytesMut {
    let mut out = BytesMut::new();
    key.seal(number, plaintext, &mut out).expect("nonces are not exhausted");
    out
}

#[test]
fn sealing_and_rekeying_match_noise() {
    for cipher in [Cipher::ChaChaPoly, Cipher::AesGcm] {
        let (mut dialler, _) = noise(cipher);
        let (send_key, _) = dialler.dangerously_get_raw_split();
        let mut noise = dialler.into_stateless_transport_mode().expect("finished");
        let mut send_key = Key::new(cipher, &send_key);
        let mut expected = vec![0; 5 + TAG_LEN];
        for number in [0, 1, 0x0102_0304, RECORDS_PER_KEY - 1] {
            noise.write_message(number, b"value", &mut expected).expect("it fits");
            assert_eq!(seal(&mut send_key, number, b"value"), expected, "{cipher:?} {number:#x}");
        }
        if cipher == Cipher::AesGcm {
            noise.rekey_outgoing();
        }
        noise.write_message(RECORDS_PER_KEY, b"value", &mut expected).expect("it fits");
        assert_eq!(seal(&mut send_key, RECORDS_PER_KEY, b"value"), expected, "after the first key");
    }
}

#[test]
fn both_sides_rekey_at_same_record() {
    let (mut dialler, accepter) = noise(Cipher::AesGcm);
    let initial_key = Key::new(Cipher::AesGcm, &dialler.dangerously_get_raw_split().0);
    let (mut send_key, _) = Key::pair(dialler, Cipher::AesGcm).expect("finished");
    let (_, mut recv_key) = Key::pair(accepter, Cipher::AesGcm).expect("finished");
    for number in [RECORDS_PER_KEY - 1, RECORDS_PER_KEY, RECORDS_PER_KEY + 1, 2 * RECORDS_PER_KEY] {
        let mut record = seal(&mut send_key, number, b"value");
        let mut out = BytesMut::new();
        recv_key.open(number, &record, &mut out).expect("genuine");
        assert_eq!(&out[..], b"value");
        // The initial key must only decrypt records from before the first rekey.
        let result =
            initial_key.key.open_in_place(initial_key.nonce(number), Aad::empty(), &mut record);
        assert_eq!(result.is_ok(), number < RECORDS_PER_KEY, "{number}");
    }
}

#[test]
fn keys_require_finished_handshake() {
    for cipher in [Cipher::ChaChaPoly, Cipher::AesGcm] {
        let unfinished = builder(cipher).build_initiator().expect("keys");
        assert!(Key::pair(unfinished, cipher).is_err());
    }
}
