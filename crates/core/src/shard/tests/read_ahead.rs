//! The scrub and the search for candidates read no object before it was read ahead.

use std::sync::Arc;
use std::time::Duration;

use crate::encoded::EncodedState;
use crate::identity::{ActorId, ClusterId};
use crate::object::context::{Context, ContextKey, Sealer};
use crate::object::{ConflictRule, Content, ObjectState, Sibling};
use crate::protocol::effect::{Effect, Effects, Input, Scan, Timer};
use crate::protocol::message::RequestId;
use crate::protocol::store::disk::Disk;
use crate::random::Random;
use crate::repair::exchange::tests::world::{node, object};
use crate::replica::Waiter;
use crate::ring::tests::of_one_partition;
use crate::ring::view::View;
use crate::shard::{Shard, ShardConfig};
use crate::time::{Now, Stamp};
use crate::version::Dot;

/// The only node of a ring, which has started with a tombstone and without a tree.
struct Bench {
    now: Now,
    shard: Shard,
    disk: Disk,
}

impl Bench {
    fn new() -> Self {
        let ring = Some(Arc::new(of_one_partition(1, 1)));
        let view = View { ring, hints_in_place: true, ..View::alone(node(1)) };
        let sealer = Sealer::new(ContextKey::derive(b"secret", ClusterId::new(1)), Vec::new());
        let usual = ShardConfig::usual(node(1), sealer);
        let config = ShardConfig { reads_ahead: true, collect_every: Duration::ZERO, ..usual };
        let mut shard = Shard::new(config, Random::from_seed([1; 32]), Arc::new(view));
        let (mut state, mut disk, mut out) =
            (ObjectState::default(), Disk::default(), Effects::new());
        let dot = Dot { actor: ActorId::new(7), counter: 1 };
        let tombstone = Sibling { dot, stamp: Stamp::default(), content: Content::Tombstone };
        state.write(ConflictRule::Siblings, &Context::default(), tombstone);
        let state = EncodedState::of(&state);
        let waiter = Waiter::Coordinator(RequestId::new(0, 1));
        shard.replica.merge(&object("gone"), &state, waiter, &disk, &mut out).expect("merged");
        shard.replica.synced(disk.carry_out(&mut out).expect("one batch"));
        let mut bench = Self { now: Now::default(), shard, disk };
        bench.step(Input::Started);
        bench
    }

    /// Returns whether the step has read objects, and which scans it has asked to read ahead.
    fn step(&mut self, input: Input) -> (bool, Vec<Scan>) {
        let mut out = Effects::new();
        self.now.instant = self.now.instant.after(Duration::from_secs(1));
        self.disk.objects_read.set(0);
        self.shard.step(self.now, input, &self.disk, &mut out);
        let scans = out.drain().filter_map(|effect| match effect {
            Effect::ReadAhead { scan, .. } => Some(scan),
            _ => None,
        });
        (self.disk.objects_read.get() > 0, scans.collect())
    }
}

const TICK: Input = Input::Timer(Timer::Tick);

#[test]
fn scans_wait_until_their_page_was_read_ahead() {
    let mut bench = Bench::new();
    for scan in [Scan::Scrub, Scan::Search] {
        assert_eq!(bench.step(TICK), (false, vec![scan]));
        assert_eq!(bench.step(TICK), (false, vec![]));
        assert_eq!(bench.step(Input::ReadAhead(scan)), (true, vec![]));
        assert!(!bench.shard.replica.lacks_trees());
    }
}

#[test]
fn a_page_that_arrives_after_the_trees_were_saved_is_not_scrubbed() {
    let mut bench = Bench::new();
    assert_eq!(bench.step(TICK), (false, vec![Scan::Scrub]));
    bench.step(Input::Stopping);
    assert_eq!(bench.step(Input::ReadAhead(Scan::Scrub)), (false, vec![]));
}
