//! A single-node fixture that starts with tombstones and without trees.

use std::sync::Arc;
use std::time::Duration;

use crate::driver::Driver;
use crate::encoded::EncodedState;
use crate::identity::ActorId;
use crate::object::context::Context;
use crate::object::{ConflictRule, Content, ObjectState, Sibling};
use crate::protocol::effect::{Effect, Effects, Input};
use crate::protocol::message::RequestId;
use crate::repair::exchange::tests::world::{node, object};
use crate::replica::Waiter;
use crate::ring::Ring;
use crate::ring::tests::single_partition_ring;
use crate::ring::view::View;
use crate::shard::ShardConfig;
use crate::time::{Now, Stamp};
use crate::token::PartitionCount;
use crate::version::Dot;

pub(super) struct SingleNode {
    pub(super) now: Now,
    pub(super) driver: Driver,
}

impl SingleNode {
    pub(super) fn new(partitions: u32, tombstones: u32, configure: fn(&mut ShardConfig)) -> Self {
        let table = (0..partitions).map(|_| vec![node(1)]).collect();
        let partitions = PartitionCount::new(partitions).expect("a power of two");
        let ring = Some(Arc::new(Ring { partitions, table, ..single_partition_ring(1, 1) }));
        let view = View { ring, hints_in_place: true, ..View::alone(node(1)) };
        let mut driver = Driver::new(view, configure);
        let Driver { shard, disk, .. } = &mut driver;
        let (mut state, mut out) = (ObjectState::default(), Effects::new());
        let dot = Dot { actor: ActorId::new(7), counter: 1 };
        let tombstone = Sibling::new(dot, Stamp::default(), Content::Tombstone);
        state.write(ConflictRule::Siblings, &Context::default(), tombstone);
        let state = EncodedState::from_state(&state);
        let waiter = Waiter::Coordinator(RequestId::new(0, 1));
        for key in (0..tombstones).map(|number| object(&number.to_string())) {
            shard.shared.replica.merge(&key, &state, waiter, disk, &mut out).expect("merged");
            shard.shared.replica.on_synced(disk.apply(&mut out).expect("one batch"));
        }
        let mut fixture = Self { now: Now::default(), driver };
        fixture.now.instant = fixture.now.instant.after(Duration::from_secs(1));
        fixture.step(Input::Started);
        fixture
    }

    pub(super) fn step(&mut self, input: Input) -> Vec<Effect> {
        self.driver.step(self.now, input)
    }
}
