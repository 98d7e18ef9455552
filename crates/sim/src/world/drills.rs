//! Drills: scripted fault sequences that random runs almost never produce. The script fixes the order of the
//! faults, and the seed determines the ring, the shards and all delays. The per-step invariant checks run as
//! usual.

mod availability;
mod busy_keys;
mod cancel;
mod choices;
mod cold_copies;
mod cold_reads;
mod collections;
mod conversion;
mod counters;
mod deletes;
mod expiry;
mod failing_node;
mod full_disk;
mod guarantees;
mod handover;
mod interruptions;
mod large_store;
mod last_copy;
mod no_primary;
mod old_input;
mod ranks;
mod read_errors;
mod region_clocks;
mod regions;
mod renewals;
mod rescue;
mod restores;
mod shared_collections;
mod slow_links;
mod slow_replica;
mod tools;
mod transfers;
mod upgrade;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use stator_core::hints::HintLimits;
use stator_core::membership::admin::AdminRequest;
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_core::protocol::effect::Input;
use stator_core::protocol::query::{Query, QueryId};
use stator_core::ring::{StagedChange, WHOLE_RING};
use stator_core::time::WallTime;
use stator_core::types::Update;
use stator_db::{Db, Error, Expiry, Mutation, Preconditions};

use super::tasks::{SimulatedNode, read_text};
use super::{Life, RunConfig, World};
use crate::clock::true_time;
use crate::event::Process;
use crate::faults::Faults;
use crate::inspect::durable_object;
use crate::network::Direction;
use crate::release::Release;
use crate::tracer::TraceMode;
use crate::tuning::Tuning;

/// The number of seeds per drill.
const SEEDS: usize = 3;

/// A cluster with real membership, and no faults or clients other than the script's.
struct Drill {
    world: World,
}

fn key(bucket: &'static str, name: impl Into<String>) -> ObjectKey {
    let bucket = BucketName::new(bucket.into()).expect("the name is short");
    ObjectKey::new(bucket, Key::new(name.into().into()).expect("the key is short"))
}

fn add(number: i64) -> Update {
    Update::add(number.into())
}

fn in_field(update: Update) -> Update {
    Update::Fields([("field".into(), Some(update))].into())
}

/// Runs a script on the first `SEEDS` seeds whose rings have the given partition count.
fn run_drill(nodes: usize, partitions: u32, script: impl Fn(&mut Drill)) {
    run_drill_on(Release::Current, nodes, partitions, script);
}

/// Like [`run_drill`], with all nodes starting on `release`.
fn run_drill_on(release: Release, nodes: usize, partitions: u32, script: impl Fn(&mut Drill)) {
    run_drill_with(Tuning::DEFAULT, release, nodes, partitions, script);
}

fn run_drill_with(
    tuning: Tuning,
    release: Release,
    nodes: usize,
    partitions: u32,
    script: impl Fn(&mut Drill),
) {
    let (life, nodes, tuning) = (Life::Elastic, Some(nodes), Some(tuning));
    let world = |seed| {
        World::new(RunConfig { seed, minutes: 0, nodes, tuning, life, trace_mode: TraceMode::Hash })
    };
    run_drill_in(world, release, partitions, script);
}

fn run_drill_in(
    world: impl Fn(u64) -> World,
    release: Release,
    partitions: u32,
    script: impl Fn(&mut Drill),
) {
    let worlds = (0..1_000).map(|seed| (seed, world(seed)));
    let matching = worlds.filter(|(_, world)| world.layout.ring.partitions.get() == partitions);
    for (seed, mut world) in matching.take(SEEDS) {
        println!("seed {seed}");
        world.faults = Faults::none();
        world.clients.clear();
        (world.limits.requests, world.limits.hints) = (1_000, HintLimits::default());
        world.network.zone_delay = Duration::ZERO;
        world.nodes.iter_mut().for_each(|node| node.installed_release = release);
        world.start_run();
        let mut drill = Drill { world };
        drill.wait(5);
        script(&mut drill);
        assert_eq!(drill.world.history.violations, [""; 0]);
    }
}

impl Drill {
    fn wait(&mut self, seconds: u64) {
        self.advance(Duration::from_secs(seconds));
    }

    fn advance(&mut self, duration: Duration) {
        self.world.run_until(self.world.now.after(duration));
    }

    #[track_caller]
    fn wait_until(&mut self, condition: impl Fn(&World) -> bool) {
        let deadline = self.world.now.after(Duration::from_mins(2));
        while !condition(&self.world) {
            assert!(self.world.now < deadline, "timed out: {:?}", self.world.pending_repairs());
            self.advance(Duration::from_micros(200));
        }
    }

    fn in_seconds(&self, seconds: u64) -> WallTime {
        true_time(self.world.now).after(Duration::from_secs(seconds))
    }

    /// Returns a key's owners in preference order, followed by the other members.
    fn nodes_for(&self, key: &ObjectKey) -> Vec<usize> {
        let owners = self.world.owners_of(key);
        let mut nodes: Vec<_> = owners.iter().map(|&id| self.world.layout.index_of(id)).collect();
        let mut others = self.world.live_members();
        others.retain(|node| !nodes.contains(node));
        nodes.extend(others);
        nodes
    }

    fn stores(&self, node: usize, key: &ObjectKey) -> bool {
        durable_object(&self.world.nodes[node].disk, key).is_some()
    }

    /// Cuts these nodes off from all others.
    fn split(&mut self, side: &[usize], seconds: u64) {
        let until = self.world.now.after(Duration::from_secs(seconds));
        for other in (0..self.world.nodes.len()).filter(|node| !side.contains(node)) {
            for &node in side {
                self.world.cut(Direction { from: node, to: other }, until);
                self.world.cut(Direction { from: other, to: node }, until);
            }
        }
    }

    fn kill(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.world.nodes[node].is_absent = true;
            self.world.crash(node);
        }
    }

    fn start(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.world.nodes[node].is_absent = false;
            self.world.start(node);
        }
    }

    /// Stages and commits a change to `member`, or to the whole ring if `member` is `None`.
    fn commit(&mut self, via: usize, member: Option<usize>, change: StagedChange) {
        let node = member.map_or(WHOLE_RING, |member| self.world.layout.nodes[member]);
        self.world.send_admin_request(via, AdminRequest::Stage { node, change });
        self.wait(1);
        let version = self.world.layout.ring.version.next();
        let give_up = [node.to_string()].into_iter().collect();
        self.world.send_admin_request(via, AdminRequest::Commit { version, give_up });
    }

    fn call<T: 'static>(
        &mut self,
        node: usize,
        call: impl AsyncFnOnce(Db<'_>) -> T + 'static,
    ) -> T {
        self.call_node(node, async |node| call(node.db()).await)
    }

    fn call_node<T: 'static>(
        &mut self,
        node: usize,
        call: impl AsyncFnOnce(SimulatedNode) -> T + 'static,
    ) -> T {
        let output = Rc::new(Cell::new(None));
        let slot = Rc::clone(&output);
        let task = |node: SimulatedNode| async move { call(node).await };
        self.world.spawn(node, task, move |_, result| slot.set(result));
        self.world.finish_tasks();
        output.take().expect("the node responds")
    }

    /// Sends a query to each shard of a node, and ignores the responses.
    fn query(&mut self, node: usize, query: &Query) {
        let process = Process { node, boot: self.world.nodes[node].boot };
        for shard in 0..self.world.nodes[node].shards.len() as u8 {
            let input = Input::Query { id: QueryId(0), query: query.clone() };
            self.world.step_shard(process, shard, input, None);
        }
    }

    fn write(&mut self, node: usize, key: &ObjectKey, mutation: Mutation) -> Result<(), Error> {
        let key = key.clone();
        self.call(node, async |db| {
            db.write(key, mutation, Preconditions::default()).await.map(drop)
        })
    }

    #[track_caller]
    fn update(&mut self, node: usize, key: &ObjectKey, update: Update, expiry: Expiry) {
        self.write(node, key, Mutation::Update(update, expiry)).expect("the update succeeds");
    }

    #[track_caller]
    fn set(&mut self, node: usize, key: &ObjectKey, text: &'static str, expiry: Expiry) {
        let key = key.clone();
        let result = self.call(node, async move |db| db.set(key, text.into(), expiry).await);
        result.expect("the put succeeds");
    }

    fn get(&mut self, node: usize, key: &ObjectKey) -> Result<String, Error> {
        let key = key.clone();
        self.call(node, async move |db| read_text(&db, &key).await)
    }
}
