use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, prop_assert, prop_assert_eq, proptest};
use proptest::sample::{Index, select};

use super::*;
use crate::cipher::Cipher;
use crate::handshake::tests::transport_pair;

const CIPHERS: [Cipher; 2] = [Cipher::ChaChaPoly, Cipher::AesGcm];

fn seal(sealer: &mut Sealer, plaintext: &[u8]) -> BytesMut {
    let mut out = BytesMut::new();
    sealer.seal(plaintext, &mut out).unwrap();
    out
}

fn open(opener: &mut Opener, raw: &[u8]) -> Result<BytesMut, TransportError> {
    let mut out = BytesMut::new();
    opener.feed(&mut BytesMut::from(raw), &mut out)?;
    Ok(out)
}

/// Resets an opener that has failed on a damaged record.
fn reset(opener: &mut Opener) {
    (opener.next, opener.broken) = (0, None);
}

proptest! {
    // Few cases, since each generates keys, which is slow without optimization.
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn plaintext_round_trips_across_arbitrary_splits(
        cipher in select(&CIPHERS[..]),
        chunks in vec(vec(any::<u8>(), 0..300), 0..6),
        cuts in vec(any::<Index>(), 0..8),
    ) {
        let (mut dialler, mut accepter) = transport_pair(cipher);
        let mut raw = BytesMut::new();
        for chunk in &chunks {
            dialler.sealer.seal(chunk, &mut raw).unwrap();
        }
        let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(raw.len() + 1)).collect();
        cuts.extend([0, raw.len()]);
        cuts.sort_unstable();
        let (mut input, mut out) = (BytesMut::new(), BytesMut::new());
        for cut in cuts.windows(2) {
            input.extend_from_slice(&raw[cut[0]..cut[1]]);
            accepter.opener.feed(&mut input, &mut out).unwrap();
        }
        prop_assert_eq!(&out[..], chunks.concat());
        prop_assert!(input.is_empty());
    }

    #[test]
    fn random_bytes_fail_or_wait_for_more(
        cipher in select(&CIPHERS[..]),
        raw in vec(any::<u8>(), 0..400),
    ) {
        let (_, mut accepter) = transport_pair(cipher);
        let mut out = BytesMut::new();
        let result = accepter.opener.feed(&mut BytesMut::from(&raw[..]), &mut out);
        prop_assert!(out.is_empty());
        prop_assert!(!accepter.opener.has_opened());
        let declared_len = raw.first_chunk().map(|header| usize::from(u16::from_be_bytes(*header)));
        let is_complete = declared_len.is_some_and(|len| raw.len() >= HEADER_LEN + len);
        prop_assert_eq!(result, if is_complete { Err(TransportError::Damaged) } else { Ok(()) });
    }
}

#[test]
fn directions_use_separate_keys() {
    for cipher in CIPHERS {
        let (mut dialler, mut accepter) = transport_pair(cipher);
        let outbound = seal(&mut dialler.sealer, b"there");
        let inbound = seal(&mut accepter.sealer, b"back");
        assert_ne!(outbound, inbound);
        assert_eq!(&open(&mut accepter.opener, &outbound).unwrap()[..], b"there");
        assert_eq!(&open(&mut dialler.opener, &inbound).unwrap()[..], b"back");
        let reflected = seal(&mut dialler.sealer, b"x");
        assert_eq!(open(&mut dialler.opener, &reflected), Err(TransportError::Damaged));
    }
}

#[test]
fn halves_work_independently_across_threads() {
    for cipher in CIPHERS {
        let (dialler, accepter) = transport_pair(cipher);
        let Transport { mut sealer, opener } = dialler;
        drop(opener);
        let raw = std::thread::spawn(move || seal(&mut sealer, b"hello")).join().unwrap();
        let Transport { sealer, mut opener } = accepter;
        drop(sealer);
        assert_eq!(&open(&mut opener, &raw).unwrap()[..], b"hello");
    }
}

#[test]
fn large_payloads_split_into_full_records() {
    for cipher in CIPHERS {
        let plaintext: Vec<u8> = (0..9 << 20).map(|index: u32| (index >> 3) as u8).collect();
        let (mut dialler, mut accepter) = transport_pair(cipher);
        let mut raw = seal(&mut dialler.sealer, &plaintext);
        let records = plaintext.len().div_ceil(MAX_PLAINTEXT);
        assert_eq!(raw.len(), plaintext.len() + records * (HEADER_LEN + TAG_LEN));
        assert_eq!(raw[..HEADER_LEN], u16::MAX.to_be_bytes());
        let mut out = BytesMut::new();
        accepter.opener.feed(&mut raw, &mut out).unwrap();
        assert!(out == plaintext, "the plaintext differs");
        assert!(raw.is_empty());
    }
}

#[test]
fn empty_record_proves_liveness() {
    for cipher in CIPHERS {
        let (mut dialler, mut accepter) = transport_pair(cipher);
        assert!(!accepter.opener.has_opened());
        let raw = seal(&mut dialler.sealer, b"");
        assert_eq!(raw.len(), HEADER_LEN + TAG_LEN);
        assert!(open(&mut accepter.opener, &raw).unwrap().is_empty());
        assert!(accepter.opener.has_opened());
    }
}

#[test]
fn any_bit_flip_breaks_connection() {
    for cipher in CIPHERS {
        let (mut dialler, mut accepter) = transport_pair(cipher);
        let raw = seal(&mut dialler.sealer, b"a value");
        for bit in HEADER_LEN * 8..raw.len() * 8 {
            let mut tampered = raw.clone();
            tampered[bit / 8] ^= 1 << (bit % 8);
            let opener = &mut accepter.opener;
            let mut out = BytesMut::new();
            let result = opener.feed(&mut tampered, &mut out);
            assert_eq!(result, Err(TransportError::Damaged), "bit {bit}");
            assert!(out.is_empty(), "bit {bit}");
            assert_eq!(open(opener, &raw), Err(TransportError::Damaged), "bit {bit}");
            reset(opener);
        }
        assert_eq!(&open(&mut accepter.opener, &raw).unwrap()[..], b"a value");
    }
}

#[test]
fn detects_dropped_replayed_and_reordered_records() {
    for cipher in CIPHERS {
        let (mut dialler, mut accepter) = transport_pair(cipher);
        let (a, b) = (seal(&mut dialler.sealer, b"a"), seal(&mut dialler.sealer, b"b"));
        for bad_stream in [b.to_vec(), [&a[..], &a].concat(), [&b[..], &a].concat()] {
            assert_eq!(open(&mut accepter.opener, &bad_stream), Err(TransportError::Damaged));
            reset(&mut accepter.opener);
        }
        assert_eq!(&open(&mut accepter.opener, &[&a[..], &b].concat()).unwrap()[..], b"ab");
    }
}

#[test]
fn keeps_plaintext_before_damaged_record() {
    for cipher in CIPHERS {
        let (mut dialler, mut accepter) = transport_pair(cipher);
        let mut raw = seal(&mut dialler.sealer, b"good");
        raw.extend_from_slice(&[0, 17]);
        raw.extend_from_slice(&[0; 17]);
        let mut out = BytesMut::new();
        assert_eq!(accepter.opener.feed(&mut raw, &mut out), Err(TransportError::Damaged));
        assert_eq!(&out[..], b"good");
    }
}

#[test]
fn rejects_record_shorter_than_tag() {
    for cipher in CIPHERS {
        let (_, mut accepter) = transport_pair(cipher);
        assert_eq!(open(&mut accepter.opener, &[0, 0]), Err(TransportError::Damaged));
    }
}

#[test]
fn nonces_exhaust_instead_of_wrapping() {
    for cipher in CIPHERS {
        let (mut dialler, mut accepter) = transport_pair(cipher);
        dialler.sealer.next = u64::MAX - 1;
        accepter.opener.next = u64::MAX - 1;
        let last = seal(&mut dialler.sealer, b"last");
        assert_eq!(&open(&mut accepter.opener, &last).unwrap()[..], b"last");
        let mut out = BytesMut::new();
        assert_eq!(dialler.sealer.seal(b"more", &mut out), Err(TransportError::Exhausted));
        assert_eq!(dialler.sealer.seal(b"more", &mut out), Err(TransportError::Exhausted));
        assert_eq!(open(&mut accepter.opener, &last), Err(TransportError::Exhausted));
    }
}

#[test]
fn frame_round_trips_through_records() {
    use crate::frame::{FrameReader, append_frame};

    for cipher in CIPHERS {
        let (mut dialler, mut accepter) = transport_pair(cipher);
        let payload = vec![5; 200_000];
        let (mut frames, mut raw) = (BytesMut::new(), BytesMut::new());
        append_frame(&mut frames, |out| out.extend_from_slice(&payload)).unwrap();
        dialler.sealer.seal(&frames, &mut raw).unwrap();
        let mut reader = FrameReader::new();
        accepter.opener.feed(&mut raw, reader.input()).unwrap();
        assert_eq!(reader.next_frame().unwrap().unwrap(), payload);
    }
}
