//! A connection's socket, with read and write timeouts.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use socket2::{SockRef, TcpKeepalive};
use stator_core::time;
use stator_db::input::Reading;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::task::coop::has_budget_remaining;
use tokio::time::{Instant, Sleep, sleep_until, timeout};

use crate::listener::{ConnectionLimits, SHUTDOWN_IDLE_TIMEOUT};
use crate::memory::StallTracker;
use crate::socket::Socket;

/// Bytes per read.
const READ_SIZE: usize = 16 * 1024;
/// How long to drain a refused client's input. Closing with unread input could cause the error reply to be
/// lost.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum input to drain.
const MAX_DRAIN_BYTES: usize = 16 * 1024 * 1024;
/// How often to check again whether there is memory for more input.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Detects clients that vanish silently, for example behind a NAT that dropped the connection. As in Redis,
/// probing starts after 5 idle minutes and gives up after 5 more.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_mins(5))
    .with_interval(Duration::from_secs(100))
    .with_retries(3);

/// The kind of input expected, which determines the read timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadMode {
    /// Between commands.
    Idle,
    MidCommand,
    /// Between commands on a subscribed connection. No timeout applies.
    Subscriber,
}

/// The outcome of [`Stream::transfer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IoEvent {
    /// Some bytes were written.
    Sent,
    /// Some bytes were read.
    Received,
    /// The client will send no more.
    Eof,
    /// Nothing was transferred within the poll interval.
    Idle,
}

pub(super) struct Stream {
    stream: Socket,
    limits: ConnectionLimits,
    closing: watch::Receiver<()>,
    timeouts: Timeouts,
    stall_tracker: Arc<StallTracker>,
    /// When bytes were last sent or received.
    last_activity: Instant,
    /// When the node last stopped waiting for the client.
    busy_since: Instant,
    /// Bytes transferred since [`Self::take_traffic`] last reset the count.
    traffic: usize,
    request_timeout: Duration,
    /// When the connection last stopped being idle, by the clock of its input.
    woke_at: time::Instant,
    /// Whether the commands of a transaction are being executed. Their replies are parts of one, which the client is
    /// still waiting for.
    pub(super) is_mid_transaction: bool,
}

/// The read timeout, which is much shorter during shutdown. The timer and the shutdown signal stay registered
/// between reads, so most reads need not poll them.
struct Timeouts {
    /// Fires no later than the read's deadline. It is reset lazily if it fires early.
    timer: Pin<Box<Sleep>>,
    shutdown: MaybeDone<BoxFuture<'static, ()>>,
    /// The waker registered with `timer` and `shutdown`, and the timeout that `timer` was set for.
    registered: Option<(Waker, Duration)>,
}

impl Timeouts {
    fn new(mut closing: watch::Receiver<()>) -> Self {
        let shutdown = maybe_done(async move { drop(closing.changed().await) }.boxed());
        Self { timer: Box::pin(sleep_until(Instant::now())), shutdown, registered: None }
    }

    /// Whether the timer will wake this task in time for a read with this limit.
    fn is_registered(&self, context: &Context<'_>, limit: Duration) -> bool {
        let covers = |(waker, timer_limit): &(Waker, Duration)| {
            *timer_limit <= limit && waker.will_wake(context.waker())
        };
        self.registered.as_ref().is_some_and(covers) && !self.timer.is_elapsed()
    }

    /// Resolves once a read that started at `started_at` has timed out.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        last_activity: Instant,
        started_at: Instant,
        limit: Duration,
    ) -> Poll<()> {
        // If the task's cooperative budget is exhausted, tokio reschedules it without registering the waker.
        self.registered = has_budget_remaining().then(|| (context.waker().clone(), limit));
        let shutdown_deadline = self
            .shutdown
            .poll_unpin(context)
            .is_ready()
            .then(|| last_activity + SHUTDOWN_IDLE_TIMEOUT);
        let Some(deadline) =
            started_at.checked_add(limit).into_iter().chain(shutdown_deadline).min()
        else {
            return Poll::Pending;
        };
        let fires_at = self.timer.deadline();
        if deadline < fires_at || fires_at < deadline && self.timer.is_elapsed() {
            self.timer.as_mut().reset(deadline);
        }
        ready!(self.timer.poll_unpin(context));
        if self.timer.deadline() < deadline {
            // The timer just fired for an earlier read's deadline.
            self.timer.as_mut().reset(deadline);
            self.registered = None;
            return self.timer.poll_unpin(context);
        }
        Poll::Ready(())
    }
}

impl Stream {
    pub(super) fn new(
        stream: Socket,
        limits: ConnectionLimits,
        request_timeout: Duration,
        closing: watch::Receiver<()>,
        stall_tracker: Arc<StallTracker>,
    ) -> Self {
        // A failure only adds latency to small replies.
        let _ = stream.tcp().set_nodelay(true);
        // If this fails, the idle timeout still detects a vanished client.
        let _ = SockRef::from(stream.tcp()).set_tcp_keepalive(&KEEPALIVE);
        let (now, timeouts) = (Instant::now(), Timeouts::new(closing.clone()));
        Self {
            woke_at: stream.input().now(),
            stream,
            limits,
            closing,
            timeouts,
            stall_tracker,
            last_activity: now,
            busy_since: now,
            traffic: 0,
            request_timeout,
            is_mid_transaction: false,
        }
    }

    /// Returns `true` and resets the counter if at least `bytes` have been transferred.
    pub(super) const fn take_traffic(&mut self, bytes: usize) -> bool {
        let is_reached = self.traffic >= bytes;
        if is_reached {
            self.traffic = 0;
        }
        is_reached
    }

    /// When bytes were last sent or received.
    pub(super) fn last_activity(&self) -> Instant {
        self.last_activity
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing.has_changed().is_err()
    }

    /// Whether the client has closed its side, even if unread commands precede the EOF.
    pub(super) fn is_closed_by_client(&self) -> bool {
        self.stream.tracked().is_closed_by_client()
    }

    /// Records that the client has closed the connection before its reply.
    pub(super) fn on_close(&self, is_half_closed: bool) {
        self.stream.input().age().on_close(is_half_closed);
    }

    /// Whether input or EOF may be waiting. If not, the task is woken when it arrives.
    pub(super) fn poll_readable(&mut self, context: &mut Context<'_>) -> bool {
        self.stream.tcp().poll_read_ready(context).is_ready()
    }

    /// Whether the client has closed its side, and all its commands were read.
    pub(super) fn has_ended(&mut self) -> bool {
        self.is_closed_by_client() && !self.stream.has_input()
    }

    /// Reads without a timeout.
    pub(super) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut BytesMut,
    ) -> Poll<io::Result<usize>> {
        buffer.reserve(READ_SIZE);
        let read = ready!(pin!(self.stream.read_buf(buffer)).poll(context))?;
        self.record_traffic(read, Instant::now());
        Poll::Ready(Ok(read))
    }

    /// Corks the socket, so that the last replies are sent together with the FIN. A client that checks its
    /// connection before the next request then sees that it is closed.
    pub(super) fn cork(&self) {
        // Best effort: at worst, a client checks before the FIN arrives.
        #[cfg(target_os = "linux")]
        let _ = SockRef::from(self.stream.tcp()).set_tcp_cork(true);
        // On other platforms, enable Nagle's algorithm, which at least delays replies while earlier data is
        // unacknowledged.
        #[cfg(not(target_os = "linux"))]
        let _ = self.stream.tcp().set_nodelay(false);
    }

    /// Reads the next bytes. Returns 0 on EOF, on timeout, or if the client is idle during shutdown.
    pub(super) async fn read(
        &mut self,
        buffer: &mut BytesMut,
        mode: ReadMode,
    ) -> io::Result<usize> {
        buffer.reserve(READ_SIZE);
        self.stall_tracker.resume(self.busy_since);
        let (limit, started_at) = match mode {
            ReadMode::Idle => (self.limits.idle_timeout, self.last_activity),
            ReadMode::MidCommand => (self.limits.head_timeout, Instant::now()),
            ReadMode::Subscriber => (Duration::MAX, self.last_activity),
        };
        let reading = if mode == ReadMode::MidCommand {
            // The node may have kept the client waiting, for example for memory.
            self.on_contact();
            Reading::MidRequest
        } else {
            Reading::BetweenRequests
        };
        self.stream.input().age().set_reading(reading);
        let last_activity = self.last_activity;
        let mut has_waited = false;
        let read = {
            let Self { stream, closing, timeouts, stall_tracker, .. } = self;
            let mut evicted = pin!(stall_tracker.evicted());
            let read = poll_fn(|context| {
                if let Poll::Ready(read) = pin!(stream.read_buf(buffer)).poll(context) {
                    return Poll::Ready(read);
                }
                has_waited = true;
                let is_covered =
                    closing.has_changed().is_ok() && timeouts.is_registered(context, limit);
                if !is_covered
                    && timeouts.poll(context, last_activity, started_at, limit).is_ready()
                {
                    return Poll::Ready(Ok(0));
                }
                evicted.as_mut().poll(context).map(|()| Ok(0))
            });
            read.await?
        };
        // With TLS, the bytes may be from an earlier read of the socket.
        let now = self.stop_waiting();
        if has_waited && mode != ReadMode::MidCommand {
            self.woke_at = now;
        }
        self.mark_busy();
        self.record_traffic(read, self.busy_since);
        Ok(read)
    }

    /// Whether the node has worked for the client for longer than the request timeout, without catching up.
    pub(super) fn is_long_busy(&self) -> bool {
        self.stream.input().now().since(self.woke_at) > self.request_timeout
    }

    /// Records that the node no longer waits for the client, and returns the time.
    pub(super) fn stop_waiting(&self) -> time::Instant {
        let input = self.stream.input();
        let now = input.now();
        input.age().pause(now);
        now
    }

    fn on_contact(&self) {
        if !self.is_mid_transaction {
            self.stream.tracked().on_contact(self.request_timeout);
        }
    }

    fn mark_busy(&mut self) {
        self.busy_since = Instant::now();
        self.stall_tracker.pause();
    }

    fn record_traffic(&mut self, bytes: usize, now: Instant) {
        (self.last_activity, self.traffic) = (now, self.traffic.saturating_add(bytes));
        self.stall_tracker.record(bytes);
    }

    /// Writes as much as possible without blocking.
    pub(super) fn try_write(&mut self, buffer: &mut BytesMut) -> io::Result<()> {
        while buffer.has_remaining() {
            match self.stream.try_write(buffer.chunk()) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    consume(buffer, written);
                    self.record_traffic(written, Instant::now());
                    self.on_contact();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // The client has replies to read, and may still be sending its pipeline.
                    self.on_contact();
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Waits until some of `out` is written, or some input is read if there is an `input` buffer. Fails on
    /// the idle timeout or on eviction.
    pub(super) async fn transfer(
        &mut self,
        out: &mut impl Buf,
        mut input: Option<&mut BytesMut>,
    ) -> io::Result<IoEvent> {
        let deadline = self.last_activity + self.limits.idle_timeout;
        let next_poll = deadline.min(Instant::now() + MEMORY_POLL_INTERVAL);
        self.stall_tracker.resume(self.busy_since);
        if let Some(buffer) = &mut input {
            buffer.reserve(READ_SIZE);
        }
        let stream = &mut self.stream;
        let io = poll_fn(|context| {
            if let Poll::Ready(written) = pin!(stream.write_buf(out)).poll(context) {
                return Poll::Ready(match written? {
                    0 => Err(io::Error::from(io::ErrorKind::WriteZero)),
                    written => Ok((IoEvent::Sent, written)),
                });
            }
            let Some(buffer) = &mut input else { return Poll::Pending };
            let read = ready!(pin!(stream.read_buf(*buffer)).poll(context))?;
            Poll::Ready(Ok((if read == 0 { IoEvent::Eof } else { IoEvent::Received }, read)))
        });
        let (event, bytes) = tokio::select! {
            biased;
            event = io => event?,
            () = self.stall_tracker.evicted() => return Err(io::ErrorKind::OutOfMemory.into()),
            () = sleep_until(next_poll) => {
                if Instant::now() >= deadline {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                (IoEvent::Idle, 0)
            }
        };
        self.mark_busy();
        if bytes > 0 {
            self.record_traffic(bytes, self.busy_since);
        }
        if event == IoEvent::Sent {
            self.on_contact();
        }
        Ok(event)
    }

    /// Closes the connection once all data has been sent.
    pub(super) async fn close(&mut self) {
        // Don't wait for ever on a client that has stopped reading.
        let _ = timeout(DRAIN_TIMEOUT, self.stream.shutdown()).await;
    }

    /// Shuts down the write side, then drains the client's input, within limits.
    pub(super) async fn shutdown_and_drain(&mut self) {
        let drain = async {
            self.stream.shutdown().await?;
            let (mut buf, mut discarded) = (vec![0; READ_SIZE], 0);
            while discarded < MAX_DRAIN_BYTES {
                match self.stream.read(&mut buf).await? {
                    0 => break,
                    read => discarded += read,
                }
            }
            io::Result::Ok(())
        };
        // Ignore errors, since the connection is closing anyway.
        let _ = timeout(DRAIN_TIMEOUT, drain).await;
    }
}

/// Removes bytes from the front of a buffer. Clears it if none remain, so that its space is reused.
fn consume(buffer: &mut BytesMut, bytes: usize) {
    if bytes == buffer.len() { buffer.clear() } else { buffer.advance(bytes) }
}

#[cfg(test)]
mod tests;
