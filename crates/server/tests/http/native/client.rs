//! A low-level native client for tests, and an API for it to connect to.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use stator_core::identity::NodeId;
use stator_core::ring::RingVersion;
use stator_node::ClientConnection;
use stator_server::{ConnectionLimits, NativeConfig};
use stator_wire::cipher::Cipher;
use stator_wire::client::{
    CLIENT_PROTOCOLS, CallRequest, ClientCall, ClientHello, NodeResponse, Welcome,
};
use stator_wire::frame::{FrameReader, append_frame};
use stator_wire::handshake::client::ClientInitiator;
use stator_wire::handshake::{Incoming, accept_any, take_message};
use stator_wire::proto;
use stator_wire::secret::{ClientKey, Keyring, Secret};
use stator_wire::transport::Transport;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::fake::Fake;

/// The timeout for every wait.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

/// A running API server, which stops when closed or dropped.
pub(super) struct Api {
    clients: mpsc::Sender<ClientConnection>,
    close: oneshot::Sender<()>,
    server: JoinHandle<std::io::Result<()>>,
}

impl Api {
    pub(super) fn open(backend: Arc<Fake>) -> Self {
        Self::with_limits(ConnectionLimits::default(), NativeConfig::default(), backend)
    }

    pub(super) fn with_limits(
        limits: ConnectionLimits,
        config: NativeConfig,
        backend: Arc<Fake>,
    ) -> Self {
        let (clients, incoming) = mpsc::channel(16);
        let (close, closed) = oneshot::channel::<()>();
        let shutdown = Box::pin(async move { drop(closed.await) });
        let server = tokio::spawn(stator_server::native::serve_with_limits(
            limits, incoming, backend, config, shutdown,
        ));
        Self { clients, close, server }
    }

    /// Returns a client that has completed the handshake.
    pub(super) async fn client(&self) -> Client {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has free ports");
        let address = listener.local_addr().expect("it is bound");
        let stream = TcpStream::connect(address).await.expect("it listens");
        let (server_stream, remote_addr) = listener.accept().await.expect("a connection");
        let (ours, theirs) = handshake();
        let connection = ClientConnection {
            stream: server_stream.into_std().expect("a socket"),
            transport: theirs,
            raw: BytesMut::new(),
            plaintext: BytesMut::new(),
            name: "a test".to_owned(),
            protocol: CLIENT_PROTOCOLS.max,
            remote_addr,
            welcomed_at: std::time::Instant::now(),
        };
        self.clients.send(connection).await.expect("the API is open");
        Client { stream, transport: ours, raw: BytesMut::new(), frames: FrameReader::new() }
    }

    /// Shuts the API down and waits for it to finish.
    pub(super) async fn close(self) {
        drop(self.close);
        let result = tokio::time::timeout(TIMEOUT, self.server).await.expect("it closes");
        result.expect("it did not panic").expect("a clean shutdown");
    }
}

/// Runs the handshake and returns the client's and the server's transports.
fn handshake() -> (Transport, Transport) {
    let secret = Secret::new(*b"a secret of tests");
    let hello = ClientHello {
        protocols: CLIENT_PROTOCOLS,
        name: "a test".to_owned(),
        cipher: Cipher::fastest(),
    };
    let message = |bytes: Bytes| {
        take_message(&mut BytesMut::from(&bytes[..])).expect("a message").expect("a whole one")
    };
    let (initiator, first) =
        ClientInitiator::new(&ClientKey::derive(&secret), &hello).expect("keys");
    let incoming =
        accept_any(&Keyring::new(&secret, &[]), &message(first)).expect("the same secret");
    let Incoming::Client(responder) = incoming else { panic!("a client was mistaken for a node") };
    let welcome = Welcome {
        protocols: CLIENT_PROTOCOLS,
        node: NodeId::new(1),
        name: "n1".to_owned(),
        cluster: None,
        ring: RingVersion(1),
        cipher: Cipher::fastest(),
    };
    let reply = responder.reply(&welcome).expect("keys");
    let session = initiator.finish(&message(reply.message)).expect("the handshake succeeds");
    (session.transport, reply.outcome.expect("the handshake succeeds").0)
}

/// The client's end of a connection.
pub(super) struct Client {
    pub(super) stream: TcpStream,
    transport: Transport,
    raw: BytesMut,
    frames: FrameReader,
}

impl Client {
    /// Sends one frame with arbitrary contents.
    pub(super) async fn send_frame(&mut self, write: impl FnOnce(&mut BytesMut)) {
        let (mut plain, mut sealed) = (BytesMut::new(), BytesMut::new());
        append_frame(&mut plain, write).expect("it is short");
        self.transport.sealer.seal(&plain, &mut sealed).expect("nonces remain");
        self.stream.write_all(&sealed).await.expect("the node reads");
    }

    pub(super) async fn send(&mut self, id: u64, request: CallRequest) {
        let call = ClientCall { id, timeout: Duration::from_secs(5), request };
        self.send_frame(|out| proto::encode_call(&call, out)).await;
    }

    /// Returns the next response, or `None` once the node has closed the connection.
    pub(super) async fn recv(&mut self) -> Option<NodeResponse> {
        tokio::time::timeout(TIMEOUT, self.next()).await.expect("the node answers or hangs up")
    }

    async fn next(&mut self) -> Option<NodeResponse> {
        loop {
            if let Some(frame) = self.frames.next_frame().expect("frames") {
                return Some(proto::decode_response(frame).expect("a response"));
            }
            match self.stream.read_buf(&mut self.raw).await {
                Ok(0) | Err(_) => return None,
                Ok(_) => {}
            }
            self.transport.opener.feed(&mut self.raw, self.frames.input()).expect("records");
        }
    }

    /// Sends one call and waits for its response.
    pub(super) async fn call(&mut self, id: u64, call: CallRequest) -> NodeResponse {
        self.send(id, call).await;
        let response = self.recv().await.expect("the node answers");
        assert_eq!(response.id, id);
        response
    }
}
