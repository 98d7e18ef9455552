//! TCP connections: their number, the time for a request's head, the version of HTTP, and how they
//! end.
//!
//! A slow client costs its own connection and nothing else. Heads have limits on size and time, and
//! so do bodies ([`crate::http::body`]). A client that accepts nothing of its answer is disconnected
//! ([`outflow`]). Beyond the largest number of connections, further clients are refused.

mod answering;
mod opening;
mod outflow;
mod prefixed;
mod sent;
mod upload;

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Instant;

use axum::Router;
use futures_util::future::BoxFuture;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulConnection;
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::answering::Answering;
use self::opening::{Opening, Unopened, Version};
use self::outflow::Outflow;
use self::prefixed::Prefixed;
use crate::backend::Backend;
use crate::freeze::Tracked;
use crate::http::front::{Front, Shared};
use crate::http::sign_in::Peer;
use crate::http::{HttpConfig, node, router};
use crate::listener::{self, ConnectionLimits};
use crate::socket::Socket;
use crate::tls::Speaks;

/// The largest head of a request, in bytes: a target of 65,534, all metadata of a value, and as much
/// again. (Longer targets are put aside first: [`opening`].)
const HEAD_BYTES: usize = 128 * 1024;

/// The largest head of an HTTP/2 request, in bytes. Its target can't be longer than 65,534 bytes.
const HEADER_LIST_BYTES: u32 = 128 * 1024;

/// The most requests under way at a time on one HTTP/2 connection.
const STREAMS: u32 = 128;

/// Answers to clients whose connections are not served.
const FULL: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\n\
    Content-Length: 0\r\nConnection: close\r\n\r\n";
const TOO_LONG: &[u8] = b"HTTP/1.1 414 URI Too Long\r\nContent-Length: 0\r\n\
    Connection: close\r\n\r\n";
const PLAIN: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Content-Length: 48\r\nConnection: close\r\n\r\n\
    This port requires TLS: use https:// in the URL\n";

/// Serves HTTP until `shutdown` resolves, then lets requests under way finish. Clients that keep
/// their connections learn with the next answer that it is the last; idle connections are closed.
pub async fn serve(
    listener: TcpListener,
    backend: impl Backend,
    config: HttpConfig,
    shutdown: impl Future<Output = ()> + Send,
) -> io::Result<()> {
    let (limits, shutdown) = (ConnectionLimits::default(), Box::pin(shutdown));
    serve_within(limits, listener, Arc::new(backend), config, shutdown).await
}

/// [`serve`] with other limits. Boxed and without type parameters, so that it is compiled here and not
/// again in each crate that serves.
pub fn serve_within(
    limits: ConnectionLimits,
    listener: TcpListener,
    backend: Arc<dyn Backend>,
    config: HttpConfig,
    shutdown: BoxFuture<'_, ()>,
) -> BoxFuture<'_, io::Result<()>> {
    Box::pin(async move {
        let (open, closing) = watch::channel(());
        let front = Front::new(backend, config, limits.body);
        front.console.ends_with(closing.clone());
        let setup = Arc::new(Setup::new(limits, &front));
        let mut connections = JoinSet::new();
        let mut watching = JoinSet::new();
        watching.spawn(Arc::clone(&setup).watch());
        watching.spawn(node::history::keep(Arc::downgrade(&front)));
        let serve = |stream| Arc::clone(&setup).serve(stream, closing.clone());
        let runtime = || front.backend.runtime();
        let source = (&listener, &front.config.freezes);
        listener::accept(source, limits, &mut connections, shutdown, refuse, runtime, serve).await;
        drop((listener, open, front));
        listener::drain(connections, limits).await;
        Ok(())
    })
}

/// Tells a client that there is no room, if that is possible without waiting.
fn refuse(stream: &TcpStream) {
    // A client that can't take these bytes at once only sees that the connection closes.
    let _ = stream.try_write(FULL);
}

/// What all connections are served with.
struct Setup {
    limits: ConnectionLimits,
    router: Router,
    front: Shared,
    http1: http1::Builder,
    http2: http2::Builder<TokioExecutor>,
    outflows: Mutex<Vec<Weak<Outflow>>>,
}

impl Setup {
    fn new(limits: ConnectionLimits, front: &Shared) -> Self {
        let mut http1 = http1::Builder::new();
        http1.timer(TokioTimer::new()).header_read_timeout(limits.head).max_buf_size(HEAD_BYTES);
        let mut http2 = http2::Builder::new(TokioExecutor::new());
        http2
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS)
            .max_header_list_size(HEADER_LIST_BYTES)
            .keep_alive_interval(Some(limits.head))
            .keep_alive_timeout(limits.head);
        Self {
            limits,
            router: router::of(front),
            front: Shared::clone(front),
            http1,
            http2,
            outflows: Mutex::default(),
        }
    }

    /// Checks all connections periodically for clients that accept nothing.
    async fn watch(self: Arc<Self>) {
        let outflows = || self.outflows.lock().unwrap_or_else(PoisonError::into_inner);
        let pause = self.limits.reader / 4;
        let mut looked = tokio::time::Instant::now();
        loop {
            tokio::time::sleep(pause).await;
            let now = tokio::time::Instant::now();
            let stood_still = (now - looked).saturating_sub(pause);
            looked = now;
            outflows().retain(|outflow| {
                let Some(outflow) = outflow.upgrade() else { return false };
                outflow.stood_still(stood_still);
                outflow.watch(now, self.limits.reader);
                true
            });
        }
    }

    fn outflow(&self, closing: watch::Receiver<()>) -> Arc<Outflow> {
        let outflow = Arc::new(Outflow::new(closing));
        self.front.memory.knows(&outflow);
        let mut all = self.outflows.lock().unwrap_or_else(PoisonError::into_inner);
        all.push(Arc::downgrade(&outflow));
        outflow
    }

    async fn serve(self: Arc<Self>, stream: Tracked, mut closing: watch::Receiver<()>) {
        // If this fails, small answers are only slower.
        let _ = stream.tcp().set_nodelay(true);
        let head = self.limits.head;
        let accepted = self.front.config.tls.accept(stream, Speaks::Http, head);
        let accepted = listener::first(accepted, head, closing.clone(), PLAIN).await;
        let Some(mut stream) = accepted else { return };
        let peer = Peer {
            address: stream.tcp().peer_addr().ok().map(|address| address.ip().to_canonical()),
            is_encrypted: matches!(stream, Socket::Tls(_)),
        };
        stream.input().set_consumed(true);
        let opening = Opening::read(&mut stream, &self.front.memory);
        let opening = tokio::time::timeout(self.limits.head, opening);
        let opened = tokio::select! {
            biased;
            opened = opening => opened,
            // Nothing was requested yet, so a server that stops need not wait for long.
            () = listener::closed(&mut closing, Instant::now()) => return,
        };
        let opening = match opened {
            Ok(Ok(opening)) => opening,
            Ok(Err(Unopened::TooLong)) => return listener::leave(stream, TOO_LONG).await,
            Ok(Err(Unopened::NoRoom)) => return listener::leave(stream, FULL).await,
            Ok(Err(Unopened::Broken)) | Err(_) => return,
        };
        self.serve_opened(opening, (stream, peer), self.outflow(closing)).await;
    }

    async fn serve_opened(
        &self,
        opening: Opening,
        (stream, peer): (Socket, Peer),
        outflow: Arc<Outflow>,
    ) {
        let Opening { version, read, target, part: _part } = opening;
        let input = Arc::clone(stream.input());
        // The bytes of the opening are yet to be parsed.
        input.set_consumed(false);
        let io = TokioIo::new(Prefixed::new(read, stream));
        let mut http1 = self.http1.clone();
        // After a target that was put aside, the next request can't be told apart from the body.
        http1.keep_alive(target.is_none());
        let service = Answering {
            router: TowerToHyperService::new(self.router.clone()),
            front: Shared::clone(&self.front),
            outflow: Arc::clone(&outflow),
            target,
            peer,
            input: Arc::clone(&input),
        };
        let served = async {
            match version {
                // HTTP/2 can tell clients at any time that the connection ends, and which requests
                // were ignored.
                Version::Http2 => {
                    until_ended(self.http2.serve_connection(io, service), outflow.closes()).await
                }
                Version::Http1 => {
                    let connection = http1.serve_connection(io, service);
                    until_ended(connection, outflow.closes_and_is_quiet()).await
                }
            }
        };
        let mut served = pin!(served);
        let served = poll_fn(|context| {
            let polled = served.as_mut().poll(context);
            // Before it reads again, hyper has started all requests in its buffer.
            input.set_consumed(true);
            polled
        });
        tokio::select! {
            biased;
            served = served => {
                if let Err(error) = served {
                    tracing::debug!(%error, "a connection ended early");
                }
            }
            () = outflow.stalled() => tracing::debug!("a client read nothing and was disconnected"),
        }
    }
}

/// Serves a connection until it ends. Asks it to end once `is_to_end` resolves.
async fn until_ended<C: GracefulConnection>(
    connection: C,
    is_to_end: impl Future<Output = ()>,
) -> Result<(), C::Error> {
    let mut connection = pin!(connection);
    tokio::select! {
        biased;
        ended = &mut connection => return ended,
        () = is_to_end => {}
    }
    connection.as_mut().graceful_shutdown();
    connection.await
}
