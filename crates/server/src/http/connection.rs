//! TCP connections: the connection limit, header timeouts, HTTP version detection and shutdown.
//!
//! A slow client affects only its own connection. Request heads and bodies ([`crate::http::body`]) have size
//! and time limits. A client that stops reading its response is disconnected ([`outbound`]). Beyond
//! the connection limit, only probes and operators are served.

mod http_socket;
mod outbound;
mod preamble;
mod service;
mod tracked_body;
mod upload;

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulConnection;
use parking_lot::Mutex;
use stator_db::input::Reading;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::http_socket::HttpSocket;
use self::outbound::ResponseTracker;
use self::preamble::{Preamble, PreambleError, Version};
use self::service::{ConnectionService, ConnectionState};
use crate::access::ConnectionSlot;
use crate::backend::Backend;
use crate::http::api_state::{ApiState, SharedApi};
use crate::http::guard::LoopbackHost;
use crate::http::router::{Client, Router};
use crate::http::sign_in::Peer;
use crate::http::{HttpConfig, node};
use crate::input::TrackedSocket;
use crate::listener::{self, Audience, ConnectionLimits};
use crate::socket::Socket;
use crate::tls::AppProtocol;

/// The most that the kernel queues for a client that isn't reading.
#[cfg(target_os = "linux")]
const MAX_UNSENT_BYTES: u32 = 32 * 1024;
/// The maximum size of a request head: a 65,534-byte target, a value's metadata, and generous headroom.
/// Longer targets are extracted first ([`preamble`]).
const MAX_HEAD_BYTES: usize = 128 * 1024;

/// The maximum size of an HTTP/2 request head, in bytes. HTTP/2 targets are limited to 65,534 bytes.
const MAX_HEADER_LIST_BYTES: u32 = 128 * 1024;

/// The maximum number of concurrent requests per HTTP/2 connection.
const MAX_STREAMS: u32 = 128;

/// The limit of connections to the admin port.
const MAX_ADMIN_CONNECTIONS: usize = 256;

/// How long a connection beyond the limit may take to begin its request.
const SPARE_HEAD_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a connection beyond the limit may stay open.
const SPARE_LIFETIME: Duration = Duration::from_secs(30);

/// Canned responses for rejected connections.
const SERVICE_UNAVAILABLE: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\n\
    Content-Length: 0\r\nConnection: close\r\n\r\n";
const URI_TOO_LONG: &[u8] = b"HTTP/1.1 414 URI Too Long\r\nContent-Length: 0\r\n\
    Connection: close\r\n\r\n";
const TLS_REQUIRED: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Content-Length: 48\r\nConnection: close\r\n\r\n\
    This port requires TLS: use https:// in the URL\n";

#[derive(Debug)]
pub struct HttpListeners {
    pub clients: TcpListener,
    /// Serves the same API. It has its own backlog, and its connections don't wait for a shard, so probes and
    /// operators get through a flood of connections.
    pub admin: Option<TcpListener>,
}

impl From<TcpListener> for HttpListeners {
    fn from(clients: TcpListener) -> Self {
        Self { clients, admin: None }
    }
}

/// Serves HTTP until `shutdown` resolves, then lets in-flight requests finish. Active keep-alive connections
/// close after their next response; idle ones are closed directly.
pub async fn serve(
    listeners: impl Into<HttpListeners>,
    backend: impl Backend,
    config: HttpConfig,
    shutdown: impl Future<Output = ()> + Send,
) -> io::Result<()> {
    let (limits, shutdown) = (ConnectionLimits::default(), Box::pin(shutdown));
    serve_with_limits(limits, listeners.into(), Arc::new(backend), config, shutdown).await
}

/// Like [`serve`], but with custom limits. Boxed and non-generic, so that it is compiled once here rather
/// than in every calling crate.
pub fn serve_with_limits(
    limits: ConnectionLimits,
    listeners: HttpListeners,
    backend: Arc<dyn Backend>,
    config: HttpConfig,
    shutdown: BoxFuture<'_, ()>,
) -> BoxFuture<'_, io::Result<()>> {
    Box::pin(async move {
        let (closing_tx, closing) = watch::channel(());
        let api = ApiState::new(backend, config, limits.body_timeout);
        api.console.set_closing(closing.clone());
        let server = Arc::new(Server::new(limits, &api));
        let mut background = JoinSet::new();
        background.spawn(Arc::clone(&server).watch_stalls());
        background.spawn(node::history::run_sampler(Arc::downgrade(&api)));
        let serve = |stream, slot: ConnectionSlot| {
            let (server, closing) = (Arc::clone(&server), closing.clone());
            async move {
                if slot.is_spare() {
                    let serving = Box::pin(server.serve(stream, slot, closing));
                    let _ = tokio::time::timeout(SPARE_LIFETIME, serving).await;
                } else {
                    server.serve(stream, slot, closing).await;
                }
            }
        };
        let (shutdown, freezes) = (shutdown.shared(), &api.config.freezes);
        let accept = async |listener: Option<TcpListener>, limits, audience| {
            let Some(listener) = listener else { return JoinSet::new() };
            listener::accept(
                &listener,
                freezes,
                limits,
                shutdown.clone(),
                SERVICE_UNAVAILABLE,
                audience,
                &serve,
            )
            .await
        };
        let admin_limits = ConnectionLimits { max_connections: MAX_ADMIN_CONNECTIONS, ..limits };
        let (clients, admins) = tokio::join!(
            accept(Some(listeners.clients), limits, Audience::Clients(&*api.unguarded)),
            accept(listeners.admin, admin_limits, Audience::Operators)
        );
        drop((closing_tx, api));
        tokio::join!(listener::drain(clients, limits), listener::drain(admins, limits));
        Ok(())
    })
}

/// State shared by all connections.
struct Server {
    limits: ConnectionLimits,
    router: Arc<Router>,
    api: SharedApi,
    http1: http1::Builder,
    http2: http2::Builder<TokioExecutor>,
    trackers: Mutex<Vec<Weak<ResponseTracker>>>,
}

impl Server {
    fn new(limits: ConnectionLimits, api: &SharedApi) -> Self {
        let mut http1 = http1::Builder::new();
        http1
            .timer(TokioTimer::new())
            .header_read_timeout(limits.head_timeout)
            .max_buf_size(MAX_HEAD_BYTES);
        let mut http2 = http2::Builder::new(TokioExecutor::new());
        http2
            .timer(TokioTimer::new())
            .max_concurrent_streams(MAX_STREAMS)
            .max_header_list_size(MAX_HEADER_LIST_BYTES)
            .keep_alive_interval(Some(limits.head_timeout))
            .keep_alive_timeout(limits.head_timeout);
        Self {
            limits,
            router: Arc::new(Router::new(api)),
            api: SharedApi::clone(api),
            http1,
            http2,
            trackers: Mutex::default(),
        }
    }

    /// Periodically disconnects clients that have stopped reading.
    async fn watch_stalls(self: Arc<Self>) {
        let trackers = || self.trackers.lock();
        let interval = self.limits.write_timeout / 4;
        let mut last_check = tokio::time::Instant::now();
        loop {
            tokio::time::sleep(interval).await;
            let now = tokio::time::Instant::now();
            let frozen_for = (now - last_check).saturating_sub(interval);
            last_check = now;
            trackers().retain(|tracker| {
                let Some(tracker) = tracker.upgrade() else { return false };
                tracker.discount_freeze(frozen_for);
                tracker.check_stalled(now, self.limits.write_timeout);
                true
            });
        }
    }

    fn new_tracker(&self, closing: watch::Receiver<()>) -> Arc<ResponseTracker> {
        let tracker = Arc::new(ResponseTracker::new(closing));
        self.api.memory.register(&tracker);
        let mut trackers = self.trackers.lock();
        trackers.push(Arc::downgrade(&tracker));
        tracker
    }

    async fn serve(
        self: Arc<Self>,
        stream: TrackedSocket,
        slot: ConnectionSlot,
        mut closing: watch::Receiver<()>,
    ) {
        // A failure only adds latency to small responses.
        let _ = stream.tcp().set_nodelay(true);
        // Otherwise a write waits until megabytes have left the kernel's buffer, and a slow client looks stalled.
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(stream.tcp()).set_tcp_notsent_lowat(MAX_UNSENT_BYTES);
        let head_timeout =
            if slot.is_spare() { SPARE_HEAD_TIMEOUT } else { self.limits.head_timeout };
        let accepted = self.api.config.tls.accept(stream, AppProtocol::Http, head_timeout);
        let accepted =
            listener::handshake(accepted, head_timeout, closing.clone(), TLS_REQUIRED).await;
        let Some(mut stream) = accepted else { return };
        let peer = Peer {
            address: stream.tcp().peer_addr().ok().map(|address| address.ip().to_canonical()),
            is_encrypted: matches!(stream, Socket::Tls(_)),
        };
        stream.input().age().set_reading(Reading::BetweenRequests);
        let preamble = Preamble::read(&mut stream, &self.api.memory);
        let preamble = tokio::time::timeout(head_timeout, preamble);
        let result = tokio::select! {
            biased;
            result = preamble => result,
            // No request has arrived yet, so shutdown need not wait long.
            () = listener::closed(&mut closing, Instant::now()) => return,
        };
        let preamble = match result {
            Ok(Ok(preamble)) => preamble,
            Ok(Err(PreambleError::TooLong)) => {
                return listener::close_with(stream, URI_TOO_LONG).await;
            }
            Ok(Err(PreambleError::NoMemory)) => {
                return listener::close_with(stream, SERVICE_UNAVAILABLE).await;
            }
            Err(_) if slot.is_spare() => {
                return listener::close_with(stream, SERVICE_UNAVAILABLE).await;
            }
            Ok(Err(PreambleError::Io)) | Err(_) => return,
        };
        let client = Client { peer, slot, loopback_host: LoopbackHost::default() };
        self.serve_connection(preamble, stream, client, self.new_tracker(closing)).await;
    }

    async fn serve_connection(
        &self,
        preamble: Preamble,
        stream: Socket,
        client: Client,
        tracker: Arc<ResponseTracker>,
    ) {
        let Preamble { version, buffered, target, reservation: _reservation } = preamble;
        let input = Arc::clone(stream.input());
        // The preamble's bytes have not been parsed yet.
        input.age().set_reading(Reading::Paused);
        let io = TokioIo::new(HttpSocket::new(buffered, stream, Arc::clone(&tracker)));
        let mut http1 = self.http1.clone();
        // Disable keep-alive after extracting a long target, because the start of the next request line can't
        // be found without parsing the body.
        http1.keep_alive(target.is_none() && !client.slot.is_spare());
        let service = ConnectionService(Arc::new(ConnectionState {
            router: Arc::clone(&self.router),
            api: SharedApi::clone(&self.api),
            tracker: Arc::clone(&tracker),
            target,
            client,
            input: Arc::clone(&input),
        }));
        let serving = async {
            match version {
                // HTTP/2 can send GOAWAY at any time, which also tells the client which requests were
                // ignored.
                Version::Http2 => {
                    // Boxed, so that HTTP/1 connections don't pay for its size.
                    Box::pin(drive(
                        self.http2.serve_connection(io, service),
                        tracker.wait_closing(),
                    ))
                    .await
                }
                Version::Http1 => {
                    drive(http1.serve_connection(io, service), tracker.wait_closing_and_idle())
                        .await
                }
            }
        };
        let mut serving = pin!(serving);
        let serving = poll_fn(|context| {
            let poll = serving.as_mut().poll(context);
            // hyper starts every buffered request before it reads again, so the input so far counts as
            // consumed.
            input.age().set_reading(Reading::BetweenRequests);
            poll
        });
        tokio::select! {
            biased;
            result = serving => {
                if let Err(error) = result {
                    tracing::debug!(%error, "a connection ended early");
                }
            }
            () = tracker.stalled() => tracing::debug!("a client read nothing and was disconnected"),
        }
    }
}

/// Drives a connection to completion, starting a graceful shutdown once `shutdown` resolves.
async fn drive<C: GracefulConnection>(
    connection: C,
    shutdown: impl Future<Output = ()>,
) -> Result<(), C::Error> {
    let mut connection = pin!(connection);
    tokio::select! {
        biased;
        result = &mut connection => return result,
        () = shutdown => {}
    }
    connection.as_mut().graceful_shutdown();
    connection.await
}
