//! A change from one ring to the next, as one node sees it: which partitions move, which level each has
//! reached, which owners are read and written, and whose requests are refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Epoch, MoveLevel, MoveReport};
use crate::identity::NodeId;
use crate::ring::Ring;
use crate::token::Partition;

/// What members have reported about a change, as far as this node knows.
#[derive(Clone, Debug)]
pub struct Report<'a> {
    /// The latest report of each member.
    pub progress: BTreeMap<NodeId, &'a MoveReport>,
    /// Members that an operator declared dead. Nobody waits for them.
    pub dead: &'a BTreeSet<NodeId>,
}

/// Which replicas a request involves: those of the ring from which reads are served and writes are minted,
/// and those of the other ring, if writes must also reach W of its replicas.
#[derive(Clone, Copy, Debug)]
pub struct Placement<'a> {
    /// The epoch that the request names.
    pub epoch: Epoch,
    /// The ring that reads go to. Writes need their quorum here, and in `second` if there is one.
    pub reads: &'a Ring,
    /// The other ring that writes go to.
    pub second: Option<&'a Ring>,
}

impl<'a> Placement<'a> {
    /// The placement for a partition that does not move.
    pub const fn settled(ring: &'a Ring) -> Self {
        Self { epoch: Epoch::settled(ring.version), reads: ring, second: None }
    }

    /// The rings whose replicas are written. The one from which reads are served comes first.
    pub fn rings(&self) -> impl Iterator<Item = &'a Ring> {
        std::iter::once(self.reads).chain(self.second)
    }

    /// Whether `node` is an owner of the partition in a ring that writes go to, and so has its own copy of
    /// the data.
    pub fn owns(&self, node: NodeId, partition: Partition) -> bool {
        self.rings().any(|ring| ring.owns(node, partition))
    }
}

/// A change of the ring: the old ring, the new one, and the level of every partition that moves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transition {
    from: Arc<Ring>,
    to: Arc<Ring>,
    /// The level of each partition; none if it does not move.
    levels: Vec<Option<MoveLevel>>,
    /// Whether the whole change is known to be settled.
    settled: bool,
}

impl Transition {
    /// The change for a node that has just learned of it; none if nothing moves. A new order of the same
    /// replicas is also a move, because buckets with fewer replicas use the first ones.
    pub fn begin(from: Arc<Ring>, to: Arc<Ring>) -> Option<Self> {
        if from.table.len() != to.table.len() || from.version >= to.version {
            return None;
        }
        let level =
            |(old, new): (&Vec<NodeId>, &Vec<NodeId>)| (old != new).then_some(MoveLevel::Both);
        let levels: Vec<Option<MoveLevel>> = from.table.iter().zip(&to.table).map(level).collect();
        levels.iter().any(Option::is_some).then_some(Self { from, to, levels, settled: false })
    }

    /// Records that the change is known to be settled. Returns false if this was known before.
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
    pub const fn is_over(&self) -> bool {
        self.settled
    }

    pub const fn from(&self) -> &Arc<Ring> {
        &self.from
    }

    pub const fn to(&self) -> &Arc<Ring> {
        &self.to
    }

    /// The level of a partition; none if it does not move.
    pub fn level(&self, partition: Partition) -> Option<MoveLevel> {
        self.levels.get(partition.index()).copied().flatten()
    }

    /// Whether a partition moves and is not known to be settled.
    pub fn is_moving(&self, partition: Partition) -> bool {
        !self.settled && self.level(partition).is_some()
    }

    /// The partitions that move, and their levels.
    pub fn moving(&self) -> impl Iterator<Item = (Partition, MoveLevel)> {
        let all = self.to.partitions.all().zip(&self.levels);
        all.filter_map(|(partition, level)| level.map(|level| (partition, level)))
    }

    pub fn old_owners(&self, partition: Partition) -> &[NodeId] {
        self.from.table.get(partition.index()).map_or(&[], Vec::as_slice)
    }

    pub fn new_owners(&self, partition: Partition) -> &[NodeId] {
        self.to.table.get(partition.index()).map_or(&[], Vec::as_slice)
    }

    /// Whether `node` is an owner of the partition in the old ring but not in the new one.
    pub fn leaves(&self, node: NodeId, partition: Partition) -> bool {
        self.old_owners(partition).contains(&node) && !self.new_owners(partition).contains(&node)
    }

    /// Restores the levels from this node's own last report.
    pub fn resume(&mut self, own: &MoveReport) {
        if own.ring != self.to.version {
            return;
        }
        for partition in &own.reads_new {
            self.lift(*partition, MoveLevel::ReadNew);
        }
    }

    /// Raises the levels according to the reports. Levels never fall: it is enough that a condition was
    /// true once. Returns whether any level has changed.
    pub fn raise(&mut self, said: &Report<'_>) -> bool {
        let reached: Vec<(Partition, MoveLevel)> = self
            .moving()
            .filter(|(_, level)| *level < MoveLevel::New)
            .map(|(partition, _)| (partition, self.reached(partition, said)))
            .collect();
        let lifted = reached.into_iter().map(|(partition, level)| self.lift(partition, level));
        // No short-circuit: every partition must be raised.
        lifted.fold(false, |any, one| any | one)
    }

    pub(crate) fn lift(&mut self, partition: Partition, to: MoveLevel) -> bool {
        match self.levels.get_mut(partition.index()) {
            Some(Some(level)) if *level < to => {
                *level = to;
                true
            }
            _ => false,
        }
    }

    /// The level that follows from the reports.
    fn reached(&self, partition: Partition, said: &Report<'_>) -> MoveLevel {
        if self.all_read_new(partition, said) {
            MoveLevel::New
        } else if self.all_confirmed(partition, said) || self.anybody_reads_new(partition, said) {
            MoveLevel::ReadNew
        } else {
            MoveLevel::Both
        }
    }

    fn report_by<'a>(&self, node: NodeId, said: &Report<'a>) -> Option<&'a MoveReport> {
        said.progress.get(&node).copied().filter(|progress| progress.ring == self.to.version)
    }

    fn all_confirmed(&self, partition: Partition, said: &Report<'_>) -> bool {
        let confirmed = |node: NodeId| {
            self.report_by(node, said).is_some_and(|said| said.confirmed.contains(&partition))
        };
        all_living(self.new_owners(partition), said, confirmed)
    }

    fn all_read_new(&self, partition: Partition, said: &Report<'_>) -> bool {
        let reads_new = |node: NodeId| {
            self.report_by(node, said).is_some_and(|said| said.reads_new.contains(&partition))
        };
        all_living(self.new_owners(partition), said, reads_new)
            && living(self.old_owners(partition), said).all(reads_new)
    }

    /// Whether any node reads from the new owners, and so knew that all had confirmed. It is enough that
    /// this was true once. A new owner that has lost its store since then no longer reports its
    /// confirmation, but does not answer reads either.
    fn anybody_reads_new(&self, partition: Partition, said: &Report<'_>) -> bool {
        said.progress
            .values()
            .any(|said| said.ring == self.to.version && said.reads_new.contains(&partition))
    }

    /// Whether all owners have finished the change: each reads from the new owners, and each that leaves a
    /// partition has handed it over. Only then can the next change be chosen.
    pub fn is_settled(&self, said: &Report<'_>) -> bool {
        self.moving().all(|(partition, _)| self.is_done(partition, said))
    }

    /// How many partitions are not finished.
    pub fn unfinished(&self, said: &Report<'_>) -> usize {
        self.moving().filter(|(partition, _)| !self.is_done(*partition, said)).count()
    }

    /// How many replicas are still to be pulled: those that living members gain and have not confirmed.
    pub fn to_pull(&self, said: &Report<'_>) -> usize {
        let unconfirmed = |partition: Partition| {
            let old = self.old_owners(partition);
            let new = living(self.new_owners(partition), said);
            new.filter(|node| !old.contains(node))
                .filter(|node| {
                    let said = self.report_by(*node, said);
                    said.is_none_or(|said| !said.confirmed.contains(&partition))
                })
                .count()
        };
        self.moving()
            .filter(|(_, level)| *level < MoveLevel::ReadNew)
            .map(|(partition, _)| unconfirmed(partition))
            .sum()
    }

    fn is_done(&self, partition: Partition, said: &Report<'_>) -> bool {
        let handed_over = |node: NodeId| {
            self.new_owners(partition).contains(&node)
                || self
                    .report_by(node, said)
                    .is_some_and(|said| said.handed_over.contains(&partition))
        };
        self.all_read_new(partition, said)
            && living(self.old_owners(partition), said).all(handed_over)
    }

    /// The living owners for which some partition still waits.
    pub fn waits_for(&self, said: &Report<'_>) -> BTreeSet<NodeId> {
        let mut waits = BTreeSet::new();
        for (partition, _) in self.moving() {
            let new = self.new_owners(partition);
            let old = self.old_owners(partition).iter().filter(|node| !new.contains(node));
            let has = |node: NodeId, of: fn(&MoveReport) -> &BTreeSet<Partition>| {
                self.report_by(node, said).is_some_and(|said| of(said).contains(&partition))
            };
            let is_last = self.all_read_new(partition, said);
            let has_confirmed =
                self.all_confirmed(partition, said) || self.anybody_reads_new(partition, said);
            // Only the next step is waited for, not those that depend on it.
            let next: fn(&MoveReport) -> &BTreeSet<Partition> = match (has_confirmed, is_last) {
                (_, true) => |said| &said.handed_over,
                (true, false) => |said| &said.reads_new,
                (false, false) => |said| &said.confirmed,
            };
            let new = new.iter().filter(|_| !is_last);
            let old = old.filter(|_| has_confirmed);
            let late = new.chain(old).copied().filter(|node| !has(*node, next));
            waits.extend(late.filter(|node| !said.dead.contains(node)));
        }
        waits
    }

    /// The partitions that this node reads from the new owners, for its own report.
    pub fn reads_new(&self) -> BTreeSet<Partition> {
        let reached = |(_, level): &(Partition, MoveLevel)| *level >= MoveLevel::ReadNew;
        self.moving().filter(reached).map(|(partition, _)| partition).collect()
    }

    /// Which replicas a request for a partition involves if it must be carried out at this level or above.
    pub fn placement(&self, partition: Partition, at_least: MoveLevel) -> Placement<'_> {
        let Some(level) = self.level(partition) else { return Placement::settled(&self.to) };
        let level = level.max(at_least);
        let epoch = Epoch { ring: self.to.version, level };
        let (from, to): (&Ring, &Ring) = (&self.from, &self.to);
        match level {
            MoveLevel::Old | MoveLevel::Both => Placement { epoch, reads: from, second: Some(to) },
            MoveLevel::ReadNew => Placement { epoch, reads: to, second: Some(from) },
            MoveLevel::New => Placement { epoch, reads: to, second: None },
        }
    }

    /// This node's epoch for a partition.
    pub fn epoch(&self, partition: Partition) -> Epoch {
        let level = self.level(partition).unwrap_or(MoveLevel::New);
        Epoch { ring: self.to.version, level }
    }

    /// Whether `me` refuses a write from a sender at the epoch `of`. A sender that knows only the old ring
    /// might count only the acknowledgements of old owners, after new owners have pulled the data from
    /// them.
    pub fn refuses_write(&self, me: NodeId, partition: Partition, of: Epoch) -> bool {
        match self.level(partition) {
            None => false,
            Some(_) if of.ring < self.to.version => true,
            Some(level) => self.is_done_with(me, partition, level) && of < self.epoch(partition),
        }
    }

    /// Whether `me` refuses a read from a sender at the epoch `of`. A sender that reads from old owners
    /// could miss writes that go only to new owners, and other nodes may already send such writes.
    pub fn refuses_read(&self, me: NodeId, partition: Partition, of: Epoch) -> bool {
        let Some(level) = self.level(partition) else { return false };
        let reads_new = Epoch { ring: self.to.version, level: MoveLevel::ReadNew };
        (level >= MoveLevel::ReadNew && of < reads_new)
            || (self.is_done_with(me, partition, level) && of < self.epoch(partition))
    }

    fn is_done_with(&self, me: NodeId, partition: Partition, level: MoveLevel) -> bool {
        level == MoveLevel::New && self.leaves(me, partition)
    }
}

fn living<'a>(nodes: &'a [NodeId], said: &'a Report<'_>) -> impl Iterator<Item = NodeId> {
    nodes.iter().copied().filter(|node| !said.dead.contains(node))
}

/// Whether at least one of the nodes is alive, and `holds` is true for all that are.
fn all_living(nodes: &[NodeId], said: &Report<'_>, holds: impl Fn(NodeId) -> bool) -> bool {
    let mut living = living(nodes, said).peekable();
    living.peek().is_some() && living.all(holds)
}
