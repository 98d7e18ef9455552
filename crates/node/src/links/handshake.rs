//! Greets a peer: the handshake of the wire format over a socket, within a time limit.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use socket2::{SockRef, TcpKeepalive};
use stator_wire::client::CLIENT_PROTOCOLS;
use stator_wire::handshake::client::ClientResponder;
use stator_wire::handshake::{
    Established, HandshakeError, Incoming, Initiator, Responder, accept_any, take_message,
};
use stator_wire::hello::{Hello, Lane, RefusalCode};
use stator_wire::transport::{Sealer, Transport};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::incoming::{Decoder, ReadError};
use crate::clients::ClientConnection;
use crate::lock::lock;
use crate::me::Me;

/// How long connecting and greeting may take.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node that has restarted waits until its peers notice the end of its last process.
const NOTICE: Duration = Duration::from_secs(3);

/// After this time, a process whose earlier start is still up considers itself a copy.
const COPY_PATIENCE: Duration = Duration::from_secs(10);

/// After how long an idle connection is checked by the system, and how often from then on.
const IDLE: Duration = Duration::from_secs(10);
const ASK_EVERY: Duration = Duration::from_secs(5);

/// The system closes a connection whose peer has acknowledged or accepted nothing for so long. A peer that only
/// stands still for seconds, or reads slowly, keeps it.
#[cfg(target_os = "linux")]
const LOST_AFTER: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
pub(crate) enum MeetError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    /// The connection broke before the peer had proved that it has the secret.
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("no answer within {} s", TIMEOUT.as_secs())]
    Timeout,
    /// This node refused the peer.
    #[error("refused: {0}")]
    SentAway(String),
}

/// A connection that this node made. This node only sends on it.
#[derive(Debug)]
pub(crate) struct Dialled {
    pub(super) stream: TcpStream,
    pub(super) sealer: Sealer,
    pub(crate) hello: Hello,
    /// The protocol version that both nodes use.
    pub(super) protocol: u32,
}

/// A connection that a peer made. Only the peer sends on it, and it has proved that it has the secret.
#[derive(Debug)]
pub(crate) struct Accepted {
    pub(crate) stream: TcpStream,
    pub(crate) decoder: Decoder,
    pub(crate) hello: Hello,
}

/// Connects to an address and greets the node there.
pub(crate) async fn dial(address: &str, lane: Lane, me: &Me) -> Result<Dialled, MeetError> {
    timeout(TIMEOUT, greet(address, lane, me)).await.unwrap_or(Err(MeetError::Timeout))
}

async fn greet(address: &str, lane: Lane, me: &Me) -> Result<Dialled, MeetError> {
    let mut stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    notice_loss(&stream)?;
    let (initiator, message) = Initiator::new(&me.keyring, me.hello(lane))?;
    stream.write_all(&message).await?;
    let mut raw = BytesMut::new();
    let answer = read_message(&mut stream, &mut raw).await?;
    let Established { transport, hello, protocol } =
        initiator.finish(&answer).inspect_err(|error| heed(error, me))?;
    notice_end(&hello, me).await;
    me.judge(&hello).map_err(|refusal| MeetError::SentAway(refusal.text))?;
    me.remember(&hello);
    *lock(&me.refused_since) = None;
    Ok(Dialled { stream, sealer: transport.sealer, hello, protocol })
}

/// Lets the system close a connection soon after the peer's machine has vanished. By default that takes a
/// quarter of an hour, in which a peer that has returned would hear nothing.
fn notice_loss(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(IDLE).with_interval(ASK_EVERY);
    socket.set_tcp_keepalive(&keepalive)?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(LOST_AFTER))?;
    Ok(())
}

/// Greets a node that has connected, or refuses it. Returns none for a client, which is passed to the
/// native API.
pub(crate) async fn accept(stream: TcpStream, me: &Me) -> Result<Option<Accepted>, MeetError> {
    timeout(TIMEOUT, answer(stream, me)).await.unwrap_or(Err(MeetError::Timeout))
}

async fn answer(mut stream: TcpStream, me: &Me) -> Result<Option<Accepted>, MeetError> {
    stream.set_nodelay(true)?;
    let mut raw = BytesMut::new();
    let message = read_message(&mut stream, &mut raw).await?;
    match accept_any(&me.keyring, &message)? {
        Incoming::Peer(responder) => answer_peer(stream, raw, responder, me).await.map(Some),
        Incoming::Client(responder) => {
            answer_client(stream, raw, responder, me).await?;
            Ok(None)
        }
    }
}

async fn answer_peer(
    mut stream: TcpStream,
    raw: BytesMut,
    responder: Responder,
    me: &Me,
) -> Result<Accepted, MeetError> {
    notice_loss(&stream)?;
    notice_end(responder.hello(), me).await;
    if let Err(refusal) = me.judge(responder.hello()) {
        let name = responder.hello().name.clone();
        stream.write_all(&responder.refuse(&refusal)?).await?;
        return Err(MeetError::SentAway(format!("{name}: {}", refusal.text)));
    }
    let mine = me.hello(responder.hello().lane);
    let reply = responder.reply(&mine)?;
    stream.write_all(&reply.message).await?;
    let Established { transport: Transport { opener, .. }, hello, protocol } = reply.outcome?;
    let mut decoder = Decoder::new(opener, raw, protocol);
    if !decoder.prove_peer(&mut stream).await? {
        return Err(HandshakeError::NoResponse.into());
    }
    me.remember(&hello);
    Ok(Accepted { stream, decoder, hello })
}

/// Accepts a client and passes it to the native API. Its first message may be a replayed recording, so
/// the client is passed on only once a record encrypted for this connection has been decrypted.
async fn answer_client(
    mut stream: TcpStream,
    mut raw: BytesMut,
    responder: ClientResponder,
    me: &Me,
) -> Result<(), MeetError> {
    if let Some(refusal) = me.clients.refusal(&stream) {
        stream.write_all(&responder.refuse(&refusal)?).await?;
        return Err(MeetError::SentAway(refusal.text));
    }
    let reply = responder.reply(&me.welcome())?;
    let welcomed_at = std::time::Instant::now();
    stream.write_all(&reply.message).await?;
    let (mut transport, hello) = reply.outcome?;
    let mut heard = BytesMut::new();
    loop {
        transport.opener.feed(&mut raw, &mut heard).map_err(ReadError::from)?;
        if transport.opener.has_opened() {
            break;
        }
        if stream.read_buf(&mut raw).await? == 0 {
            return Err(HandshakeError::NoResponse.into());
        }
    }
    let (from, stream) = (stream.peer_addr()?, stream.into_std()?);
    // Without a common version, the handshake has failed above.
    let protocol = CLIENT_PROTOCOLS.negotiate(hello.protocols).unwrap_or(CLIENT_PROTOCOLS.min);
    let name = hello.name;
    let client =
        ClientConnection { stream, transport, raw, heard, name, protocol, from, welcomed_at };
    if me.clients.hand_on(client) {
        return Ok(());
    }
    Err(MeetError::SentAway("too many clients are connecting at once".to_owned()))
}

/// Waits while an earlier start of the same node seems to be up: its end may only not have been noticed yet.
async fn notice_end(theirs: &Hello, me: &Me) {
    let until = Instant::now() + NOTICE;
    while me.is_still_up(theirs) && Instant::now() < until {
        sleep(Duration::from_millis(10)).await;
    }
}

/// Stops this node if a peer refuses its identity. An identity that is in use twice, or older than peers
/// remember, may have forgotten votes (rule 19, lost data).
fn heed(error: &HandshakeError, me: &Me) {
    let HandshakeError::Refused { code, text } = error else { return };
    let is_final = match code {
        RefusalCode::Identity => true,
        RefusalCode::StillUp => {
            let mut since = lock(&me.refused_since);
            since.get_or_insert_with(Instant::now).elapsed() > COPY_PATIENCE
        }
        _ => false,
    };
    if is_final {
        me.failure.fail(format!("a peer refuses this node's identity: {text}"));
    }
}

/// Reads one handshake message. A connection that closes without a byte is also an answer: it is how a
/// node with another secret hangs up.
async fn read_message(stream: &mut TcpStream, raw: &mut BytesMut) -> Result<Bytes, MeetError> {
    loop {
        if let Some(message) = take_message(raw)? {
            return Ok(message);
        }
        if stream.read_buf(raw).await? == 0 {
            return Err(HandshakeError::NoResponse.into());
        }
    }
}
