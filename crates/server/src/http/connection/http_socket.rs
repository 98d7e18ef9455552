//! A connection's socket as hyper sees it. It replays the bytes that were read before hyper took over, and reports
//! writes that can't proceed.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::outbound::ResponseTracker;

#[derive(Debug)]
pub(super) struct HttpSocket<S> {
    prefix: Bytes,
    stream: S,
    tracker: Arc<ResponseTracker>,
    /// The tracker's id for the write that is blocked.
    blocked: Option<u64>,
}

impl<S> HttpSocket<S> {
    pub(super) const fn new(prefix: Bytes, stream: S, tracker: Arc<ResponseTracker>) -> Self {
        Self { prefix, stream, tracker, blocked: None }
    }

    #[inline]
    fn track<T>(&mut self, write: Poll<T>) -> Poll<T> {
        if write.is_pending() {
            self.blocked.get_or_insert_with(|| self.tracker.start(false));
        } else if let Some(id) = self.blocked.take() {
            self.tracker.finish(id);
        }
        write
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for HttpSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.prefix.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let len = self.prefix.len().min(buffer.remaining());
        buffer.put_slice(&self.prefix[..len]);
        self.prefix.advance(len);
        if self.prefix.is_empty() {
            self.prefix = Bytes::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for HttpSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.track(write)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let write = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.track(write)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let write = Pin::new(&mut self.stream).poll_flush(context);
        self.track(write)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
