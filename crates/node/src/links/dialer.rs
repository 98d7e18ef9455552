//! Maintains one connection to one peer: dial, send, notice the loss, wait, dial again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use stator_core::identity::NodeId;
use stator_core::membership::effect::Introduction;
use stator_wire::handshake::HandshakeError;
use stator_wire::hello::{Hello, Lane, RefusalCode};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::backoff::Backoff;
use super::handshake::{ConnectError, DialledConnection, dial};
use super::outbound::{Outbound, wait_for_close};
use super::trunk::Trunk;
use crate::me::Me;

/// How long until a persistent failure is logged again.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_mins(1);

/// Whether a peer refused this node because it was removed from the ring.
pub(crate) const fn is_expulsion(error: &ConnectError) -> bool {
    matches!(
        error,
        ConnectError::Handshake(HandshakeError::Refused { code: RefusalCode::Removed, .. })
    )
}

/// An event that a link reports to its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkEvent {
    Up(Introduction),
    Down(NodeId),
    Unreachable(NodeId),
    /// The peer refused this node because it was removed from the ring.
    Expelled(NodeId),
}

/// Receives a link's events, on the link's own thread.
pub(crate) type OnEvent = Arc<dyn Fn(LinkEvent) + Send + Sync>;

pub(super) struct Dialer {
    pub(super) me: Arc<Me>,
    pub(super) lane: Lane,
    pub(super) peer: NodeId,
    /// The peer's address. It may change at any time; the next attempt uses the new one.
    pub(super) address: Arc<Mutex<String>>,
    pub(super) outbound: Arc<Outbound>,
    pub(super) on_event: OnEvent,
    /// Notified when the peer has dialled this node, which shows that it is up.
    pub(super) peer_seen: Arc<Notify>,
}

/// A connection on which messages can be queued.
pub(super) struct ActiveConnection {
    stream: Arc<TcpStream>,
    hello: Hello,
    /// Whether the link's owner has already been notified that the peer is up.
    is_reported: bool,
}

impl ActiveConnection {
    /// Starts sending over a new connection.
    pub(super) fn new(dialled: DialledConnection, outbound: &Outbound) -> Self {
        let DialledConnection { stream, sealer, hello, protocol } = dialled;
        let stream = Arc::new(stream);
        outbound.connect(Arc::clone(&stream), sealer, protocol);
        Self { stream, hello, is_reported: false }
    }
}

impl Dialer {
    /// Maintains the connection until the task is aborted, starting with `initial` if there is one.
    pub(super) async fn run(self, mut initial: Option<ActiveConnection>) {
        let _guard = self.me.failure.guard();
        let mut backoff = Backoff::new();
        let mut log = FailureLog::default();
        loop {
            let connection = match initial.take() {
                Some(connection) => Ok(connection),
                None => self.dial().await,
            };
            let has_hung_up =
                matches!(connection, Err(ConnectError::Handshake(HandshakeError::NoResponse)));
            self.me.secret_mismatch.record_dial(self.peer, has_hung_up);
            match connection {
                Ok(connection) => {
                    let connected_at = Instant::now();
                    self.serve(connection).await;
                    backoff.on_disconnect(connected_at.elapsed());
                    log = FailureLog::default();
                }
                Err(error) => {
                    log.record(&self, &error);
                    (self.on_event)(if is_expulsion(&error) {
                        LinkEvent::Expelled(self.peer)
                    } else {
                        LinkEvent::Unreachable(self.peer)
                    });
                }
            }
            self.back_off(&mut backoff).await;
        }
    }

    /// Mirrors the trunk's state until `dial_trigger` fires and a dedicated connection is established. From
    /// then on, behaves like `Self::run`.
    pub(super) async fn run_on_demand(self, trunk: Arc<Trunk>, dial_trigger: Arc<Notify>) {
        let _guard = self.me.failure.guard();
        let mut is_up = false;
        let connect = async {
            let (mut backoff, mut log) = (Backoff::new(), FailureLog::default());
            loop {
                dial_trigger.notified().await;
                match self.dial().await {
                    Ok(connection) => return connection,
                    Err(error) => log.record(&self, &error),
                }
                self.back_off(&mut backoff).await;
            }
        };
        let connection = tokio::select! {
            biased;
            () = trunk.follow(self.peer, &self.on_event, &mut is_up) => return,
            connection = connect => connection,
        };
        self.run(Some(ActiveConnection { is_reported: is_up, ..connection })).await;
    }

    /// Waits before redialling the peer. A restarted peer dials this node at once, which ends the wait.
    async fn back_off(&self, backoff: &mut Backoff) {
        let wait = tokio::time::sleep(backoff.next_delay());
        tokio::pin!(wait);
        loop {
            tokio::select! {
                biased;
                () = &mut wait => return,
                () = self.peer_seen.notified() => {}
            }
            if backoff.try_skip() {
                return;
            }
        }
    }

    /// Dials the peer and verifies its id, since its address may have been reassigned.
    async fn dial(&self) -> Result<ActiveConnection, ConnectError> {
        let address = self.address.lock().clone();
        let dialled = dial(&address, self.lane, &self.me).await?;
        if dialled.hello.node == self.peer {
            return Ok(ActiveConnection::new(dialled, &self.outbound));
        }
        Err(ConnectError::Rejected(format!(
            "{} answers there now: its address was given to another node",
            dialled.hello.name
        )))
    }

    async fn serve(&self, connection: ActiveConnection) {
        let ActiveConnection { stream, hello, is_reported } = connection;
        let _token = self.me.liveness_token(&hello);
        tracing::debug!(peer = %hello.name, lane = ?self.lane, "connected");
        if !is_reported {
            (self.on_event)(LinkEvent::Up(hello.introduction()));
        }
        let reason = tokio::select! {
            biased;
            reason = wait_for_close(&stream) => reason,
            error = self.outbound.drive(&stream) => error.to_string(),
            never = self.me.turns.share(&*self.outbound) => match never {},
        };
        self.outbound.disconnect();
        tracing::debug!(peer = %self.me.name_of(self.peer), lane = ?self.lane, %reason, "connection lost");
        (self.on_event)(LinkEvent::Down(self.peer));
    }
}

/// Logs a failure once, and again when it changes or a minute has passed.
#[derive(Debug, Default)]
struct FailureLog {
    last: Option<(String, Instant)>,
}

impl FailureLog {
    fn record(&mut self, link: &Dialer, error: &ConnectError) {
        let text = error.to_string();
        if let Some((last_text, logged_at)) = &self.last
            && *last_text == text
            && logged_at.elapsed() < LOG_REPEAT_INTERVAL
        {
            return;
        }
        let peer = link.me.name_of(link.peer);
        // A peer being down is routine, and membership reports it. Other failures need an operator's
        // attention.
        if matches!(error, ConnectError::Io(_) | ConnectError::Timeout) {
            tracing::debug!(%peer, address = %link.address.lock(), error = %text, "peer not reached");
        } else {
            tracing::warn!(%peer, address = %link.address.lock(), error = %text, "no connection to a peer");
        }
        self.last = Some((text, Instant::now()));
    }
}
