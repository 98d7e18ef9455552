//! Both directions of a connection, on one task.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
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

use super::NoAnswer;
use crate::native::lock;

/// Calls are collected until they have this many bytes, or until no more are waiting.
const SENT_AT: usize = 64 * 1024;
/// How long a node that accepts no more data may take to say why.
const LAST_WORD: Duration = Duration::from_millis(200);
/// How much is read at a time.
const READ: usize = 64 * 1024;

/// A call on its way.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) ask: CallRequest,
    pub(super) until: Instant,
    pub(super) reply: Reply,
    /// Set before the first byte of the call is sent.
    pub(super) sent: Arc<AtomicBool>,
}

type Reply = oneshot::Sender<Result<NodeResponse, NoAnswer>>;
/// Calls that were sent but not answered yet.
type Pending = Mutex<HashMap<u64, Reply>>;

/// Sends calls and delivers answers until either direction ends. `raw` was read after the handshake;
/// `heard` counts what is read from now on.
pub(super) async fn talk(
    stream: TcpStream,
    transport: Transport,
    raw: BytesMut,
    calls: mpsc::Receiver<Outgoing>,
    heard: Arc<AtomicU64>,
) {
    let Transport { sealer, opener } = transport;
    let (read, write) = stream.into_split();
    let pending = Pending::default();
    let mut hearing = std::pin::pin!(hear(read, opener, raw, &pending, &heard));
    let said = tokio::select! {
        end = &mut hearing => Err(end),
        said = say(write, sealer, calls, &pending) => Ok(said),
    };
    let end = match said {
        Err(end) => end,
        Ok(Said::All) => "the connection is no longer used".into(),
        // The node may still say why it accepts no more data.
        Ok(Said::NothingTaken(why)) => {
            timeout(LAST_WORD, hearing).await.unwrap_or_else(|_| why.into())
        }
    };
    let End { why, taken } = end;
    for (id, reply) in lock(&pending).drain() {
        let no_answer = match taken {
            // The node has said that it did not read this call.
            Some(taken) if id > taken => NoAnswer::NotSent(why.clone()),
            _ => NoAnswer::Broken(why.clone()),
        };
        let _ = reply.send(Err(no_answer));
    }
}

struct End {
    why: String,
    /// The highest number of a call that the node has read, if it said so.
    taken: Option<u64>,
}

impl From<String> for End {
    fn from(why: String) -> Self {
        Self { why, taken: None }
    }
}

impl From<&str> for End {
    fn from(why: &str) -> Self {
        why.to_owned().into()
    }
}

/// Reads answers until the connection ends, and returns why it ended.
async fn hear(
    mut stream: OwnedReadHalf,
    mut opener: Opener,
    mut raw: BytesMut,
    pending: &Pending,
    heard: &AtomicU64,
) -> End {
    let mut frames = FrameReader::new();
    loop {
        if let Err(error) = opener.feed(&mut raw, frames.input()) {
            return error.to_string().into();
        }
        loop {
            match frames.next_frame() {
                Ok(Some(frame)) => {
                    if let Some(end) = hand_out(frame, pending) {
                        return end;
                    }
                }
                Ok(None) => break,
                Err(error) => return error.to_string().into(),
            }
        }
        raw.reserve(READ);
        match stream.read_buf(&mut raw).await {
            Ok(0) => return "the node has closed the connection".into(),
            Ok(_) => {
                heard.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => return error.to_string().into(),
        }
    }
}

/// Delivers an answer to its caller. Returns why the connection ends, if it does.
fn hand_out(frame: Bytes, pending: &Pending) -> Option<End> {
    let answer = match proto::decode_response(frame) {
        Ok(answer) => answer,
        Err(error) => return Some(format!("an answer is invalid: {error}").into()),
    };
    if let Err(CallError::Closing { text, last_read_id: taken }) = answer.outcome {
        return Some(End { why: text, taken: Some(taken) });
    }
    // If the caller hedged or gave up, nobody waits for this answer.
    if let Some(reply) = lock(pending).remove(&answer.id) {
        let _ = reply.send(Ok(answer));
    }
    None
}

/// Why no more calls are sent.
enum Said {
    /// Nobody makes calls any more.
    All,
    /// The node accepts no more data.
    NothingTaken(String),
}

/// Sends calls as they arrive.
async fn say(
    mut stream: OwnedWriteHalf,
    mut sealer: Sealer,
    mut calls: mpsc::Receiver<Outgoing>,
    pending: &Pending,
) -> Said {
    let (mut plain, mut sealed) = (BytesMut::new(), BytesMut::new());
    let mut next_id = 1;
    while let Some(first) = calls.recv().await {
        take_up(first, &mut next_id, &mut plain, pending);
        while plain.len() < SENT_AT
            && let Ok(next) = calls.try_recv()
        {
            take_up(next, &mut next_id, &mut plain, pending);
        }
        if plain.is_empty() {
            continue;
        }
        if let Err(error) = sealer.seal(&plain, &mut sealed) {
            return Said::NothingTaken(error.to_string());
        }
        plain.clear();
        while sealed.has_remaining() {
            match stream.write_buf(&mut sealed).await {
                Ok(0) => return Said::NothingTaken("the node accepts no more requests".to_owned()),
                Ok(_) => {}
                Err(error) => return Said::NothingTaken(error.to_string()),
            }
        }
        if plain.capacity() > 4 * SENT_AT {
            (plain, sealed) = (BytesMut::new(), BytesMut::new());
        }
    }
    Said::All
}

/// Encodes a call, unless its caller has given up.
fn take_up(outgoing: Outgoing, next_id: &mut u64, plain: &mut BytesMut, pending: &Pending) {
    let Outgoing { ask, until, reply, sent } = outgoing;
    let timeout = until.saturating_duration_since(Instant::now());
    if reply.is_closed() || timeout.is_zero() {
        return;
    }
    let id = *next_id;
    *next_id += 1;
    let call = ClientCall { id, timeout, request: ask };
    if let Err(error) = append_frame(plain, |out| proto::encode_call(&call, out)) {
        let (ring, outcome) =
            (RingVersion::NONE, Err(CallError::Unsupported { text: error.to_string() }));
        let _ = reply.send(Ok(NodeResponse { id, ring, outcome }));
        return;
    }
    sent.store(true, Ordering::SeqCst);
    let mut pending = lock(pending);
    // Callers that gave up leave their entries behind if no answer ever arrives.
    if pending.len() >= 2 * stator_wire::client::MAX_CALLS {
        pending.retain(|_, reply| !reply.is_closed());
    }
    pending.insert(id, reply);
}
