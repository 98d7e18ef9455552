//! Backups that are made while clients call and faults strike, one after another. Each reads only what has changed since
//! the last.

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
use crate::draw::{Chance, Draw};
use crate::event::{Event, Process};
use crate::history::{BackupOf, read_versions};

/// How many copies of a write may be missing, with the usual W of 2.
const SPARE: usize = 1;
/// How long an operator rests on average between two backups.
const REST: Duration = Duration::from_secs(4);

/// The leaves of a partition in a backup, and how many nodes were missing when it was last compared.
#[derive(Clone, Debug, Default)]
struct Kept {
    leaves: BTreeMap<LeafIndex, CopiedLeaf>,
    missing: usize,
}

#[derive(Debug)]
pub(super) struct Backups {
    draw: Draw,
    kept: BTreeMap<Partition, Kept>,
    under_way: Option<UnderWay>,
    /// What a node has just answered.
    answer: Option<Copied>,
}

#[derive(Debug)]
struct UnderWay {
    began: Instant,
    survey: Survey,
    left: Vec<Partition>,
    copy: Option<PartitionCopy>,
}

impl Backups {
    pub(super) fn new(draw: Draw) -> Self {
        Self { draw, kept: BTreeMap::new(), under_way: None, answer: None }
    }
}

impl World {
    pub(super) fn begin_backups(&mut self) {
        if let Some(backups) = &mut self.backups {
            let rest = backups.draw.wait(REST);
            self.after(rest, Event::BackUp);
        }
    }

    /// The answer to a question that this node was just asked.
    pub(super) fn copied(&mut self, copied: Copied) {
        if let Some(backups) = &mut self.backups {
            backups.answer = Some(copied);
        }
    }

    /// One step of a backup: a look at all nodes, or one question to one of them.
    pub(super) fn back_up(&mut self) {
        let Some(mut backups) = self.backups.take() else { return };
        if self.healing {
            return;
        }
        let began = self.now;
        let mut under_way = backups.under_way.take().unwrap_or_else(|| UnderWay {
            began,
            survey: Survey::default(),
            left: self.layout.ring.partitions.all().collect(),
            copy: None,
        });
        let mut pause =
            backups.draw.duration(Duration::from_micros(200), Duration::from_millis(20));
        if under_way.copy.is_none()
            && let Some(&partition) = under_way.left.last()
        {
            let statuses = self.statuses();
            under_way.survey.record(&self.reports(&statuses));
            let has_it = |(_, status): &(&NodeId, &Option<ShardStatus>)| {
                status.as_ref().is_some_and(|status| status.partitions.contains_key(&partition))
            };
            let nodes = statuses.iter().filter(has_it).map(|(node, _)| *node);
            let own = backups.kept.get(&partition).map(sums).unwrap_or_default();
            let place = (self.layout.ring.partitions, partition);
            let survey = Arc::new(under_way.survey.clone());
            under_way.copy = Some(PartitionCopy::new(place, nodes, survey, SPARE, own));
        }
        if let (Some(copy), Some(&partition)) = (&mut under_way.copy, under_way.left.last()) {
            let kept = backups.kept.entry(partition).or_default();
            match copy.step() {
                CopyAction::Store(leaves) => {
                    kept.leaves.extend(leaves.into_iter().map(|leaf| (leaf.leaf, leaf)));
                }
                CopyAction::Send(node, asked) => {
                    let is_lost = backups.draw.happens(Chance::percent(2));
                    self.backups = Some(backups);
                    let answer = self.ask_for_copy(node, asked).filter(|_| !is_lost);
                    copy.on_response(node, answer);
                    backups = self.backups.take().expect("it was put there");
                }
                CopyAction::Done => {
                    // A node whose store was lost had a copy, too.
                    let struck = self.struck.map(|place| self.layout.nodes[place]);
                    let is_new = struck.is_some_and(|node| !copy.missing().contains(&node));
                    kept.missing = copy.missing().len() + usize::from(is_new);
                    under_way.copy = None;
                    under_way.left.pop();
                }
                CopyAction::Missing(_) => {
                    under_way.copy = None;
                    pause = backups.draw.wait(Duration::from_secs(1));
                }
            }
        }
        if under_way.left.is_empty() {
            self.deeds.backups += 1;
            self.note_backup(under_way.began, &backups.kept);
            pause = backups.draw.wait(REST);
        } else {
            backups.under_way = Some(under_way);
        }
        self.backups = Some(backups);
        self.after(pause, Event::BackUp);
    }

    /// What each node reports; none if it can't be asked.
    fn statuses(&self) -> BTreeMap<NodeId, Option<ShardStatus>> {
        let status = |place: usize| {
            let shards = self.nodes[place].shards.iter().map(Shard::status);
            let whole = shards.reduce(|mut all, one| {
                all.merge(one);
                all
            });
            (self.layout.nodes[place], whole.filter(|_| self.answers(place)))
        };
        (0..self.nodes.len()).map(status).collect()
    }

    fn reports(
        &self,
        statuses: &BTreeMap<NodeId, Option<ShardStatus>>,
    ) -> BTreeMap<NodeId, Option<HintsReport>> {
        let report = |node: NodeId, status: &ShardStatus| {
            let view = self.nodes[self.layout.place_of(node)].view(&self.layout);
            HintsReport {
                ring: view.ring.map(|ring| ring.version).unwrap_or_default(),
                owners: status.hints.keys().copied().collect(),
                is_misplaced: status.misplaced_hints,
                is_missing_data: status.partitions.values().any(|replica| !replica.is_readable),
            }
        };
        let all = statuses.iter();
        all.map(|(&node, status)| (node, status.as_ref().map(|status| report(node, status))))
            .collect()
    }

    fn answers(&self, place: usize) -> bool {
        let node = &self.nodes[place];
        node.is_up() && node.paused_until.is_none_or(|until| until <= self.now)
    }

    fn ask_for_copy(&mut self, node: NodeId, asked: CopyRequest) -> Option<Copied> {
        let place = self.layout.place_of(node);
        if !self.answers(place) {
            return None;
        }
        let at = Process { node: place, boot: self.nodes[place].boot };
        let shard = self.layout.shard_at(place, asked.partition);
        let input = Input::Query { id: QueryId(0), query: Query::Copy(Box::new(asked)) };
        self.take_turn(at, shard, input, None);
        self.backups.as_mut()?.answer.take()
    }

    /// Records what a complete backup has of each key.
    fn note_backup(&mut self, began: Instant, kept: &BTreeMap<Partition, Kept>) {
        for (place, key) in self.layout.keys.iter().enumerate() {
            let partitions = self.layout.ring.partitions;
            let partition = partitions.partition_of(key.token());
            let Some(Kept { leaves, missing }) = kept.get(&partition) else { continue };
            let leaf = leaves.get(&LeafIndex::for_token(partitions, key.token()));
            let found = leaf.and_then(|leaf| leaf.objects.iter().find(|(name, _)| name == key));
            let state = found.map(|(_, state)| state.decode().expect("nodes send whole states"));
            let state: ObjectState = state.unwrap_or_default();
            let versions = read_versions(&self.history, place, &state);
            let backup = BackupOf { began, ended: self.now, missing: *missing, versions };
            self.history.keys[place].backups.push(backup);
        }
    }
}

fn sums(kept: &Kept) -> Vec<TreeSum> {
    let mut sums = vec![TreeSum::default(); LEAVES];
    kept.leaves.values().for_each(|leaf| sums[usize::from(leaf.leaf.get())] = leaf.sum);
    sums
}
