//! Decides which staged changes a commit includes, and whether it would lose data.
//!
//! The paper, 4.8.1: an operator adds and removes nodes. Two invariants are kept here, whichever node has
//! staged the changes, even one of an older version. A joining node never displaces a living member with the
//! same name. And a plan that loses data names the members that it gives up, and so must the commit.

mod absent;

use std::collections::{BTreeMap, BTreeSet};

use super::Membership;
use crate::identity::NodeId;
use crate::membership::admin::AdminError;
use crate::membership::staging;
use crate::ring::view::Suspicion;
use crate::ring::{Change, Plan, Ring, StageSlot, StagedChange, plan_for, review_buckets};
use crate::token::Partition;

/// The staged changes, split into those that are included and those that are not.
#[derive(Debug, Default)]
struct Sorted {
    taken: Vec<Change>,
    /// Why the others are left out, as texts for the operator.
    left_out: Vec<String>,
}

impl Membership {
    /// What a commit of everything staged would do. If nothing is staged, the plan has no changes.
    pub(super) fn plan(&self) -> Result<Plan, AdminError> {
        let ring = self.ring_as_member().ok_or(AdminError::NotMember)?;
        let Sorted { taken, mut left_out } = self.sort_staged(ring);
        left_out.extend(self.waiting_for_a_name().map(|(node, old)| self.left_out(node, old)));
        if taken.is_empty() {
            let ring = Ring { version: ring.version.next(), ..Ring::clone(ring) };
            let (moves, give_up) = (Vec::new(), BTreeSet::new());
            return Ok(Plan { ring, changes: taken, moves, warnings: left_out, give_up });
        }
        let facts = self.facts.facts();
        let mut plan = plan_for(&facts.shard_counts(), ring, &taken)?;
        plan.warnings.extend(review_buckets(&facts.buckets, ring, &plan.ring)?);
        let known_dead = self.facts.facts().dead();
        let dead = plan.ring.dead.difference(&known_dead).copied().collect();
        let (give_up, dangers) = self.dangers(&dead);
        plan.give_up = give_up;
        plan.warnings.splice(0..0, dangers.into_iter().chain(self.absences(ring, &plan.ring)));
        plan.warnings.extend(left_out);
        Ok(plan)
    }

    /// Leaves out joining nodes that are down, since their places would be empty, and those that join under the name
    /// of a member that stays, or of another joining node.
    fn sort_staged(&self, ring: &Ring) -> Sorted {
        let staged = staging::pending(self.facts.facts());
        let mut sorted = Sorted::default();
        let mut without: BTreeSet<NodeId> = BTreeSet::new();
        let mut joining: BTreeMap<&str, NodeId> = BTreeMap::new();
        for (node, name) in joins(&staged) {
            if self.is_silent(node) {
                without.insert(node);
                sorted.left_out.push(format!(
                    "{name} ({node}, {}) asks to join, but it is down, so it is left out: start it \
                     again, or drop all requests with `stator cluster discard`",
                    self.address_of(node)
                ));
                continue;
            }
            let namesake = ring.members.iter().find(|(_, member)| member.name == name);
            if let Some((&old, _)) = namesake {
                let goes = staged.iter().any(|change| change.node == old && is_departure(change));
                if !goes || self.wants_place_of_the_living(old, node) {
                    without.insert(node);
                    sorted.left_out.extend(
                        (!self.is_replaced_by_order(old, node)).then(|| self.left_out(node, old)),
                    );
                }
                continue;
            }
            let Some(&other) = joining.get(name) else {
                joining.insert(name, node);
                continue;
            };
            // Of two nodes that join under one name, the one that is up is taken, otherwise the first.
            let is_doubted = |node| self.peers.suspected.contains_key(&node);
            let late = if is_doubted(other) && !is_doubted(node) { other } else { node };
            joining.insert(name, if late == node { other } else { node });
            without.insert(late);
            sorted.left_out.push(format!(
                "another node ({late}, {}) also asks to join as {name} and is left out: give one \
                 of the two another --name",
                self.address_of(late)
            ));
        }
        let stays = |change: &Change| match &change.change {
            StagedChange::Join { .. } => !without.contains(&change.node),
            StagedChange::ReplaceBy(new) if self.is_silent(*new) => false,
            StagedChange::ReplaceBy(new) => {
                !without.contains(new) || self.is_replaced_by_order(change.node, *new)
            }
            _ => true,
        };
        sorted.taken = staged.iter().filter(|change| stays(change)).cloned().collect();
        sorted
    }

    /// Whether `new` would replace a member with its name that may still be up. An operator can order that.
    /// The old node then hands over its data, and the new one gets its name and its places.
    fn wants_place_of_the_living(&self, old: NodeId, new: NodeId) -> bool {
        self.replacement_of(old).is_some_and(|(by, _)| by == new) && !self.is_gone(old, new)
    }

    /// Whether an operator, rather than the new node itself, has staged that `new` replaces `old`.
    fn is_replaced_by_order(&self, old: NodeId, new: NodeId) -> bool {
        self.replacement_of(old).is_some_and(|(by, stager)| by == new && stager != new)
    }

    /// The node that is to replace a member, and the node that has staged this.
    fn replacement_of(&self, old: NodeId) -> Option<(NodeId, NodeId)> {
        let staged = self.facts.facts().staged.get(&(old, StageSlot::Membership))?;
        let Some(StagedChange::ReplaceBy(new)) = staged.change else { return None };
        Some((new, staged.at.1))
    }

    /// Whether a member is certainly gone, if `new` says that it was that member. A short doubt is not
    /// enough, unless `new` has the address of the old member.
    fn is_gone(&self, old: NodeId, new: NodeId) -> bool {
        match self.peers.suspected.get(&old) {
            Some(Suspicion::Down) => true,
            Some(Suspicion::Doubted) => {
                let address = self.address_of(old);
                !address.is_empty() && address == self.address_of(new)
            }
            None => false,
        }
    }

    fn left_out(&self, node: NodeId, member: NodeId) -> String {
        let (name, address) = (self.name_of(member), self.address_of(node));
        format!(
            "another node ({node}, {address}) asks to join as {name}, but {name} is up, or was a \
             moment ago, so the new node is left out. Give it another --name, or let it replace \
             {name}: `stator cluster replace {name} {node}`"
        )
    }

    /// Nodes that have not asked to join because a member with their name is up, each with that member.
    pub(super) fn waiting_for_a_name(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        let facts = self.facts.facts();
        let ring = facts.ring.as_ref();
        let asked: BTreeSet<NodeId> = staging::joining(facts).collect();
        self.peers.visitors(self.now.instant).filter_map(move |node| {
            let (ring, fact) = (ring?, facts.nodes.get(&node)?);
            let namesake = ring.members.iter().find(|(_, member)| member.name == fact.name);
            let is_outside = !ring.members.contains_key(&node) && !ring.removed.contains(&node);
            namesake
                .filter(|_| is_outside && !asked.contains(&node))
                .map(|(&member, _)| (node, member))
        })
    }

    /// What is lost if nothing waits for these nodes any more: the nodes whose data is lost, and the reasons,
    /// as texts for the operator.
    pub(super) fn dangers(&self, dead: &BTreeSet<NodeId>) -> (BTreeSet<NodeId>, Vec<String>) {
        let mut give_up = BTreeSet::new();
        let mut dangers = Vec::new();
        for &node in dead.iter().filter(|node| self.is_up(**node)) {
            let name = self.name_of(node);
            give_up.insert(node);
            dangers.push(format!(
                "DANGER: {name} is up, but this shuts it out before it has handed over its data. \
                 Data that only it has will be lost. To let it hand over first: `stator cluster \
                 discard`, then `stator cluster leave {name}`"
            ));
        }
        let (holders, partitions) = self.only_holders(dead);
        if partitions > 0 {
            let names: Vec<String> = holders.iter().map(|&node| self.name_of(node)).collect();
            let names = names.join(", ");
            give_up.extend(holders);
            dangers.push(format!(
                "DANGER: the only copies of {partitions} partitions are on {names}: all data in \
                 them will be lost. If one of these nodes can be started again, start it and let \
                 it hand over first"
            ));
        }
        (give_up, dangers)
    }

    fn is_up(&self, node: NodeId) -> bool {
        node == self.config.me || !self.peers.suspected.contains_key(&node)
    }

    /// The number of partitions of which only `dead` nodes have copies, and those nodes.
    fn only_holders(&self, dead: &BTreeSet<NodeId>) -> (BTreeSet<NodeId>, usize) {
        let (mut holders, mut partitions) = (BTreeSet::new(), 0);
        let Some(ring) = self.facts.ring() else { return (holders, partitions) };
        let known_dead = self.facts.facts().dead();
        for partition in ring.partitions.all() {
            let mut copies = self.copies(ring, partition);
            copies.retain(|node| !known_dead.contains(node));
            if !copies.is_empty() && copies.is_subset(dead) {
                partitions += 1;
                holders.extend(copies);
            }
        }
        (holders, partitions)
    }

    /// The nodes that have a copy of a partition: its owners, except those that have yet to pull it, and the
    /// previous owners that have not handed it over.
    fn copies(&self, ring: &Ring, partition: Partition) -> BTreeSet<NodeId> {
        let facts = self.facts.facts();
        let owners = ring.table[partition.index()].iter().copied();
        let Some((_, left)) = facts.change_under_way() else { return owners.collect() };
        let Some(old) = left.table.get(partition.index()) else { return owners.collect() };
        let said = |node: &NodeId| {
            let progress = facts.nodes.get(node).map(|fact| &fact.progress);
            progress.filter(|progress| progress.ring == ring.version)
        };
        let has_pulled = |node: &NodeId| {
            old.contains(node) || said(node).is_some_and(|said| said.confirmed.contains(&partition))
        };
        let has_kept =
            |node: &&NodeId| !said(node).is_some_and(|said| said.handed_over.contains(&partition));
        owners.filter(has_pulled).chain(old.iter().filter(has_kept).copied()).collect()
    }
}

fn joins(staged: &[Change]) -> impl Iterator<Item = (NodeId, &str)> {
    staged.iter().filter_map(|change| match &change.change {
        StagedChange::Join { name, .. } => Some((change.node, name.as_str())),
        _ => None,
    })
}

const fn is_departure(change: &Change) -> bool {
    matches!(
        change.change,
        StagedChange::Leave | StagedChange::RemoveDead | StagedChange::ReplaceBy(_)
    )
}
