//! Maintains one connection to one peer: dial, send, notice the loss, wait, dial again.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use stator_core::identity::NodeId;
use stator_core::membership::effect::Introduction;
use stator_wire::handshake::HandshakeError;
use stator_wire::hello::{Hello, Lane, PROTOCOL_WITH_PUBSUB, RefusalCode};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::backoff::Backoff;
use super::handshake::{Dialled, MeetError, dial};
use super::outbound::Outbound;
use super::trunk::Trunk;
use crate::lock::lock;
use crate::me::Me;

/// How long until a persistent failure is logged again.
const REPEAT_LOG: Duration = Duration::from_mins(1);

/// Whether a peer refused this node because it was removed from the ring.
pub(crate) const fn is_expulsion(error: &MeetError) -> bool {
    matches!(
        error,
        MeetError::Handshake(HandshakeError::Refused { code: RefusalCode::Removed, .. })
    )
}

/// What a link reports to its owner.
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
    pub(super) sign_of_life: Arc<Notify>,
}

/// A connection on which messages can be queued.
pub(super) struct Connected {
    stream: Arc<TcpStream>,
    hello: Hello,
    /// Whether the link's owner knows already that the peer is connected.
    is_reported: bool,
}

impl Connected {
    /// Starts sending over a new connection.
    pub(super) fn new(dialled: Dialled, outbound: &Outbound) -> Self {
        let Dialled { stream, sealer, hello, protocol } = dialled;
        let stream = Arc::new(stream);
        outbound.connect(Arc::clone(&stream), sealer, protocol);
        Self { stream, hello, is_reported: false }
    }
}

impl Dialer {
    /// Maintains the connection until the task is aborted, starting with `first` if there is one.
    pub(super) async fn run(self, mut first: Option<Connected>) {
        let _guard = self.me.failure.guard();
        let mut backoff = Backoff::new();
        let mut log = FailureLog::default();
        loop {
            let connected = match first.take() {
                Some(connected) => Ok(connected),
                None => self.dial().await,
            };
            let has_hung_up =
                matches!(connected, Err(MeetError::Handshake(HandshakeError::NoResponse)));
            self.me.strangers.dialled(self.peer, has_hung_up);
            match connected {
                Ok(connected) => {
                    let since = Instant::now();
                    self.serve(connected).await;
                    backoff.connection_lived(since.elapsed());
                    log = FailureLog::default();
                }
                Err(error) => {
                    log.failed(&self, &error);
                    (self.on_event)(if is_expulsion(&error) {
                        LinkEvent::Expelled(self.peer)
                    } else {
                        LinkEvent::Unreachable(self.peer)
                    });
                }
            }
            self.rest(&mut backoff).await;
        }
    }

    /// Follows the trunk until a connection of its own is `needed` and made, and then maintains that one.
    pub(super) async fn run_on_demand(self, trunk: Arc<Trunk>, needed: Arc<Notify>) {
        let _guard = self.me.failure.guard();
        let mut is_up = false;
        let connect = async {
            let (mut backoff, mut log) = (Backoff::new(), FailureLog::default());
            loop {
                needed.notified().await;
                match self.dial().await {
                    Ok(connected) => return connected,
                    Err(error) => log.failed(&self, &error),
                }
                self.rest(&mut backoff).await;
            }
        };
        let connected = tokio::select! {
            biased;
            () = trunk.follow((self.peer, &self.on_event), &mut is_up) => return,
            connected = connect => connected,
        };
        self.run(Some(Connected { is_reported: is_up, ..connected })).await;
    }

    /// Waits before redialling the peer. A restarted peer dials this node at once, which ends the wait.
    async fn rest(&self, backoff: &mut Backoff) {
        let wait = tokio::time::sleep(backoff.wait());
        tokio::pin!(wait);
        loop {
            tokio::select! {
                biased;
                () = &mut wait => return,
                () = self.sign_of_life.notified() => {}
            }
            if backoff.cut() {
                return;
            }
        }
    }

    /// An address is only a hint: the node that answers must be the expected peer.
    async fn dial(&self) -> Result<Connected, MeetError> {
        let address = lock(&self.address).clone();
        let dialled = dial(&address, self.lane, &self.me).await?;
        if self.lane == Lane::Bulk && dialled.protocol < PROTOCOL_WITH_PUBSUB {
            return Err(MeetError::SentAway("it now runs a release without pub/sub".to_owned()));
        }
        if dialled.hello.node == self.peer {
            return Ok(Connected::new(dialled, &self.outbound));
        }
        Err(MeetError::SentAway(format!(
            "{} answers there now: its address was given to another node",
            dialled.hello.name
        )))
    }

    async fn serve(&self, connected: Connected) {
        let Connected { stream, hello, is_reported } = connected;
        let _contact = self.me.contact(&hello);
        tracing::debug!(peer = %hello.name, lane = ?self.lane, "connected");
        if !is_reported {
            (self.on_event)(LinkEvent::Up(hello.introduction()));
        }
        let reason = tokio::select! {
            biased;
            reason = closed(&stream) => reason,
            error = self.outbound.drive(&stream) => error.to_string(),
        };
        self.outbound.disconnect();
        tracing::debug!(peer = %self.me.name_of(self.peer), lane = ?self.lane, %reason, "connection lost");
        (self.on_event)(LinkEvent::Down(self.peer));
    }
}

/// Waits until the peer closes the connection, on which it must never send anything.
async fn closed(stream: &TcpStream) -> String {
    loop {
        if let Err(error) = stream.readable().await {
            return error.to_string();
        }
        let mut byte = [0];
        match stream.try_read(&mut byte) {
            Ok(0) => return "closed by the peer".to_owned(),
            Ok(_) => return "the peer sent data on a one-way connection".to_owned(),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            Err(error) => return error.to_string(),
        }
    }
}

/// Logs a failure once, and again when it changes or a minute has passed.
#[derive(Debug, Default)]
struct FailureLog {
    last: Option<(String, Instant)>,
}

impl FailureLog {
    fn failed(&mut self, link: &Dialer, error: &MeetError) {
        let text = error.to_string();
        if let Some((last, at)) = &self.last
            && *last == text
            && at.elapsed() < REPEAT_LOG
        {
            return;
        }
        let peer = link.me.name_of(link.peer);
        // A peer that is down is nothing unusual, and membership reports it. Other failures need a
        // person.
        if matches!(error, MeetError::Io(_) | MeetError::Timeout) {
            tracing::debug!(%peer, address = %lock(&link.address), error = %text, "peer not reached");
        } else {
            tracing::warn!(%peer, address = %lock(&link.address), error = %text, "no connection to a peer");
        }
        self.last = Some((text, Instant::now()));
    }
}
