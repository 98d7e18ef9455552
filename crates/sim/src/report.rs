//! The results of a run or of a sweep, as one line of JSON or as text.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use crate::checkers::{Violation, check};
use crate::faults::{FaultKind, name_of};
use crate::history::{Asked, Collections, History, WriteKind};
use crate::world::{Aftermath, Deeds, Life};

/// The results of one run.
#[derive(Clone, Debug)]
pub struct Report {
    pub seed: u64,
    /// The hash of the trace, in hex.
    pub trace_hash: String,
    pub nodes: usize,
    /// How often each fault of the run was injected.
    pub faults: BTreeMap<String, u64>,
    /// Operations by kind and outcome, such as `get_done`.
    pub operations: BTreeMap<String, u64>,
    /// Reads by the number of versions returned, without the final reads.
    pub reads_by_versions: BTreeMap<usize, u64>,
    /// Collection rounds that replicas carried out, and what they dropped and pruned.
    pub collections: BTreeMap<&'static str, u64>,
    /// What operators did to the ring.
    pub ring_changes: BTreeMap<&'static str, u64>,
    pub violations: Vec<Violation>,
    pub simulated: Duration,
    pub events: u64,
}

impl Report {
    /// Runs the checkers on the results of a run.
    pub fn of(seed: u64, aftermath: &Aftermath) -> Self {
        let history = &aftermath.history;
        let mut operations = BTreeMap::new();
        for call in &history.calls {
            let kind = match call.asked {
                Asked::Get { .. } => "get",
                Asked::Write(place) => match history.keys[call.key].writes[place].kind {
                    WriteKind::Value(_) => "put",
                    WriteKind::Tombstone | WriteKind::DeleteWhatIsRead => "delete",
                },
            };
            *operations.entry(format!("{kind}_{}", call.fate.name())).or_default() += 1;
        }
        for call in &history.strong.calls {
            *operations.entry(format!("strong_{}", call.told.name())).or_default() += 1;
        }
        Self {
            seed,
            trace_hash: aftermath.trace_hash.clone(),
            nodes: aftermath.nodes,
            faults: aftermath.faults.counts().iter().map(|(kind, &n)| (name_of(kind), n)).collect(),
            operations,
            reads_by_versions: reads_by_versions(history),
            collections: collections(history),
            ring_changes: ring_changes(&aftermath.deeds),
            violations: check(history),
            simulated: aftermath.simulated,
            events: aftermath.events,
        }
    }

    /// The results as a JSON document.
    pub fn json(&self) -> Value {
        json!({
            "seed": self.seed,
            "trace_hash": self.trace_hash,
            "nodes": self.nodes,
            "faults": self.faults,
            "operations": self.operations,
            "reads_by_versions": self.reads_by_versions,
            "collections": self.collections,
            "ring_changes": self.ring_changes,
            "violations": violations_json(&self.violations),
            "simulated_seconds": self.simulated.as_secs_f64(),
            "events": self.events,
        })
    }

    /// The results in a few lines of text.
    pub fn text(&self) -> String {
        let head = format!(
            "seed {}: {} nodes, {:.0} simulated seconds, {} events, trace {}",
            self.seed,
            self.nodes,
            self.simulated.as_secs_f64(),
            self.events,
            &self.trace_hash[..16]
        );
        let lines = [
            head,
            format!("  faults: {}", counts(&self.faults)),
            format!("  operations: {}", counts(&self.operations)),
            format!("  {}", verdict(self.violations.len() as u64)),
        ];
        lines.join("\n")
    }
}

fn collections(history: &History) -> BTreeMap<&'static str, u64> {
    let Collections { rounds, dropped, pruned } = history.collections;
    BTreeMap::from([
        ("rounds", rounds),
        ("tombstones_dropped", dropped),
        ("vectors_pruned", pruned),
    ])
}

fn ring_changes(deeds: &Deeds) -> BTreeMap<&'static str, u64> {
    BTreeMap::from([
        ("committed", deeds.committed),
        ("replicas_raised", deeds.replicas_raised),
        ("replicas_lowered", deeds.replicas_lowered),
        ("rebalanced", deeds.rebalanced),
        ("distant_frames", deeds.distant_frames),
        ("told_to_wait", deeds.told_to_wait),
        ("overtaken", deeds.overtaken),
        ("declared_dead", deeds.declared_dead),
        ("left", deeds.left),
        ("users_changed", deeds.users_changed),
        ("backups", deeds.backups),
        ("changes_consumed", deeds.changes_consumed),
        ("consumers_killed", deeds.consumers_killed),
        ("positions_expired", deeds.positions_expired),
        ("typed_calls", deeds.typed_calls),
        ("increments_repeated", deeds.increments_repeated),
        ("counters_folded", deeds.counters_folded),
        ("commands", deeds.commands),
        ("commands_replied", deeds.commands_replied),
        ("listings", deeds.listings),
        ("buckets_dropped", deeds.buckets_dropped),
        ("databases_converted", deeds.databases_converted),
        ("sessions_checked", deeds.sessions_checked),
    ])
}

fn reads_by_versions(history: &History) -> BTreeMap<usize, u64> {
    let mut reads = BTreeMap::new();
    let readings = history.keys.iter().flat_map(|key| &key.readings);
    for reading in readings.filter(|reading| !reading.last) {
        *reads.entry(reading.versions.len()).or_default() += 1;
    }
    reads
}

fn violations_json(violations: &[Violation]) -> Value {
    violations
        .iter()
        .map(|found| json!({ "checker": found.checker, "sentence": found.sentence }))
        .collect()
}

fn counts<K: AsRef<str>>(map: &BTreeMap<K, u64>) -> String {
    let shown: Vec<String> = map.iter().map(|(name, n)| format!("{}={n}", name.as_ref())).collect();
    if shown.is_empty() { "none".to_owned() } else { shown.join(" ") }
}

fn add<K: Clone + Ord>(sums: &mut BTreeMap<K, u64>, more: &BTreeMap<K, u64>) {
    for (name, n) in more {
        *sums.entry(name.clone()).or_default() += n;
    }
}

fn verdict(violations: u64) -> String {
    if violations == 0 { "no violation".to_owned() } else { format!("{violations} VIOLATIONS") }
}

/// The totals of many runs.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// The life that all runs led.
    life: Life,
    pub runs: u64,
    /// Seeds with a violation.
    pub failed: Vec<u64>,
    pub violations: u64,
    faults: BTreeMap<String, u64>,
    operations: BTreeMap<String, u64>,
    reads_by_versions: BTreeMap<usize, u64>,
    collections: BTreeMap<&'static str, u64>,
    ring_changes: BTreeMap<&'static str, u64>,
    simulated: Duration,
    events: u64,
}

/// A sweep of fewer runs than this may miss a kind of fault by chance.
const RUNS_THAT_SHOW_EVERY_FAULT: u64 = 50;

impl Totals {
    /// Totals without any runs yet.
    pub fn of(life: Life) -> Self {
        Self { life, ..Self::default() }
    }

    pub fn add(&mut self, report: &Report) {
        self.runs += 1;
        self.simulated += report.simulated;
        self.events += report.events;
        self.violations += report.violations.len() as u64;
        if !report.violations.is_empty() {
            self.failed.push(report.seed);
        }
        add(&mut self.faults, &report.faults);
        add(&mut self.operations, &report.operations);
        add(&mut self.reads_by_versions, &report.reads_by_versions);
        add(&mut self.collections, &report.collections);
        add(&mut self.ring_changes, &report.ring_changes);
    }

    /// Faults that belong to this life but were never injected, which is a gap in the sweep.
    pub fn never_injected(&self) -> Vec<String> {
        let on = FaultKind::all().filter(|kind| self.life.has(*kind)).map(|kind| name_of(&kind));
        on.filter(|name| self.faults.get(name).is_none_or(|&n| n == 0)).collect()
    }

    /// Whether there was a violation, or a gap in a large sweep.
    pub fn is_failure(&self) -> bool {
        let holes = self.runs >= RUNS_THAT_SHOW_EVERY_FAULT && !self.never_injected().is_empty();
        self.violations > 0 || holes
    }

    /// The totals as a JSON document.
    pub fn json(&self, wall: Duration) -> Value {
        json!({
            "totals": {
                "runs": self.runs,
                "violations": self.violations,
                "failed_seeds": self.failed,
                "faults": self.faults,
                "faults_never_injected": self.never_injected(),
                "operations": self.operations,
                "reads_by_versions": self.reads_by_versions,
                "collections": self.collections,
                "ring_changes": self.ring_changes,
                "simulated_seconds": self.simulated.as_secs_f64(),
                "wall_seconds": wall.as_secs_f64(),
                "simulated_per_wall": self.simulated.as_secs_f64() / wall.as_secs_f64(),
                "events_per_second": self.events as f64 / wall.as_secs_f64(),
            }
        })
    }

    /// The totals in a few lines of text.
    pub fn text(&self, wall: Duration) -> String {
        let head = format!(
            "{} runs, {:.0} simulated seconds in {:.1} s: {:.0} times real time, {:.0} events/s",
            self.runs,
            self.simulated.as_secs_f64(),
            wall.as_secs_f64(),
            self.simulated.as_secs_f64() / wall.as_secs_f64(),
            self.events as f64 / wall.as_secs_f64(),
        );
        let mut lines = vec![head, format!("  faults: {}", counts(&self.faults))];
        lines.push(format!("  never injected: {:?}", self.never_injected()));
        lines.push(format!("  operations: {}", counts(&self.operations)));
        let reads = self.reads_by_versions.iter().map(|(versions, n)| (versions.to_string(), *n));
        lines.push(format!("  reads by number of versions: {}", counts(&reads.collect())));
        lines.push(format!("  collections: {}", counts(&self.collections)));
        lines.push(format!("  ring changes: {}", counts(&self.ring_changes)));
        let verdict = verdict(self.violations);
        lines.push(format!("  {verdict}; failed seeds: {:?}", self.failed));
        lines.join("\n")
    }
}
