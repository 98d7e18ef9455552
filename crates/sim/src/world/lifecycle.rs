//! Operators who drop buckets and make Redis databases strong, beside clients who write, list and rank
//! ([`crate::lifecycle`]). Where nodes have no membership, the world spreads the drops itself.

mod auditors;
mod clients;
mod invariants;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use stator_core::lifecycle::Databases;
use stator_core::membership::admin::{AdminId, AdminRequest, AdminResponse, AdminResult};
use stator_core::object::{BucketName, Generation, ObjectKey};
use stator_core::protocol::effect::Input;
use stator_core::protocol::store::Keyspace;
use stator_core::replica::StoreKey;
use stator_core::ring::RingVersion;
use stator_core::ring::view::View;
use stator_db::Node;

use self::clients::Clients;
use super::World;
use crate::draw::{Chance, Draw};
use crate::event::{Act, Event};

/// The buckets that are dropped, beside the Redis databases.
const SHOP: &str = "shop";
const LOCKS: &str = "strong.locks";

/// The databases below this one belong to other clients.
const FIRST_DATABASE: u8 = 2;

#[derive(Debug)]
pub(super) struct Lifecycle {
    draw: Draw,
    rest: Duration,
    clients: Clients,
    /// The drops in flight: their node and bucket, and its acknowledged generation when they were asked.
    drops: BTreeMap<AdminId, (usize, BucketName, u64)>,
    acknowledged: BTreeMap<BucketName, u64>,
    /// For each database that is strong, the generation of its old bucket that was found empty.
    converted: BTreeMap<u8, u64>,
    /// The newest ring that any node has published.
    ring: RingVersion,
}

fn bucket(name: &'static str) -> BucketName {
    BucketName::new(name.into()).expect("the name is short")
}

impl Lifecycle {
    pub(super) fn new(mut draw: Draw) -> Self {
        let (rest, clients) =
            (Duration::from_secs(*draw.pick(&[2, 6, 20])), Clients::new(draw.child("clients")));
        Self {
            draw,
            rest,
            clients,
            drops: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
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
    pub(super) fn begin_lifecycle(&mut self) {
        if let Some(draw) = self.lifecycle.as_ref().map(|it| it.draw.child("auditors")) {
            self.begin_auditors(&draw);
            if self.limits.redraws_shards {
                self.restart_later(draw.child("restarts"));
            }
            self.begin_lifecycle_clients();
            self.after(Duration::from_secs(2), Event::Operate(Act::ChangeBuckets));
        }
    }

    /// Stops members cleanly now and then, since only a clean stop saves counts for a start with other shards.
    fn restart_later(&mut self, mut draw: Draw) {
        self.unless_healed_after(draw.wait(Duration::from_secs(20)), move |world| {
            let members = world.living_members();
            if let Some(&node) = members.get(draw.index(members.len())) {
                world.after(Duration::ZERO, Event::Stop(world.nodes[node].process()));
            }
            world.restart_later(draw);
        });
    }

    /// Calls `action` after a pause, unless faults have ended by then.
    fn unless_healed_after(
        &mut self,
        pause: Duration,
        action: impl FnOnce(&mut Self) + Clone + 'static,
    ) {
        self.spawn(
            0,
            |node| async move { node.sleep(pause).await },
            |world, _| {
                if !world.healing {
                    action(world);
                }
            },
        );
    }

    /// The generation of a bucket that a node knows.
    fn generation_at(&self, node: usize, bucket: &BucketName) -> u64 {
        self.nodes[node].view(&self.layout).lifecycles.generation(bucket).0
    }

    fn latest_generation(&self, bucket: &BucketName) -> u64 {
        (0..self.nodes.len()).map(|node| self.generation_at(node, bucket)).max().unwrap_or(0)
    }

    /// An operator drops a bucket or converts a database, at any node that answers.
    pub(super) fn change_buckets(&mut self) {
        let up: Vec<usize> =
            self.living_members().into_iter().filter(|&node| self.nodes[node].is_up()).collect();
        if !self.is_elastic() {
            self.spread_drops();
        }
        let Some(lifecycle) = self.lifecycle.as_mut().filter(|_| !self.healing) else { return };
        let (database, Lifecycle { draw, rest, .. }) = (lifecycle.database(), &mut *lifecycle);
        let (rest, through) = (draw.wait(*rest), up.get(draw.index(up.len().max(1))).copied());
        let dropped = match draw.below(8) {
            0..=2 => Some(bucket(SHOP)),
            3 => Some(bucket(LOCKS)),
            4 => Some(BucketName::for_redis_database(database)),
            _ => None,
        };
        match (through, dropped) {
            (Some(node), Some(bucket)) if self.rings.is_empty() => {
                self.deeds.buckets_dropped += 1;
                self.learn_drops(
                    node,
                    &[(bucket.clone(), Generation(self.latest_generation(&bucket) + 1))].into(),
                );
            }
            (Some(node), Some(bucket)) => self.request_drop(node, bucket),
            (Some(node), None) => self.ask(node, AdminRequest::MakeStrong(database)),
            (None, _) => {}
        }
        self.after(rest, Event::Operate(Act::ChangeBuckets));
    }

    fn request_drop(&mut self, node: usize, bucket: BucketName) {
        let Some(lifecycle) = &mut self.lifecycle else { return };
        let before = lifecycle.acknowledged.get(&bucket).copied().unwrap_or(0);
        lifecycle.drops.insert(self.deeds.next_request(), (node, bucket.clone(), before));
        self.ask(node, AdminRequest::DropBucket(bucket));
    }

    /// Often drops the locks just after a new ring was chosen. Moves are too short for a drop to meet one by chance.
    fn drop_during_move(&mut self, view: &View) {
        let Some(lifecycle) = self.lifecycle.as_mut().filter(|it| it.ring < view.ring_version())
        else {
            return;
        };
        lifecycle.ring = view.ring_version();
        if lifecycle.draw.happens(Chance::percent(50)) {
            let (node, pause) =
                (self.layout.place_of(view.me), lifecycle.draw.wait(Duration::from_millis(50)));
            self.unless_healed_after(pause, move |world| {
                if world.nodes[node].is_up() {
                    world.request_drop(node, bucket(LOCKS));
                }
            });
        }
    }

    /// Lets most nodes learn what any node knows, and all of them once faults have ended.
    fn spread_drops(&mut self) {
        let mut all = BTreeMap::new();
        for (bucket, generation) in self.nodes.iter().flat_map(|node| &node.lifecycles.generations)
        {
            let latest: &mut Generation = all.entry(bucket.clone()).or_default();
            *latest = (*generation).max(*latest);
        }
        for node in 0..self.nodes.len() {
            if self.healing
                || self.lifecycle.as_mut().is_some_and(|it| it.draw.happens(Chance::percent(80)))
            {
                self.learn_drops(node, &all);
            }
        }
    }

    fn learn_drops(&mut self, node: usize, generations: &BTreeMap<BucketName, Generation>) {
        Arc::make_mut(&mut self.nodes[node].lifecycles).generations.extend(generations.clone());
        if self.nodes[node].is_up() {
            self.tell_all_shards(node, &Input::View(Arc::new(self.nodes[node].view(&self.layout))));
        }
    }

    /// Checks that a drop has ended a generation that no earlier one had ended.
    pub(super) fn note_drop(&mut self, id: AdminId, reply: &AdminResult) {
        let asked = self.lifecycle.as_mut().and_then(|lifecycle| lifecycle.drops.remove(&id));
        let (Some((node, bucket, before)), Ok(AdminResponse::BucketDropped)) = (asked, reply)
        else {
            return;
        };
        self.deeds.buckets_dropped += 1;
        let generation = self.generation_at(node, &bucket);
        if generation <= before {
            self.amiss(node, &format!("acknowledged a drop of {bucket} and is at generation {generation}, as after an earlier one"));
        }
        // The node may know of a later drop that is not acknowledged yet.
        if let Some(lifecycle) = &mut self.lifecycle {
            let acknowledged = lifecycle.acknowledged.entry(bucket).or_default();
            *acknowledged = (before + 1).max(*acknowledged);
        }
    }

    /// Follows the rings and conversions in a view that a node has published.
    pub(super) fn note_lifecycle(&mut self, view: &View) {
        self.drop_during_move(view);
        let Some(database) = self.lifecycle.as_ref().map(Lifecycle::database) else { return };
        if view.lifecycles.strong_databases.contains(database) {
            let generation = self.latest_generation(&BucketName::for_redis_database(database));
            if let Some(lifecycle) = &mut self.lifecycle {
                lifecycle.converted.entry(database).or_insert(generation);
                self.deeds.databases_converted = lifecycle.converted.len() as u64;
            }
        }
    }

    /// Nodes that know other drops than the rest, or still have rows of a dropped bucket.
    pub(super) fn lifecycle_unrest(&self) -> Vec<String> {
        let (mut found, mut first) = (Vec::new(), None);
        for node in self.nodes.iter().filter(|node| self.lifecycle.is_some() && node.is_up()) {
            let (name, lifecycles) = (node.place + 1, node.view(&self.layout).lifecycles);
            if *first.get_or_insert_with(|| Arc::clone(&lifecycles)) != lifecycles
                || !lifecycles.conversions.is_empty()
            {
                found.push(format!("n{name} knows other drops, or a conversion: {lifecycles:?}"));
            }
            let mut rows = node
                .disk
                .keys(Keyspace::Objects)
                .filter_map(|at| ObjectKey::from_store_key(StoreKey::from_bytes(at.clone())));
            found.extend(
                rows.find(|key| lifecycles.is_dropped(key))
                    .map(|key| format!("n{name} has {key} of a dropped bucket")),
            );
        }
        found
    }

    /// Checks the listings once more, and that no database was made strong with a key in it.
    pub(super) fn judge_lifecycle(&mut self) {
        self.list_at_last();
        let Some(Lifecycle { clients, converted, .. }) = &self.lifecycle else { return };
        for (database, empty) in converted {
            if clients.occupied.get(database).is_some_and(|generation| generation >= empty) {
                self.history.amiss.push(format!(
                    "database {database} was made strong with a key in generation {empty}"
                ));
            }
        }
    }
}
