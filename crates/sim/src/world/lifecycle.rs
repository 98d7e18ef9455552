//! Operators drop buckets and make Redis databases strong while clients write, list and rank
//! ([`crate::lifecycle`]). If nodes have no membership, the world propagates the drops itself.

mod auditors;
mod clients;
mod invariants;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use stator_core::lifecycle::{Databases, Lifecycles};
use stator_core::membership::admin::{AdminId, AdminRequest, AdminResponse, AdminResult};
use stator_core::object::{BucketName, Generation, ObjectKey};
use stator_core::protocol::effect::Input;
use stator_core::protocol::store::Keyspace;
use stator_core::replica::StoreKey;
use stator_core::ring::RingVersion;
use stator_core::ring::view::View;
use stator_core::time::WallTime;
use stator_db::Node;

use self::clients::Clients;
use super::World;
use crate::event::{Event, OperatorAction};
use crate::faults::FaultKind;
use crate::rng::{Chance, Rng};

/// The buckets that get dropped, in addition to the Redis databases.
const SHOP_BUCKET: &str = "shop";
const LOCKS_BUCKET: &str = "strong.locks";

/// The first Redis database of this workload. Lower numbers belong to other clients.
const FIRST_DATABASE: u8 = 2;

#[derive(Debug)]
pub(super) struct LifecycleWorkload {
    rng: Rng,
    interval: Duration,
    clients: Clients,
    /// In-flight drops, each with its node, its bucket, and the bucket's acknowledged generation at request
    /// time.
    drops: BTreeMap<AdminId, (usize, BucketName, u64)>,
    acked_generations: BTreeMap<BucketName, u64>,
    /// For each converted database, the generation in which its old bucket was found empty.
    converted: BTreeMap<u8, u64>,
    /// The newest ring that any node has published.
    ring: RingVersion,
}

fn bucket(name: &'static str) -> BucketName {
    BucketName::new(name.into()).expect("the name is short")
}

impl LifecycleWorkload {
    pub(super) fn new(mut rng: Rng) -> Self {
        let (interval, clients) =
            (Duration::from_secs(*rng.pick(&[2, 6, 20])), Clients::new(rng.child("clients")));
        Self {
            rng,
            interval,
            clients,
            drops: BTreeMap::new(),
            acked_generations: BTreeMap::new(),
            converted: BTreeMap::new(),
            ring: RingVersion(1),
        }
    }

    /// The database that operators try to make strong.
    fn database(&self) -> u8 {
        (FIRST_DATABASE + self.converted.len() as u8).min(Databases::COUNT - 1)
    }
}

impl World {
    pub(super) fn start_lifecycle(&mut self) {
        if let Some(rng) = self.lifecycle.as_ref().map(|lifecycle| lifecycle.rng.child("auditors"))
        {
            self.start_auditors(&rng);
            if self.limits.varies_shards {
                self.restart_later(rng.child("restarts"));
            }
            self.start_lifecycle_clients();
            self.schedule(Duration::from_secs(2), Event::Operate(OperatorAction::ChangeBuckets));
        }
    }

    /// Periodically restarts members cleanly. Only a clean stop saves the row counts, so this is the only way
    /// to test loading them with a different number of shards.
    fn restart_later(&mut self, mut rng: Rng) {
        self.schedule_unless_healing(rng.exponential(Duration::from_secs(20)), move |world| {
            let members = world.live_members();
            if let Some(&node) = members.get(rng.index(members.len())) {
                world.schedule(Duration::ZERO, Event::Stop(world.nodes[node].process()));
            }
            world.restart_later(rng);
        });
    }

    /// Runs `action` after `delay`, unless healing has started by then.
    pub(super) fn schedule_unless_healing(
        &mut self,
        delay: Duration,
        action: impl FnOnce(&mut Self) + Clone + 'static,
    ) {
        self.spawn(
            0,
            |node| async move { node.sleep(delay).await },
            |world, _| {
                if !world.healing {
                    action(world);
                }
            },
        );
    }

    /// Returns a bucket's generation as seen by `node`.
    fn generation_at(&self, node: usize, bucket: &BucketName) -> u64 {
        self.nodes[node].view(&self.layout).lifecycles.generation(bucket).0
    }

    fn latest_generation(&self, bucket: &BucketName) -> u64 {
        (0..self.nodes.len()).map(|node| self.generation_at(node, bucket)).max().unwrap_or(0)
    }

    /// Drops a bucket or converts a database through a random running node.
    pub(super) fn change_buckets(&mut self) {
        let running: Vec<usize> =
            self.live_members().into_iter().filter(|&node| self.nodes[node].is_up()).collect();
        if !self.is_elastic() {
            self.spread_drops();
        }
        let Some(lifecycle) = self.lifecycle.as_mut().filter(|_| !self.healing) else { return };
        let (database, LifecycleWorkload { rng, interval, .. }) =
            (lifecycle.database(), &mut *lifecycle);
        let (delay, via) =
            (rng.exponential(*interval), running.get(rng.index(running.len().max(1))).copied());
        let bucket_to_drop = match rng.below(8) {
            0..=2 => Some(bucket(SHOP_BUCKET)),
            3 => Some(bucket(LOCKS_BUCKET)),
            4 => Some(BucketName::for_redis_database(database)),
            _ => None,
        };
        match (via, bucket_to_drop) {
            (Some(node), Some(bucket)) if self.rings.is_empty() => {
                self.stats.buckets_dropped += 1;
                self.learn_drops(
                    node,
                    &[(bucket.clone(), Generation(self.latest_generation(&bucket) + 1))].into(),
                );
            }
            (Some(node), Some(bucket)) => self.request_drop(node, bucket),
            (Some(node), None) => self.request_conversion(node, database),
            (None, _) => {}
        }
        self.race_for_bucket(&running);
        self.schedule(delay, Event::Operate(OperatorAction::ChangeBuckets));
    }

    /// In runs with crashes, the leader often dies before the decision.
    fn request_conversion(&mut self, node: usize, database: u8) {
        self.send_admin_request(node, AdminRequest::MakeStrong(database));
        if let Some(LifecycleWorkload { rng, .. }) = &mut self.lifecycle
            && self.faults.is_enabled(FaultKind::Crash)
            && rng.roll(Chance::percent(40))
        {
            let delay = rng.exponential(Duration::from_millis(15));
            self.schedule_unless_healing(delay, move |world| {
                world.stats.leaders_killed += u64::from(world.crash(node));
            });
        }
    }

    fn request_drop(&mut self, node: usize, bucket: BucketName) {
        let Some(lifecycle) = &mut self.lifecycle else { return };
        let acked_generation = lifecycle.acked_generations.get(&bucket).copied().unwrap_or(0);
        lifecycle.drops.insert(self.stats.next_request(), (node, bucket.clone(), acked_generation));
        self.send_admin_request(node, AdminRequest::DropBucket(bucket));
    }

    /// Often drops the locks bucket right after a new ring is chosen, since moves are too short to overlap a
    /// drop by chance.
    fn drop_during_move(&mut self, view: &View) {
        let Some(lifecycle) =
            self.lifecycle.as_mut().filter(|lifecycle| lifecycle.ring < view.ring_version())
        else {
            return;
        };
        lifecycle.ring = view.ring_version();
        if lifecycle.rng.roll(Chance::percent(50)) {
            let (node, delay) = (
                self.layout.index_of(view.me),
                lifecycle.rng.exponential(Duration::from_millis(50)),
            );
            self.schedule_unless_healing(delay, move |world| {
                if world.nodes[node].is_up() {
                    world.request_drop(node, bucket(LOCKS_BUCKET));
                }
            });
        }
    }

    /// Propagates all known drops to most nodes, or to all of them once healing has started.
    fn spread_drops(&mut self) {
        let mut generations = BTreeMap::new();
        for (bucket, generation) in self.nodes.iter().flat_map(|node| &node.lifecycles.generations)
        {
            let latest: &mut Generation = generations.entry(bucket.clone()).or_default();
            *latest = (*generation).max(*latest);
        }
        for node in 0..self.nodes.len() {
            if self.healing
                || self
                    .lifecycle
                    .as_mut()
                    .is_some_and(|lifecycle| lifecycle.rng.roll(Chance::percent(80)))
            {
                self.learn_drops(node, &generations);
            }
        }
    }

    fn learn_drops(&mut self, node: usize, generations: &BTreeMap<BucketName, Generation>) {
        Arc::make_mut(&mut self.nodes[node].lifecycles).generations.extend(generations.clone());
        if self.nodes[node].is_up() {
            self.broadcast_to_shards(
                node,
                &Input::View(Arc::new(self.nodes[node].view(&self.layout))),
            );
        }
    }

    /// Checks that an acknowledged drop advanced the generation beyond that of all earlier drops.
    pub(super) fn record_drop(&mut self, id: AdminId, reply: &AdminResult) {
        let pending = self.lifecycle.as_mut().and_then(|lifecycle| lifecycle.drops.remove(&id));
        let (Some((node, bucket, acked_generation)), Ok(AdminResponse::BucketDropped)) =
            (pending, reply)
        else {
            return;
        };
        self.stats.buckets_dropped += 1;
        let generation = self.generation_at(node, &bucket);
        if generation <= acked_generation {
            self.report_violation(node, &format!("acknowledged a drop of {bucket} and is at generation {generation}, as after an earlier one"));
        }
        // Don't record `generation`, because it may reflect a later drop that hasn't been acknowledged yet.
        if let Some(lifecycle) = &mut self.lifecycle {
            let acknowledged = lifecycle.acked_generations.entry(bucket).or_default();
            *acknowledged = (acked_generation + 1).max(*acknowledged);
        }
    }

    /// Tracks the rings and conversions in a published view.
    pub(super) fn record_lifecycle(&mut self, view: &View) {
        self.drop_during_move(view);
        let Some(database) = self.lifecycle.as_ref().map(LifecycleWorkload::database) else {
            return;
        };
        if view.lifecycles.strong_databases.contains(database) {
            let generation = self.latest_generation(&BucketName::for_redis_database(database));
            if let Some(lifecycle) = &mut self.lifecycle {
                lifecycle.converted.entry(database).or_insert(generation);
                self.stats.databases_converted = lifecycle.converted.len() as u64;
            }
        }
    }

    /// Lists the nodes that disagree about drops or still have rows of a dropped bucket.
    pub(super) fn pending_drops(&self) -> Vec<String> {
        let (mut reasons, mut first) = (Vec::new(), None);
        for node in self.nodes.iter().filter(|node| self.lifecycle.is_some() && node.is_up()) {
            let (name, lifecycles) = (node.index + 1, node.view(&self.layout).lifecycles);
            // Each node must have a time for each drop, but concurrent drops and conversions give different ones.
            let mut common = Lifecycles::clone(&lifecycles);
            common.drop_times.values_mut().for_each(|time| *time = WallTime::default());
            if *first.get_or_insert_with(|| common.clone()) != common
                || !lifecycles.conversions.is_empty()
            {
                reasons.push(format!("n{name} knows other drops, or a conversion: {lifecycles:?}"));
            }
            let mut rows = node.disk.keys(Keyspace::Objects).filter_map(|store_key| {
                ObjectKey::from_store_key(StoreKey::from_bytes(store_key.clone()))
            });
            reasons.extend(
                rows.find(|key| lifecycles.is_dropped(key))
                    .map(|key| format!("n{name} has {key} of a dropped bucket")),
            );
        }
        reasons
    }

    /// Runs the final listings, and checks that only empty databases were made strong.
    pub(super) fn check_lifecycle(&mut self) {
        self.run_final_listings();
        let Some(LifecycleWorkload { clients, converted, .. }) = &self.lifecycle else { return };
        for (database, empty_generation) in converted {
            if clients
                .occupied
                .get(database)
                .is_some_and(|generation| generation >= empty_generation)
            {
                self.history.violations.push(format!(
                    "database {database} was made strong with a key in generation {empty_generation}"
                ));
            }
        }
    }
}
