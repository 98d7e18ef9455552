//! The listener for peers and native clients. After the handshake, peer connections go to their lane, and
//! connections that used the client key go to the native API.
//!
//! Invariant: unauthenticated connections cause only bounded work. Handshakes are limited in number and
//! duration; failed ones are closed, and logged at most once a minute per address. Peer connections are
//! limited only by the process's open file limit ([`crate::open_files`]).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use stator_wire::handshake::HandshakeError;
use stator_wire::hello::{Hello, Lane};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};

use crate::links::{AcceptedConnection, ConnectError, Incoming, accept};
use crate::mail::AcceptedStream;
use crate::me::Me;
use crate::open_files;

/// The maximum number of concurrent handshakes.
const MAX_HANDSHAKES: usize = 256;
/// The delay after a failed `accept`.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long until the same address is logged again.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_mins(1);
/// The maximum number of addresses tracked for log throttling.
const MAX_LOGGED_ADDRESSES: usize = 1024;

pub(crate) struct Listener {
    me: Arc<Me>,
    socket: TcpListener,
}

#[derive(Debug)]
pub(crate) struct PeerConnection {
    pub(crate) hello: Hello,
    parts: (TcpStream, crate::links::Decoder),
}

/// A connection, ready for its lane.
#[derive(Debug)]
pub(crate) enum LaneConnection {
    /// Read by membership's thread.
    Membership(Incoming),
    Shard(AcceptedStream),
    PubSub(AcceptedStream),
}

impl PeerConnection {
    /// Prepares the connection for the thread that reads its lane.
    pub(crate) fn into_lane(self) -> io::Result<LaneConnection> {
        let Self { hello, parts: (stream, decoder) } = self;
        match hello.lane {
            Lane::Membership => Ok(LaneConnection::Membership(Incoming::new(stream, decoder))),
            Lane::Shard(lane) => {
                let (from, stream) = (hello.node, stream.into_std()?);
                Ok(LaneConnection::Shard(AcceptedStream { from, lane, stream, decoder }))
            }
            Lane::Bulk => {
                let (from, stream) = (hello.node, stream.into_std()?);
                Ok(LaneConnection::PubSub(AcceptedStream { from, lane: 0, stream, decoder }))
            }
        }
    }
}

impl Listener {
    /// Creates the listener. It accepts no connections until [`Self::run`].
    pub(crate) fn new(me: Arc<Me>, socket: TcpListener) -> Self {
        Self { me, socket }
    }

    /// Spawns the accept loop, and returns a receiver of authenticated peer connections. When the node stops, the
    /// receiver closes after the handshakes in progress.
    pub(crate) fn run(self) -> mpsc::Receiver<PeerConnection> {
        let (sender, receiver) = mpsc::channel(MAX_HANDSHAKES);
        tokio::task::spawn_local(async move {
            tokio::select! {
                biased;
                () = self.me.shutdown.wait() => {}
                () = self.accept_loop(sender) => {}
            }
        });
        receiver
    }

    async fn accept_loop(&self, sender: mpsc::Sender<PeerConnection>) {
        let _guard = self.me.failure.guard();
        let handshake_permits = Arc::new(Semaphore::new(MAX_HANDSHAKES));
        let rejections = Rc::new(RefCell::new(RejectionLog::default()));
        loop {
            let Ok(permit) = Arc::clone(&handshake_permits).acquire_owned().await else { return };
            let (stream, address) = match self.socket.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "a peer's connection could not be accepted");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            if !open_files::can_accept_peer(&stream) {
                let cause = "the process has too many files open: raise its limit (`ulimit -n`, or \
                             LimitNOFILE in systemd)";
                rejections.borrow_mut().warn(address, cause);
                continue;
            }
            let (me, sender) = (Arc::clone(&self.me), sender.clone());
            let rejections = Rc::clone(&rejections);
            tokio::task::spawn_local(async move {
                let result = accept(stream, &me).await;
                drop(permit);
                match result {
                    // A client, which the native API has taken over.
                    Ok(None) => {}
                    // This node dialled itself, which the dialling side handles.
                    Ok(Some(AcceptedConnection { hello, .. })) if me.is_me(&hello) => {}
                    Ok(Some(AcceptedConnection { stream, decoder, hello })) => {
                        let parts = (stream, decoder);
                        let _ = sender.send(PeerConnection { hello, parts }).await;
                    }
                    Err(error) => {
                        if matches!(error, ConnectError::Handshake(HandshakeError::WrongSecret)) {
                            me.secret_mismatch.record_inbound();
                        }
                        rejections.borrow_mut().log_error(address, &error);
                    }
                }
            });
        }
    }
}

/// The addresses that were logged recently.
#[derive(Debug, Default)]
struct RejectionLog {
    last_logged: BTreeMap<IpAddr, Instant>,
}

impl RejectionLog {
    fn log_error(&mut self, address: SocketAddr, error: &ConnectError) {
        match error {
            // Routine: peers restart, and port scanners connect.
            ConnectError::Io(_)
            | ConnectError::Read(_)
            | ConnectError::Timeout
            | ConnectError::Handshake(HandshakeError::NoResponse) => {
                tracing::debug!(%address, %error, "closing a connection to the peer port");
            }
            _ => self.warn(address, error),
        }
    }

    fn warn(&mut self, address: SocketAddr, cause: impl std::fmt::Display) {
        let now = Instant::now();
        let logged_at = self.last_logged.get(&address.ip());
        if logged_at.is_some_and(|at| now.duration_since(*at) < LOG_REPEAT_INTERVAL) {
            tracing::debug!(%address, error = %cause, "closing a connection to the peer port");
            return;
        }
        if self.last_logged.len() >= MAX_LOGGED_ADDRESSES {
            self.last_logged.clear();
        }
        self.last_logged.insert(address.ip(), now);
        tracing::warn!(%address, error = %cause, "closing a connection to the peer port");
    }
}
