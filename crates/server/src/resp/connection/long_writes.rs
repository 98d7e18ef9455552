//! Executes flushes and other writes of many keys, for as long as their client waits. They can take minutes, and a client
//! that has given up may write the same keys again.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use stator_redis::{Access, Command, Failure};
use tokio::time::{Instant, timeout};

use super::Connection;

/// A write of more keys than this is watched.
const MAX_UNWATCHED_KEYS: usize = 1000;

/// A flush begins once its client has been quiet for one such pause, or after so many of them.
const PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSES: usize = 20;

/// More than a client's and the node's socket usually hold together.
const MAX_READ_AHEAD_BYTES: usize = 8 << 20;

const STOPPED: &str = "the command stopped because the client closed its connection: send it again, and wait for the reply";

#[inline]
pub(super) fn is_long(command: &Command, arguments: &[Bytes]) -> bool {
    command.access == Access::Clears
        || arguments.len() > MAX_UNWATCHED_KEYS
            && command.access == Access::Writes
            && command.keys.extract(arguments).count() > MAX_UNWATCHED_KEYS
}

impl Connection {
    /// If the client leaves, the commands behind this one are abandoned too, so the connection ends.
    pub(super) async fn execute_long(
        &mut self,
        database: u8,
        command: &'static Command,
        arguments: Vec<Bytes>,
    ) -> io::Result<()> {
        // Any write may land within its timeout, which began no later than the last traffic.
        let deadline = self.stream.moved() + self.front.config.request_timeout;
        self.settle().await?;
        self.stream.write_at_once(&mut self.written)?;
        // A flush deletes keys that its client has never named, so it gets no such grace if that client gives up.
        let is_flush = command.access == Access::Clears;
        let stops_at_once = is_flush && !self.ends_without_waiting().await;
        let mut write = Arc::clone(&self.executor).execute(database, command, arguments);
        // The command starts writes only when it is polled, so the close needs no wake-up of its own.
        let response = poll_fn(|context| {
            // Reading ahead of every bulk load would take too much memory.
            let has_ended =
                is_flush && self.has_input_ended(context) || self.stream.is_closed_by_client();
            if has_ended && (stops_at_once || Instant::now() >= deadline) {
                return Poll::Ready(None);
            }
            write.as_mut().poll(context).map(Some)
        })
        .await;
        drop(write);
        let Some(response) = response else {
            self.leave(Failure::Indeterminate(STOPPED.to_owned())).await?;
            return Err(io::ErrorKind::ConnectionAborted.into());
        };
        self.send(response).await?;
        self.executor.has_answered();
        Ok(())
    }

    /// Whether the input ends right behind the commands. Such a client, like `nc -N`, may still read its replies.
    async fn ends_without_waiting(&mut self) -> bool {
        for _ in 0..MAX_PAUSES {
            let received = self.read.len();
            let ended = poll_fn(|context| {
                if self.has_input_ended(context) { Poll::Ready(()) } else { Poll::Pending }
            });
            if timeout(PAUSE, ended).await.is_ok() {
                return true;
            }
            if self.read.len() == received {
                break;
            }
        }
        false
    }

    /// Reads ahead, since the end of the input can't pass a pipeline that fills the socket.
    fn has_input_ended(&mut self, context: &mut Context<'_>) -> bool {
        while self.read.len() < MAX_READ_AHEAD_BYTES
            && self.reads_ahead()
            && let Poll::Ready(read) = self.stream.poll_read(context, &mut self.read)
        {
            self.has_ended = !matches!(read, Ok(1..));
        }
        self.has_ended || self.stream.is_closed_by_client()
    }
}
