//! Checks the shards' change logs directly (safety rule 23), because a consumer wouldn't notice a missing
//! entry if another replica logs the key or the key changes again. Violations are reported under `bounds`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use stator_core::encoded::EncodedState;
use stator_core::object::{BucketName, ObjectKey};
use stator_core::protocol::changes::{ChangesPage, Offset};
use stator_core::protocol::effect::{Effect, Input};
use stator_core::protocol::message::ShardMessage;
use stator_core::protocol::store::{Keyspace, WriteOp};
use stator_core::replica::{StoreKey, decode_record};
use stator_core::time::{Instant, WallTime};
use stator_core::version::Dot;

use super::World;
use crate::event::Process;
use crate::faults::FaultKind;
use crate::inspect::{latest_object, sent_messages, write_ops};

/// The minimum time that a log outlives its last reader.
const LEASE: Duration = Duration::from_secs(30);

pub(super) type Logs = BTreeMap<(Process, u8), Log>;

#[derive(Debug, Default)]
pub(super) struct Log {
    /// For each bucket, the node's wall time when the shard last served a page of its log.
    read_at: BTreeMap<BucketName, WallTime>,
    /// The row keys of log entries that may not be durable yet.
    unsynced: Vec<Bytes>,
}

impl World {
    pub(super) fn check_log(
        &mut self,
        process: Process,
        shard: u8,
        input: &Input,
        effects: &[Effect],
    ) {
        let node = &self.nodes[process.node];
        let log = self.logs.entry((process, shard)).or_default();
        log.unsynced.retain(|row| node.disk.durable(Keyspace::Meta, row).is_none());
        log.unsynced.extend(write_ops(effects).filter_map(entry_row).cloned());
        if let Input::Peer { message: ShardMessage::Changes { body, .. }, .. } = input
            && let Some(page) = sent_messages(effects).find_map(page_in)
        {
            log.read_at.insert(body.bucket.clone(), node.wall(self.now));
            let is_unsynced = |offset| log.unsynced.iter().any(|row| is_row_of(row, offset));
            if page.entries.iter().any(|entry| is_unsynced(entry.offset)) {
                self.report_violation(
                    process.node,
                    "served a change log entry that is not on its disk",
                );
            }
        }
        if self.omits_entry(process, shard, effects) {
            self.report_violation(
                process.node,
                "changed a watched key without an entry in the same batch",
            );
        }
    }

    fn omits_entry(&self, process: Process, shard: u8, effects: &[Effect]) -> bool {
        let (log, node) = (&self.logs[&(process, shard)], &self.nodes[process.node]);
        // A clock jump can expire logs early.
        if log.read_at.is_empty() || self.faults.is_enabled(FaultKind::ClockJump) {
            return false;
        }
        let wall = node.wall(self.now);
        // While a partition is being filled, one final entry covers all its new objects.
        let may_be_filling = self.is_elastic() || self.data_loss_at > Instant::default();
        let must_log = |key: &ObjectKey, after: &EncodedState| {
            let before =
                latest_object(&node.disk, key).filter(|_| !self.is_damaged(process.node, key));
            log.read_at.get(key.bucket()).is_some_and(|read| wall < read.after(LEASE))
                && (before.is_some() || !may_be_filling)
                && before.as_ref().map(dots).unwrap_or_default() != dots(after)
        };
        // Only a step's first write to a key can be compared with the disk.
        let mut seen = BTreeSet::new();
        effects.iter().any(|effect| {
            let Effect::Write { batch, .. } = effect else { return false };
            let objects = batch.ops().iter().filter_map(object_put);
            let changed =
                objects.filter(|(key, after)| seen.insert(key.clone()) && must_log(key, after));
            changed.count() > batch.ops().iter().filter_map(entry_row).count()
        })
    }
}

fn page_in(message: &ShardMessage) -> Option<&ChangesPage> {
    let ShardMessage::ChangesResponse { page, .. } = message else { return None };
    page.as_deref()
}

/// Returns the row key if `op` adds a change log entry.
fn entry_row(op: &WriteOp) -> Option<&Bytes> {
    let WriteOp::Put { keyspace: Keyspace::Meta, key, .. } = op else { return None };
    key.starts_with(b"w/e/").then_some(key)
}

fn is_row_of(row: &Bytes, offset: Offset) -> bool {
    row.ends_with(&[offset.boot.to_be_bytes(), offset.micros.to_be_bytes()].concat())
}

fn object_put(op: &WriteOp) -> Option<(ObjectKey, EncodedState)> {
    let WriteOp::Put { keyspace: Keyspace::Objects, key, value } = op else { return None };
    decode_record(&StoreKey::from_bytes(key.clone()), value)
        .ok()
        .filter(|(_, state)| !state.is_strong())
}

fn dots(state: &EncodedState) -> Vec<Dot> {
    let state = state.decode().unwrap_or_default();
    state.siblings().iter().map(|sibling| sibling.dot).collect()
}
