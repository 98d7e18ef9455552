//! Executes flushes and other writes of many keys, for as long as their client waits. They can take minutes, and a client
//! that has given up may write the same keys again.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use stator_redis::{Access, Command, Failure};
use tokio::time::Instant;

use super::Connection;

/// A write of more keys than this is watched.
const MAX_UNWATCHED_KEYS: usize = 1000;

const STOPPED: &str = "the command stopped because the client closed its connection: send it again, and wait for the reply";

#[inline]
pub(super) fn is_long(command: &Command, arguments: &[Bytes]) -> bool {
    command.access == Access::Clears
        || arguments.len() > MAX_UNWATCHED_KEYS
            && command.access == Access::Writes
            && command.keys.among(arguments).count() > MAX_UNWATCHED_KEYS
}

impl Connection {
    /// If the client leaves, the commands behind this one are abandoned too, so the connection ends.
    pub(super) async fn execute_long(
        &mut self,
        database: u8,
        command: &'static Command,
        arguments: Vec<Bytes>,
    ) -> io::Result<()> {
        self.settle().await?;
        self.stream.write_at_once(&mut self.written)?;
        let mut write = Arc::clone(&self.executor).execute(database, command, arguments);
        let deadline = Instant::now() + self.front.config.request_timeout;
        let (is_flush, mut has_probed) = (command.access == Access::Clears, false);
        // The command starts writes only when it is polled, so the close needs no wake-up of its own.
        let response = poll_fn(|context| {
            if self.has_input_ended(context) {
                // Any write may land within its timeout, but a flush deletes keys that its client has never named.
                if is_flush && !std::mem::replace(&mut has_probed, true) {
                    self.stream.probe();
                }
                if Instant::now() >= deadline || is_flush && self.stream.is_reset() {
                    return Poll::Ready(None);
                }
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

    /// Reads ahead, since the end of the input can't pass a pipeline that fills the socket.
    fn has_input_ended(&mut self, context: &mut Context<'_>) -> bool {
        while self.reads_ahead()
            && let Poll::Ready(read) = self.stream.poll_read(context, &mut self.read)
        {
            self.has_ended = !matches!(read, Ok(1..));
        }
        self.has_ended || self.stream.is_closed_by_client()
    }
}
