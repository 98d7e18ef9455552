//! Judges collection rounds (rule 13) by looking at turns and disks as no node could, for the checker
//! `bounds`. This finds a version at the moment when it comes back, and a false promise when it is made,
//! whether or not it has consequences.
//!
//! - A node that agrees to a round is not at that round yet, has no hint of the partition and no
//!   quarantined object, and has refilled what it had lost.
//! - When the first owner drops, all owners and all nodes that may have hints are durably at the round,
//!   or have lost their store after all had agreed. No disk has a version that goes.
//! - Such a version is never written again, nor sent with the number of the round. If a request repeats
//!   a frame with a later number, it sends what its node has by then.
//! - No state is accepted that was read before the node's own round, and none before that round is
//!   known.
//! - No node mints for a key under an actor id that it has dropped with that key, or which was pruned from it.

use std::collections::{BTreeMap, BTreeSet};

use stator_core::encoded::EncodedState;
use stator_core::hints::{Hint, HintKey};
use stator_core::identity::{ActorId, NodeId};
use stator_core::object::{ObjectKey, ObjectState};
use stator_core::protocol::collect::{CollectRequest, CollectResponse, CollectRound};
use stator_core::protocol::effect::Effect;
use stator_core::protocol::message::{RequestId, ShardMessage};
use stator_core::protocol::observe::Observation;
use stator_core::protocol::store::{Keyspace, WriteOp};
use stator_core::replica::{RoundRecord, StoreKey, decode_entry, decode_record, entry_key};
use stator_core::token::{Partition, Token};
use stator_core::version::Dot;

use super::World;
use super::labels::Brought;
use crate::disk::Disk;
use crate::event::Process;
use crate::gone::Gone;
use crate::layout::Layout;
use crate::witness::{hint_on, object_on, written};

/// What the world remembers about rounds.
#[derive(Debug)]
pub(super) struct Rounds {
    /// Versions that are gone, by the index of their key.
    gone: Vec<Gone>,
    places: BTreeMap<Token, usize>,
    /// Actor ids under which a node may no longer mint for a key, as (node, key, actor).
    given_up: BTreeSet<(usize, usize, ActorId)>,
    /// Nodes that lost the number of a partition's round with their store and have not learned it again.
    pub(super) lost: BTreeSet<(usize, Partition)>,
    /// The states that requests have sent, and the round at which each was read.
    pub(super) sent: BTreeMap<(Process, RequestId), (CollectRound, EncodedState)>,
    /// The earliest round among the answers to a read.
    pub(super) heard: BTreeMap<(Process, RequestId), CollectRound>,
    /// Rounds to which a node agreed with a store that it lost before all owners had agreed.
    spoiled: BTreeSet<(Partition, CollectRound)>,
}

impl Rounds {
    pub(super) fn of(layout: &Layout) -> Self {
        let places = layout.keys.iter().enumerate().map(|(place, key)| (key.token(), place));
        Self {
            gone: vec![Gone::default(); layout.keys.len()],
            places: places.collect(),
            given_up: BTreeSet::new(),
            lost: BTreeSet::new(),
            sent: BTreeMap::new(),
            heard: BTreeMap::new(),
            spoiled: BTreeSet::new(),
        }
    }
}

impl World {
    /// Records a minted version, and checks that its actor id was not abandoned.
    pub(super) fn note_minted(&mut self, node: usize, key: usize, dot: Dot) {
        self.rounds.gone[key].minted(dot);
        if self.rounds.given_up.contains(&(node, key, dot.actor)) {
            self.amiss(node, &format!("minted {dot:?} under an id that was collected"));
        }
    }

    /// Notes that a node is about to lose partitions, and with them the numbers of their rounds.
    pub(super) fn note_lost_rounds(
        &mut self,
        node: usize,
        partitions: impl IntoIterator<Item = Partition>,
    ) {
        for partition in partitions {
            self.rounds.lost.insert((node, partition));
            let agreed = durable_entry(&self.nodes[node].disk, partition).agreed;
            let owners = &self.layout.ring.table[partition.index()];
            let mut disks =
                owners.iter().map(|&owner| &self.nodes[self.layout.place_of(owner)].disk);
            if disks.any(|disk| durable_entry(disk, partition).round < agreed) {
                self.rounds.spoiled.insert((partition, agreed));
            }
        }
    }

    /// Checks what no turn may do. The turn's effects have not been carried out yet.
    pub(super) fn judge_rounds(
        &mut self,
        at: Process,
        shard: u8,
        brought: Option<Brought>,
        effects: &[Effect],
    ) {
        if self.is_elastic() {
            // These checks know a single ring. If rings change, the clients' reads are judged instead.
            return;
        }
        if let Some(brought) = brought {
            self.judge_brought(at, brought, effects);
        }
        for effect in effects {
            match effect {
                Effect::Write { batch, .. } => {
                    for op in batch.ops() {
                        self.judge_write(at.node, shard, op);
                    }
                }
                Effect::Send {
                    message: ShardMessage::Replicate { request, round, key, state, .. },
                    ..
                } => self.judge_sent((at, *request), *round, (key, state)),
                Effect::Observe(Observation::Collected { partition, round, .. }) => {
                    self.judge_drop(at.node, (*partition, *round), effects);
                }
                _ => {}
            }
        }
    }

    fn judge_write(&mut self, node: usize, shard: u8, op: &WriteOp) {
        match op {
            WriteOp::Put { keyspace: Keyspace::Meta, key, value } => {
                if let Some((partition, entry)) = decode_entry(key, value.clone()) {
                    self.judge_entry(node, shard, (partition, entry));
                }
            }
            WriteOp::Delete { keyspace: Keyspace::Meta, key } => {
                self.rounds
                    .lost
                    .retain(|&(of, partition)| of != node || entry_key(partition) != *key);
            }
            WriteOp::Put { keyspace: Keyspace::Objects, key, value } => {
                let at = StoreKey::from_bytes(key.clone());
                let state = || decode_record(&at, value).ok()?.1.decode().ok();
                self.judge_kept(node, at.token(), state);
            }
            WriteOp::Put { keyspace: Keyspace::Hints, key, value } => {
                let at = HintKey::from_bytes(key.clone());
                let state = || Hint::decode(&at, value).ok()?.state.decode().ok();
                self.judge_kept(node, StoreKey::from_bytes(key.clone()).token(), state);
            }
            WriteOp::Delete { .. } => {}
        }
    }

    fn judge_kept(
        &mut self,
        node: usize,
        token: Option<Token>,
        state: impl FnOnce() -> Option<ObjectState>,
    ) {
        let Some(token) = token else { return };
        if let Some((dot, CollectRound(round))) = self.gone_of(token, state, CollectRound(u64::MAX))
        {
            self.amiss(node, &format!("wrote {dot:?} again, which round {round} collected"));
        }
    }

    /// A version in this state that a round up to `until` has removed.
    pub(super) fn gone_of(
        &self,
        token: Token,
        state: impl FnOnce() -> Option<ObjectState>,
        until: CollectRound,
    ) -> Option<(Dot, CollectRound)> {
        let gone = &self.rounds.gone[*self.rounds.places.get(&token)?];
        if gone.is_empty() {
            return None;
        }
        gone.held_by(&state()?, until)
    }

    /// Checks a change of a node's round.
    fn judge_entry(&mut self, node: usize, shard: u8, (partition, new): (Partition, RoundRecord)) {
        if new.is_known {
            self.rounds.lost.remove(&(node, partition));
        }
        let before = latest_entry(&self.nodes[node].disk, partition);
        if new.round < before.round || new.agreed < before.agreed {
            self.amiss(node, &format!("forgot at which round it was: {before:?}, then {new:?}"));
        }
        if new.agreed <= before.agreed {
            return;
        }
        let ring = &self.layout.ring;
        if ring.table[partition.index()].first() == Some(&self.layout.nodes[node]) {
            self.rounds.spoiled.remove(&(partition, new.agreed));
        }
        let (first, last) = ring.partitions.range_of(partition);
        let mut amiss = Vec::new();
        if before.round >= new.agreed {
            amiss.push("agreed to a round that it was at already");
        }
        if self.nodes[node].disk.has_any(Keyspace::Hints, &StoreKey::range(first, last)) {
            amiss.push("agreed to a round while it held hints");
        }
        if self.unsettled.contains_key(&(node, partition)) {
            amiss.push("agreed to a round before its lost store was refilled");
        }
        let condition = self.nodes[node].shards[usize::from(shard)].status();
        if condition.partitions.get(&partition).is_some_and(|status| status.quarantined > 0) {
            amiss.push("agreed to a round beside objects that are set aside");
        }
        for what in amiss {
            self.amiss(node, what);
        }
    }

    /// Checks a node that drops what a round has collected.
    fn judge_drop(
        &mut self,
        node: usize,
        (partition, round): (Partition, CollectRound),
        effects: &[Effect],
    ) {
        let ring = self.layout.ring.clone();
        if ring.table[partition.index()].first() == Some(&self.layout.nodes[node]) {
            self.judge_decision(partition, round);
        }
        for op in written(effects) {
            let (at, after) = match op {
                WriteOp::Put { keyspace: Keyspace::Objects, key, value } => (key, Some(value)),
                WriteOp::Delete { keyspace: Keyspace::Objects, key } => (key, None),
                _ => continue,
            };
            let at = StoreKey::from_bytes(at.clone());
            let Some(place) = at.token().and_then(|it| self.rounds.places.get(&it).copied()) else {
                continue;
            };
            let name = self.layout.keys[place].clone();
            let Some(before) = object_on(&self.nodes[node].disk, &name) else { continue };
            let after = after.and_then(|value| decode_record(&at, value).ok()?.1.decode().ok());
            self.give_up((node, place), &before, after.as_ref());
            for dot in self.rounds.gone[place].collected(&before, round) {
                self.judge_all_disks(&name, dot, round);
            }
        }
    }

    /// Abandons actor ids for a key: all of a dropped state at this node, and pruned ones everywhere.
    fn give_up(
        &mut self,
        (node, key): (usize, usize),
        before: &ObjectState,
        after: Option<&ObjectState>,
    ) {
        for &(actor, _) in before.vector().entries() {
            let nodes = match after {
                None => node..node + 1,
                Some(after) if after.vector().get(actor) == 0 => 0..self.nodes.len(),
                Some(_) => continue,
            };
            self.rounds.given_up.extend(nodes.map(|node| (node, key, actor)));
        }
    }

    /// Checks, when the first owner drops, that everyone has agreed.
    fn judge_decision(&mut self, partition: Partition, round: CollectRound) {
        if self.rounds.spoiled.contains(&(partition, round)) {
            let what =
                "dropped after a round to which a node agreed with a store that it lost then";
            self.history.amiss.push(what.to_owned());
        }
        let owners = &self.layout.ring.table[partition.index()];
        let most = owners.len() as u8;
        let fallbacks = self.layout.ring.fallbacks(partition, most);
        let all: BTreeSet<NodeId> = owners.iter().chain(fallbacks).copied().collect();
        let places: Vec<usize> = all.into_iter().map(|node| self.layout.place_of(node)).collect();
        for place in places {
            let node = &self.nodes[place];
            let own = durable_entry(&node.disk, partition);
            // The node may have learned the round again after the loss without having it on disk. After
            // another crash it knows no round.
            let lost =
                node.store_lost || !own.is_known || self.rounds.lost.contains(&(place, partition));
            if !lost && own.round < round {
                let (own, round) = (own.round.0, round.0);
                self.amiss(place, &format!("is at round {own} when round {round} is carried out"));
            }
        }
    }

    fn judge_all_disks(&mut self, name: &ObjectKey, dot: Dot, CollectRound(round): CollectRound) {
        let owners = self.owners_of(name);
        let holds = |disk: &Disk| {
            let hints = owners.iter().filter_map(|&owner| hint_on(disk, name, owner));
            let mut states = object_on(disk, name).into_iter().chain(hints);
            states.any(|state| state.siblings().iter().any(|sibling| sibling.dot == dot))
        };
        let holders = self.nodes.iter().filter(|node| holds(&node.disk)).map(|node| node.place);
        for place in holders.collect::<Vec<_>>() {
            self.amiss(place, &format!("holds {dot:?} of {name} when round {round} collects it"));
        }
    }
}

/// Whether a turn reports that its node has agreed to a round.
pub(super) fn has_agreed(effects: &[Effect]) -> bool {
    effects.iter().any(|effect| {
        let Effect::Send { message, .. } = effect else { return false };
        matches!(
            message,
            ShardMessage::CollectResponse { response: CollectResponse::Agreed { .. }, .. }
        )
    })
}

/// Whether a turn is a step of a round: it agrees, confirms or drops, or asks for that.
pub(super) fn is_of_a_round(effects: &[Effect]) -> bool {
    effects.iter().any(|effect| match effect {
        Effect::Send { message, .. } => match message {
            ShardMessage::Collect { body: ask, .. } => *ask != CollectRequest::Round,
            ShardMessage::CollectResponse { .. } => true,
            _ => false,
        },
        Effect::Observe(Observation::Collected { .. }) => true,
        _ => false,
    })
}

/// A partition's round according to the newest batch handed over.
pub(super) fn latest_entry(disk: &Disk, partition: Partition) -> RoundRecord {
    let key = entry_key(partition);
    let value = disk.latest(Keyspace::Meta, &key).cloned();
    value.and_then(|value| decode_entry(&key, value)).map(|(_, entry)| entry).unwrap_or_default()
}

/// A partition's round as a crash would leave it.
fn durable_entry(disk: &Disk, partition: Partition) -> RoundRecord {
    let key = entry_key(partition);
    let value = disk.durable(Keyspace::Meta, &key);
    value.and_then(|value| decode_entry(&key, value)).map(|(_, entry)| entry).unwrap_or_default()
}
