//! Listener code shared by all APIs: connection limits, timeouts and the accept loop.

mod pacer;

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use socket2::SockRef;
use stator_node::{FreezeDetector, FreezeWatcher};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout};

use self::pacer::Pacer;
use crate::access::{ConnectionSlot, SPARE_CONNECTIONS};
use crate::backend::Backend;
use crate::input::{Input, TrackedSocket};
use crate::socket::Socket;
use crate::tls::AcceptError;

/// The delay after an accept error, such as running out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// How long to keep accepting connections after shutdown starts.
const ACCEPT_GRACE: Duration = Duration::from_millis(50);
/// How long shutdown waits for the backlog to empty. Without a limit, a steady stream of clients would prevent it.
const MAX_CLOSE_DELAY: Duration = Duration::from_secs(2);
/// How long to drain a refused client's input.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of bytes drained from a refused client.
const MAX_DRAIN_BYTES: u64 = 1024 * 1024;
/// The minimum interval between log messages about refused connections.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// During shutdown, a connection is closed after being idle this long. A recently active client is likely to
/// send another request, which lets the server both answer it and tell the client to reconnect elsewhere.
pub(crate) const SHUTDOWN_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// The maximum number of open connections. Further clients get an error and are disconnected.
    pub max_connections: usize,
    /// HTTP: the timeout for receiving a request head, and for idling between requests. Redis and native
    /// protocol: the timeout for the next bytes of an incomplete command.
    pub head_timeout: Duration,
    /// HTTP: the timeout for each chunk of a request body. A minimum upload rate also applies.
    pub body_timeout: Duration,
    /// HTTP: how long a client may stop reading a response before it is disconnected.
    pub write_timeout: Duration,
    /// Redis and native protocol: how long a connection may be idle between commands. For Redis, also how
    /// long a client may go without reading replies or sending data. Much longer than the other timeouts,
    /// because these clients pool connections.
    pub idle_timeout: Duration,
    /// How long in-flight requests may continue after shutdown starts.
    pub drain_timeout: Duration,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            max_connections: 10_000,
            head_timeout: Duration::from_mins(1),
            body_timeout: Duration::from_secs(10),
            write_timeout: Duration::from_secs(30),
            idle_timeout: Duration::from_mins(30),
            drain_timeout: Duration::from_secs(15),
        }
    }
}

/// Who connects to a port.
#[derive(Clone, Copy)]
pub(crate) enum Audience<'a> {
    /// Their connections run on the node's shards.
    Clients(&'a dyn Backend),
    /// Their connections stay on the current runtime, and get files that clients can't take.
    Operators,
}

impl Audience<'_> {
    fn runtime(self) -> Option<Handle> {
        match self {
            Self::Clients(node) => node.runtime(),
            Self::Operators => None,
        }
    }

    const fn spare_connections(self) -> usize {
        match self {
            Self::Clients(_) => SPARE_CONNECTIONS,
            Self::Operators => 2 * SPARE_CONNECTIONS,
        }
    }
}

/// Accepts connections until `shutdown` resolves, spawning a task for each on the runtime for its
/// `audience`. Connections beyond the limit get `refusal`, except for a few spare ones. Returns the tasks that are still running.
pub(crate) async fn accept<F>(
    listener: &TcpListener,
    freezes: &FreezeDetector,
    limits: ConnectionLimits,
    shutdown: impl Future<Output = ()>,
    refusal: &[u8],
    audience: Audience<'_>,
    mut serve: impl FnMut(TrackedSocket, ConnectionSlot) -> F,
) -> JoinSet<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut shutdown = std::pin::pin!(shutdown);
    let mut connections = JoinSet::new();
    let mut refusals = RefusalLog::default();
    let mut closes_at = None;
    let backlog = Input::since_start(freezes);
    let mut watcher = FreezeWatcher::new(freezes);
    let mut pacer = Pacer::default();
    // The runtime of the next connection.
    let mut shard = None;
    loop {
        if closes_at.is_some_and(|at| tokio::time::Instant::now() >= at + MAX_CLOSE_DELAY) {
            return connections;
        }
        // Keep accepting briefly after shutdown starts, so that clients that connect before the port closes
        // aren't reset.
        let grace_period = async {
            match closes_at {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        let accept = poll_fn(|context| {
            // A socket belongs to the runtime that is current when it is accepted.
            shard = shard.take().or_else(|| audience.runtime());
            let _guard = shard.as_ref().map(Handle::enter);
            watcher.register(context);
            let accepted = poll_accept(listener, &backlog, context);
            if accepted.is_pending() {
                pacer.on_empty_backlog();
            }
            accepted
        });
        let accepted = tokio::select! {
            biased;
            () = &mut shutdown, if closes_at.is_none() => {
                closes_at = Some(tokio::time::Instant::now() + ACCEPT_GRACE);
                continue;
            }
            Some(_) = connections.join_next() => continue,
            accepted = accept => accepted,
            () = grace_period => {
                let _guard = shard.as_ref().map(Handle::enter);
                let Ok(stream) = try_accept(listener) else { return connections };
                Ok(stream)
            }
        };
        let stream = match accepted {
            Ok(stream) => stream,
            // For example, the shards of a failed node are gone, and can't take connections.
            Err(_) if closes_at.is_some() => return connections,
            Err(error) => {
                tracing::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let input = backlog.for_connection();
        if let Some(since) = pacer.on_accept(input.now()) {
            input.age().on_delay(since);
        }
        let shard = shard.take();
        if let Some(runtime) = shard.as_ref().filter(|_| closes_at.is_none()) {
            pacer.wait(runtime).await;
        }
        if pacer.is_abandoned(&stream, Instant::now()) {
            continue;
        }
        let slot = ConnectionSlot::new(
            &stream,
            connections.len(),
            limits.max_connections,
            audience.spare_connections(),
        );
        if slot.as_ref().is_none_or(ConnectionSlot::is_spare) {
            refusals.record(if connections.len() >= limits.max_connections {
                "the limit of connections is reached"
            } else {
                "the remaining file descriptors are reserved for peers and the store: raise \
                 the limit (`ulimit -n`, or LimitNOFILE in systemd)"
            });
        }
        let Some(slot) = slot else {
            refuse(&stream, refusal);
            continue;
        };
        let task = serve(TrackedSocket::new(stream, input), slot);
        match shard {
            None => connections.spawn(task),
            Some(runtime) => connections.spawn_on(task, &runtime),
        };
    }
}

/// Sends a refusal if that is possible without blocking. Otherwise the client just sees the connection close.
pub(crate) fn refuse(stream: &TcpStream, refusal: &[u8]) {
    let _ = SockRef::from(stream).send(refusal);
}

/// Accepts the next connection. After a process freeze, polls the kernel directly to detect when the backlog
/// of delayed connections has been drained.
fn poll_accept(
    listener: &TcpListener,
    backlog: &Input,
    context: &mut Context<'_>,
) -> Poll<io::Result<TcpStream>> {
    let mut accepted = None;
    backlog.age().check_queue(|| {
        accepted = match try_accept(listener) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
            result => Some(result),
        };
        accepted.is_none()
    });
    accepted.map_or_else(|| listener.poll_accept(context).map_ok(|(stream, _)| stream), Poll::Ready)
}

/// Accepts directly from the kernel's backlog. A busy runtime may not have been notified of a pending
/// connection yet, and closing the port would reset it.
fn try_accept(listener: &TcpListener) -> io::Result<TcpStream> {
    let (socket, _) = SockRef::from(listener).accept()?;
    socket.set_nonblocking(true)?;
    TcpStream::from_std(socket.into())
}

/// Resolves once the server is shutting down and `SHUTDOWN_IDLE_TIMEOUT` has passed since `last_seen`.
pub(crate) async fn closed(closing: &mut watch::Receiver<()>, last_seen: Instant) {
    // Nothing is ever sent here: this resolves when the server drops the sender.
    let _ = closing.changed().await;
    sleep_until((last_seen + SHUTDOWN_IDLE_TIMEOUT).into()).await;
}

/// Waits for a connection's handshake, giving up early on shutdown. A plaintext client on a TLS-only port is
/// sent `tls_required`.
pub(crate) async fn handshake(
    accepted: impl Future<Output = Result<Socket, AcceptError>>,
    time_limit: Duration,
    mut closing: watch::Receiver<()>,
    tls_required: &[u8],
) -> Option<Socket> {
    let accepted = tokio::select! {
        biased;
        accepted = timeout(time_limit, accepted) => accepted.ok()?,
        () = closed(&mut closing, Instant::now()) => return None,
    };
    match accepted {
        Ok(stream) => return Some(stream),
        Err(AcceptError::TlsRequired(stream)) => close_with(stream, tls_required).await,
        Err(AcceptError::Io(error)) => tracing::debug!(%error, "a connection did not begin"),
    }
    None
}

/// Sends a final message and closes the connection. Briefly drains the client's input, since a reset could
/// otherwise discard the message.
pub(crate) async fn close_with(mut stream: impl AsyncRead + AsyncWrite + Unpin, message: &[u8]) {
    let send = async {
        stream.write_all(message).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(MAX_DRAIN_BYTES), &mut tokio::io::sink()).await
    };
    // Close whether or not the client received the message.
    let _ = timeout(DRAIN_TIMEOUT, send).await;
}

/// Waits for all connections to finish, and aborts the rest after the drain timeout.
pub(crate) async fn drain(mut connections: JoinSet<()>, limits: ConnectionLimits) {
    let join_all = async { while connections.join_next().await.is_some() {} };
    if timeout(limits.drain_timeout, join_all).await.is_err() {
        tracing::warn!("aborting requests of clients that did not end in time");
    }
    connections.shutdown().await;
}

/// Aggregates log messages about refused connections, since there may be thousands.
#[derive(Debug, Default)]
struct RefusalLog {
    count: u64,
    logged_at: Option<Instant>,
}

impl RefusalLog {
    fn record(&mut self, reason: &str) {
        self.count += 1;
        if self.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            tracing::warn!(connections = self.count, "refusing connections of clients: {reason}");
            *self = Self { count: 0, logged_at: Some(Instant::now()) };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream as Client;

    use super::*;

    #[tokio::test]
    async fn try_accept_drains_kernel_backlog() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has free ports");
        let address = listener.local_addr().expect("it is bound");
        // These connects block the runtime, so it isn't notified of them.
        let clients: Vec<Client> =
            (0..3).map(|_| Client::connect(address).expect("the kernel connects")).collect();
        let accepted = std::iter::from_fn(|| try_accept(&listener).ok()).count();
        assert_eq!(accepted, clients.len());
    }
}
