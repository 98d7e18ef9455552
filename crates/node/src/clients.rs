//! Native clients, on their way from the listener to the API that serves them.
//!
//! They connect to the port for peers and are told apart by their key
//! ([`stator_wire::handshake::accept_any`]). Invariant: a client is passed on only after it has proved that it
//! has the client key, and never reaches the code that reads peers' messages.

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
const WAITING: usize = 256;

/// A native client's connection. The client has proved that it has the key.
#[derive(Debug)]
pub struct ClientConnection {
    /// The socket, not yet registered with a runtime.
    pub stream: TcpStream,
    pub transport: Transport,
    /// Bytes received and not yet decrypted.
    pub raw: BytesMut,
    /// Bytes decrypted and not yet read.
    pub heard: BytesMut,
    /// The name that the client gave itself.
    pub name: String,
    /// The version of the client protocol on which both sides agree.
    pub protocol: u32,
    pub from: SocketAddr,
    /// When the node answered its handshake. No call can be older.
    pub welcomed_at: Instant,
}

/// Passes clients from the listener to the native API; refuses them while there is none.
#[derive(Debug, Default)]
pub(crate) struct ClientListener(OnceLock<mpsc::Sender<ClientConnection>>);

impl ClientListener {
    /// Returns the receiver of clients' connections; none if it was taken before.
    pub(crate) fn open(&self) -> Option<mpsc::Receiver<ClientConnection>> {
        let (sender, receiver) = mpsc::channel(WAITING);
        self.0.set(sender).ok().map(|()| receiver)
    }

    /// Why a client is refused before it has proved anything; none if the handshake may go on.
    pub(crate) fn refusal(&self, connection: &impl AsFd) -> Option<Refusal> {
        let is_open = self.0.get().is_some_and(|sender| !sender.is_closed());
        let text = match (is_open, open_files::has_room_for_client(connection)) {
            (true, true) => return None,
            (true, false) => "the node has reached its limit of connections: ask another node",
            (false, _) => "the node does not serve native clients now: ask another, or use HTTP",
        };
        Some(Refusal { code: RefusalCode::NoClients, text: text.to_owned() })
    }

    /// Passes on a client that has proved that it has the key; false if too many wait.
    pub(crate) fn hand_on(&self, connection: ClientConnection) -> bool {
        self.0.get().is_some_and(|sender| sender.try_send(connection).is_ok())
    }
}
