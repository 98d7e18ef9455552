//! Queues a shard's messages for one connection, in the cheapest form that the peer can read.

use super::compact::{self, Header};
use crate::frame::FrameError;
use crate::frame::queue::{FrameQueue, MAX_BATCH};
use crate::proto::encode_shard_for;
use stator_core::feature::{Feature, PeerVersion, supports};
use stator_core::protocol::message::ShardMessage;

#[derive(Debug)]
pub struct ShardEncoder {
    /// The negotiated protocol version.
    protocol: u32,
    /// The header of the most recently queued batch.
    header: Header,
}

impl ShardEncoder {
    pub fn new(protocol: u32) -> Self {
        Self { protocol, header: Header::default() }
    }

    /// Queues a message. Consecutive reads, writes and responses are batched into one frame, where they share
    /// the ring version and sync mark.
    #[inline]
    pub fn push(
        &mut self,
        message: &ShardMessage,
        queue: &mut FrameQueue,
    ) -> Result<(), FrameError> {
        let is_small = compact::state_bytes(message).is_some_and(|bytes| bytes <= MAX_BATCH);
        if !is_small || !supports(PeerVersion::Protocol(self.protocol), Feature::CompactEncoding) {
            return queue.push(|out| encode_shard_for(self.protocol, message, out));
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
