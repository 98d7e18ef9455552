//! Hands native client connections from the listener to the API that serves them.
//!
//! Clients connect to the peer port and are distinguished by their key
//! ([`stator_wire::handshake::accept_any`]). Invariant: a client is handed over only after it has proved that
//! it has the client key, and never reaches the code that reads peers' messages.

use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::sync::OnceLock;
use std::time::Instant;

use bytes::BytesMut;
use stator_wire::hello::{Refusal, RefusalCode};
use stator_wire::transport::Transport;
use tokio::sync::mpsc;

use crate::open_files;

/// How many connections may wait for the native API.
const MAX_PENDING_CONNECTIONS: usize = 256;

/// A native client's connection. The client has proved that it has the key.
#[derive(Debug)]
pub struct ClientConnection {
    /// The socket, not yet registered with a runtime.
    pub stream: TcpStream,
    pub transport: Transport,
    /// Bytes received and not yet decrypted.
    pub raw: BytesMut,
    /// Bytes decrypted and not yet read.
    pub plaintext: BytesMut,
    /// The client's self-reported name.
    pub name: String,
    /// The negotiated version of the client protocol.
    pub protocol: u32,
    pub remote_addr: SocketAddr,
    /// When the node responded to the handshake. All calls on this connection were sent after this time.
    pub welcomed_at: Instant,
}

/// Passes clients from the listener to the native API, or refuses them if that API isn't running.
#[derive(Debug, Default)]
pub(crate) struct ClientListener(OnceLock<mpsc::Sender<ClientConnection>>);

impl ClientListener {
    /// Starts accepting clients and returns the receiver for their connections. Returns `None` if called
    /// again.
    pub(crate) fn open(&self) -> Option<mpsc::Receiver<ClientConnection>> {
        let (sender, receiver) = mpsc::channel(MAX_PENDING_CONNECTIONS);
        self.0.set(sender).ok().map(|()| receiver)
    }

    /// The reason to refuse a client before authenticating it, or `None` if the handshake may continue.
    pub(crate) fn refusal(&self, connection: &impl AsFd) -> Option<Refusal> {
        let is_open = self.0.get().is_some_and(|sender| !sender.is_closed());
        let text = match (is_open, open_files::can_accept_client(connection)) {
            (true, true) => return None,
            (true, false) => "the node has reached its limit of connections: ask another node",
            (false, _) => "the node does not serve native clients now: ask another, or use HTTP",
        };
        Some(Refusal { code: RefusalCode::NoClients, text: text.to_owned() })
    }

    /// Hands an authenticated client to the native API. Returns false if the queue is full.
    pub(crate) fn try_send(&self, connection: ClientConnection) -> bool {
        self.0.get().is_some_and(|sender| sender.try_send(connection).is_ok())
    }
}
