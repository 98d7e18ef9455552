//! Routes peer messages and queries to this node's shards.

use stator_core::protocol::message::Route;
use stator_core::ring::Ring;
use stator_core::token::Partition;

use crate::store_writer::ShardIndex;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RouteTarget {
    Shard(ShardIndex),
    /// Any shard will do. The node has no ring, so every shard would refuse the request.
    Any,
    /// No shard: the message is a response to a shard that this node doesn't have.
    Unknown,
}

/// Resolves a route to a shard.
pub(crate) fn resolve_route(route: Route<'_>, ring: Option<&Ring>, shards: u8) -> RouteTarget {
    match route {
        Route::Key(key) => ring.map_or(RouteTarget::Any, |ring| {
            RouteTarget::Shard(shard_for_partition(ring.partition_of(key.token()), shards))
        }),
        Route::Partition(partition) => RouteTarget::Shard(shard_for_partition(partition, shards)),
        Route::Shard(shard) => RouteTarget::Shard(ShardIndex(shard % shards)),
        Route::Response(request) if request.shard() < shards => {
            RouteTarget::Shard(ShardIndex(request.shard()))
        }
        Route::Response(_) => RouteTarget::Unknown,
    }
}

pub(crate) fn shard_for_partition(partition: Partition, shards: u8) -> ShardIndex {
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
    fn routes_requests_by_partition_and_responses_by_id() {
        let partitions = PartitionCount::new(8).expect("a power of two");
        let ring = Ring::bootstrap(ClusterId::new(1), partitions, 3, NodeId::new(1), member("n1"));
        for name in 0..32 {
            let key = key(&name.to_string());
            let partition = ring.partition_of(key.token());
            let request = RequestId::new(0, 1);
            let (epoch, round) = (Epoch::settled(RingVersion(1)), CollectRound::default());
            let read = ShardMessage::Read {
                request,
                epoch,
                round,
                key,
                kind: ReadKind::State,
                members: None,
            };
            let expected = RouteTarget::Shard(ShardIndex((partition.get() % 3) as u8));
            assert_eq!(resolve_route(read.route(), Some(&ring), 3), expected);
            assert_eq!(resolve_route(read.route(), None, 3), RouteTarget::Any);
        }
        let response = |shard| ShardMessage::Replicated {
            request: RequestId::new(shard, 7),
            round: CollectRound::default(),
            hint_owner: None,
            service_time: None,
            mark: Mark::default(),
            stage: Ok(AckStage::Durable),
        };
        assert_eq!(
            resolve_route(response(2).route(), Some(&ring), 3),
            RouteTarget::Shard(ShardIndex(2))
        );
        assert_eq!(resolve_route(response(3).route(), Some(&ring), 3), RouteTarget::Unknown);
    }
}
