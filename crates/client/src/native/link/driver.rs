//! Drives both directions of a connection on one task.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use parking_lot::Mutex;
use stator_core::ring::RingVersion;
use stator_wire::client::{CallError, CallRequest, ClientCall, NodeResponse};
use stator_wire::frame::{FrameReader, append_frame};
use stator_wire::proto;
use stator_wire::transport::{Opener, Sealer, Transport};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::LinkError;

/// Calls are batched until they reach this size or the queue is empty.
const FLUSH_BYTES: usize = 64 * 1024;
/// How long to wait for the node's closing message after a write fails.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);
/// The buffer space reserved for each read.
const READ_BYTES: usize = 64 * 1024;

/// A call queued for sending.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) request: CallRequest,
    pub(super) deadline: Instant,
    pub(super) reply: ReplySender,
    /// Set by the writer before it sends the call, or by the caller when it gives up. Whoever is first decides
    /// whether the call is sent.
    pub(super) claimed: Arc<AtomicBool>,
}

/// Counts the reads from the socket.
#[derive(Debug, Default)]
pub(super) struct Reads {
    pub(super) all: AtomicU64,
    /// Those that completed no response, and so belong to a large one.
    pub(super) partial: AtomicU64,
}

type ReplySender = oneshot::Sender<Result<NodeResponse, LinkError>>;
/// Calls that were sent but not answered yet.
type Pending = Mutex<HashMap<u64, ReplySender>>;

/// Sends calls and delivers responses until either direction ends. `raw` holds the bytes left over from the
/// handshake.
pub(super) async fn run(
    stream: TcpStream,
    transport: Transport,
    raw: BytesMut,
    calls: mpsc::Receiver<Outgoing>,
    reads: Arc<Reads>,
) {
    let Transport { sealer, opener } = transport;
    let (read, write) = stream.into_split();
    let pending = Pending::default();
    let mut reader = std::pin::pin!(read_loop(read, opener, raw, &pending, &reads));
    let result = tokio::select! {
        disconnect = &mut reader => Err(disconnect),
        exit = write_loop(write, sealer, calls, &pending) => Ok(exit),
    };
    let disconnect = match result {
        Err(disconnect) => disconnect,
        Ok(WriterExit::Dropped) => "the connection is no longer used".into(),
        // The node may still send its reason for closing.
        Ok(WriterExit::WriteFailed(reason)) => {
            timeout(CLOSE_TIMEOUT, reader).await.unwrap_or_else(|_| reason.into())
        }
    };
    let Disconnect { reason, last_read_id } = disconnect;
    for (id, reply) in pending.lock().drain() {
        let error = match last_read_id {
            // The node reported that it did not read this call.
            Some(last_read_id) if id > last_read_id => LinkError::NotSent(reason.clone()),
            _ => LinkError::Broken(reason.clone()),
        };
        let _ = reply.send(Err(error));
    }
}

struct Disconnect {
    reason: String,
    /// The highest call id that the node has read, if it reported one.
    last_read_id: Option<u64>,
}

impl From<String> for Disconnect {
    fn from(reason: String) -> Self {
        Self { reason, last_read_id: None }
    }
}

impl From<&str> for Disconnect {
    fn from(reason: &str) -> Self {
        reason.to_owned().into()
    }
}

/// Reads responses until the connection ends, and returns the reason.
async fn read_loop(
    mut stream: OwnedReadHalf,
    mut opener: Opener,
    mut raw: BytesMut,
    pending: &Pending,
    reads: &Reads,
) -> Disconnect {
    let mut frames = FrameReader::new();
    loop {
        if let Err(error) = opener.feed(&mut raw, frames.input()) {
            return error.to_string().into();
        }
        let mut is_partial = reads.all.load(Ordering::Relaxed) > 0;
        loop {
            match frames.next_frame() {
                Ok(Some(frame)) => {
                    is_partial = false;
                    if let Some(disconnect) = dispatch(frame, pending) {
                        return disconnect;
                    }
                }
                Ok(None) => break,
                Err(error) => return error.to_string().into(),
            }
        }
        reads.partial.fetch_add(is_partial.into(), Ordering::Relaxed);
        raw.reserve(READ_BYTES);
        match stream.read_buf(&mut raw).await {
            Ok(0) => return "the node has closed the connection".into(),
            Ok(_) => {
                reads.all.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => return error.to_string().into(),
        }
    }
}

/// Delivers a response to its caller. Returns `Some` if the frame ends the connection.
fn dispatch(frame: Bytes, pending: &Pending) -> Option<Disconnect> {
    let response = match proto::decode_response(frame) {
        Ok(response) => response,
        Err(error) => return Some(format!("invalid response: {error}").into()),
    };
    if let Err(CallError::Closing { text, last_read_id }) = response.outcome {
        return Some(Disconnect { reason: text, last_read_id: Some(last_read_id) });
    }
    // The caller may be gone if it hedged or gave up.
    if let Some(reply) = pending.lock().remove(&response.id) {
        let _ = reply.send(Ok(response));
    }
    None
}

/// Why the write loop stopped.
enum WriterExit {
    /// All links to this connection were dropped.
    Dropped,
    /// Encrypting or writing to the socket failed.
    WriteFailed(String),
}

/// Sends calls as they arrive.
async fn write_loop(
    mut stream: OwnedWriteHalf,
    mut sealer: Sealer,
    mut calls: mpsc::Receiver<Outgoing>,
    pending: &Pending,
) -> WriterExit {
    let (mut plain, mut sealed) = (BytesMut::new(), BytesMut::new());
    let mut next_id = 1;
    while let Some(first) = calls.recv().await {
        encode_outgoing(first, &mut next_id, &mut plain, pending);
        while plain.len() < FLUSH_BYTES
            && let Ok(next) = calls.try_recv()
        {
            encode_outgoing(next, &mut next_id, &mut plain, pending);
        }
        if plain.is_empty() {
            continue;
        }
        if let Err(error) = sealer.seal(&plain, &mut sealed) {
            return WriterExit::WriteFailed(error.to_string());
        }
        plain.clear();
        while sealed.has_remaining() {
            match stream.write_buf(&mut sealed).await {
                Ok(0) => {
                    return WriterExit::WriteFailed("the node accepts no more requests".to_owned());
                }
                Ok(_) => {}
                Err(error) => return WriterExit::WriteFailed(error.to_string()),
            }
        }
        if plain.capacity() > 4 * FLUSH_BYTES {
            (plain, sealed) = (BytesMut::new(), BytesMut::new());
        }
    }
    WriterExit::Dropped
}

/// Encodes a call, unless its caller has given up.
fn encode_outgoing(outgoing: Outgoing, next_id: &mut u64, plain: &mut BytesMut, pending: &Pending) {
    let Outgoing { request, deadline, reply, claimed } = outgoing;
    let timeout = deadline.saturating_duration_since(Instant::now());
    if reply.is_closed() || timeout.is_zero() || claimed.swap(true, Ordering::SeqCst) {
        return;
    }
    let id = *next_id;
    *next_id += 1;
    let call = ClientCall { id, timeout, request };
    if let Err(error) = append_frame(plain, |out| proto::encode_call(&call, out)) {
        let (ring, outcome) =
            (RingVersion::NONE, Err(CallError::Unsupported { text: error.to_string() }));
        let _ = reply.send(Ok(NodeResponse { id, ring, outcome }));
        return;
    }
    let mut pending = pending.lock();
    // Callers that gave up leave their entries behind if no response ever arrives.
    if pending.len() >= 2 * stator_wire::client::MAX_CALLS {
        pending.retain(|_, reply| !reply.is_closed());
    }
    pending.insert(id, reply);
}
