//! Executes flushes and other writes to many keys, stopping them if the client disconnects. They can take
//! minutes, and could otherwise clobber keys that the client writes again after giving up.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use stator_core::admission::Class;
use stator_redis::{Access, Command, Failure};
use tokio::time::{Instant, timeout};

use super::Connection;
use super::departure::STOPPED;

/// Writes of more keys than this are stopped when the client disconnects.
const MAX_UNWATCHED_KEYS: usize = 1000;

/// A flush starts once its client has been idle for this long.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// A flush starts after this many idle checks, even if its client is still sending.
const MAX_IDLE_CHECKS: usize = 20;

/// How far to read ahead when looking for EOF. Larger than the typical client and server socket buffers
/// combined.
const MAX_READ_AHEAD_BYTES: usize = 8 << 20;

#[inline]
pub(super) fn is_long(command: &Command, arguments: &[Bytes]) -> bool {
    command.access == Access::Clears
        || arguments.len() > MAX_UNWATCHED_KEYS
            && command.access == Access::Writes
            && command.keys.extract(arguments).count() > MAX_UNWATCHED_KEYS
}

impl Connection<'_> {
    /// Executes a long write. If the client disconnects, abandons it and all later commands, and closes the
    /// connection.
    pub(super) async fn execute_long(
        &mut self,
        database: u8,
        command: &'static Command,
        arguments: Vec<Bytes>,
    ) -> io::Result<()> {
        // Like any write, this may keep running after a disconnect until its timeout expires. The timeout
        // started no later than the last activity on the connection.
        let deadline = self.stream.last_activity() + self.api.config.request_timeout;
        self.drain_batch().await?;
        self.stream.try_write(&mut self.write_buf)?;
        // A flush deletes keys that the client never named, so it stops on disconnect without waiting for the
        // timeout.
        let is_flush = command.access == Access::Clears;
        let stops_immediately = is_flush && !self.half_closes_immediately().await;
        let mut write = self.executor.execute(database, command, arguments, Class::Pipelined);
        // The command only starts writes when polled, so a disconnect needs no separate wake-up.
        let response = poll_fn(|context| {
            // Only read ahead for flushes. Doing so for every bulk load would use too much memory.
            let is_eof =
                is_flush && self.has_input_ended(context) || self.stream.is_closed_by_client();
            if is_eof && (stops_immediately || Instant::now() >= deadline) {
                return Poll::Ready(None);
            }
            write.as_mut().poll(context).map(Some)
        })
        .await;
        drop(write);
        let Some(response) = response else {
            self.close_with_error(Failure::Indeterminate(STOPPED.to_owned())).await?;
            return Err(io::ErrorKind::ConnectionAborted.into());
        };
        self.send(response).await?;
        self.executor.record_reply();
        Ok(())
    }

    /// Whether the client half-closes the connection right after its commands, as `nc -N` does. If so, it may
    /// still be reading replies.
    async fn half_closes_immediately(&mut self) -> bool {
        for _ in 0..MAX_IDLE_CHECKS {
            let received = self.read_buf.len();
            let eof = poll_fn(|context| {
                if self.has_input_ended(context) { Poll::Ready(()) } else { Poll::Pending }
            });
            if timeout(IDLE_CHECK_INTERVAL, eof).await.is_ok() {
                return true;
            }
            if self.read_buf.len() == received {
                break;
            }
        }
        false
    }

    /// Checks for EOF. Reads ahead, because the EOF can't arrive while pipelined commands fill the socket
    /// buffers.
    fn has_input_ended(&mut self, context: &mut Context<'_>) -> bool {
        while self.read_buf.len() < MAX_READ_AHEAD_BYTES
            && self.can_read_ahead()
            && let Poll::Ready(read) = self.stream.poll_read(context, &mut self.read_buf)
        {
            self.is_eof = !matches!(read, Ok(1..));
        }
        self.is_eof || self.stream.is_closed_by_client()
    }
}
