//! Decides which shard of this node a peer's message or a query is for.

use stator_core::protocol::message::Route;
use stator_core::ring::Ring;
use stator_core::token::Partition;

use crate::store_writer::ShardIndex;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Home {
    Shard(ShardIndex),
    /// Any shard: without a ring no shard owns anything, and each refuses the request.
    Any,
    /// None: the message answers a shard that this node does not have.
    Nowhere,
}

/// The shard at the end of a route.
pub(crate) fn home(route: Route<'_>, ring: Option<&Ring>, shards: u8) -> Home {
    match route {
        Route::Key(key) => ring.map_or(Home::Any, |ring| {
            Home::Shard(of_partition(ring.partition_of(key.token()), shards))
        }),
        Route::Partition(partition) => Home::Shard(of_partition(partition, shards)),
        Route::Shard(shard) => Home::Shard(ShardIndex(shard % shards)),
        Route::Response(request) if request.shard() < shards => {
            Home::Shard(ShardIndex(request.shard()))
        }
        Route::Response(_) => Home::Nowhere,
    }
}

pub(crate) fn of_partition(partition: Partition, shards: u8) -> ShardIndex {
    ShardIndex(partition.shard(shards))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::me::tests::{key, member};
    use stator_core::identity::{ClusterId, NodeId};
    use stator_core::protocol::collect::CollectRound;
    use stator_core::protocol::mark::Mark;
    use stator_core::protocol::message::{AckStage, ReadKind, RequestId, ShardMessage};
    use stator_core::ring::RingVersion;
    use stator_core::ring::transfer::Epoch;
    use stator_core::token::PartitionCount;

    #[test]
    fn requests_go_to_their_partitions_shard_and_answers_to_who_asked() {
        let partitions = PartitionCount::new(8).expect("a power of two");
        let ring = Ring::bootstrap(ClusterId::new(1), partitions, 3, NodeId::new(1), member("n1"));
        for name in 0..32 {
            let key = key(&name.to_string());
            let partition = ring.partition_of(key.token());
            let request = RequestId::new(0, 1);
            let (epoch, round) = (Epoch::settled(RingVersion(1)), CollectRound::default());
            let read = ShardMessage::Read { request, epoch, round, key, kind: ReadKind::State };
            let expected = Home::Shard(ShardIndex((partition.get() % 3) as u8));
            assert_eq!(home(read.route(), Some(&ring), 3), expected);
            assert_eq!(home(read.route(), None, 3), Home::Any);
        }
        let answer = |shard| ShardMessage::Replicated {
            request: RequestId::new(shard, 7),
            round: CollectRound::default(),
            hint_owner: None,
            service_time: None,
            mark: Mark::default(),
            stage: Ok(AckStage::Durable),
        };
        assert_eq!(home(answer(2).route(), Some(&ring), 3), Home::Shard(ShardIndex(2)));
        assert_eq!(home(answer(3).route(), Some(&ring), 3), Home::Nowhere);
    }
}
