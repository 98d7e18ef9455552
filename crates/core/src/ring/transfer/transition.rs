//! A change from one ring to the next, as one node sees it: which partitions move, which level each has
//! reached, which owners are read and written, and whose requests are refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Epoch, MoveLevel, MoveReport, hash_nodes};
use crate::identity::NodeId;
use crate::ring::Ring;
use crate::token::Partition;

/// This node's knowledge of the members' progress in a change.
#[derive(Clone, Debug)]
pub struct MoveReports<'a> {
    /// The latest report of each member.
    pub progress: BTreeMap<NodeId, &'a MoveReport>,
    /// Members that an operator declared dead. The change doesn't wait for them.
    pub dead: &'a BTreeSet<NodeId>,
}

impl MoveReports<'_> {
    pub(super) fn any_live(&self, nodes: &[NodeId]) -> bool {
        live_nodes(nodes, self).next().is_some()
    }
}

/// The rings that a request involves: the one that serves reads and mints writes, and optionally a second in
/// which writes must also reach W replicas.
#[derive(Clone, Copy, Debug)]
pub struct Placement<'a> {
    /// The epoch sent with the request.
    pub epoch: Epoch,
    /// The ring that serves reads. Writes need a quorum here, and in `second_ring` if there is one.
    pub read_ring: &'a Ring,
    /// The other ring that writes go to.
    pub second_ring: Option<&'a Ring>,
}

impl<'a> Placement<'a> {
    /// The placement for a partition that does not move.
    pub const fn settled(ring: &'a Ring) -> Self {
        Self { epoch: Epoch::settled(ring.version), read_ring: ring, second_ring: None }
    }

    /// The rings that writes go to, starting with the read ring.
    pub fn rings(&self) -> impl Iterator<Item = &'a Ring> {
        std::iter::once(self.read_ring).chain(self.second_ring)
    }

    /// Whether `node` is an owner of the partition in a ring that writes go to, and so has its own copy of
    /// the data.
    pub fn owns(&self, node: NodeId, partition: Partition) -> bool {
        self.rings().any(|ring| ring.owns(node, partition))
    }
}

/// A ring change: the old ring, the new ring, and the level of every moving partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transition {
    from: Arc<Ring>,
    to: Arc<Ring>,
    /// The level of each partition, or `None` if it does not move.
    levels: Vec<Option<MoveLevel>>,
    /// Whether the whole change is known to be settled.
    settled: bool,
    /// See [`MoveReport::halted_with`].
    halted_with: Option<u64>,
}

impl Transition {
    /// Creates the initial state of a change, or returns `None` if nothing moves and nobody leaves. Reordering a partition's
    /// owners also counts as a move, because buckets with fewer replicas use a prefix of the list.
    pub fn new(from: Arc<Ring>, to: Arc<Ring>) -> Option<Self> {
        if from.table.len() != to.table.len() || from.version >= to.version {
            return None;
        }
        // In a cancellation, the copies that are left behind may be partial, so they must never be read.
        let first = if to.cancellation.is_some() { MoveLevel::ReadNew } else { MoveLevel::Both };
        let level = |(old, new): (&Vec<NodeId>, &Vec<NodeId>)| (old != new).then_some(first);
        let levels: Vec<Option<MoveLevel>> = from.table.iter().zip(&to.table).map(level).collect();
        // A leaver without partitions must still hand over its hints.
        let has_leaver = from
            .members
            .keys()
            .any(|node| !to.members.contains_key(node) && !to.dead.contains(node));
        (has_leaver || levels.iter().any(Option::is_some)).then_some(Self {
            from,
            to,
            levels,
            settled: false,
            halted_with: None,
        })
    }

    /// Marks the change as settled. Returns false if it already was.
    pub fn settle(&mut self) -> bool {
        if self.settled {
            return false;
        }
        self.settled = true;
        for level in self.levels.iter_mut().flatten() {
            *level = MoveLevel::New;
        }
        true
    }

    /// Whether the whole change is known to be settled.
    pub const fn is_marked_settled(&self) -> bool {
        self.settled
    }

    /// Halts the change ([`super::cancel`]). Returns false if it was already halted with the same `dead`.
    pub fn halt(&mut self, dead: &BTreeSet<NodeId>) -> bool {
        let hash = hash_nodes(dead);
        self.halted_with.replace(hash) != Some(hash)
    }

    /// See [`MoveReport::halted_with`].
    pub const fn halted_with(&self) -> Option<u64> {
        self.halted_with
    }

    /// Whether the halt keeps a partition at its level. A partition continues if it has no live owner to
    /// return to, or if it can finish and one of its owners has begun to.
    pub(super) fn is_stopped(&self, partition: Partition, reports: &MoveReports<'_>) -> bool {
        let is_finishing = || {
            reports.any_live(self.new_owners(partition))
                && self.any_owner_reads_new(partition, reports)
        };
        self.halted_with.is_some()
            && reports.any_live(self.old_owners(partition))
            && !is_finishing()
    }

    /// The live owners that have not halted with the same dead nodes. An owner that missed a death could
    /// still follow that node's last report to the next level.
    pub(super) fn unhalted_owners(
        &self,
        partition: Partition,
        reports: &MoveReports<'_>,
    ) -> impl Iterator<Item = NodeId> {
        let expected = Some(hash_nodes(reports.dead));
        self.live_owners(partition, reports).filter(move |&node| {
            self.report_from(node, reports).and_then(|report| report.halted_with) != expected
        })
    }

    /// Whether this change returns the partition to owners that may be missing data.
    pub fn returns_lost(&self, partition: Partition) -> bool {
        self.to
            .cancellation
            .as_ref()
            .is_some_and(|cancellation| cancellation.lost.contains(&partition))
    }

    pub const fn from(&self) -> &Arc<Ring> {
        &self.from
    }

    pub const fn to(&self) -> &Arc<Ring> {
        &self.to
    }

    /// The level of a partition, or `None` if it does not move.
    pub fn level(&self, partition: Partition) -> Option<MoveLevel> {
        self.levels.get(partition.index()).copied().flatten()
    }

    /// Whether a partition moves and is not known to be settled.
    pub fn is_moving(&self, partition: Partition) -> bool {
        !self.settled && self.level(partition).is_some()
    }

    /// The partitions that move, and their levels.
    pub fn moving(&self) -> impl Iterator<Item = (Partition, MoveLevel)> {
        let levels = self.to.partitions.all().zip(&self.levels);
        levels.filter_map(|(partition, level)| level.map(|level| (partition, level)))
    }

    pub fn old_owners(&self, partition: Partition) -> &[NodeId] {
        self.from.table.get(partition.index()).map_or(&[], Vec::as_slice)
    }

    pub fn new_owners(&self, partition: Partition) -> &[NodeId] {
        self.to.table.get(partition.index()).map_or(&[], Vec::as_slice)
    }

    /// Whether `node` is an owner of the partition in the old ring but not in the new one.
    pub fn is_leaving(&self, node: NodeId, partition: Partition) -> bool {
        self.old_owners(partition).contains(&node) && !self.new_owners(partition).contains(&node)
    }

    /// Restores the levels from this node's own last report.
    pub fn resume(&mut self, own_report: &MoveReport) {
        if own_report.ring != self.to.version {
            return;
        }
        for partition in &own_report.reads_new {
            self.raise_level(*partition, MoveLevel::ReadNew);
        }
    }

    /// Raises the levels according to the reports. Levels never fall: it is enough that a condition was
    /// true once. Returns whether any level has changed.
    pub fn raise_levels(&mut self, reports: &MoveReports<'_>) -> bool {
        let new_levels: Vec<(Partition, MoveLevel)> = self
            .moving()
            .filter(|(_, level)| *level < MoveLevel::New)
            .map(|(partition, _)| (partition, self.level_from_reports(partition, reports)))
            .collect();
        let changes =
            new_levels.into_iter().map(|(partition, level)| self.raise_level(partition, level));
        // No short-circuit: every partition must be raised.
        changes.fold(false, |any_changed, changed| any_changed | changed)
    }

    pub(crate) fn raise_level(&mut self, partition: Partition, new_level: MoveLevel) -> bool {
        match self.levels.get_mut(partition.index()) {
            Some(Some(level)) if *level < new_level => {
                *level = new_level;
                true
            }
            _ => false,
        }
    }

    /// The level that follows from the reports.
    fn level_from_reports(&self, partition: Partition, reports: &MoveReports<'_>) -> MoveLevel {
        if self.is_stopped(partition, reports) {
            MoveLevel::Both
        } else if self.all_read_new(partition, reports) {
            MoveLevel::New
        } else if self.all_confirmed(partition, reports) || self.any_reads_new(partition, reports) {
            MoveLevel::ReadNew
        } else {
            MoveLevel::Both
        }
    }

    fn report_from<'a>(&self, node: NodeId, reports: &MoveReports<'a>) -> Option<&'a MoveReport> {
        reports.progress.get(&node).copied().filter(|progress| progress.ring == self.to.version)
    }

    fn all_confirmed(&self, partition: Partition, reports: &MoveReports<'_>) -> bool {
        let confirmed = |node: NodeId| {
            self.report_from(node, reports)
                .is_some_and(|report| report.confirmed.contains(&partition))
        };
        all_live(self.new_owners(partition), reports, confirmed)
    }

    /// The live owners in both rings. May contain duplicates.
    fn live_owners(
        &self,
        partition: Partition,
        reports: &MoveReports<'_>,
    ) -> impl Iterator<Item = NodeId> {
        let owners = self.old_owners(partition).iter().chain(self.new_owners(partition));
        owners.copied().filter(|node| !reports.dead.contains(node))
    }

    fn node_reads_new(
        &self,
        node: NodeId,
        partition: Partition,
        reports: &MoveReports<'_>,
    ) -> bool {
        self.report_from(node, reports).is_some_and(|report| report.reads_new.contains(&partition))
    }

    fn all_read_new(&self, partition: Partition, reports: &MoveReports<'_>) -> bool {
        all_live(self.new_owners(partition), reports, |node| {
            self.node_reads_new(node, partition, reports)
        }) && self.old_owners_read_new(partition, reports)
    }

    pub(super) fn old_owners_read_new(
        &self,
        partition: Partition,
        reports: &MoveReports<'_>,
    ) -> bool {
        live_nodes(self.old_owners(partition), reports)
            .all(|node| self.node_reads_new(node, partition, reports))
    }

    pub(super) fn any_owner_reads_new(
        &self,
        partition: Partition,
        reports: &MoveReports<'_>,
    ) -> bool {
        self.live_owners(partition, reports)
            .any(|node| self.node_reads_new(node, partition, reports))
    }

    /// Whether any node reads from the new owners, which proves that they all confirmed at some point. A past
    /// confirmation is enough: if a new owner has since lost its store, it stops reporting the confirmation,
    /// but also stops serving reads.
    fn any_reads_new(&self, partition: Partition, reports: &MoveReports<'_>) -> bool {
        reports
            .progress
            .values()
            .any(|report| report.ring == self.to.version && report.reads_new.contains(&partition))
    }

    /// Whether the change is complete: every owner reads from the new owners, and every departing owner has
    /// handed over its partitions. Only then can the next change be chosen.
    pub fn is_settled(&self, reports: &MoveReports<'_>) -> bool {
        self.moving().all(|(partition, _)| self.is_done(partition, reports))
    }

    /// The number of partitions that are still moving.
    pub fn unfinished_count(&self, reports: &MoveReports<'_>) -> usize {
        self.moving().filter(|(partition, _)| !self.is_done(*partition, reports)).count()
    }

    /// The number of new replicas on live members that are not confirmed yet.
    pub fn pending_pulls(&self, reports: &MoveReports<'_>) -> usize {
        let unconfirmed = |partition: Partition| {
            let old = self.old_owners(partition);
            let new = live_nodes(self.new_owners(partition), reports);
            new.filter(|node| !old.contains(node))
                .filter(|node| {
                    let report = self.report_from(*node, reports);
                    report.is_none_or(|report| !report.confirmed.contains(&partition))
                })
                .count()
        };
        self.moving()
            .filter(|(_, level)| *level < MoveLevel::ReadNew)
            .map(|(partition, _)| unconfirmed(partition))
            .sum()
    }

    pub(super) fn is_done(&self, partition: Partition, reports: &MoveReports<'_>) -> bool {
        if self.live_owners(partition, reports).next().is_none() {
            return true;
        }
        let handed_over = |node: NodeId| {
            self.new_owners(partition).contains(&node)
                || self
                    .report_from(node, reports)
                    .is_some_and(|report| report.handed_over.contains(&partition))
        };
        self.all_read_new(partition, reports)
            && live_nodes(self.old_owners(partition), reports).all(handed_over)
            && (!self.returns_lost(partition) || self.all_confirmed(partition, reports))
    }

    /// The live owners that some partition is still waiting for.
    pub fn blocking_nodes(&self, reports: &MoveReports<'_>) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        for (partition, _) in self.moving() {
            if self.is_stopped(partition, reports) {
                nodes.extend(self.unhalted_owners(partition, reports));
                continue;
            }
            let new = self.new_owners(partition);
            let old = self.old_owners(partition).iter().filter(|node| !new.contains(node));
            let has_reported = |node: NodeId, field: fn(&MoveReport) -> &BTreeSet<Partition>| {
                self.report_from(node, reports)
                    .is_some_and(|report| field(report).contains(&partition))
            };
            let is_last_step = self.all_read_new(partition, reports);
            let has_confirmed =
                self.all_confirmed(partition, reports) || self.any_reads_new(partition, reports);
            // Report only the nodes that block the next step, and ignore later steps.
            let next_step: fn(&MoveReport) -> &BTreeSet<Partition> =
                match (has_confirmed, is_last_step) {
                    (_, true) => |report| &report.handed_over,
                    (true, false) => |report| &report.reads_new,
                    (false, false) => |report| &report.confirmed,
                };
            let new = new.iter().filter(|_| !is_last_step);
            let old = old.filter(|_| has_confirmed);
            let lagging = new.chain(old).copied().filter(|node| !has_reported(*node, next_step));
            nodes.extend(lagging.filter(|node| !reports.dead.contains(node)));
        }
        nodes
    }

    /// The partitions that this node reads from the new owners, for its own report.
    pub fn reads_new(&self) -> BTreeSet<Partition> {
        let reads_new = |(_, level): &(Partition, MoveLevel)| *level >= MoveLevel::ReadNew;
        self.moving().filter(reads_new).map(|(partition, _)| partition).collect()
    }

    /// The placement of a request that must execute at `min_level` or above.
    pub fn placement(&self, partition: Partition, min_level: MoveLevel) -> Placement<'_> {
        let Some(level) = self.level(partition) else { return Placement::settled(&self.to) };
        let level = level.max(min_level);
        let epoch = Epoch { ring: self.to.version, level };
        let (from, to): (&Ring, &Ring) = (&self.from, &self.to);
        match level {
            MoveLevel::Old | MoveLevel::Both => {
                Placement { epoch, read_ring: from, second_ring: Some(to) }
            }
            MoveLevel::ReadNew => Placement { epoch, read_ring: to, second_ring: Some(from) },
            MoveLevel::New => Placement { epoch, read_ring: to, second_ring: None },
        }
    }

    /// This node's epoch for a partition.
    pub fn epoch(&self, partition: Partition) -> Epoch {
        let level = self.level(partition).unwrap_or(MoveLevel::New);
        Epoch { ring: self.to.version, level }
    }

    /// Whether `me` refuses a write sent at `sender_epoch`. A sender that knows only the old ring is refused
    /// because it could reach a quorum on the old owners alone, after the new owners have already pulled from
    /// them.
    pub fn refuses_write(&self, me: NodeId, partition: Partition, sender_epoch: Epoch) -> bool {
        match self.level(partition) {
            None => false,
            Some(_) if sender_epoch.ring < self.to.version => true,
            Some(level) => {
                self.has_left(me, partition, level) && sender_epoch < self.epoch(partition)
            }
        }
    }

    /// Whether `me` refuses a read sent at `sender_epoch`. From `MoveLevel::ReadNew` on, reads from the old
    /// owners are refused because they could miss writes that other nodes already send only to the new
    /// owners.
    pub fn refuses_read(&self, me: NodeId, partition: Partition, sender_epoch: Epoch) -> bool {
        let Some(level) = self.level(partition) else { return false };
        let reads_new = Epoch { ring: self.to.version, level: MoveLevel::ReadNew };
        (level >= MoveLevel::ReadNew && sender_epoch < reads_new)
            || (self.has_left(me, partition, level) && sender_epoch < self.epoch(partition))
    }

    fn has_left(&self, me: NodeId, partition: Partition, level: MoveLevel) -> bool {
        level == MoveLevel::New && self.is_leaving(me, partition)
    }
}

fn live_nodes<'a>(
    nodes: &'a [NodeId],
    reports: &'a MoveReports<'_>,
) -> impl Iterator<Item = NodeId> {
    nodes.iter().copied().filter(|node| !reports.dead.contains(node))
}

/// Whether at least one of the nodes is alive, and `predicate` is true for all that are.
fn all_live(
    nodes: &[NodeId],
    reports: &MoveReports<'_>,
    predicate: impl Fn(NodeId) -> bool,
) -> bool {
    let mut live = live_nodes(nodes, reports).peekable();
    live.peek().is_some() && live.all(predicate)
}
