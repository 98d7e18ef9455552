//! Counts the bytes that background work sends to peers. This is done in the shell because the core doesn't
//! encode messages.

use stator_core::protocol::message::{Purpose, ShardMessage};
use stator_core::protocol::status::BackgroundCounts;

/// The bytes that one shard has sent since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Traffic {
    exchange_bytes: u64,
    repair_bytes: u64,
}

impl Traffic {
    /// Counts a message of this size that was queued for a peer.
    pub(super) fn record(&mut self, message: &ShardMessage, bytes: usize) {
        match message {
            ShardMessage::Exchange { .. } | ShardMessage::ExchangeResponse { .. } => {
                self.exchange_bytes += bytes as u64;
            }
            ShardMessage::Replicate { purpose: Purpose::Repair, .. } => {
                self.repair_bytes += bytes as u64;
            }
            // Repair acknowledgements are small, and indistinguishable from those of writes.
            _ => {}
        }
    }

    /// Adds these counts to the shard status reported by the core.
    pub(super) fn add_to(self, counts: &mut BackgroundCounts) {
        counts.exchange_bytes_sent += self.exchange_bytes;
        counts.repair_bytes_sent += self.repair_bytes;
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
    use stator_core::protocol::snapshot::MoreRows;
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
            more_rows: MoreRows::NONE,
        }
    }

    #[test]
    fn counts_exchanges_and_repairs_but_not_writes() {
        let (request, round) = (RequestId::new(0, 1), CollectRound::default());
        let exchange = ShardMessage::Exchange {
            request,
            ring: RingVersion(1),
            partition: Partition::new(0),
            round,
            body: ExchangeRequest::Root(TreeSum::default()),
        };
        let response = ExchangeResponse::Same;
        let completeness = Completeness::Complete;
        let response = ShardMessage::ExchangeResponse { request, round, completeness, response };
        let mut traffic = Traffic::default();
        traffic.record(&exchange, 10);
        traffic.record(&response, 3);
        traffic.record(&replicate(Purpose::Repair), 500);
        traffic.record(&replicate(Purpose::Write), 7000);
        let mut counts = BackgroundCounts { exchange_bytes_sent: 1, ..BackgroundCounts::default() };
        traffic.add_to(&mut counts);
        assert_eq!((counts.exchange_bytes_sent, counts.repair_bytes_sent), (14, 500));
    }
}
