use proptest::collection::vec;
use proptest::prelude::{any, prop_assert_eq, proptest};
use proptest::sample::Index;

use super::*;

fn stream(payloads: &[Vec<u8>]) -> BytesMut {
    let mut out = BytesMut::new();
    for payload in payloads {
        append_frame(&mut out, |out| out.extend_from_slice(payload)).unwrap();
    }
    out
}

fn drain(reader: &mut FrameReader) -> Vec<Vec<u8>> {
    std::iter::from_fn(|| reader.next_frame().unwrap()).map(|frame| frame.to_vec()).collect()
}

proptest! {
    #[test]
    fn frames_round_trip_across_arbitrary_splits(
        payloads in vec(vec(any::<u8>(), 0..50), 0..8),
        cuts in vec(any::<Index>(), 0..8),
    ) {
        let stream = stream(&payloads);
        let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(stream.len() + 1)).collect();
        cuts.extend([0, stream.len()]);
        cuts.sort_unstable();
        let mut reader = FrameReader::new();
        let mut frames = Vec::new();
        for bounds in cuts.windows(2) {
            reader.input().extend_from_slice(&stream[bounds[0]..bounds[1]]);
            frames.extend(drain(&mut reader));
        }
        prop_assert_eq!(frames, payloads);
        prop_assert_eq!(reader.pending(), 0);
    }
}

#[test]
fn frame_is_returned_only_when_complete() {
    let stream = stream(&[b"hello".to_vec()]);
    let mut reader = FrameReader::new();
    for (offset, byte) in stream.iter().enumerate() {
        assert_eq!(reader.next_frame(), Ok(None), "after {offset} bytes");
        assert_eq!(reader.pending(), offset);
        reader.input().extend_from_slice(&[*byte]);
    }
    assert_eq!(reader.next_frame(), Ok(Some(Bytes::from_static(b"hello"))));
}

#[test]
fn oversized_length_fails_immediately_and_permanently() {
    let mut reader = FrameReader::new();
    let len = MAX_FRAME as u32 + 1;
    reader.input().extend_from_slice(&len.to_le_bytes());
    assert_eq!(reader.next_frame(), Err(FrameError::Oversized { len, max_len: MAX_FRAME }));
    reader.input().extend_from_slice(&stream(&[b"more".to_vec()]));
    assert_eq!(reader.next_frame(), Err(FrameError::Oversized { len, max_len: MAX_FRAME }));
}

#[test]
fn reader_enforces_custom_limit() {
    let mut reader = FrameReader::with_max_len(5);
    assert_eq!(reader.declared_len(), None);
    reader.input().extend_from_slice(&stream(&[b"hello".to_vec(), b"hello!".to_vec()]));
    assert_eq!(reader.declared_len(), Some(HEADER_LEN + 5));
    assert_eq!(drain_one(&mut reader), b"hello");
    assert_eq!(reader.declared_len(), Some(HEADER_LEN + 6));
    assert_eq!(reader.next_frame(), Err(FrameError::Oversized { len: 6, max_len: 5 }));
}

fn drain_one(reader: &mut FrameReader) -> Vec<u8> {
    reader.next_frame().unwrap().expect("a whole frame").to_vec()
}

#[test]
fn declared_length_does_not_allocate() {
    let mut reader = FrameReader::new();
    reader.input().extend_from_slice(&(MAX_FRAME as u32).to_le_bytes());
    reader.input().extend_from_slice(b"a little");
    assert_eq!(reader.next_frame(), Ok(None));
    assert!(reader.input().capacity() < 1024, "{} bytes", reader.input().capacity());
}

#[test]
fn payload_is_not_copied() {
    let mut reader = FrameReader::new();
    reader.input().extend_from_slice(&stream(&[vec![1; 1000], vec![2; 1000]]));
    let buffer = reader.input().as_ptr_range();
    for _ in 0..2 {
        let payload = reader.next_frame().unwrap().unwrap();
        assert!(buffer.contains(&payload.as_ptr()));
    }
}

#[test]
fn append_frame_enforces_exact_limit() {
    let mut out = BytesMut::from(&b"before"[..]);
    let too_long = append_frame(&mut out, |out| out.resize(out.len() + MAX_FRAME + 1, 0));
    assert_eq!(too_long, Err(FrameError::TooLong { len: MAX_FRAME + 1 }));
    assert_eq!(&out[..], b"before");
    out.clear();
    append_frame(&mut out, |out| out.resize(out.len() + MAX_FRAME, 0)).unwrap();
    let mut reader = FrameReader::new();
    *reader.input() = out;
    assert_eq!(reader.next_frame().unwrap().map(|frame| frame.len()), Some(MAX_FRAME));
}

fn chunk(payload: &[u8], flag: u32) -> Vec<u8> {
    [&(payload.len() as u32 | flag).to_le_bytes(), payload].concat()
}

#[test]
fn reassembles_chunks_interleaved_with_messages() {
    let mut reader = FrameReader::new().with_chunking(true);
    reader.input().extend_from_slice(&chunk(b"large ", CHUNK));
    assert_eq!(reader.next_frame(), Ok(None));
    assert_eq!(reader.pending(), 6, "a stream that ends here was cut off");
    reader.input().extend_from_slice(&stream(&[b"small".to_vec()]));
    reader.input().extend_from_slice(&chunk(b"messages ", CHUNK));
    reader.input().extend_from_slice(&chunk(b"arrive", LAST_CHUNK));
    assert_eq!(drain(&mut reader), [b"small".to_vec(), b"large messages arrive".to_vec()]);
    assert_eq!(reader.pending(), 0);
}

#[test]
fn limit_applies_to_sum_of_chunks() {
    let mut reader = FrameReader::with_max_len(10).with_chunking(true);
    reader.input().extend_from_slice(&chunk(b"123456", CHUNK));
    reader.input().extend_from_slice(&stream(&[b"0123456789".to_vec()]));
    assert_eq!(drain_one(&mut reader), b"0123456789", "an interleaved message has its own limit");
    reader.input().extend_from_slice(&chunk(b"78901", LAST_CHUNK));
    assert_eq!(reader.next_frame(), Err(FrameError::Oversized { len: 11, max_len: 10 }));
    assert_eq!(reader.next_frame(), Err(FrameError::Oversized { len: 11, max_len: 10 }));
}

#[test]
fn rejects_header_with_both_chunk_flags() {
    let mut reader = FrameReader::new().with_chunking(true);
    reader.input().extend_from_slice(&chunk(b"", CHUNK | LAST_CHUNK));
    assert!(matches!(reader.next_frame(), Err(FrameError::Oversized { .. })));
}

/// A node reserves memory for a client message based on its declared length, and chunking would hide the
/// total length.
#[test]
fn rejects_chunks_unless_enabled() {
    for flag in [CHUNK, LAST_CHUNK] {
        let mut reader = FrameReader::new();
        reader.input().extend_from_slice(&chunk(b"hello", flag));
        assert!(matches!(reader.next_frame(), Err(FrameError::Oversized { .. })));
    }
}
