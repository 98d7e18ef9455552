//! One connection to one node, with many calls at a time that are answered in any order.
//!
//! The rule: when the connection ends, every waiting caller learns whether its call was sent. A call
//! is marked as sent before its first byte is.

mod talk;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use stator_core::identity::NodeId;
use stator_core::protocol::request::NewValue;
use stator_core::protocol::request::PutRequest;
use stator_wire::cipher::Cipher;
use stator_wire::client::{
    CLIENT_PROTOCOLS, CallError, CallRequest, ClientHello, MAX_CALLS, NodeResponse, Welcome,
};
use stator_wire::handshake::client::{ClientEstablished, ClientInitiator};
use stator_wire::handshake::{HandshakeError, take_message};
use stator_wire::secret::ClientKey;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use self::talk::Outgoing;
use crate::credentials::Credentials;
use crate::transport::upload_time;

/// How long signing in may take. Nodes answer a wrong password late.
const SIGN_IN: Duration = Duration::from_secs(3);

/// Why no connection was made. Nothing was sent.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum DialError {
    /// No node answers.
    #[error("{0}")]
    Unreachable(String),
    /// A node answers but refuses this client.
    #[error("{0}")]
    Refused(String),
    /// A different node answers than was expected.
    #[error("{found} answers at this address, not {meant}")]
    Another {
        /// The expected node.
        meant: NodeId,
        /// The node that answers.
        found: NodeId,
    },
}

/// Why a call got no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NoAnswer {
    /// It was not sent.
    NotSent(String),
    /// The connection broke after at least a part of the call was sent.
    Broken(String),
    /// It was sent, but no answer came in time.
    TimedOut,
}

/// A connection. Cheap to clone; it ends when the last clone is gone.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    calls: mpsc::Sender<Outgoing>,
    room: Arc<Semaphore>,
    heard: Arc<AtomicU64>,
}

/// How a client proves who it is to a node.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) key: ClientKey,
    /// The user. Without one the client is `native`.
    pub(crate) credentials: Option<Credentials>,
}

/// Connects to the node at an address, which must be `meant` if that is given.
pub(crate) async fn dial(
    address: &str,
    meant: Option<NodeId>,
    identity: &Identity,
    within: Duration,
) -> Result<(Link, Welcome), DialError> {
    let greeted = timeout(within, greet(address, &identity.key)).await.unwrap_or_else(|_| {
        Err(DialError::Unreachable(format!("no answer within {} ms", within.as_millis())))
    });
    let (stream, admitted, raw) = greeted?;
    let ClientEstablished { transport, welcome } = admitted;
    if let Some(meant) = meant.filter(|meant| *meant != welcome.node) {
        return Err(DialError::Another { meant, found: welcome.node });
    }
    let (calls, outgoing) = mpsc::channel(MAX_CALLS);
    let heard = Arc::new(AtomicU64::new(0));
    tokio::spawn(talk::talk(stream, transport, raw, outgoing, Arc::clone(&heard)));
    let room = Arc::new(Semaphore::new(MAX_CALLS));
    let link = Link { calls, room, heard };
    if let Some(credentials) = &identity.credentials {
        link.sign_in(credentials).await?;
    }
    Ok((link, welcome))
}

async fn greet(
    address: &str,
    key: &ClientKey,
) -> Result<(TcpStream, ClientEstablished, BytesMut), DialError> {
    let unreachable = |error: std::io::Error| DialError::Unreachable(error.to_string());
    let mut stream = TcpStream::connect(address).await.map_err(unreachable)?;
    stream.set_nodelay(true).map_err(unreachable)?;
    let name = concat!("stator-client ", env!("CARGO_PKG_VERSION")).to_owned();
    let hello = ClientHello { protocols: CLIENT_PROTOCOLS, name, cipher: Cipher::fastest() };
    let (initiator, first) = ClientInitiator::new(key, &hello).map_err(refused)?;
    stream.write_all(&first).await.map_err(unreachable)?;
    let mut raw = BytesMut::new();
    let answer = loop {
        if let Some(answer) = take_message(&mut raw).map_err(refused)? {
            break answer;
        }
        match stream.read_buf(&mut raw).await {
            Ok(0) => return Err(refused(HandshakeError::NoResponse)),
            Ok(_) => {}
            // A node that does not know the key closes the connection, maybe with unread data.
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => {
                return Err(refused(HandshakeError::NoResponse));
            }
            Err(error) => return Err(unreachable(error)),
        }
    };
    let mut admitted = initiator.finish(&answer).map_err(refused)?;
    // The node accepts calls only after a first record has proved that this handshake is no replay.
    let mut proof = BytesMut::new();
    let sealed = admitted.transport.sealer.seal(&[], &mut proof);
    sealed.map_err(|error| DialError::Refused(error.to_string()))?;
    stream.write_all(&proof).await.map_err(unreachable)?;
    Ok((stream, admitted, raw))
}

fn refused(error: HandshakeError) -> DialError {
    DialError::Refused(match error {
        HandshakeError::NoResponse | HandshakeError::WrongSecret => {
            "the node does not accept this client key: it belongs to another cluster or to a \
             secret that is no longer accepted, or the node's version does not support native \
             clients"
                .to_owned()
        }
        HandshakeError::Refused { text, .. } => text,
        other => other.to_string(),
    })
}

impl Link {
    /// Makes the connection that of a user.
    async fn sign_in(&self, credentials: &Credentials) -> Result<(), DialError> {
        let (name, secret) = match credentials {
            Credentials::Password { user, password } => (user.clone(), password.clone()),
            Credentials::Token(token) => (String::new(), token.clone()),
        };
        let ask = CallRequest::SignIn { name, secret: secret.into() };
        match self
            .call(ask, Instant::now() + SIGN_IN, Duration::ZERO)
            .await
            .map(|answer| answer.outcome)
        {
            // Nodes that don't know this call know no users.
            Ok(Ok(_) | Err(CallError::Unsupported { .. })) => Ok(()),
            Ok(Err(error)) => Err(DialError::Refused(error.to_string())),
            Err(_) => Err(DialError::Unreachable("no answer while signing in".to_owned())),
        }
    }

    /// Whether both are the same connection.
    pub(crate) fn is(&self, other: &Self) -> bool {
        self.calls.same_channel(&other.calls)
    }

    /// How often the node has sent anything. If this stands still while a call waits, the node's
    /// machine may be gone.
    pub(crate) fn heard(&self) -> u64 {
        self.heard.load(Ordering::Relaxed)
    }

    /// Whether it still accepts calls.
    pub(crate) fn is_open(&self) -> bool {
        !self.calls.is_closed()
    }

    /// Makes a call and waits for its answer until the deadline, and for `grace` after it. A large value
    /// may take longer to arrive.
    pub(crate) async fn call(
        &self,
        ask: CallRequest,
        until: Instant,
        grace: Duration,
    ) -> Result<NodeResponse, NoAnswer> {
        let sent = Arc::new(AtomicBool::new(false));
        let upload = upload_time(value_size(&ask));
        let mut asked = std::pin::pin!(async {
            // As long as the link is held, only the end of the connection closes these two.
            let gone = || NoAnswer::NotSent("the connection is closed".to_owned());
            let _place = self.room.acquire().await.map_err(|_| gone())?;
            let (reply, answer) = oneshot::channel();
            let outgoing = Outgoing { ask, until, reply, sent: Arc::clone(&sent) };
            self.calls.send(outgoing).await.map_err(|_| gone())?;
            answer.await.map_err(|_| NoAnswer::Broken("the connection is closed".to_owned()))?
        });
        let left = until.saturating_duration_since(Instant::now()) + grace;
        let mut outcome = timeout(left, &mut asked).await;
        if outcome.is_err() && sent.load(Ordering::SeqCst) {
            outcome = timeout(upload, &mut asked).await;
        }
        match outcome.unwrap_or(Err(NoAnswer::TimedOut)) {
            // A call that was not taken up was never sent, however the wait ended.
            Err(NoAnswer::Broken(why)) if !sent.load(Ordering::SeqCst) => {
                Err(NoAnswer::NotSent(why))
            }
            Err(NoAnswer::TimedOut) if !sent.load(Ordering::SeqCst) => Err(NoAnswer::NotSent(
                "the connection had no room for another call before the deadline".to_owned(),
            )),
            outcome => outcome,
        }
    }
}

/// The size of the value that a call sends.
fn value_size(ask: &CallRequest) -> usize {
    match ask {
        CallRequest::Put { request: PutRequest { value: NewValue::Value(value), .. }, .. } => {
            value.bytes.len()
        }
        _ => 0,
    }
}

/// An address as it appears in errors.
pub(crate) fn shown(address: &str) -> String {
    format!("{address} (native)")
}

#[cfg(test)]
mod tests;
