//! Decides which shard of this node a peer's message is for.

use stator_core::object::ObjectKey;
use stator_core::protocol::message::ShardMessage;
use stator_core::ring::Ring;
use stator_core::token::Partition;

use crate::store_writer::ShardIndex;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Home {
    Shard(ShardIndex),
    /// Any shard: without a ring no shard owns anything, and each refuses the request.
    Any,
    /// None: the message answers a shard that this node does not have.
    Nowhere,
}

/// Requests go to the shard of their partition (`p mod shards`), answers to the shard that asked.
pub(super) fn home(message: &ShardMessage, ring: Option<&Ring>, shards: u8) -> Home {
    match message {
        ShardMessage::Replicate { key, .. }
        | ShardMessage::Read { key, .. }
        | ShardMessage::AskStrong { key, .. } => of_key(key, ring, shards),
        ShardMessage::ForwardStrong { asked, .. } => of_key(&asked.key, ring, shards),
        ShardMessage::ForwardPut { asked, .. } => of_key(&asked.key, ring, shards),
        ShardMessage::Changes { asked, .. } => Home::Shard(of_partition(asked.partition(), shards)),
        ShardMessage::Probe { shard, .. } => Home::Shard(ShardIndex(shard % shards)),
        ShardMessage::List { asked, .. } => Home::Shard(of_partition(asked.partition, shards)),
        ShardMessage::Exchange { partition, .. } | ShardMessage::Collect { partition, .. } => {
            Home::Shard(of_partition(*partition, shards))
        }
        ShardMessage::Replicated { request, .. }
        | ShardMessage::ReadAnswered { request, .. }
        | ShardMessage::PutAnswered { request, .. }
        | ShardMessage::Listed { request, .. }
        | ShardMessage::ChangesAnswered { request, .. }
        | ShardMessage::StrongAnswered { request, .. }
        | ShardMessage::StrongReplied { request, .. }
        | ShardMessage::ExchangeAnswered { request, .. }
        | ShardMessage::ProbeAnswered { request, .. }
        | ShardMessage::Collected { request, .. } => {
            if request.shard() < shards {
                Home::Shard(ShardIndex(request.shard()))
            } else {
                Home::Nowhere
            }
        }
    }
}

pub(crate) fn of_partition(partition: Partition, shards: u8) -> ShardIndex {
    ShardIndex((partition.get() % u32::from(shards)) as u8)
}

fn of_key(key: &ObjectKey, ring: Option<&Ring>, shards: u8) -> Home {
    let Some(ring) = ring else { return Home::Any };
    Home::Shard(of_partition(ring.partition_of(key.token()), shards))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::me::tests::{key, member};
    use stator_core::identity::{ClusterId, NodeId};
    use stator_core::protocol::collect::CollectRound;
    use stator_core::protocol::mark::Mark;
    use stator_core::protocol::message::{AckStage, ReadKind, RequestId};
    use stator_core::ring::RingVersion;
    use stator_core::ring::transfer::Epoch;
    use stator_core::token::PartitionCount;

    #[test]
    fn requests_go_to_their_partitions_shard_and_answers_to_who_asked() {
        let partitions = PartitionCount::new(8).expect("a power of two");
        let ring = Ring::found(ClusterId::new(1), partitions, 3, NodeId::new(1), member("n1"));
        for name in 0..32 {
            let key = key(&name.to_string());
            let partition = ring.partition_of(key.token());
            let request = RequestId::new(0, 1);
            let (epoch, round) = (Epoch::settled(RingVersion(1)), CollectRound::default());
            let read = ShardMessage::Read { request, epoch, round, key, kind: ReadKind::State };
            let expected = Home::Shard(ShardIndex((partition.get() % 3) as u8));
            assert_eq!(home(&read, Some(&ring), 3), expected);
            assert_eq!(home(&read, None, 3), Home::Any);
        }
        let answer = |shard| ShardMessage::Replicated {
            request: RequestId::new(shard, 7),
            round: CollectRound::default(),
            kept_for: None,
            held: None,
            mark: Mark::default(),
            stage: Ok(AckStage::Durable),
        };
        assert_eq!(home(&answer(2), Some(&ring), 3), Home::Shard(ShardIndex(2)));
        assert_eq!(home(&answer(3), Some(&ring), 3), Home::Nowhere);
    }
}
