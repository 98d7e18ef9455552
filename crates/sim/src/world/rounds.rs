//! Checks collection rounds (safety rule 13) with a global view of steps and disks. This catches a
//! resurrected version or a false promise when it happens, whether or not a client would notice. Violations
//! are reported under `bounds`.
//!
//! - A node agrees to a round only if it hasn't reached that round yet, holds no hints or quarantined objects
//!   for the partition, and has refilled any lost data.
//! - When the first owner drops the collected objects, every owner and every possible hint holder has durably
//!   reached the round, unless it lost its store after all had agreed. No disk holds a version that is being
//!   purged.
//! - A purged version is never written again, or sent with the number of the round that purged it. A frame
//!   that is resent with a later round carries the node's current state.
//! - A node accepts no state that was read in a round earlier than its own, and no state while its own round
//!   is unknown.
//! - A node never mints for a key under an actor id that it dropped along with the key, or that was pruned
//!   from the key's version vector.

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
use super::frame_rounds::Incoming;
use crate::disk::Disk;
use crate::event::Process;
use crate::inspect::{committed_hint, committed_object, write_ops};
use crate::layout::Layout;
use crate::purged::PurgedVersions;

/// The state needed to check collection rounds.
#[derive(Debug)]
pub(super) struct Rounds {
    /// The purged versions, by key index.
    purged: Vec<PurgedVersions>,
    key_indices: BTreeMap<Token, usize>,
    /// Actor ids under which a node may no longer mint for a key, as (node, key, actor).
    retired_actors: BTreeSet<(usize, usize, ActorId)>,
    /// Nodes that lost a partition's round number along with their store and have not relearned it.
    pub(super) unknown_rounds: BTreeSet<(usize, Partition)>,
    /// The states that requests have sent, and the round at which each was read.
    pub(super) sent_states: BTreeMap<(Process, RequestId), (CollectRound, EncodedState)>,
    /// The earliest round among each read's responses.
    pub(super) read_rounds: BTreeMap<(Process, RequestId), CollectRound>,
    /// Rounds in which a node agreed and then lost its store before all owners had agreed.
    invalidated: BTreeSet<(Partition, CollectRound)>,
}

impl Rounds {
    pub(super) fn new(layout: &Layout) -> Self {
        let indices = layout.keys.iter().enumerate().map(|(index, key)| (key.token(), index));
        Self {
            purged: vec![PurgedVersions::default(); layout.keys.len()],
            key_indices: indices.collect(),
            retired_actors: BTreeSet::new(),
            unknown_rounds: BTreeSet::new(),
            sent_states: BTreeMap::new(),
            read_rounds: BTreeMap::new(),
            invalidated: BTreeSet::new(),
        }
    }
}

impl World {
    /// Records a minted version, and checks that its actor id is not retired.
    pub(super) fn record_minted(&mut self, node: usize, key: usize, dot: Dot) {
        self.rounds.purged[key].record_mint(dot);
        if self.rounds.retired_actors.contains(&(node, key, dot.actor)) {
            self.report_violation(node, &format!("minted {dot:?} under an id that was collected"));
        }
    }

    /// Records that a node is about to lose partitions, along with their round numbers.
    pub(super) fn record_lost_rounds(
        &mut self,
        node: usize,
        partitions: impl IntoIterator<Item = Partition>,
    ) {
        for partition in partitions {
            self.rounds.unknown_rounds.insert((node, partition));
            let agreed = durable_entry(&self.nodes[node].disk, partition).agreed;
            let owners = &self.layout.ring.table[partition.index()];
            let mut disks =
                owners.iter().map(|&owner| &self.nodes[self.layout.index_of(owner)].disk);
            if disks.any(|disk| durable_entry(disk, partition).round < agreed) {
                self.rounds.invalidated.insert((partition, agreed));
            }
        }
    }

    /// Checks a step against the round invariants, before its effects are executed.
    pub(super) fn check_rounds(
        &mut self,
        process: Process,
        shard: u8,
        incoming: Option<Incoming>,
        effects: &[Effect],
    ) {
        if self.is_elastic() {
            // These checks assume a fixed ring. If rings change, only the clients' reads are checked.
            return;
        }
        if let Some(incoming) = incoming {
            self.check_incoming(process, incoming, effects);
        }
        for effect in effects {
            match effect {
                Effect::Write { batch, .. } => {
                    for op in batch.ops() {
                        self.check_write(process.node, shard, op);
                    }
                }
                Effect::Send {
                    message: ShardMessage::Replicate { request, round, key, state, .. },
                    ..
                } => self.check_sent(process, *request, *round, key, state),
                Effect::Observe(Observation::Collected { partition, round, .. }) => {
                    self.check_drop(process.node, *partition, *round, effects);
                }
                _ => {}
            }
        }
    }

    fn check_write(&mut self, node: usize, shard: u8, op: &WriteOp) {
        match op {
            WriteOp::Put { keyspace: Keyspace::Meta, key, value } => {
                if let Some((partition, entry)) = decode_entry(key, value.clone()) {
                    self.check_entry(node, shard, partition, entry);
                }
            }
            WriteOp::Delete { keyspace: Keyspace::Meta, key } => {
                self.rounds.unknown_rounds.retain(|&(entry_node, partition)| {
                    entry_node != node || entry_key(partition) != *key
                });
            }
            WriteOp::Put { keyspace: Keyspace::Objects, key, value } => {
                let store_key = StoreKey::from_bytes(key.clone());
                let state = || decode_record(&store_key, value).ok()?.1.decode().ok();
                self.check_stored_state(node, store_key.token(), state);
            }
            WriteOp::Put { keyspace: Keyspace::Hints, key, value } => {
                let store_key = HintKey::from_bytes(key.clone());
                let state = || Hint::decode(&store_key, value).ok()?.state.decode().ok();
                self.check_stored_state(node, StoreKey::from_bytes(key.clone()).token(), state);
            }
            WriteOp::Delete { .. } => {}
        }
    }

    fn check_stored_state(
        &mut self,
        node: usize,
        token: Option<Token>,
        state: impl FnOnce() -> Option<ObjectState>,
    ) {
        let Some(token) = token else { return };
        if let Some((dot, CollectRound(round))) =
            self.find_purged(token, state, CollectRound(u64::MAX))
        {
            self.report_violation(
                node,
                &format!("wrote {dot:?} again, which round {round} collected"),
            );
        }
    }

    /// Finds a version in `state` that was purged in round `until` or earlier.
    pub(super) fn find_purged(
        &self,
        token: Token,
        state: impl FnOnce() -> Option<ObjectState>,
        until: CollectRound,
    ) -> Option<(Dot, CollectRound)> {
        let purged = &self.rounds.purged[*self.rounds.key_indices.get(&token)?];
        if purged.is_empty() {
            return None;
        }
        purged.find_in(&state()?, until)
    }

    /// Checks an update to a node's round record.
    fn check_entry(&mut self, node: usize, shard: u8, partition: Partition, new: RoundRecord) {
        if new.is_known {
            self.rounds.unknown_rounds.remove(&(node, partition));
        }
        let old = latest_entry(&self.nodes[node].disk, partition);
        if new.round < old.round || new.agreed < old.agreed {
            self.report_violation(
                node,
                &format!("moved to an earlier round: {old:?}, then {new:?}"),
            );
        }
        if new.agreed <= old.agreed {
            return;
        }
        let ring = &self.layout.ring;
        if ring.table[partition.index()].first() == Some(&self.layout.nodes[node]) {
            self.rounds.invalidated.remove(&(partition, new.agreed));
        }
        let (first, last) = ring.partitions.range_of(partition);
        let mut violations = Vec::new();
        if old.round >= new.agreed {
            violations.push("agreed to a round that it was at already");
        }
        if self.nodes[node].disk.has_any(Keyspace::Hints, &StoreKey::range(first, last)) {
            violations.push("agreed to a round while it held hints");
        }
        if self.lost_partitions.contains_key(&(node, partition)) {
            violations.push("agreed to a round before its lost store was refilled");
        }
        let shard_status = self.nodes[node].shards[usize::from(shard)].status();
        if shard_status.partitions.get(&partition).is_some_and(|status| status.quarantined > 0) {
            violations.push("agreed to a round while it had quarantined objects");
        }
        for violation in violations {
            self.report_violation(node, violation);
        }
    }

    /// Checks a step that drops the objects collected by a round.
    fn check_drop(
        &mut self,
        node: usize,
        partition: Partition,
        round: CollectRound,
        effects: &[Effect],
    ) {
        let ring = self.layout.ring.clone();
        if ring.table[partition.index()].first() == Some(&self.layout.nodes[node]) {
            self.check_decision(partition, round);
        }
        for op in write_ops(effects) {
            let (store_key, after) = match op {
                WriteOp::Put { keyspace: Keyspace::Objects, key, value } => (key, Some(value)),
                WriteOp::Delete { keyspace: Keyspace::Objects, key } => (key, None),
                _ => continue,
            };
            let store_key = StoreKey::from_bytes(store_key.clone());
            let Some(index) =
                store_key.token().and_then(|token| self.rounds.key_indices.get(&token).copied())
            else {
                continue;
            };
            let name = self.layout.keys[index].clone();
            let Some(before) = committed_object(&self.nodes[node].disk, &name) else { continue };
            let after =
                after.and_then(|value| decode_record(&store_key, value).ok()?.1.decode().ok());
            self.retire_actors(node, index, &before, after.as_ref());
            for dot in self.rounds.purged[index].record_collection(&before, round) {
                self.check_all_disks(&name, dot, round);
            }
        }
    }

    /// Retires actor ids for a key. If the state is dropped, all its actors are retired on this node. Pruned
    /// actors are retired on all nodes.
    fn retire_actors(
        &mut self,
        node: usize,
        key: usize,
        before: &ObjectState,
        after: Option<&ObjectState>,
    ) {
        for &(actor, _) in before.vector().entries() {
            let nodes = match after {
                None => node..node + 1,
                Some(after) if after.vector().get(actor) == 0 => 0..self.nodes.len(),
                Some(_) => continue,
            };
            self.rounds.retired_actors.extend(nodes.map(|node| (node, key, actor)));
        }
    }

    /// Checks that all participants have agreed by the time the first owner drops the collected objects.
    fn check_decision(&mut self, partition: Partition, round: CollectRound) {
        if self.rounds.invalidated.contains(&(partition, round)) {
            let violation = "dropped in a round although a node lost its store after agreeing";
            self.history.violations.push(violation.to_owned());
        }
        let owners = &self.layout.ring.table[partition.index()];
        let ring = &self.layout.ring;
        let fallbacks = ring
            .regions
            .iter()
            .flat_map(|region| ring.fallbacks(region.id, partition, ring.replicas));
        let participants: BTreeSet<NodeId> = owners.iter().chain(fallbacks).copied().collect();
        let indices: Vec<usize> =
            participants.into_iter().map(|node| self.layout.index_of(node)).collect();
        for index in indices {
            let node = &self.nodes[index];
            let entry = durable_entry(&node.disk, partition);
            // After a loss, the node may have relearned the round in memory only, so another crash makes it
            // unknown again.
            let is_lost = node.store_lost
                || !entry.is_known
                || self.rounds.unknown_rounds.contains(&(index, partition));
            if !is_lost && entry.round < round {
                let (local_round, round) = (entry.round.0, round.0);
                self.report_violation(
                    index,
                    &format!("is at round {local_round} when round {round} is executed"),
                );
            }
        }
    }

    fn check_all_disks(&mut self, name: &ObjectKey, dot: Dot, CollectRound(round): CollectRound) {
        let owners = self.owners_of(name);
        let holds = |disk: &Disk| {
            let hints = owners.iter().filter_map(|&owner| committed_hint(disk, name, owner));
            let mut states = committed_object(disk, name).into_iter().chain(hints);
            states.any(|state| state.siblings().iter().any(|sibling| sibling.dot == dot))
        };
        let holders = self.nodes.iter().filter(|node| holds(&node.disk)).map(|node| node.index);
        for index in holders.collect::<Vec<_>>() {
            self.report_violation(
                index,
                &format!("holds {dot:?} of {name} when round {round} collects it"),
            );
        }
    }
}

/// Whether a step reports that its node has agreed to a round.
pub(super) fn has_agreed(effects: &[Effect]) -> bool {
    effects.iter().any(|effect| {
        let Effect::Send { message, .. } = effect else { return false };
        matches!(
            message,
            ShardMessage::CollectResponse { response: CollectResponse::Agreed { .. }, .. }
        )
    })
}

/// Whether a step takes part in a round: it agrees, confirms or drops, or requests one of those.
pub(super) fn is_round_step(effects: &[Effect]) -> bool {
    effects.iter().any(|effect| match effect {
        Effect::Send { message, .. } => match message {
            ShardMessage::Collect { body, .. } => *body != CollectRequest::Round,
            ShardMessage::CollectResponse { .. } => true,
            _ => false,
        },
        Effect::Observe(Observation::Collected { .. }) => true,
        _ => false,
    })
}

/// A partition's latest round entry, including pending writes.
pub(super) fn latest_entry(disk: &Disk, partition: Partition) -> RoundRecord {
    let key = entry_key(partition);
    let value = disk.latest(Keyspace::Meta, &key).cloned();
    value.and_then(|value| decode_entry(&key, value)).map(|(_, entry)| entry).unwrap_or_default()
}

/// A partition's durable round entry.
fn durable_entry(disk: &Disk, partition: Partition) -> RoundRecord {
    let key = entry_key(partition);
    let value = disk.durable(Keyspace::Meta, &key);
    value.and_then(|value| decode_entry(&key, value)).map(|(_, entry)| entry).unwrap_or_default()
}
