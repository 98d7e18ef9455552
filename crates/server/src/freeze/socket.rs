//! A socket that tracks whether its input predates a freeze.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};

use rustix::io::ioctl_fionread;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::{Arrival, Backlog, FreezeDetector};

/// The age of the oldest bytes that a protocol has read from its socket and may still hold in a buffer.
#[derive(Debug)]
pub(crate) struct InputAge {
    freezes: FreezeDetector,
    next_freeze: AtomicU64,
    is_consumed: AtomicBool,
    /// Whether the protocol has parsed all complete requests and is waiting for more input.
    is_waiting: AtomicBool,
    /// The `next_freeze` value of the last read that the protocol waited for.
    last_read: AtomicU64,
}

impl InputAge {
    /// The earliest possible arrival time of the request being parsed.
    pub(crate) fn arrival(&self) -> Arrival {
        self.freezes.arrival(self.next_freeze.load(Ordering::Relaxed))
    }

    /// Sets whether all input so far has been parsed. Only then does the next read reset the age.
    pub(crate) fn set_consumed(&self, is_consumed: bool) {
        self.is_consumed.store(is_consumed, Ordering::Relaxed);
        self.is_waiting.store(is_consumed, Ordering::Relaxed);
    }

    /// Records that all complete requests have been parsed. `has_partial` means that part of the next one is
    /// buffered.
    pub(crate) fn set_waiting(&self, has_partial: bool) {
        self.is_consumed.store(!has_partial, Ordering::Relaxed);
        self.is_waiting.store(true, Ordering::Relaxed);
    }

    /// Advances the age to that of the last awaited read. Call this once that read has completed a request,
    /// so that no older bytes remain buffered. Needed because a streaming client may never pause between
    /// requests.
    pub(crate) fn renew(&self) {
        self.next_freeze.store(self.last_read.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

/// A client's socket, or its read half, below any encryption.
#[derive(Debug)]
pub(crate) struct TrackedSocket<S = TcpStream> {
    stream: S,
    backlog: Backlog,
    input: Arc<InputAge>,
}

impl<S: AsRef<TcpStream>> TrackedSocket<S> {
    /// Wraps `stream`. `arrival` is the arrival time of the connection itself.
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

    /// Checks whether the receive queue has drained since the last freeze. This also runs before each write,
    /// so that a request sent after a response counts as new.
    fn refresh(&mut self) {
        // Ask the kernel directly, since the runtime may not have polled the socket since the freeze.
        self.backlog.refresh(|| ioctl_fionread(self.stream.as_ref()) == Ok(0));
    }
}

impl<S: AsRef<TcpStream> + AsyncRead + Unpin> AsyncRead for TrackedSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.backlog.watch(context);
        let len_before = buffer.filled().len();
        let result = Pin::new(&mut self.stream).poll_read(context, buffer);
        if buffer.filled().len() > len_before
            && self.input.is_waiting.swap(false, Ordering::Relaxed)
        {
            self.input.last_read.store(self.backlog.arrival.next_freeze, Ordering::Relaxed);
            if self.input.is_consumed.load(Ordering::Relaxed) {
                self.input.renew();
            }
        }
        self.refresh();
        result
    }
}

impl AsyncWrite for TrackedSocket {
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
