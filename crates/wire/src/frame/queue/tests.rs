use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, prop_assert, prop_assert_eq, proptest};
use proptest::sample::select;

use super::*;
use crate::cipher::Cipher;
use crate::frame::{FrameReader, MAX_FRAME};
use crate::handshake::tests::transport_pair;
use crate::transport::Opener;

/// A queue and the receiving end of its connection.
struct Link {
    queue: FrameQueue,
    sealer: Sealer,
    opener: Opener,
    reader: FrameReader,
}

impl Link {
    fn new(chunking: bool) -> Self {
        let (dialler, accepter) = transport_pair(Cipher::AesGcm);
        let (sealer, opener) = (dialler.sealer, accepter.opener);
        let reader = FrameReader::new().with_chunking(chunking);
        Self { queue: FrameQueue::new(chunking), sealer, opener, reader }
    }

    fn push(&mut self, payload: &[u8]) {
        self.queue.push(|out| out.extend_from_slice(payload)).expect("it is not too long");
    }

    /// Calls `seal_next` once and returns the messages that have fully arrived at the other end.
    fn deliver(&mut self) -> Vec<Vec<u8>> {
        let mut raw = BytesMut::new();
        self.queue.seal_next(&mut self.sealer, &mut raw).expect("nonces are not exhausted");
        self.opener.feed(&mut raw, self.reader.input()).expect("genuine");
        assert!(raw.is_empty());
        std::iter::from_fn(|| self.reader.next_frame().expect("frames"))
            .map(|message| message.to_vec())
            .collect()
    }

    fn deliver_all(&mut self) -> Vec<Vec<u8>> {
        let mut received = Vec::new();
        while !self.queue.is_empty() {
            received.extend(self.deliver());
        }
        received
    }
}

/// A message of this size whose bytes differ from those of other messages.
fn message(len: usize, seed: u8) -> Vec<u8> {
    (0..len).map(|index| (index >> 8) as u8 ^ index as u8 ^ seed).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn messages_arrive_intact_and_ordered_per_size_class(
        chunking in any::<bool>(),
        sizes in vec((select(&[0, MAX_CHUNK_LEN, MAX_UNCHUNKED_LEN, 5 * MAX_CHUNK_LEN][..]), 0..3_usize, 0..9_usize), 0..8),
    ) {
        let mut link = Link::new(chunking);
        let (mut sent, mut received) = (Vec::new(), Vec::new());
        for (seed, &(len, extra, deliveries)) in sizes.iter().enumerate() {
            let payload = message(len + extra, seed as u8);
            link.push(&payload);
            sent.push(payload);
            for _ in 0..deliveries {
                received.extend(link.deliver());
            }
        }
        received.extend(link.deliver_all());
        let size_class = |messages: &[Vec<u8>], is_large: bool| -> Vec<Vec<u8>> {
            messages.iter().filter(|message| (message.len() > MAX_UNCHUNKED_LEN) == is_large).cloned().collect()
        };
        prop_assert!(size_class(&received, false) == size_class(&sent, false));
        prop_assert!(size_class(&received, true) == size_class(&sent, true));
        if !chunking {
            prop_assert!(received == sent, "without chunking, the total order is preserved");
        }
        prop_assert_eq!(link.reader.pending(), 0);
    }
}

#[test]
fn small_message_waits_for_at_most_one_chunk() {
    let mut link = Link::new(true);
    let large = message(5 * MAX_CHUNK_LEN, 1);
    link.push(&large);
    assert!(link.deliver().is_empty(), "only a chunk");
    for small in [&b"one"[..], b"two"] {
        link.push(small);
    }
    assert_eq!(link.deliver(), [b"one".to_vec(), b"two".to_vec()], "and a chunk");
    for _ in 0..2 {
        assert!(link.deliver().is_empty(), "only a chunk");
    }
    assert!(link.deliver() == [large]);
    assert!(link.queue.is_empty());
}

#[test]
fn small_messages_do_not_starve_large_one() {
    let mut link = Link::new(true);
    let large = message(5 * MAX_CHUNK_LEN, 1);
    link.push(&large);
    for _ in 0..4 {
        link.push(b"small");
        assert_eq!(link.deliver(), [b"small".to_vec()]);
    }
    link.push(b"small");
    assert!(link.deliver() == [b"small".to_vec(), large]);
}

#[test]
fn len_counts_queued_bytes() {
    let mut link = Link::new(true);
    assert!(link.queue.is_empty());
    link.push(b"small");
    link.push(&message(MAX_UNCHUNKED_LEN + 1, 0));
    assert_eq!(link.queue.len(), HEADER_LEN + 5 + HEADER_LEN + MAX_UNCHUNKED_LEN + 1);
    link.deliver();
    assert_eq!(
        link.queue.len(),
        HEADER_LEN + MAX_UNCHUNKED_LEN + 1 - MAX_CHUNK_LEN,
        "one chunk was sent"
    );
    link.deliver_all();
    assert_eq!(link.queue.len(), 0);
}

#[test]
fn old_peer_gets_large_messages_unchunked() {
    let mut link = Link::new(false);
    let large = message(2 * MAX_UNCHUNKED_LEN, 9);
    link.push(&large);
    link.push(b"small");
    assert!(link.deliver() == [large, b"small".to_vec()]);
}

#[test]
fn oversized_message_leaves_queue_unchanged() {
    let mut link = Link::new(true);
    link.push(b"before");
    let result = link.queue.push(|out| out.resize(out.len() + MAX_FRAME + 1, 0));
    assert_eq!(result, Err(FrameError::TooLong { len: MAX_FRAME + 1 }));
    assert_eq!(link.deliver_all(), [b"before".to_vec()]);
}

#[test]
fn buffer_shrinks_after_burst() {
    let mut link = Link::new(false);
    link.push(&vec![0; 2 * MAX_IDLE_CAPACITY]);
    link.deliver_all();
    assert!(link.queue.frames.capacity() <= MAX_IDLE_CAPACITY);
}
