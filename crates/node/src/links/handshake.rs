//! Runs the wire handshake over a socket, with a timeout.

use std::io;
use std::net::SocketAddr;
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
use crate::me::Me;

/// The time limit for connecting and completing the handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a handshake with a restarted peer waits for the connections of its previous process to close.
const PREVIOUS_BOOT_TIMEOUT: Duration = Duration::from_secs(3);

/// A process concludes that it is a duplicate if peers keep reporting for this long that its previous boot is
/// still up.
const DUPLICATE_TIMEOUT: Duration = Duration::from_secs(10);

/// The idle time before the first TCP keepalive probe.
const KEEPALIVE_TIME: Duration = Duration::from_secs(10);
/// The interval between TCP keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The kernel closes a connection if the peer doesn't acknowledge or accept any data for this long. A peer
/// that stalls for a few seconds, or reads slowly, stays connected.
#[cfg(target_os = "linux")]
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    /// The connection broke before the peer had proved that it has the secret.
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("no answer within {} s", HANDSHAKE_TIMEOUT.as_secs())]
    Timeout,
    /// This node refused the peer.
    #[error("refused: {0}")]
    Rejected(String),
}

/// An outgoing connection, which this node uses only for sending.
#[derive(Debug)]
pub(crate) struct DialledConnection {
    pub(super) stream: TcpStream,
    pub(super) sealer: Sealer,
    pub(crate) hello: Hello,
    /// The protocol version that both nodes use.
    pub(super) protocol: u32,
}

/// An authenticated incoming connection, on which only the peer sends.
#[derive(Debug)]
pub(crate) struct AcceptedConnection {
    pub(crate) stream: TcpStream,
    pub(crate) decoder: Decoder,
    pub(crate) hello: Hello,
}

/// Connects to an address and performs the handshake.
pub(crate) async fn dial(
    address: &str,
    lane: Lane,
    me: &Me,
) -> Result<DialledConnection, ConnectError> {
    let addresses = me.resolver.resolve(address).await?;
    timeout(HANDSHAKE_TIMEOUT, initiate(&addresses, lane, me))
        .await
        .unwrap_or(Err(ConnectError::Timeout))
}

async fn initiate(
    addresses: &[SocketAddr],
    lane: Lane,
    me: &Me,
) -> Result<DialledConnection, ConnectError> {
    let mut stream = TcpStream::connect(addresses).await?;
    stream.set_nodelay(true)?;
    set_keepalive(&stream)?;
    let (initiator, message) = Initiator::new(&me.keyring, me.hello(lane))?;
    stream.write_all(&message).await?;
    let mut raw = BytesMut::new();
    let response = read_message(&mut stream, &mut raw).await?;
    let Established { transport, hello, protocol } =
        initiator.finish(&response).inspect_err(|error| handle_refusal(error, me))?;
    wait_for_previous_boot(&hello, me).await;
    me.check_peer(&hello).map_err(|refusal| ConnectError::Rejected(refusal.text))?;
    me.record_peer(&hello);
    *me.refused_since.lock() = None;
    Ok(DialledConnection { stream, sealer: transport.sealer, hello, protocol })
}

/// Makes the kernel close a connection soon after the peer's machine disappears. The default takes 15
/// minutes, during which a restarted peer would receive nothing.
fn set_keepalive(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_TIME).with_interval(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive)?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))?;
    Ok(())
}

/// Performs the handshake on an incoming connection. Returns `None` for a client, which is handed to the
/// native API.
pub(crate) async fn accept(
    stream: TcpStream,
    me: &Me,
) -> Result<Option<AcceptedConnection>, ConnectError> {
    timeout(HANDSHAKE_TIMEOUT, respond(stream, me)).await.unwrap_or(Err(ConnectError::Timeout))
}

async fn respond(
    mut stream: TcpStream,
    me: &Me,
) -> Result<Option<AcceptedConnection>, ConnectError> {
    stream.set_nodelay(true)?;
    let mut raw = BytesMut::new();
    let message = read_message(&mut stream, &mut raw).await?;
    match accept_any(&me.keyring, &message)? {
        Incoming::Peer(responder) => accept_peer(stream, raw, responder, me).await.map(Some),
        Incoming::Client(responder) => {
            accept_client(stream, raw, responder, me).await?;
            Ok(None)
        }
    }
}

async fn accept_peer(
    mut stream: TcpStream,
    raw: BytesMut,
    responder: Responder,
    me: &Me,
) -> Result<AcceptedConnection, ConnectError> {
    set_keepalive(&stream)?;
    wait_for_previous_boot(responder.hello(), me).await;
    if let Err(refusal) = me.check_peer(responder.hello()) {
        let name = responder.hello().name.clone();
        stream.write_all(&responder.refuse(&refusal)?).await?;
        return Err(ConnectError::Rejected(format!("{name}: {}", refusal.text)));
    }
    let local_hello = me.hello(responder.hello().lane);
    let response = responder.reply(&local_hello)?;
    stream.write_all(&response.message).await?;
    let Established { transport: Transport { opener, .. }, hello, protocol } = response.outcome?;
    let mut decoder = Decoder::new(opener, raw, protocol);
    if !decoder.authenticate_peer(&mut stream).await? {
        return Err(HandshakeError::NoResponse.into());
    }
    me.record_peer(&hello);
    Ok(AcceptedConnection { stream, decoder, hello })
}

/// Accepts a client and hands it to the native API. The client's hello may be a replay, so the handover waits
/// for a record encrypted with this connection's keys.
async fn accept_client(
    mut stream: TcpStream,
    mut raw: BytesMut,
    responder: ClientResponder,
    me: &Me,
) -> Result<(), ConnectError> {
    if let Some(refusal) = me.clients.refusal(&stream) {
        stream.write_all(&responder.refuse(&refusal)?).await?;
        return Err(ConnectError::Rejected(refusal.text));
    }
    let response = responder.reply(&me.welcome())?;
    let welcomed_at = std::time::Instant::now();
    stream.write_all(&response.message).await?;
    let (mut transport, hello) = response.outcome?;
    let mut plaintext = BytesMut::new();
    loop {
        transport.opener.feed(&mut raw, &mut plaintext).map_err(ReadError::from)?;
        if transport.opener.has_opened() {
            break;
        }
        if stream.read_buf(&mut raw).await? == 0 {
            return Err(HandshakeError::NoResponse.into());
        }
    }
    let (remote_addr, stream) = (stream.peer_addr()?, stream.into_std()?);
    // This can't fail: without a common version, the handshake above would have failed.
    let protocol = CLIENT_PROTOCOLS.negotiate(hello.protocols).unwrap_or(CLIENT_PROTOCOLS.min);
    let name = hello.name;
    let client = ClientConnection {
        stream,
        transport,
        raw,
        plaintext,
        name,
        protocol,
        remote_addr,
        welcomed_at,
    };
    if me.clients.try_send(client) {
        return Ok(());
    }
    Err(ConnectError::Rejected("too many clients are connecting at once".to_owned()))
}

/// Waits while the peer's previous boot still appears connected, since its exit may not have been detected
/// yet.
async fn wait_for_previous_boot(peer_hello: &Hello, me: &Me) {
    let deadline = Instant::now() + PREVIOUS_BOOT_TIMEOUT;
    while me.is_previous_boot_up(peer_hello) && Instant::now() < deadline {
        sleep(Duration::from_millis(10)).await;
    }
}

/// Stops this node if a peer refuses its identity, because a duplicated or outdated identity may be missing
/// votes (safety rule 19, lost data).
fn handle_refusal(error: &HandshakeError, me: &Me) {
    let HandshakeError::Refused { code, text } = error else { return };
    let is_fatal = match code {
        RefusalCode::Identity => true,
        RefusalCode::StillUp => {
            let mut since = me.refused_since.lock();
            since.get_or_insert_with(Instant::now).elapsed() > DUPLICATE_TIMEOUT
        }
        _ => false,
    };
    if is_fatal {
        me.failure.fail(format!("a peer refuses this node's identity: {text}"));
    }
}

/// Reads one handshake message. EOF gets its own error, because that is how a node with a different secret
/// responds.
async fn read_message(stream: &mut TcpStream, raw: &mut BytesMut) -> Result<Bytes, ConnectError> {
    loop {
        if let Some(message) = take_message(raw)? {
            return Ok(message);
        }
        if stream.read_buf(raw).await? == 0 {
            return Err(HandshakeError::NoResponse.into());
        }
    }
}
