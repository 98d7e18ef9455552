//! The stages of sending a 1 KiB message to a peer: encoding, framing, encryption, and the reverse.

use std::cell::RefCell;

use bytes::{Bytes, BytesMut};
use divan::Bencher;
use stator_core::encoded::EncodedState;
use stator_core::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::message::{AckMode, Purpose, RequestId, ShardMessage};
use stator_core::protocol::snapshot::MoreRows;
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::Epoch;
use stator_wire::cipher::Cipher;
use stator_wire::frame::{FrameReader, append_frame};
use stator_wire::handshake::{Initiator, Responder, take_message};
use stator_wire::hello::{Hello, Lane, ProtocolRange};
use stator_wire::proto;
use stator_wire::secret::{Keyring, Secret};
use stator_wire::transport::{Opener, Sealer};

use crate::object::state;
use crate::placement::key;

/// The number of messages per peer in one iteration of a busy event loop.
const BATCH_SIZE: usize = 16;

fn message() -> ShardMessage {
    ShardMessage::Replicate {
        request: RequestId::new(0, 7),
        epoch: Epoch::settled(RingVersion(3)),
        round: CollectRound::default(),
        purpose: Purpose::Write,
        key: key(1),
        state: EncodedState::from_state(&state()),
        acks: AckMode::Durable,
        more_rows: MoreRows::NONE,
    }
}

fn hello(node: u64, cipher: Cipher) -> Hello {
    Hello {
        protocols: ProtocolRange::SUPPORTED,
        node: NodeId::new(node),
        cluster: Some(ClusterId::new(1)),
        boot: BootNumber(1),
        nonce: BootNonce(node),
        name: format!("n{node}"),
        lane: Lane::Shard(0),
        shards: 1,
        ring: RingVersion(3),
        cipher,
    }
}

fn handshake_message(bytes: &[u8]) -> Bytes {
    let message = take_message(&mut BytesMut::from(bytes)).expect("a message");
    message.expect("a complete message")
}

#[derive(Clone, Copy, Debug)]
struct Case {
    cipher: Cipher,
    messages: usize,
}

/// Each cipher, with a single message and with a full batch.
fn cases() -> Vec<Case> {
    let batch_sizes = |cipher| [1, BATCH_SIZE].map(|messages| Case { cipher, messages });
    [Cipher::ChaChaPoly, Cipher::AesGcm].into_iter().flat_map(batch_sizes).collect()
}

/// Performs a handshake and returns both ends of one direction.
fn connect(cipher: Cipher) -> (Sealer, Opener) {
    let keys = Keyring::new(&Secret::new(&b"secret"[..]), &[]);
    let (initiator, first) = Initiator::new(&keys, hello(1, cipher)).expect("random numbers");
    let responder = Responder::accept(&keys, &handshake_message(&first)).expect("the same secret");
    let reply = responder.reply(&hello(2, cipher)).expect("random numbers");
    let session = initiator.finish(&handshake_message(&reply.message)).expect("the same secret");
    (session.transport.sealer, reply.outcome.expect("they agree").transport.opener)
}

#[divan::bench]
fn encode(bencher: Bencher<'_, '_>) {
    let (message, out) = (message(), RefCell::new(BytesMut::with_capacity(4096)));
    bencher.bench_local(|| {
        let mut out = out.borrow_mut();
        out.clear();
        proto::encode_shard(&message, &mut out);
    });
}

#[divan::bench]
fn decode(bencher: Bencher<'_, '_>) {
    let mut encoded = BytesMut::new();
    proto::encode_shard(&message(), &mut encoded);
    let encoded = encoded.freeze();
    bencher.bench_local(|| proto::decode_shard(encoded.clone()).expect("encoded here"));
}

/// Encrypts messages that are already framed.
#[divan::bench(args = cases())]
fn encrypt(bencher: Bencher<'_, '_>, Case { cipher, messages }: Case) {
    let (mut sealer, _opener) = connect(cipher);
    let plaintext = frames(messages);
    let mut out = BytesMut::with_capacity(64 << 10);
    bencher.counter(divan::counter::ItemsCount::new(messages)).bench_local(|| {
        out.clear();
        sealer.seal(&plaintext, &mut out).expect("not exhausted");
    });
}

/// All stages, from the sender's message to the receiver's.
#[divan::bench(args = cases())]
fn end_to_end(bencher: Bencher<'_, '_>, Case { cipher, messages }: Case) {
    let (mut sealer, mut opener) = connect(cipher);
    let message = message();
    let (mut plaintext, mut ciphertext) = (BytesMut::new(), BytesMut::new());
    let mut reader = FrameReader::new();
    bencher.counter(divan::counter::ItemsCount::new(messages)).bench_local(|| {
        for _ in 0..messages {
            append_frame(&mut plaintext, |out| proto::encode_shard(&message, out))
                .expect("it fits");
        }
        sealer.seal(&plaintext, &mut ciphertext).expect("not exhausted");
        plaintext.clear();
        opener.feed(&mut ciphertext, reader.input()).expect("genuine");
        let mut received = 0;
        while let Some(frame) = reader.next_frame().expect("whole") {
            proto::decode_shard(frame).expect("encoded here");
            received += 1;
        }
        assert_eq!(received, messages);
    });
}

fn frames(messages: usize) -> BytesMut {
    let (message, mut plaintext) = (message(), BytesMut::new());
    for _ in 0..messages {
        append_frame(&mut plaintext, |out| proto::encode_shard(&message, out)).expect("it fits");
    }
    plaintext
}
