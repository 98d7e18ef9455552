//! A connection's socket, with limits on silence in both directions.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep_until, timeout};

use crate::listener::{ConnectionLimits, closed};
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
    /// Ready once the server stops. Like `timer`, it stays registered from one read to the next.
    stopped: MaybeDone<BoxFuture<'static, ()>>,
    /// Rings no later than a read times out.
    timer: Pin<Box<Sleep>>,
    standing: Arc<Standing>,
    /// When bytes were last sent or received.
    moved: Instant,
    /// Since when the node is busy and doesn't wait for the client.
    busy: Instant,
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
        let now = Instant::now();
        let (mut watcher, timer) = (closing.clone(), Box::pin(sleep_until(now)));
        let stopped = maybe_done(async move { drop(watcher.changed().await) }.boxed());
        Self { stream, limits, closing, stopped, timer, standing, moved: now, busy: now }
    }

    /// When bytes were last sent or received.
    pub(super) fn moved(&self) -> Instant {
        self.moved
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing.has_changed().is_err()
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
        let limit = match waits {
            Waits::ForACommand => Some(self.limits.idle),
            Waits::ForTheRest => Some(self.limits.head),
            Waits::AsSubscriber => None,
        };
        let deadline = limit.and_then(|limit| Instant::now().checked_add(limit));
        let Self { stream, closing, stopped, timer, standing, moved, .. } = self;
        let read = tokio::select! {
            biased;
            read = stream.read_buf(buffer) => read?,
            () = reaches(timer.as_mut(), deadline) => 0,
            () = async { stopped.await; closed(closing, moved.into_std()).await } => 0,
            () = standing.is_cut_off() => 0,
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
        self.moved = now;
        self.standing.moved(bytes);
    }

    /// Sends what the client accepts at once.
    pub(super) fn write_at_once(&mut self, buffer: &mut impl Buf) -> io::Result<()> {
        while buffer.has_remaining() {
            match self.stream.try_write(buffer.chunk()) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    buffer.advance(written);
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

/// Waits until a deadline, if there is one. A timer that rings too early is moved only then, so most reads leave it alone.
async fn reaches(mut timer: Pin<&mut Sleep>, deadline: Option<Instant>) {
    let Some(deadline) = deadline else { return std::future::pending().await };
    if timer.deadline() < deadline {
        timer.as_mut().await;
    }
    timer.as_mut().reset(deadline);
    timer.await;
}

#[cfg(test)]
mod tests;
