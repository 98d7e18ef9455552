//! Takes a series of incremental backups while the workload runs and faults are injected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use stator_core::backup::{CopiedLeaf, CopyAction, HintsReport, PartitionCopy, Survey};
use stator_core::identity::NodeId;
use stator_core::merkle::{LEAVES, LeafIndex, TreeSum};
use stator_core::object::ObjectState;
use stator_core::protocol::copy::{Copied, CopyRequest};
use stator_core::protocol::effect::Input;
use stator_core::protocol::query::{Query, QueryId};
use stator_core::protocol::status::ShardStatus;
use stator_core::shard::Shard;
use stator_core::time::Instant;
use stator_core::token::Partition;

use super::World;
use crate::event::{Event, Process};
use crate::history::{KeyBackup, read_versions};
use crate::rng::{Chance, Rng};

/// How many copies of a write may be missing, with the default W of 2.
const MAX_MISSING_COPIES: usize = 1;
/// The mean delay between backups.
const BACKUP_INTERVAL: Duration = Duration::from_secs(4);

/// One partition of a backup.
#[derive(Clone, Debug, Default)]
struct PartitionBackup {
    leaves: BTreeMap<LeafIndex, CopiedLeaf>,
    /// The number of nodes that were missing when the partition was last compared.
    missing: usize,
}

#[derive(Debug)]
pub(super) struct Backups {
    rng: Rng,
    saved: BTreeMap<Partition, PartitionBackup>,
    active: Option<ActiveBackup>,
    /// The response to the latest copy request.
    response: Option<Copied>,
}

#[derive(Debug)]
struct ActiveBackup {
    started_at: Instant,
    survey: Survey,
    remaining: Vec<Partition>,
    copy: Option<PartitionCopy>,
}

impl Backups {
    pub(super) fn new(rng: Rng) -> Self {
        Self { rng, saved: BTreeMap::new(), active: None, response: None }
    }
}

impl World {
    pub(super) fn start_backups(&mut self) {
        if let Some(backups) = &mut self.backups {
            let delay = backups.rng.exponential(BACKUP_INTERVAL);
            self.schedule(delay, Event::BackupStep);
        }
    }

    /// Stores a node's response to the current copy request.
    pub(super) fn on_copy_response(&mut self, response: Copied) {
        if let Some(backups) = &mut self.backups {
            backups.response = Some(response);
        }
    }

    /// Runs one step of a backup: a survey of all nodes, or one request to a node.
    pub(super) fn step_backup(&mut self) {
        let Some(mut backups) = self.backups.take() else { return };
        if self.healing {
            return;
        }
        let started_at = self.now;
        let mut active = backups.active.take().unwrap_or_else(|| ActiveBackup {
            started_at,
            survey: Survey::default(),
            remaining: self.layout.ring.partitions.all().collect(),
            copy: None,
        });
        let mut delay = backups.rng.duration(Duration::from_micros(200), Duration::from_millis(20));
        if active.copy.is_none()
            && let Some(&partition) = active.remaining.last()
        {
            let statuses = self.statuses();
            active.survey.record(&self.reports(&statuses));
            let has_partition = |(_, status): &(&NodeId, &Option<ShardStatus>)| {
                status.as_ref().is_some_and(|status| status.partitions.contains_key(&partition))
            };
            let nodes = statuses.iter().filter(has_partition).map(|(node, _)| *node);
            let saved_sums = backups.saved.get(&partition).map(sums).unwrap_or_default();
            let partitions = self.layout.ring.partitions;
            let survey = Arc::new(active.survey.clone());
            active.copy = Some(PartitionCopy::new(
                partitions,
                partition,
                nodes,
                survey,
                MAX_MISSING_COPIES,
                saved_sums,
            ));
        }
        if let (Some(copy), Some(&partition)) = (&mut active.copy, active.remaining.last()) {
            let saved = backups.saved.entry(partition).or_default();
            match copy.step() {
                CopyAction::Store(leaves) => {
                    saved.leaves.extend(leaves.into_iter().map(|leaf| (leaf.leaf, leaf)));
                }
                CopyAction::Send(node, request) => {
                    let is_lost = backups.rng.roll(Chance::percent(2));
                    self.backups = Some(backups);
                    let response = self.request_copy(node, request).filter(|_| !is_lost);
                    copy.on_response(node, response);
                    backups = self.backups.take().expect("it was put there");
                }
                CopyAction::Done => {
                    // A node that lost its store also counts as missing, since it used to have a copy.
                    let lost_node = self.data_loss_node.map(|index| self.layout.nodes[index]);
                    let is_new = lost_node.is_some_and(|node| !copy.missing().contains(&node));
                    saved.missing = copy.missing().len() + usize::from(is_new);
                    active.copy = None;
                    active.remaining.pop();
                }
                CopyAction::Missing(_) => {
                    active.copy = None;
                    delay = backups.rng.exponential(Duration::from_secs(1));
                }
            }
        }
        if active.remaining.is_empty() {
            self.stats.backups += 1;
            self.record_backup(active.started_at, &backups.saved);
            delay = backups.rng.exponential(BACKUP_INTERVAL);
        } else {
            backups.active = Some(active);
        }
        self.backups = Some(backups);
        self.schedule(delay, Event::BackupStep);
    }

    /// Returns each node's status, or `None` if it is unresponsive.
    fn statuses(&self) -> BTreeMap<NodeId, Option<ShardStatus>> {
        let status = |index: usize| {
            let shards = self.nodes[index].shards.iter().map(Shard::status);
            let merged = shards.reduce(|mut merged, status| {
                merged.merge(status);
                merged
            });
            (self.layout.nodes[index], merged.filter(|_| self.is_responsive(index)))
        };
        (0..self.nodes.len()).map(status).collect()
    }

    fn reports(
        &self,
        statuses: &BTreeMap<NodeId, Option<ShardStatus>>,
    ) -> BTreeMap<NodeId, Option<HintsReport>> {
        let report = |node: NodeId, status: &ShardStatus| {
            let view = self.nodes[self.layout.index_of(node)].view(&self.layout);
            HintsReport {
                ring: view.ring.map(|ring| ring.version).unwrap_or_default(),
                owners: status.hints.keys().copied().collect(),
                is_misplaced: status.misplaced_hints,
                is_missing_data: status.partitions.values().any(|replica| !replica.is_readable),
            }
        };
        let entries = statuses.iter();
        entries
            .map(|(&node, status)| (node, status.as_ref().map(|status| report(node, status))))
            .collect()
    }

    pub(super) fn is_responsive(&self, index: usize) -> bool {
        let node = &self.nodes[index];
        node.is_up() && node.paused_until.is_none_or(|until| until <= self.now)
    }

    fn request_copy(&mut self, node: NodeId, request: CopyRequest) -> Option<Copied> {
        let index = self.layout.index_of(node);
        if !self.is_responsive(index) {
            return None;
        }
        let process = Process { node: index, boot: self.nodes[index].boot };
        let shard = self.layout.shard_at(index, request.partition);
        let input = Input::Query { id: QueryId(0), query: Query::Copy(Box::new(request)) };
        self.step_shard(process, shard, input, None);
        self.backups.as_mut()?.response.take()
    }

    /// Records each key's contents in a completed backup.
    fn record_backup(&mut self, started_at: Instant, saved: &BTreeMap<Partition, PartitionBackup>) {
        for (index, key) in self.layout.keys.iter().enumerate() {
            let partitions = self.layout.ring.partitions;
            let partition = partitions.partition_of(key.token());
            let Some(PartitionBackup { leaves, missing }) = saved.get(&partition) else { continue };
            let leaf = leaves.get(&LeafIndex::for_token(partitions, key.token()));
            let entry = leaf.and_then(|leaf| leaf.objects.iter().find(|(name, _)| name == key));
            let state = entry.map(|(_, state)| state.decode().expect("nodes send whole states"));
            let state: ObjectState = state.unwrap_or_default();
            let versions = read_versions(&self.history, index, &state);
            let backup =
                KeyBackup { started_at, ended_at: self.now, missing_nodes: *missing, versions };
            self.history.keys[index].backups.push(backup);
        }
    }
}

fn sums(saved: &PartitionBackup) -> Vec<TreeSum> {
    let mut sums = vec![TreeSum::default(); LEAVES];
    saved.leaves.values().for_each(|leaf| sums[usize::from(leaf.leaf.get())] = leaf.sum);
    sums
}
