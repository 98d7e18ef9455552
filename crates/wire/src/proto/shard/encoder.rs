//! Queues a shard's messages for one connection, in their cheapest form.

use stator_core::protocol::message::ShardMessage;

use super::compact::{self, Header};
use crate::frame::FrameError;
use crate::frame::queue::{FrameQueue, MAX_BATCH};
use crate::proto::encode_shard_compact;

#[derive(Debug, Default)]
pub struct ShardEncoder {
    /// The header of the most recently queued batch.
    header: Header,
}

impl ShardEncoder {
    /// Queues a message. Consecutive reads, writes and responses are batched into one frame, where they share
    /// the ring version and sync mark.
    #[inline]
    pub fn push(
        &mut self,
        message: &ShardMessage,
        queue: &mut FrameQueue,
    ) -> Result<(), FrameError> {
        let is_small = compact::state_bytes(message).is_some_and(|bytes| bytes <= MAX_BATCH);
        if !is_small {
            return queue.push(|out| encode_shard_compact(message, out));
        }
        queue.push_batched(|is_first, out| {
            if is_first {
                out.extend_from_slice(&[compact::BATCH]);
                self.header = Header::default();
            }
            compact::encode(message, &mut self.header, out);
        });
        Ok(())
    }
}
