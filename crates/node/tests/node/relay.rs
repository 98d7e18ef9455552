//! A relay that makes each of two nodes appear to the other as a different version. It adds fields to every
//! message, injects messages of an unknown kind, and advertises a different protocol range.
//!
//! The relay knows the cluster secret and acts as the peer of both sides: it decrypts each message, modifies
//! it and encrypts it again.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use stator_wire::frame::{FrameReader, append_frame};
use stator_wire::handshake::{HandshakeError, Initiator, Responder, take_message};
use stator_wire::hello::{Hello, Lane, ProtocolRange, Refusal};
use stator_wire::proto::{decode_shard_frame, encode_shard};
use stator_wire::secret::Keyring;
use stator_wire::transport::{Opener, Sealer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// Field numbers far above any in use.
const EXTRA_TEXT_FIELD: u32 = 1000;
const EXTRA_NUMBER_FIELD: u32 = 1001;
const UNKNOWN_KIND: u32 = 1002;

/// The field numbers and shapes of a message's nested messages.
struct Shape(&'static [(u32, Self)]);

const PLAIN: Shape = Shape(&[]);
const DIGEST: Shape = Shape(&[(2, PLAIN)]);
const FACTS: Shape = Shape(&[(1, RING), (2, PLAIN), (3, PLAIN), (4, PLAIN), (5, RING)]);
const RING: Shape = Shape(&[(5, PLAIN)]);
/// Mirrors `crates/wire/src/proto/membership.rs`.
const MEMBERSHIP: Shape = Shape(&[
    (1, PLAIN),
    (2, DIGEST),
    (3, Shape(&[(1, FACTS), (2, DIGEST)])),
    (4, Shape(&[(2, FACTS)])),
    (6, PLAIN),
    (7, PLAIN),
    (8, PLAIN),
    (9, PLAIN),
]);
/// Mirrors `crates/wire/src/proto/shard.rs`.
const SHARD: Shape = Shape(&[
    (1, PLAIN),
    (2, PLAIN),
    (3, PLAIN),
    (4, PLAIN),
    (5, Shape(&[(3, PLAIN)])),
    (6, Shape(&[(2, PLAIN)])),
    (7, PLAIN),
    (8, PLAIN),
    (9, PLAIN),
    (10, PLAIN),
    (11, PLAIN),
    (12, PLAIN),
]);

/// Adds unknown fields to `message` and to its nested messages.
fn add_unknown_fields(mut message: Bytes, shape: &Shape) -> BytesMut {
    let mut out = BytesMut::new();
    while message.has_remaining() {
        let (field, wire_type) = decode_key(&mut message).expect("nodes send protobuf");
        encode_key(field, wire_type, &mut out);
        match wire_type {
            WireType::Varint => {
                encode_varint(decode_varint(&mut message).expect("a number"), &mut out);
            }
            WireType::SixtyFourBit => out.put(message.split_to(8)),
            WireType::ThirtyTwoBit => out.put(message.split_to(4)),
            WireType::LengthDelimited => {
                let len = decode_varint(&mut message).expect("a length") as usize;
                let body = message.split_to(len);
                let child = shape.0.iter().find(|(number, _)| *number == field);
                let body = match child {
                    Some((_, shape)) => add_unknown_fields(body, shape).freeze(),
                    None => body,
                };
                encode_varint(body.len() as u64, &mut out);
                out.put(body);
            }
            WireType::StartGroup | WireType::EndGroup => panic!("nodes send no groups"),
        }
    }
    let text = b"of a later version";
    encode_key(EXTRA_TEXT_FIELD, WireType::LengthDelimited, &mut out);
    encode_varint(text.len() as u64, &mut out);
    out.put(&text[..]);
    encode_key(EXTRA_NUMBER_FIELD, WireType::Varint, &mut out);
    encode_varint(u64::MAX, &mut out);
    out
}

fn to_protobuf(frame: Bytes) -> Vec<Bytes> {
    let mut frames = Vec::new();
    let encode = |message| {
        let mut out = BytesMut::new();
        encode_shard(&message, &mut out);
        frames.push(out.freeze());
    };
    decode_shard_frame(frame, encode).expect("nodes send messages");
    frames
}

/// Encodes a message of a kind that no version defines.
fn encode_unknown_kind(out: &mut BytesMut) {
    encode_key(UNKNOWN_KIND, WireType::LengthDelimited, out);
    encode_varint(3, out);
    out.put(&b"new"[..]);
}

/// A relay's traffic statistics.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// Connections that completed the handshake.
    pub(crate) connections: AtomicUsize,
    /// Connections that have since closed.
    pub(crate) closed_connections: AtomicUsize,
    /// Membership messages forwarded. Each is preceded by a message of an unknown kind.
    pub(crate) membership_messages: AtomicUsize,
    /// Shard messages forwarded. Each is preceded by a message of an unknown kind.
    pub(crate) shard_messages: AtomicUsize,
    /// The protocol version negotiated on each side of each connection.
    pub(crate) negotiated_versions: Mutex<Vec<u32>>,
}

/// A proxy in front of one node.
#[derive(Debug)]
pub(crate) struct Relay {
    address: SocketAddr,
    target: Arc<OnceLock<SocketAddr>>,
    pub(crate) stats: Arc<Seen>,
    task: JoinHandle<()>,
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Relay {
    /// Starts a relay that advertises `protocols` to both sides.
    pub(crate) async fn new(keyring: Keyring, protocols: ProtocolRange) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let target = Arc::new(OnceLock::new());
        let stats = Arc::new(Seen::default());
        let forwarder = Forwarder {
            keyring,
            protocols,
            target: Arc::clone(&target),
            stats: Arc::clone(&stats),
        };
        let task = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.expect("it listens");
                let forwarder = forwarder.clone();
                // Errors are ignored, since the node redials a broken connection.
                tokio::spawn(async move { forwarder.forward(stream).await });
            }
        });
        Self { address, target, stats, task }
    }

    pub(crate) const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets the address of the node behind the relay.
    pub(crate) fn set_target(&self, target: SocketAddr) {
        self.target.set(target).expect("one target");
    }
}

#[derive(Clone)]
struct Forwarder {
    keyring: Keyring,
    protocols: ProtocolRange,
    target: Arc<OnceLock<SocketAddr>>,
    stats: Arc<Seen>,
}

impl Forwarder {
    fn rewrite_hello(&self, hello: &Hello) -> Hello {
        Hello { protocols: self.protocols, ..hello.clone() }
    }

    async fn forward(&self, mut inbound: TcpStream) -> io::Result<()> {
        let Some(target) = self.target.get() else { return Ok(()) };
        let (mut inbound_buf, mut outbound_buf) = (BytesMut::new(), BytesMut::new());
        let request = read_message(&mut inbound, &mut inbound_buf).await?;
        let responder = Responder::accept(&self.keyring, &request).expect("it has the secret");
        let lane = responder.hello().lane;
        let mut outbound = TcpStream::connect(target).await?;
        let (initiator, message) =
            Initiator::new(&self.keyring, self.rewrite_hello(responder.hello())).expect("random");
        outbound.write_all(&message).await?;
        let response = read_message(&mut outbound, &mut outbound_buf).await?;
        let outbound_session = match initiator.finish(&response) {
            Ok(outbound_session) => outbound_session,
            Err(HandshakeError::Refused { code, text }) => {
                let refusal = responder.refuse(&Refusal { code, text }).expect("it fits");
                return inbound.write_all(&refusal).await;
            }
            Err(error) => panic!("unexpected handshake response: {error}"),
        };
        let reply = responder.reply(&self.rewrite_hello(&outbound_session.hello)).expect("it fits");
        inbound.write_all(&reply.message).await?;
        let inbound_session = reply.outcome.expect("they share a version");
        self.stats
            .negotiated_versions
            .lock()
            .extend([outbound_session.protocol, inbound_session.protocol]);
        self.stats.connections.fetch_add(1, Ordering::SeqCst);
        let (opener, sealer) =
            (inbound_session.transport.opener, outbound_session.transport.sealer);
        let result = self.pump(inbound, inbound_buf, outbound, opener, sealer, lane).await;
        self.stats.closed_connections.fetch_add(1, Ordering::SeqCst);
        result
    }

    async fn pump(
        &self,
        mut inbound: TcpStream,
        mut inbound_buf: BytesMut,
        mut outbound: TcpStream,
        mut opener: Opener,
        mut sealer: Sealer,
        lane: Lane,
    ) -> io::Result<()> {
        let (shape, count) = match lane {
            Lane::Membership => (MEMBERSHIP, &self.stats.membership_messages),
            Lane::Shard(_) => (SHARD, &self.stats.shard_messages),
            Lane::Bulk => panic!("nobody dials this lane yet"),
        };
        let mut frames = FrameReader::new().with_chunking(true);
        loop {
            let mut byte = [0];
            tokio::select! {
                read = inbound.read_buf(&mut inbound_buf) => if read? == 0 { return Ok(()) },
                // Links are one-way, so this read returns only when the connection closes.
                _ = outbound.read(&mut byte) => return Ok(()),
            }
            opener.feed(&mut inbound_buf, frames.input()).expect("nodes seal what they send");
            if !opener.has_opened() {
                continue;
            }
            let mut plaintext = BytesMut::new();
            while let Some(frame) = frames.next_frame().expect("nodes send frames") {
                // Newer versions use protobuf whenever they add fields.
                let may_be_compact = lane != Lane::Membership;
                for frame in if may_be_compact { to_protobuf(frame) } else { vec![frame] } {
                    let extended_frame = add_unknown_fields(frame, &shape);
                    append_frame(&mut plaintext, encode_unknown_kind).expect("it is short");
                    append_frame(&mut plaintext, |out| out.put(extended_frame))
                        .expect("a little longer");
                    count.fetch_add(1, Ordering::SeqCst);
                }
            }
            let mut sealed = BytesMut::new();
            sealer.seal(&plaintext, &mut sealed).expect("nonces are not exhausted");
            outbound.write_all(&sealed).await?;
        }
    }
}

pub(crate) async fn read_message(stream: &mut TcpStream, buf: &mut BytesMut) -> io::Result<Bytes> {
    loop {
        if let Some(message) = take_message(buf).expect("nodes shake hands") {
            return Ok(message);
        }
        if stream.read_buf(buf).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
