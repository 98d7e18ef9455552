//! Visits every state of a small world once. The search is depth-first, which needs little memory and reaches
//! terminal states early. If it finds a violation, a breadth-first search then finds the shortest
//! counterexample.

use std::collections::{BTreeSet, VecDeque};

use super::Fingerprint;
use super::choice::Choice;
use super::cluster::Cluster;
use super::findings::{Counterexample, Findings};
use super::scenario::Scenario;
use crate::checkers::Violation;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    DepthFirst,
    BreadthFirst,
}

/// The transition by which a state was first reached.
#[derive(Clone, Copy, Debug)]
struct Edge {
    /// The index of the previous state.
    parent: usize,
    choice: Choice,
}

/// The state of a search.
struct Search<'a> {
    scenario: &'a Scenario,
    order: Order,
    visited: BTreeSet<Fingerprint>,
    /// The incoming edge of each state, in discovery order. The initial state has none.
    edges: Vec<Option<Edge>>,
    /// States that have not been expanded yet.
    frontier: VecDeque<(usize, Cluster)>,
    /// Histories that have already been checked.
    checked: BTreeSet<Fingerprint>,
    findings: Findings,
}

/// Explores a world until all states are visited, `max_states` is reached, or a violation is found. Reports
/// the shortest counterexample, unless the breadth-first search for it reaches `max_states` first.
pub fn explore(scenario: &Scenario, max_states: u64) -> Findings {
    let mut findings = visit(scenario, max_states, Order::DepthFirst);
    if findings.counterexample.is_some() {
        let shortest = visit(scenario, max_states, Order::BreadthFirst);
        findings.counterexample = shortest.counterexample.or(findings.counterexample);
    }
    findings
}

fn visit(scenario: &Scenario, max_states: u64, order: Order) -> Findings {
    let mut search = Search {
        scenario,
        order,
        visited: BTreeSet::new(),
        edges: Vec::new(),
        frontier: VecDeque::new(),
        checked: BTreeSet::new(),
        findings: Findings::new(&scenario.name),
    };
    search.enqueue(None, Cluster::new(scenario));
    while let Some((index, cluster)) = search.next() {
        if let Some((violation, phase)) = search.check(&cluster) {
            search.findings.counterexample = Some(search.replay(index, violation, phase));
            return search.findings;
        }
        for choice in cluster.choices() {
            let mut next = cluster.clone();
            next.apply(choice);
            search.findings.steps += 1;
            search.enqueue(Some(Edge { parent: index, choice }), next);
        }
        if search.findings.states >= max_states && !search.frontier.is_empty() {
            return search.findings;
        }
    }
    search.findings.exhausted = true;
    search.findings
}

impl Search<'_> {
    fn next(&mut self) -> Option<(usize, Cluster)> {
        match self.order {
            Order::DepthFirst => self.frontier.pop_back(),
            Order::BreadthFirst => self.frontier.pop_front(),
        }
    }

    fn enqueue(&mut self, edge: Option<Edge>, cluster: Cluster) {
        if !self.visited.insert(cluster.fingerprint()) {
            return;
        }
        self.findings.states += 1;
        self.frontier.push_back((self.edges.len(), cluster));
        self.edges.push(edge);
    }

    /// Checks a state, returning the first violation and the phase in which it was found.
    fn check(&mut self, cluster: &Cluster) -> Option<(Violation, Phase)> {
        if self.checked.insert(cluster.history_fingerprint())
            && let Some(violation) = cluster.violation()
        {
            return Some((violation, Phase::Calls));
        }
        if !cluster.is_quiescent() {
            return None;
        }
        self.findings.terminal_states += 1;
        let mut end = cluster.clone();
        end.read_all();
        Some((end.violation()?, Phase::FinalRead))
    }

    /// Replays the path to a state with tracing enabled.
    fn replay(&self, index: usize, violation: Violation, phase: Phase) -> Counterexample {
        let mut choices = Vec::new();
        let mut current = index;
        while let Some(Edge { parent, choice }) = self.edges[current] {
            choices.push(choice);
            current = parent;
        }
        let mut cluster = Cluster::with_trace(self.scenario);
        for &choice in choices.iter().rev() {
            cluster.apply(choice);
        }
        if let Phase::FinalRead = phase {
            cluster.read_all();
        }
        Counterexample { violation, choices: choices.len(), trace: cluster.into_trace() }
    }
}

/// Where a violation was found.
#[derive(Clone, Copy, Debug)]
enum Phase {
    /// In the calls so far.
    Calls,
    /// By the final read.
    FinalRead,
}
