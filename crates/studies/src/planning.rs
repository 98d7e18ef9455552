//! Plans a series of changes to a large ring, so that the caller can time each plan and count the replicas
//! that it moves.
//!
//! See rule 14 (planning) and section 6.2 of the paper. The steps are typical commits: all nodes join, one
//! more joins, one leaves, a weight changes, a zone changes. Weights are mixed: every third node has twice
//! the base weight, and every seventh five times.

use std::collections::BTreeMap;

use stator_core::identity::{ClusterId, NodeId};
use stator_core::ring::{Change, Member, Plan, RegionId, Ring, StagedChange, Weight, plan};
use stator_core::token::PartitionCount;

const REPLICAS: u8 = 3;

/// A cluster to plan for.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    pub nodes: u16,
    /// The number of zones; at least 1.
    pub zones: u16,
    /// The number of partitions (Q).
    pub partitions: PartitionCount,
}

/// One commit: the current ring and the staged changes.
#[derive(Clone, Debug)]
pub struct Step {
    /// A description of the step.
    pub name: &'static str,
    ring: Ring,
    changes: Vec<Change>,
}

/// A plan and its deviation from the weights.
#[derive(Clone, Debug)]
pub struct PlanReport {
    pub plan: Plan,
    /// The largest difference between a member's replica count and its weighted share. Zone constraints can
    /// make that share unattainable.
    pub max_deviation: f64,
}

impl Step {
    /// Runs the planner, which is the part to time.
    pub fn plan(&self) -> Plan {
        plan(&self.ring, &self.changes).expect("the steps' changes are possible")
    }
}

impl PlanReport {
    /// Computes the statistics of a plan.
    pub fn new(plan: Plan) -> Self {
        let ring = &plan.ring;
        let mut replica_counts: BTreeMap<NodeId, f64> = BTreeMap::new();
        for node in ring.table.iter().flatten() {
            *replica_counts.entry(*node).or_default() += 1.0;
        }
        let weight = |member: &Member| f64::from(member.weight.get());
        let total_weight: f64 = ring.members.values().map(weight).sum();
        let replicas: f64 = replica_counts.values().sum();
        let deviation = |(node, member): (&NodeId, &Member)| {
            (replica_counts.get(node).unwrap_or(&0.0) - weight(member) / total_weight * replicas)
                .abs()
        };
        let max_deviation = ring.members.iter().map(deviation).fold(0.0, f64::max);
        Self { plan, max_deviation }
    }
}

impl Config {
    /// Passes each step to `plan_step`, which must return the step's plan.
    pub fn run(self, mut plan_step: impl FnMut(&Step) -> Plan) {
        let member = self.member(1);
        let founder = NodeId::new(1);
        let cluster = ClusterId::new(1);
        let initial_ring = Ring::bootstrap(cluster, self.partitions, REPLICAS, founder, member);
        let joins = (2..=self.nodes).map(|number| self.join(number)).collect();
        let full_ring =
            plan_step(&Step { name: "all nodes join", ring: initial_ring, changes: joins }).ring;
        let last = self.nodes;
        let change_node =
            |number: u16, change| vec![Change { node: NodeId::new(number.into()), change }];
        let heavier = StagedChange::Weight(weight(1000));
        let steps = [
            ("one more joins", vec![self.join(last + 1)]),
            ("one leaves", change_node(last, StagedChange::Leave)),
            ("one becomes ten times as heavy", change_node(1, heavier)),
            ("one changes its zone", change_node(1, StagedChange::Zone(zone(1 % self.zones)))),
            ("nothing changes", Vec::new()),
        ];
        for (name, changes) in steps {
            plan_step(&Step { name, ring: full_ring.clone(), changes });
        }
    }

    fn member(self, number: u16) -> Member {
        let factor = if number.is_multiple_of(7) { 5 } else { 1 };
        let factor = if number.is_multiple_of(3) { 2 } else { factor };
        Member {
            name: format!("n{number}"),
            zone: zone((number - 1) % self.zones),
            weight: weight(100 * factor),
            region: RegionId::FIRST,
        }
    }

    fn join(self, number: u16) -> Change {
        Change { node: NodeId::new(number.into()), change: self.member(number).into() }
    }
}

fn zone(number: u16) -> String {
    format!("z{number}")
}

fn weight(weight: u32) -> Weight {
    Weight::new(weight).expect("within its bounds")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_steps_with_changes_move_replicas() {
        let partitions = PartitionCount::new(64).expect("a power of two");
        let config = Config { nodes: 8, zones: 3, partitions };
        let mut moves = Vec::new();
        config.run(|step| {
            let report = PlanReport::new(step.plan());
            assert!(report.max_deviation.is_finite());
            moves.push((step.name, report.plan.moves.len()));
            report.plan
        });
        assert_eq!(moves.len(), 6);
        assert!(moves[..5].iter().all(|(_, moves)| *moves > 0), "{moves:?}");
        assert_eq!(moves[5], ("nothing changes", 0));
    }
}
