//! A socket that knows whether its input is older than a freeze.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};

use rustix::io::ioctl_fionread;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::{Arrival, Backlog, Freezes};

/// The age of the oldest bytes that a protocol has read from its socket and may still hold in a buffer.
#[derive(Debug)]
pub(crate) struct InputAge {
    freezes: Freezes,
    next_freeze: AtomicU64,
    is_consumed: AtomicBool,
    /// Whether the protocol has parsed all complete requests, and waits for a read.
    is_waiting: AtomicBool,
    /// `next_freeze` of the last read that it has waited for.
    last_read: AtomicU64,
}

impl InputAge {
    /// The arrival of a request that is parsed now.
    pub(crate) fn arrival(&self) -> Arrival {
        self.freezes.arrival(self.next_freeze.load(Ordering::Relaxed))
    }

    /// Says whether all input so far was parsed. Only then does the next read renew the age.
    pub(crate) fn set_consumed(&self, is_consumed: bool) {
        self.is_consumed.store(is_consumed, Ordering::Relaxed);
        self.is_waiting.store(is_consumed, Ordering::Relaxed);
    }

    /// Says that all complete requests were parsed. `has_partial` if the next one has begun.
    pub(crate) fn set_waiting(&self, has_partial: bool) {
        self.is_consumed.store(!has_partial, Ordering::Relaxed);
        self.is_waiting.store(true, Ordering::Relaxed);
    }

    /// Says that a request was completed since the last wait, so only newer bytes are left. A client that streams may never
    /// pause between two requests.
    pub(crate) fn renew(&self) {
        self.next_freeze.store(self.last_read.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

/// A client's socket, or its read half, below any encryption.
#[derive(Debug)]
pub(crate) struct Tracked<S = TcpStream> {
    stream: S,
    backlog: Backlog,
    input: Arc<InputAge>,
}

impl<S: AsRef<TcpStream>> Tracked<S> {
    /// `arrival` is that of the connection.
    pub(crate) fn new(stream: S, arrival: Arrival) -> Self {
        let input = Arc::new(InputAge {
            freezes: arrival.freezes.clone(),
            next_freeze: arrival.next_freeze.into(),
            is_consumed: false.into(),
            is_waiting: false.into(),
            last_read: arrival.next_freeze.into(),
        });
        Self { stream, backlog: Backlog::new(arrival), input }
    }

    pub(crate) fn tcp(&self) -> &TcpStream {
        self.stream.as_ref()
    }

    pub(crate) const fn input(&self) -> &Arc<InputAge> {
        &self.input
    }

    pub(crate) async fn peek(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        poll_fn(|context| {
            self.backlog.watch(context);
            self.refresh();
            self.tcp().poll_peek(context, &mut ReadBuf::new(buffer))
        })
        .await
    }

    pub(crate) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.refresh();
        self.tcp().try_write(bytes)
    }

    /// Also runs before each write, so that a request which follows a response counts as new.
    fn refresh(&mut self) {
        // Right after a thaw, only the kernel knows: the runtime has not polled the socket yet.
        self.backlog.refresh(|| ioctl_fionread(self.stream.as_ref()) == Ok(0));
    }
}

impl<S: AsRef<TcpStream> + AsyncRead + Unpin> AsyncRead for Tracked<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.backlog.watch(context);
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if buffer.filled().len() > before && self.input.is_waiting.swap(false, Ordering::Relaxed) {
            self.input.last_read.store(self.backlog.arrival.next_freeze, Ordering::Relaxed);
            if self.input.is_consumed.load(Ordering::Relaxed) {
                self.input.renew();
            }
        }
        self.refresh();
        read
    }
}

impl AsyncWrite for Tracked {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.refresh();
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.refresh();
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
