//! A single-node fixture that starts with tombstones and without trees.

use std::sync::Arc;
use std::time::Duration;

use crate::encoded::EncodedState;
use crate::identity::{ActorId, ClusterId};
use crate::object::context::{Context, ContextKey, Sealer};
use crate::object::{ConflictRule, Content, ObjectState, Sibling};
use crate::protocol::effect::{Effects, Input};
use crate::protocol::message::RequestId;
use crate::protocol::store::disk::Disk;
use crate::random::Random;
use crate::repair::exchange::tests::world::{node, object};
use crate::replica::Waiter;
use crate::ring::Ring;
use crate::ring::tests::single_partition_ring;
use crate::ring::view::View;
use crate::shard::{Shard, ShardConfig};
use crate::time::{Now, Stamp};
use crate::token::PartitionCount;
use crate::version::Dot;

pub(super) struct SingleNode {
    pub(super) now: Now,
    pub(super) shard: Shard,
    pub(super) disk: Disk,
}

impl SingleNode {
    pub(super) fn new(partitions: u32, tombstones: u32, configure: fn(&mut ShardConfig)) -> Self {
        let table = (0..partitions).map(|_| vec![node(1)]).collect();
        let partitions = PartitionCount::new(partitions).expect("a power of two");
        let ring = Some(Arc::new(Ring { partitions, table, ..single_partition_ring(1, 1) }));
        let view = View { ring, hints_in_place: true, ..View::alone(node(1)) };
        let sealer = Sealer::new(ContextKey::derive(b"secret", ClusterId::new(1)), Vec::new());
        let mut config = ShardConfig::new(node(1), sealer);
        configure(&mut config);
        let mut shard = Shard::new(config, Random::from_seed([1; 32]), Arc::new(view));
        let (mut state, mut disk, mut out) =
            (ObjectState::default(), Disk::default(), Effects::new());
        let dot = Dot { actor: ActorId::new(7), counter: 1 };
        let tombstone = Sibling { dot, stamp: Stamp::default(), content: Content::Tombstone };
        state.write(ConflictRule::Siblings, &Context::default(), tombstone);
        let state = EncodedState::from_state(&state);
        let waiter = Waiter::Coordinator(RequestId::new(0, 1));
        for key in (0..tombstones).map(|number| object(&number.to_string())) {
            shard.shared.replica.merge(&key, &state, waiter, &disk, &mut out).expect("merged");
            shard.shared.replica.on_synced(disk.apply(&mut out).expect("one batch"));
        }
        let mut fixture = Self { now: Now::default(), shard, disk };
        fixture.now.instant = fixture.now.instant.after(Duration::from_secs(1));
        fixture.step(Input::Started);
        fixture
    }

    pub(super) fn step(&mut self, input: Input) -> Effects {
        let mut out = Effects::new();
        self.shard.step(self.now, input, &self.disk, &mut out);
        out
    }
}
