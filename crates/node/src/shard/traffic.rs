//! Counts the bytes of messages that background work sends. Only the shell can, since the core encodes
//! nothing.

use stator_core::protocol::message::{Purpose, ShardMessage};
use stator_core::protocol::status::BackgroundCounts;

/// What one shard has sent since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Traffic {
    exchanges: u64,
    repairs: u64,
}

impl Traffic {
    /// Counts a message of this size that was queued for a peer.
    pub(super) fn sent(&mut self, message: &ShardMessage, bytes: usize) {
        match message {
            ShardMessage::Exchange { .. } | ShardMessage::ExchangeResponse { .. } => {
                self.exchanges += bytes as u64;
            }
            ShardMessage::Replicate { purpose: Purpose::Repair, .. } => {
                self.repairs += bytes as u64;
            }
            // Acknowledgements of repairs can't be told from those of writes, and are small.
            _ => {}
        }
    }

    /// Adds these counts to the core's status of the shard.
    pub(super) fn tell(self, counts: &mut BackgroundCounts) {
        counts.exchange_bytes_sent += self.exchanges;
        counts.repair_bytes_sent += self.repairs;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::me::tests::key;
    use stator_core::encoded::EncodedState;
    use stator_core::merkle::TreeSum;
    use stator_core::object::ObjectState;
    use stator_core::protocol::collect::CollectRound;
    use stator_core::protocol::message::{
        AckMode, Completeness, ExchangeRequest, ExchangeResponse, RequestId,
    };
    use stator_core::ring::RingVersion;
    use stator_core::ring::transfer::Epoch;
    use stator_core::token::Partition;

    fn replicate(purpose: Purpose) -> ShardMessage {
        ShardMessage::Replicate {
            request: RequestId::new(0, 1),
            epoch: Epoch::settled(RingVersion(1)),
            round: CollectRound::default(),
            purpose,
            key: key("k"),
            state: EncodedState::from_state(&ObjectState::default()),
            acks: AckMode::Durable,
        }
    }

    #[test]
    fn exchanges_and_repairs_are_counted_apart_and_writes_not_at_all() {
        let (request, round) = (RequestId::new(0, 1), CollectRound::default());
        let ask = ShardMessage::Exchange {
            request,
            ring: RingVersion(1),
            partition: Partition::new(0),
            round,
            body: ExchangeRequest::Root(TreeSum::default()),
        };
        let answer = ExchangeResponse::Same;
        let has = Completeness::Complete;
        let answer =
            ShardMessage::ExchangeResponse { request, round, completeness: has, response: answer };
        let mut traffic = Traffic::default();
        traffic.sent(&ask, 10);
        traffic.sent(&answer, 3);
        traffic.sent(&replicate(Purpose::Repair), 500);
        traffic.sent(&replicate(Purpose::Write), 7000);
        let mut counts = BackgroundCounts { exchange_bytes_sent: 1, ..BackgroundCounts::default() };
        traffic.tell(&mut counts);
        assert_eq!((counts.exchange_bytes_sent, counts.repair_bytes_sent), (14, 500));
    }
}
