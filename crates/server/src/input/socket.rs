//! A socket that tracks the age of its input.
//!
//! After a cut of the network, a client's kernel still delivers the requests that the client has long given up. They
//! look new, but the client's close follows them. So the first input after an outage is held back for a moment, to see
//! whether it does.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use futures_util::FutureExt;
use rustix::io::ioctl_fionread;
use stator_core::time::Instant;
use stator_db::input::InputAge;
use stator_node::FreezeWatcher;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

use super::Input;

/// How long the first input after an outage is held back. It allows for a few round trips.
const HOLD_TIME: Duration = Duration::from_millis(250);
/// A connection that has delivered input this recently was not cut off.
const ACTIVE_TIME: Duration = Duration::from_millis(1500);
/// The longest pause between two retransmissions of TCP.
const MAX_RETRANSMISSION_DELAY: Duration = Duration::from_mins(2);
/// Held input is read ahead, since the close can't pass it. A client's send buffer holds less than this.
const MAX_HELD_BYTES: usize = 6 << 20;
const HELD_READ_BYTES: usize = 64 * 1024;

/// A client's socket, or its read half, below any encryption.
#[derive(Debug)]
pub(crate) struct TrackedSocket<S = TcpStream> {
    stream: S,
    input: Arc<Input>,
    watcher: FreezeWatcher,
    read_at: Instant,
    /// The number of outages that can no longer have delayed any input.
    outages: u64,
    hold: Option<Pin<Box<Sleep>>>,
    /// The input that was read during the hold.
    held: BytesMut,
}

impl<S: AsRef<TcpStream>> TrackedSocket<S> {
    pub(crate) fn new(stream: S, input: Input) -> Self {
        Self {
            stream,
            watcher: FreezeWatcher::new(&input.freezes),
            read_at: input.now(),
            outages: input.freezes.outage_count(),
            hold: None,
            held: BytesMut::new(),
            input: Arc::new(input),
        }
    }

    pub(crate) fn tcp(&self) -> &TcpStream {
        self.stream.as_ref()
    }

    pub(crate) const fn input(&self) -> &Arc<Input> {
        &self.input
    }

    pub(crate) async fn peek(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        poll_fn(|context| {
            self.watcher.register(context);
            self.check_queue();
            self.tcp().poll_peek(context, &mut ReadBuf::new(buffer))
        })
        .await
    }

    pub(crate) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.check_queue();
        self.tcp().try_write(bytes)
    }

    /// Records that the client has got a reply, or that it is its turn to send. It gives up after `timeout`.
    pub(crate) fn on_contact(&self, timeout: Duration) {
        let now = self.input.now();
        self.input.age().on_contact(now, timeout, || self.unread_bytes());
    }

    /// Whether the client has closed its side, even if unread input precedes the close. This asks the kernel, since
    /// the runtime may not have polled the socket since a freeze.
    #[cfg(target_os = "linux")]
    pub(crate) fn is_closed_by_client(&self) -> bool {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};

        let mut socket = [PollFd::new(self.tcp(), PollFlags::RDHUP)];
        poll(&mut socket, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }

    /// Only Linux reports a close to `poll` ahead of the input.
    #[cfg(not(target_os = "linux"))]
    pub(crate) fn is_closed_by_client(&self) -> bool {
        let ready = self.tcp().ready(tokio::io::Interest::READABLE).now_or_never();
        ready.is_some_and(|ready| ready.map_or(true, tokio::io::Ready::is_read_closed))
    }

    /// Holds back the first input after an outage, and marks it as old if its client has left.
    #[cold]
    fn poll_outage(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.hold.is_none() && self.held.is_empty() {
            self.check_queue();
            ready!(self.tcp().poll_peek(context, &mut ReadBuf::new(&mut [0])))?;
            let now = self.input.now();
            let may_be_delayed = now.since(self.read_at) > ACTIVE_TIME
                && now.since(self.input.freezes.last_outage_at()) < MAX_RETRANSMISSION_DELAY;
            if !may_be_delayed {
                self.outages = self.input.freezes.outage_count();
                return Poll::Ready(Ok(()));
            }
        }
        while self.held.len() < MAX_HELD_BYTES
            && self.stream.as_ref().poll_read_ready(context)?.is_ready()
        {
            self.held.reserve(HELD_READ_BYTES);
            match self.stream.as_ref().try_read_buf(&mut self.held) {
                Ok(0) => break,
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                    return Poll::Ready(Err(error));
                }
                _ => {}
            }
        }
        let hold = self.hold.get_or_insert_with(|| Box::pin(sleep(HOLD_TIME)));
        ready!(hold.poll_unpin(context));
        self.hold = None;
        self.outages = self.input.freezes.outage_count();
        if self.is_closed_by_client() {
            self.input.expire();
        }
        Poll::Ready(Ok(()))
    }

    #[cold]
    fn release_held(&mut self, buffer: &mut ReadBuf<'_>) {
        buffer.put_slice(&self.held.split_to(self.held.len().min(buffer.remaining())));
        if self.held.is_empty() {
            self.held = BytesMut::new();
        }
    }

    fn check_queue(&self) {
        self.check_kernel(&mut self.input.age());
    }

    #[inline]
    fn check_kernel(&self, age: &mut InputAge) {
        age.check_close(|| self.is_closed_by_client());
        age.check_queue(|| self.unread_bytes() == 0);
    }

    /// Asks the kernel directly, since the runtime may not have polled the socket since a freeze.
    pub(crate) fn unread_bytes(&self) -> usize {
        ioctl_fionread(self.tcp()).map_or(usize::MAX, |bytes| bytes as usize + self.held.len())
    }
}

impl<S: AsRef<TcpStream> + AsyncRead + Unpin> AsyncRead for TrackedSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.watcher.register(context);
        let len_before = buffer.filled().len();
        if self.outages != self.input.freezes.outage_count() {
            ready!(self.poll_outage(context))?;
        }
        let result = if self.held.is_empty() {
            Pin::new(&mut self.stream).poll_read(context, buffer)
        } else {
            self.release_held(buffer);
            Poll::Ready(Ok(()))
        };
        let bytes = buffer.filled().len() - len_before;
        if bytes > 0 {
            self.read_at = self.input.now();
        }
        let mut age = self.input.age();
        if bytes > 0 {
            age.on_read(self.read_at, bytes);
        }
        self.check_kernel(&mut age);
        result
    }
}

impl AsyncWrite for TrackedSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_queue();
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_queue();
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
