//! A connection's socket, with limits on silence in both directions.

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
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest, Ready};
use tokio::sync::watch;
use tokio::task::coop::has_budget_remaining;
use tokio::time::{Instant, Sleep, sleep_until, timeout};

use crate::listener::{ConnectionLimits, QUIET};
use crate::memory::Standing;
use crate::socket::Socket;

/// How much is read at a time.
const PIECE: usize = 16 * 1024;
/// How long the rest of a refused client's input is read and discarded. Otherwise the error could be
/// lost when the connection closes.
const REST: Duration = Duration::from_secs(2);
/// How much of that input is discarded, in bytes.
const REST_BYTES: usize = 16 * 1024 * 1024;
/// How often to check again whether there is memory for more input.
const LOOKS_EVERY: Duration = Duration::from_secs(1);

/// How a client is noticed that is gone without a word, such as behind a router that has forgotten the
/// connection: as in Redis, it is probed after 5 minutes of silence, and given up after 5 more.
const PROBES: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_mins(5))
    .with_interval(Duration::from_secs(100))
    .with_retries(3);

/// What a read waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Waits {
    /// The next command, if there is one.
    ForACommand,
    ForTheRest,
    /// The next command of a subscriber, which may be silent for ever.
    AsSubscriber,
}

/// The result of waiting for both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Moved {
    /// The client has accepted some bytes.
    Out,
    /// The client has sent some bytes.
    In,
    /// The client will send no more.
    Ended,
    /// Nothing has moved for a moment.
    Nothing,
}

pub(super) struct Stream {
    stream: Socket,
    limits: ConnectionLimits,
    closing: watch::Receiver<()>,
    timeouts: Timeouts,
    standing: Arc<Standing>,
    /// When bytes were last sent or received.
    moved: Instant,
    /// Since when the node is busy and doesn't wait for the client.
    busy: Instant,
    /// Bytes sent and received since [`Self::take_traffic`] last took them.
    traffic: usize,
}

/// Ends a read after too much silence, which is much less once the server stops. The timer and the signal stay registered
/// from one read to the next, so most reads need not poll them.
struct Timeouts {
    /// Rings no later than a read times out. If that is too early, it is moved only then.
    timer: Pin<Box<Sleep>>,
    stopped: MaybeDone<BoxFuture<'static, ()>>,
    /// The task that both will wake, and the limit for which the timer was set.
    registered: Option<(Waker, Duration)>,
}

impl Timeouts {
    fn new(mut closing: watch::Receiver<()>) -> Self {
        let stopped = maybe_done(async move { drop(closing.changed().await) }.boxed());
        Self { timer: Box::pin(sleep_until(Instant::now())), stopped, registered: None }
    }

    /// Whether the timer will wake this task in time for a read with this limit.
    fn is_registered(&self, context: &Context<'_>, limit: Duration) -> bool {
        let is_enough = |(waker, set_for): &(Waker, Duration)| {
            *set_for <= limit && waker.will_wake(context.waker())
        };
        self.registered.as_ref().is_some_and(is_enough) && !self.timer.is_elapsed()
    }

    /// Ready once a read has timed out. Bytes last `moved` before it `began`.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        (moved, began): (Instant, Instant),
        limit: Duration,
    ) -> Poll<()> {
        // Without a budget, tokio registers nothing and polls the task again.
        self.registered = has_budget_remaining().then(|| (context.waker().clone(), limit));
        let quiet = self.stopped.poll_unpin(context).is_ready().then(|| moved + QUIET);
        let Some(deadline) = began.checked_add(limit).into_iter().chain(quiet).min() else {
            return Poll::Pending;
        };
        let rings = self.timer.deadline();
        if deadline < rings || rings < deadline && self.timer.is_elapsed() {
            self.timer.as_mut().reset(deadline);
        }
        ready!(self.timer.poll_unpin(context));
        if self.timer.deadline() < deadline {
            // It has only just rung, for an earlier read.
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
        closing: watch::Receiver<()>,
        standing: Arc<Standing>,
    ) -> Self {
        // If this fails, small replies are only slower.
        let _ = stream.tcp().set_nodelay(true);
        // If this fails, a client that is gone is noticed when the connection was idle for too long.
        let _ = SockRef::from(stream.tcp()).set_tcp_keepalive(&PROBES);
        let (now, timeouts) = (Instant::now(), Timeouts::new(closing.clone()));
        Self { stream, limits, closing, timeouts, standing, moved: now, busy: now, traffic: 0 }
    }

    /// Whether this many bytes have moved since the answer was last yes.
    pub(super) const fn take_traffic(&mut self, bytes: usize) -> bool {
        let is_reached = self.traffic >= bytes;
        if is_reached {
            self.traffic = 0;
        }
        is_reached
    }

    /// When bytes were last sent or received.
    pub(super) fn moved(&self) -> Instant {
        self.moved
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing.has_changed().is_err()
    }

    /// Whether the client has closed its side, even behind commands that are still unread.
    pub(super) fn is_closed_by_client(&self) -> bool {
        let ready = self.stream.tcp().ready(Interest::READABLE).now_or_never();
        ready.is_some_and(|ready| ready.map_or(true, Ready::is_read_closed))
    }

    /// Reads without a limit on silence.
    pub(super) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut BytesMut,
    ) -> Poll<io::Result<usize>> {
        buffer.reserve(PIECE);
        let read = ready!(pin!(self.stream.read_buf(buffer)).poll(context))?;
        self.has_moved(read, Instant::now());
        Poll::Ready(Ok(read))
    }

    /// From now on the last replies leave together with the end of the connection. A client that
    /// checks its connection before it sends the next request then sees that it is closed.
    pub(super) fn hold_back(&self) {
        // If this fails, a client may check a little too early, and nothing else changes.
        #[cfg(target_os = "linux")]
        let _ = SockRef::from(self.stream.tcp()).set_tcp_cork(true);
        // Elsewhere, Nagle's algorithm holds back at least the replies behind an unacknowledged one.
        #[cfg(not(target_os = "linux"))]
        let _ = self.stream.tcp().set_nodelay(false);
    }

    /// Reads what has arrived or arrives next. Returns 0 if nothing more will come: the client has
    /// closed the connection or is silent for too long, or the node stops and the client is quiet.
    pub(super) async fn read(&mut self, buffer: &mut BytesMut, waits: Waits) -> io::Result<usize> {
        buffer.reserve(PIECE);
        self.standing.is_awaited_again(self.busy);
        let (limit, began) = match waits {
            Waits::ForACommand => (self.limits.idle, self.moved),
            Waits::ForTheRest => (self.limits.head, Instant::now()),
            Waits::AsSubscriber => (Duration::MAX, self.moved),
        };
        let times = (self.moved, began);
        let read = {
            let Self { stream, closing, timeouts, standing, .. } = self;
            let mut cut_off = pin!(standing.is_cut_off());
            let read = poll_fn(|context| {
                if let Poll::Ready(read) = pin!(stream.read_buf(buffer)).poll(context) {
                    return Poll::Ready(read);
                }
                let is_covered =
                    closing.has_changed().is_ok() && timeouts.is_registered(context, limit);
                if !is_covered && timeouts.poll(context, times, limit).is_ready() {
                    return Poll::Ready(Ok(0));
                }
                cut_off.as_mut().poll(context).map(|()| Ok(0))
            });
            read.await?
        };
        self.is_busy();
        self.has_moved(read, self.busy);
        Ok(read)
    }

    fn is_busy(&mut self) {
        self.busy = Instant::now();
        self.standing.is_kept_waiting();
    }

    fn has_moved(&mut self, bytes: usize, now: Instant) {
        (self.moved, self.traffic) = (now, self.traffic.saturating_add(bytes));
        self.standing.moved(bytes);
    }

    /// Sends what the client accepts at once.
    pub(super) fn write_at_once(&mut self, buffer: &mut BytesMut) -> io::Result<()> {
        while buffer.has_remaining() {
            match self.stream.try_write(buffer.chunk()) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    consume(buffer, written);
                    self.has_moved(written, Instant::now());
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Waits until the client accepts some bytes or, if there is a buffer for them, sends some. Fails
    /// if it does neither within the idle limit, or if others need the memory.
    pub(super) async fn exchange(
        &mut self,
        out: &mut impl Buf,
        mut into: Option<&mut BytesMut>,
    ) -> io::Result<Moved> {
        let until = self.moved + self.limits.idle;
        let look_again = until.min(Instant::now() + LOOKS_EVERY);
        self.standing.is_awaited_again(self.busy);
        if let Some(buffer) = &mut into {
            buffer.reserve(PIECE);
        }
        let stream = &mut self.stream;
        let moves = poll_fn(|context| {
            if let Poll::Ready(written) = pin!(stream.write_buf(out)).poll(context) {
                return Poll::Ready(match written? {
                    0 => Err(io::Error::from(io::ErrorKind::WriteZero)),
                    written => Ok((Moved::Out, written)),
                });
            }
            let Some(buffer) = &mut into else { return Poll::Pending };
            let read = ready!(pin!(stream.read_buf(*buffer)).poll(context))?;
            Poll::Ready(Ok((if read == 0 { Moved::Ended } else { Moved::In }, read)))
        });
        let (moved, bytes) = tokio::select! {
            biased;
            moved = moves => moved?,
            () = self.standing.is_cut_off() => return Err(io::ErrorKind::OutOfMemory.into()),
            () = sleep_until(look_again) => {
                if Instant::now() >= until {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                (Moved::Nothing, 0)
            }
        };
        self.is_busy();
        if bytes > 0 {
            self.has_moved(bytes, self.busy);
        }
        Ok(moved)
    }

    /// Closes the connection once everything was sent.
    pub(super) async fn close(&mut self) {
        // A client that accepts nothing more gets no end either.
        let _ = timeout(REST, self.stream.shutdown()).await;
    }

    /// Closes the sending direction, then reads and discards what the client still sends, within
    /// limits.
    pub(super) async fn throw_away_the_rest(&mut self) {
        let rest = async {
            self.stream.shutdown().await?;
            let (mut piece, mut thrown) = (vec![0; PIECE], 0);
            while thrown < REST_BYTES {
                match self.stream.read(&mut piece).await? {
                    0 => break,
                    read => thrown += read,
                }
            }
            io::Result::Ok(())
        };
        // The connection ends here in any case.
        let _ = timeout(REST, rest).await;
    }
}

/// Removes bytes from the front of a buffer. If those are all, it is filled from its start again.
fn consume(buffer: &mut BytesMut, bytes: usize) {
    if bytes == buffer.len() { buffer.clear() } else { buffer.advance(bytes) }
}

#[cfg(test)]
mod tests;
