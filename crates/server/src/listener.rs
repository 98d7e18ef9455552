//! What the listeners of all APIs have in common: limits on connections and on silence, and accepting
//! connections until the server stops.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use socket2::SockRef;
use stator_node::open_files;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout};

use crate::freeze::{Backlog, Freezes, Tracked};
use crate::socket::Socket;
use crate::tls::NotAccepted;

/// The pause after an error of the listener itself, such as a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long connections are still accepted after the server begins to stop.
const LAST_ONES: Duration = Duration::from_millis(50);
/// How long, and how much, to read from a client that is refused.
const DRAIN: Duration = Duration::from_secs(2);
const DRAIN_BYTES: u64 = 1024 * 1024;
/// Refused clients are logged at most this often.
const REPEAT_LOG: Duration = Duration::from_mins(1);

/// While the server stops, a connection ends after this time without traffic. A connection that was
/// busy until then is likely to bring one more request, which is answered, and the client is told to
/// go elsewhere.
pub(crate) const QUIET: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Open connections. Further clients are told that there is no room, and disconnected.
    pub connections: usize,
    /// HTTP: how long the head of a request may take, and how long a connection may be idle before
    /// it. Redis and native protocol: how long the next bytes of an incomplete command may take.
    pub head: Duration,
    /// HTTP: how long the next piece of a request's body may take. A body must also keep a minimum
    /// pace.
    pub body: Duration,
    /// HTTP: how long a client may accept nothing of an answer before it is disconnected.
    pub reader: Duration,
    /// Redis and native protocol: how long a connection may be silent between commands. Redis
    /// protocol: also how long a client may neither accept replies nor send anything. These clients
    /// keep connections for later, so this is much longer.
    pub idle: Duration,
    /// How long requests under way may continue after the server begins to stop.
    pub drain: Duration,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            connections: 10_000,
            head: Duration::from_mins(1),
            body: Duration::from_secs(10),
            reader: Duration::from_secs(30),
            idle: Duration::from_mins(30),
            drain: Duration::from_secs(15),
        }
    }
}

/// Accepts connections until `shutdown` resolves. Each is served by a task of its own, on the runtime
/// that `runtime` returns; connections above the limit are refused.
pub(crate) async fn accept<F>(
    (listener, freezes): (&TcpListener, &Freezes),
    limits: ConnectionLimits,
    connections: &mut JoinSet<()>,
    shutdown: impl Future<Output = ()>,
    refuse: impl Fn(&TcpStream),
    runtime: impl Fn() -> Option<Handle>,
    mut serve: impl FnMut(Tracked) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let mut shutdown = std::pin::pin!(shutdown);
    let mut turned_away = TurnedAway::default();
    let mut closes_at = None;
    let mut backlog = Backlog::new(freezes.earliest_arrival());
    loop {
        // A client that connects before the port closes must not find a broken connection.
        let last = async {
            match closes_at {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        let accepted = tokio::select! {
            biased;
            () = &mut shutdown, if closes_at.is_none() => {
                closes_at = Some(tokio::time::Instant::now() + LAST_ONES);
                continue;
            }
            Some(_) = connections.join_next() => continue,
            accepted = poll_fn(|context| poll_accept(listener, &mut backlog, context)) => accepted,
            () = last => match waiting(listener) {
                Ok(stream) => Ok(stream),
                Err(_) => return,
            },
        };
        let mut serve = |stream| serve(Tracked::new(stream, backlog.arrival()));
        match accepted {
            Ok(stream) if connections.len() >= limits.connections => {
                refuse(&stream);
                turned_away.count("the limit of connections is reached");
            }
            Ok(stream) if !open_files::can_accept_client(&stream) => {
                refuse(&stream);
                turned_away.count(
                    "the remaining file descriptors are reserved for peers and the store: raise \
                     the limit (`ulimit -n`, or LimitNOFILE in systemd)",
                );
            }
            Ok(stream) => match runtime() {
                None => drop(connections.spawn(serve(stream))),
                Some(runtime) => match moved_to(&runtime, stream) {
                    Ok(stream) => drop(connections.spawn_on(serve(stream), &runtime)),
                    Err(error) => tracing::debug!(%error, "a connection could not be set up"),
                },
            },
            Err(error) => {
                tracing::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Accepts the next connection. After a freeze it asks the kernel directly, to find the end of those that have waited.
fn poll_accept(
    listener: &TcpListener,
    backlog: &mut Backlog,
    context: &mut Context<'_>,
) -> Poll<io::Result<TcpStream>> {
    backlog.watch(context);
    let mut accepted = None;
    backlog.refresh(|| {
        accepted = match waiting(listener) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
            result => Some(result),
        };
        accepted.is_none()
    });
    accepted.map_or_else(|| listener.poll_accept(context).map_ok(|(stream, _)| stream), Poll::Ready)
}

/// The next connection that the kernel has made and nobody has accepted. A busy runtime may not have heard of it yet, and
/// closing the port would break it.
fn waiting(listener: &TcpListener) -> io::Result<TcpStream> {
    let (socket, _) = SockRef::from(listener).accept()?;
    socket.set_nonblocking(true)?;
    TcpStream::from_std(socket.into())
}

/// Resolves when the server stops, and the client has been quiet for a while since this time.
pub(crate) async fn closed(closing: &mut watch::Receiver<()>, heard: Instant) {
    // Nothing is ever sent here: this resolves when the server drops the sender.
    let _ = closing.changed().await;
    sleep_until((heard + QUIET).into()).await;
}

/// Waits until a connection begins, but not for long if the server stops meanwhile. `plain` is the answer to a client
/// without TLS where TLS is required.
pub(crate) async fn first(
    accepted: impl Future<Output = Result<Socket, NotAccepted>>,
    patience: Duration,
    mut closing: watch::Receiver<()>,
    plain: &[u8],
) -> Option<Socket> {
    let accepted = tokio::select! {
        biased;
        accepted = timeout(patience, accepted) => accepted.ok()?,
        () = closed(&mut closing, Instant::now()) => return None,
    };
    match accepted {
        Ok(stream) => return Some(stream),
        Err(NotAccepted::Plain(stream)) => leave(stream, plain).await,
        Err(NotAccepted::Broken(error)) => tracing::debug!(%error, "a connection did not begin"),
    }
    None
}

/// Sends a client the last bytes. Then reads for a moment what it still sends, or they could be lost when the connection
/// closes.
pub(crate) async fn leave(mut stream: impl AsyncRead + AsyncWrite + Unpin, last: &[u8]) {
    let told = async {
        stream.write_all(last).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(DRAIN_BYTES), &mut tokio::io::sink()).await
    };
    // The connection ends whether or not the client got them.
    let _ = timeout(DRAIN, told).await;
}

/// Waits until all connections have ended, within the limit.
pub(crate) async fn drain(mut connections: JoinSet<()>, limits: ConnectionLimits) {
    let ended = async { while connections.join_next().await.is_some() {} };
    if timeout(limits.drain, ended).await.is_err() {
        tracing::warn!("aborting requests of clients that did not end in time");
    }
    connections.shutdown().await;
}

/// Refused connections. There may be thousands, so they are logged together.
#[derive(Debug, Default)]
struct TurnedAway {
    count: u64,
    logged: Option<Instant>,
}

impl TurnedAway {
    fn count(&mut self, why: &str) {
        self.count += 1;
        if self.logged.is_none_or(|at| at.elapsed() >= REPEAT_LOG) {
            tracing::warn!(connections = self.count, "refusing connections of clients: {why}");
            *self = Self { count: 0, logged: Some(Instant::now()) };
        }
    }
}

/// Moves a connection from this runtime to another one.
fn moved_to(runtime: &Handle, stream: TcpStream) -> io::Result<TcpStream> {
    let stream = stream.into_std()?;
    let _within = runtime.enter();
    TcpStream::from_std(stream)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream as Client;

    use super::*;

    #[tokio::test]
    async fn connections_that_wait_are_found_before_the_port_closes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has free ports");
        let address = listener.local_addr().expect("it is bound");
        // The runtime does nothing meanwhile, so it hears of none of them.
        let clients: Vec<Client> =
            (0..3).map(|_| Client::connect(address).expect("the kernel connects")).collect();
        let found = std::iter::from_fn(|| waiting(&listener).ok()).count();
        assert_eq!(found, clients.len());
    }
}
