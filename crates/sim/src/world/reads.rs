//! Checks a node's read responses against its disk and pending writes. A replica must return its current
//! state, durable or not, and must not serve lost or quarantined data until it has been restored (safety rule
//! 19). Violations are reported under `bounds`.

use stator_core::encoded::EncodedState;
use stator_core::object::{ObjectDigest, ObjectKey, ObjectState};
use stator_core::protocol::effect::{Effect, Input};
use stator_core::protocol::message::{ReadKind, ReadResponse, ShardMessage};
use stator_core::protocol::store::{Keyspace, ReadStore};
use stator_core::replica::{StoreKey, quarantine_row};

use super::World;
use crate::event::Process;
use crate::inspect::{latest_hint, latest_object};

/// The read response that a step may send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AllowedRead {
    /// The input is not a read.
    NotARead,
    /// Only "unknown", since the data may have been lost. Holds the violation to report otherwise.
    Unknown(&'static str),
    /// Exactly this state, or "unknown".
    Exactly(Option<ObjectDigest>),
    /// Any snapshot. The clients of collections check those.
    Snapshot,
}

impl World {
    /// Determines the allowed read response, before the step runs.
    pub(super) fn allowed_read(&self, process: Process, shard: u8, input: &Input) -> AllowedRead {
        let Input::Peer { message: ShardMessage::Read { key, kind, members, .. }, .. } = input
        else {
            return AllowedRead::NotARead;
        };
        let node = process.node;
        let (me, disk) = (self.layout.nodes[node], &self.nodes[node].disk);
        let is_owner = match self.view_of_shard(process, shard).or_else(|| self.view_of(node)) {
            Some(view) => view.is_replica(self.layout.ring.partition_of(key.token())),
            None => self.owners_of(key).contains(&me),
        };
        if !is_owner {
            let owners =
                if self.is_elastic() { self.layout.nodes.clone() } else { self.owners_of(key) };
            if members.is_some() {
                return AllowedRead::Snapshot;
            }
            let hints = owners.iter().filter_map(|&owner| latest_hint(disk, key, owner));
            let merged = hints.filter_map(|state| state.decode().ok()).reduce(ObjectState::merge);
            return AllowedRead::Exactly(
                merged.map(|state| EncodedState::from_state(&state).digest()),
            );
        }
        let partition = self.layout.ring.partition_of(key.token());
        if self.lost_partitions.contains_key(&(node, partition)) {
            return AllowedRead::Unknown("served a read before its lost store was refilled");
        }
        if self.is_quarantined(node, key) {
            return AllowedRead::Unknown("served an object before it was healed");
        }
        // Cached objects and pending writes are not read from the disk, so damage goes unnoticed. The same
        // holds for a digest from a summary. The node may return the correct state or "unknown".
        let in_memory = self.tuning.cache_bytes > 0
            || *kind == ReadKind::Digest && self.tuning.large_row_bytes.is_some()
            || self.nodes[node].shards[usize::from(shard)].unsynced_count() > 0;
        if self.is_damaged(node, key) && !in_memory {
            return AllowedRead::Unknown("served a damaged object");
        }
        if members.is_some() {
            return AllowedRead::Snapshot;
        }
        let expected = latest_object(disk, key).map(|state| state.digest());
        AllowedRead::Exactly(expected)
    }

    /// Whether a node's replica has marked an object as damaged.
    pub(super) fn is_quarantined(&self, node: usize, key: &ObjectKey) -> bool {
        let row = quarantine_row(&StoreKey::for_object(key));
        self.nodes[node].disk.latest(Keyspace::Meta, &row).is_some()
    }

    /// Whether an object on a node's disk can't be read.
    pub(super) fn is_damaged(&self, node: usize, key: &ObjectKey) -> bool {
        self.nodes[node].disk.get(Keyspace::Objects, StoreKey::for_object(key).as_bytes()).is_err()
    }

    /// Checks the read responses that a step sent.
    pub(super) fn check_read_responses(
        &mut self,
        node: usize,
        allowed: &AllowedRead,
        effects: &[Effect],
    ) {
        let responses: Vec<&ReadResponse> = effects
            .iter()
            .filter_map(|effect| match effect {
                Effect::Send { message: ShardMessage::ReadResponse { response, .. }, .. } => {
                    Some(response)
                }
                _ => None,
            })
            .collect();
        let digests = responses.iter().filter_map(|response| match response {
            ReadResponse::State(state) => Some(state.as_ref().map(EncodedState::digest)),
            ReadResponse::Snapshot(snapshot) => Some(snapshot.digest()),
            ReadResponse::Digest(digest) => Some(*digest),
            ReadResponse::Unknown | ReadResponse::Behind(_) => None,
        });
        let digests: Vec<Option<ObjectDigest>> = digests.collect();
        match allowed {
            AllowedRead::Unknown(violation) if !digests.is_empty() => {
                self.report_violation(node, violation);
            }
            AllowedRead::Exactly(Some(_)) if digests.contains(&None) => {
                self.report_violation(node, "reported a stored object as absent");
            }
            AllowedRead::Exactly(expected) if digests.iter().any(|digest| digest != expected) => {
                self.report_violation(node, "served a state that differs from the stored one");
            }
            _ => {}
        }
    }
}
