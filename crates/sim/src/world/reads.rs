//! What a node may tell a reader, given the data on its disk and on the way there, for the checker
//! `bounds`. A replica answers with what it has, durable or not. About data that it has lost or
//! quarantined, it says nothing until that is restored (rule 19, lost data).

use stator_core::encoded::EncodedState;
use stator_core::object::{ObjectDigest, ObjectKey, ObjectState};
use stator_core::protocol::effect::{Effect, Input};
use stator_core::protocol::message::{ReadResponse, ShardMessage};
use stator_core::protocol::store::{Keyspace, ReadStore};
use stator_core::replica::{StoreKey, quarantine_row};

use super::World;
use crate::event::Process;
use crate::witness::{hint_coming, object_coming};

/// What a turn may tell a reader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MayTell {
    /// The turn answers no read.
    NotAsked,
    /// Only that the node can't tell, since the data may have been lost.
    Nothing(&'static str),
    /// Exactly this, or that the node can't tell.
    Exactly(Option<ObjectDigest>),
}

impl World {
    /// What a turn may tell a reader, determined before the turn.
    pub(super) fn may_tell(&self, at: Process, shard: u8, input: &Input) -> MayTell {
        let Input::Peer { message: ShardMessage::Read { key, .. }, .. } = input else {
            return MayTell::NotAsked;
        };
        let node = at.node;
        let (me, disk) = (self.layout.nodes[node], &self.nodes[node].disk);
        let is_owner = match self.view_of_shard(at, shard).or_else(|| self.view_of(node)) {
            Some(view) => view.is_replica(self.layout.ring.partition_of(key.token())),
            None => self.owners_of(key).contains(&me),
        };
        if !is_owner {
            let owners =
                if self.is_elastic() { self.layout.nodes.clone() } else { self.owners_of(key) };
            let held = owners.iter().filter_map(|&owner| hint_coming(disk, key, owner));
            let held = held.filter_map(|state| state.decode().ok()).reduce(ObjectState::merge);
            return MayTell::Exactly(held.map(|state| EncodedState::from_state(&state).digest()));
        }
        let partition = self.layout.ring.partition_of(key.token());
        if self.unsettled.contains_key(&(node, partition)) {
            return MayTell::Nothing(
                "told a reader what it has before its lost store was refilled",
            );
        }
        if self.is_set_aside(node, key) {
            return MayTell::Nothing("told a reader what it has of an object before it was healed");
        }
        // Cached objects, and those on their way to the disk, are not read from the disk, so damage
        // isn't noticed. The node may return the correct state or say that it can't tell.
        let in_memory = self.pace.cache_bytes > 0
            || self.nodes[node].shards[usize::from(shard)].unsynced_count() > 0;
        if self.is_damaged(node, key) && !in_memory {
            return MayTell::Nothing("told a reader of an object that can't be read");
        }
        let has = object_coming(disk, key).map(|state| state.digest());
        MayTell::Exactly(has)
    }

    /// Whether a node's replica has marked an object as damaged.
    pub(super) fn is_set_aside(&self, node: usize, key: &ObjectKey) -> bool {
        let row = quarantine_row(&StoreKey::for_object(key));
        self.nodes[node].disk.latest(Keyspace::Meta, &row).is_some()
    }

    /// Whether an object on a node's disk can't be read.
    pub(super) fn is_damaged(&self, node: usize, key: &ObjectKey) -> bool {
        self.nodes[node].disk.get(Keyspace::Objects, StoreKey::for_object(key).as_bytes()).is_err()
    }

    /// Checks what a turn told a reader.
    pub(super) fn judge_told(&mut self, node: usize, may: &MayTell, effects: &[Effect]) {
        let answers: Vec<&ReadResponse> = effects
            .iter()
            .filter_map(|effect| match effect {
                Effect::Send {
                    message: ShardMessage::ReadResponse { response: answer, .. },
                    ..
                } => Some(answer),
                _ => None,
            })
            .collect();
        let told = answers.iter().filter_map(|answer| match answer {
            ReadResponse::State(state) => Some(state.as_ref().map(EncodedState::digest)),
            ReadResponse::Digest(digest) => Some(*digest),
            ReadResponse::Unknown | ReadResponse::Behind(_) => None,
        });
        let told: Vec<Option<ObjectDigest>> = told.collect();
        match may {
            MayTell::Nothing(what) if !told.is_empty() => self.amiss(node, what),
            MayTell::Exactly(Some(_)) if told.contains(&None) => {
                self.amiss(node, "told a reader that it has nothing of an object that it holds");
            }
            MayTell::Exactly(has) if told.iter().any(|told| told != has) => {
                self.amiss(node, "told a reader something else of an object than it holds");
            }
            MayTell::NotAsked | MayTell::Nothing(_) | MayTell::Exactly(_) => {}
        }
    }
}
