//! One connection to one node. Calls are multiplexed, and responses arrive in any order.
//!
//! Invariant: when the connection ends, every waiting caller learns whether its call was sent. A call is
//! marked as sent before its first byte is written.

mod driver;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use stator_core::identity::NodeId;
use stator_core::protocol::request::NewValue;
use stator_core::protocol::request::PutRequest;
use stator_core::time::Deadline;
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

use self::driver::Outgoing;
use crate::credentials::Credentials;
use crate::timer;
use crate::transport::{resolver, upload_time};

/// The sign-in timeout. Allows for the delay that nodes add when rejecting a wrong password.
const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(3);
/// A late call waits this much longer each time that a large response has made progress.
const DOWNLOAD_STEP: Duration = Duration::from_secs(3);
/// Enough for 8 MiB at 64 KiB a second.
const MAX_DOWNLOAD_STEPS: usize = 43;

/// An error from opening a connection. No request was sent.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum DialError {
    /// The node is unreachable.
    #[error("{0}")]
    Unreachable(String),
    /// The node is reachable but refuses this client.
    #[error("{0}")]
    Refused(String),
    /// The address belongs to a different node than expected.
    #[error("{actual} answers at this address, not {expected}")]
    WrongNode {
        /// The expected node.
        expected: NodeId,
        /// The node that responded.
        actual: NodeId,
    },
}

/// Why a call got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LinkError {
    /// The call was not sent.
    NotSent(String),
    /// The connection broke after some or all of the call was sent.
    Broken(String),
    /// The call was sent, but no response arrived in time.
    TimedOut,
}

/// A cheaply cloneable handle to a connection, which closes when the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    calls: mpsc::Sender<Outgoing>,
    permits: Arc<Semaphore>,
    reads: Arc<driver::Reads>,
}

/// The key and credentials that a client authenticates with.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) key: ClientKey,
    /// The user's credentials. Without them, the client acts as the user `native`.
    pub(crate) credentials: Option<Credentials>,
}

/// Connects to `address`, and checks the node's id against `expected` if given.
pub(crate) async fn dial(
    address: &str,
    expected: Option<NodeId>,
    identity: &Identity,
    max_wait: Duration,
) -> Result<(Link, Welcome), DialError> {
    let result =
        timer::timeout(max_wait, handshake(address, &identity.key)).await.unwrap_or_else(|_| {
            Err(DialError::Unreachable(format!("no answer within {} ms", max_wait.as_millis())))
        });
    let (stream, session, raw) = result?;
    let ClientEstablished { transport, welcome } = session;
    if let Some(expected) = expected.filter(|expected| *expected != welcome.node) {
        return Err(DialError::WrongNode { expected, actual: welcome.node });
    }
    let (calls, outgoing) = mpsc::channel(MAX_CALLS);
    let reads = Arc::default();
    tokio::spawn(driver::run(stream, transport, raw, outgoing, Arc::clone(&reads)));
    let permits = Arc::new(Semaphore::new(MAX_CALLS));
    let link = Link { calls, permits, reads };
    if let Some(credentials) = &identity.credentials {
        link.sign_in(credentials).await?;
    }
    Ok((link, welcome))
}

async fn handshake(
    address: &str,
    key: &ClientKey,
) -> Result<(TcpStream, ClientEstablished, BytesMut), DialError> {
    let unreachable = |error: std::io::Error| DialError::Unreachable(error.to_string());
    let addresses = resolver::addresses(address).await.map_err(unreachable)?;
    let mut stream = TcpStream::connect(&*addresses).await.map_err(unreachable)?;
    stream.set_nodelay(true).map_err(unreachable)?;
    let name = concat!("stator-client ", env!("CARGO_PKG_VERSION")).to_owned();
    let hello = ClientHello { protocols: CLIENT_PROTOCOLS, name, cipher: Cipher::fastest() };
    let (initiator, hello_bytes) = ClientInitiator::new(key, &hello).map_err(refused)?;
    stream.write_all(&hello_bytes).await.map_err(unreachable)?;
    let mut raw = BytesMut::new();
    let response = loop {
        if let Some(response) = take_message(&mut raw).map_err(refused)? {
            break response;
        }
        match stream.read_buf(&mut raw).await {
            Ok(0) => return Err(refused(HandshakeError::NoResponse)),
            Ok(_) => {}
            // A node that doesn't recognise the key closes the connection, which causes a reset if it has
            // unread data.
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => {
                return Err(refused(HandshakeError::NoResponse));
            }
            Err(error) => return Err(unreachable(error)),
        }
    };
    let mut session = initiator.finish(&response).map_err(refused)?;
    // Send an empty record to prove that the handshake wasn't replayed. The node won't accept calls until it
    // arrives.
    let mut proof = BytesMut::new();
    let sealed = session.transport.sealer.seal(&[], &mut proof);
    sealed.map_err(|error| DialError::Refused(error.to_string()))?;
    stream.write_all(&proof).await.map_err(unreachable)?;
    Ok((stream, session, raw))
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
    /// Authenticates the connection as a user.
    async fn sign_in(&self, credentials: &Credentials) -> Result<(), DialError> {
        let (name, secret) = match credentials {
            Credentials::Password { user, password } => (user.clone(), password.clone()),
            Credentials::Token(token) => (String::new(), token.clone()),
        };
        let request = CallRequest::SignIn { name, secret: secret.into() };
        match self.control_call(request, SIGN_IN_TIMEOUT).await.map(|response| response.outcome) {
            // Nodes that predate this call have no users.
            Some(Ok(_) | Err(CallError::Unsupported { .. })) => Ok(()),
            Some(Err(error)) => Err(DialError::Refused(error.to_string())),
            None => Err(DialError::Unreachable("no answer while signing in".to_owned())),
        }
    }

    /// Whether both links refer to the same connection.
    pub(crate) fn same_connection(&self, other: &Self) -> bool {
        self.calls.same_channel(&other.calls)
    }

    /// The number of reads from the socket. If it stops growing while a call waits, the node's machine may be
    /// gone.
    pub(crate) fn read_count(&self) -> u64 {
        self.reads.all.load(Ordering::Relaxed)
    }

    /// Whether the link still accepts calls.
    pub(crate) fn is_open(&self) -> bool {
        !self.calls.is_closed()
    }

    /// Sends a call that touches no data, and so is harmless if it is late. Returns `None` without a response.
    pub(crate) async fn control_call(
        &self,
        request: CallRequest,
        max_wait: Duration,
    ) -> Option<NodeResponse> {
        let call = self.call(request, Instant::now() + Deadline::MAX_TIMEOUT, Duration::ZERO);
        timer::timeout(max_wait, call).await.ok()?.ok()
    }

    /// Sends a call and waits for its response until `deadline` plus `grace`. A large value gets extra time
    /// for its transfer.
    pub(crate) async fn call(
        &self,
        request: CallRequest,
        deadline: Instant,
        grace: Duration,
    ) -> Result<NodeResponse, LinkError> {
        let claimed = Arc::new(AtomicBool::new(false));
        let upload_timeout = upload_time(value_size(&request));
        let mut call = std::pin::pin!(async {
            // While the link is held, the semaphore and the channel only close when the connection ends.
            let closed = || LinkError::NotSent("the connection is closed".to_owned());
            let _permit = self.permits.acquire().await.map_err(|_| closed())?;
            let (reply, response) = oneshot::channel();
            let outgoing = Outgoing { request, deadline, reply, claimed: Arc::clone(&claimed) };
            self.calls.send(outgoing).await.map_err(|_| closed())?;
            response.await.map_err(|_| LinkError::Broken("the connection is closed".to_owned()))?
        });
        let remaining = deadline.saturating_duration_since(Instant::now()) + grace;
        let mut progress = self.reads.partial.load(Ordering::Relaxed);
        let mut outcome = timeout(remaining, &mut call).await;
        let was_sent = claimed.swap(true, Ordering::SeqCst);
        if outcome.is_err() && was_sent {
            outcome = timeout(upload_timeout, &mut call).await;
            for _ in 0..MAX_DOWNLOAD_STEPS {
                let previous =
                    std::mem::replace(&mut progress, self.reads.partial.load(Ordering::Relaxed));
                if outcome.is_ok() || progress == previous {
                    break;
                }
                outcome = timeout(DOWNLOAD_STEP, &mut call).await;
            }
        }
        match outcome.unwrap_or(Err(LinkError::TimedOut)) {
            // Regardless of the error, a call that the writer never picked up was not sent.
            Err(LinkError::Broken(reason)) if !was_sent => Err(LinkError::NotSent(reason)),
            Err(LinkError::TimedOut) if !was_sent => Err(LinkError::NotSent(
                "the connection had no capacity for another call before the deadline".to_owned(),
            )),
            outcome => outcome,
        }
    }
}

/// The size of the value that a call sends.
fn value_size(request: &CallRequest) -> usize {
    match request {
        CallRequest::Put { request: PutRequest { value: NewValue::Value(value), .. }, .. } => {
            value.bytes.len()
        }
        _ => 0,
    }
}

/// Formats an address for error messages.
pub(crate) fn display_address(address: &str) -> String {
    format!("{address} (native)")
}

#[cfg(test)]
mod tests;
