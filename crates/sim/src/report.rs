//! The results of a run or of a sweep, as one line of JSON or as text.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use crate::checkers::{Violation, check};
use crate::faults::{FaultKind, name_of};
use crate::history::{CallKind, CollectionStats, History, WriteKind};
use crate::world::{Life, RunOutput, RunStats};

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
    /// Read counts by number of versions returned, excluding the final reads.
    pub reads_by_versions: BTreeMap<usize, u64>,
    /// The number of collection rounds, dropped tombstones and pruned vectors.
    pub collections: BTreeMap<&'static str, u64>,
    /// Counts of ring changes and other workload events.
    pub ring_changes: BTreeMap<&'static str, u64>,
    pub violations: Vec<Violation>,
    pub simulated_time: Duration,
    pub events: u64,
}

impl Report {
    /// Runs the checkers on the results of a run.
    pub fn new(seed: u64, output: &RunOutput) -> Self {
        let history = &output.history;
        let mut operations = BTreeMap::from([
            ("disk_read_warmed".to_owned(), history.disk_reads.warmed),
            ("disk_read_blocking".to_owned(), history.disk_reads.blocking),
        ]);
        for call in &history.calls {
            let kind = match call.kind {
                CallKind::Get { .. } => "get",
                CallKind::Write(index) => match history.keys[call.key].writes[index].kind {
                    WriteKind::Value(_) => "put",
                    WriteKind::Tombstone | WriteKind::BlindDelete => "delete",
                },
            };
            *operations.entry(format!("{kind}_{}", call.outcome.name())).or_default() += 1;
        }
        for call in &history.strong.calls {
            *operations.entry(format!("strong_{}", call.outcome.name())).or_default() += 1;
        }
        Self {
            seed,
            trace_hash: output.trace_hash.clone(),
            nodes: output.nodes,
            faults: output.faults.counts().iter().map(|(kind, &n)| (name_of(kind), n)).collect(),
            operations,
            reads_by_versions: reads_by_versions(history),
            collections: collections(history),
            ring_changes: ring_changes(&output.stats),
            violations: check(history),
            simulated_time: output.simulated_time,
            events: output.events,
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
            "simulated_seconds": self.simulated_time.as_secs_f64(),
            "events": self.events,
        })
    }

    /// The results in a few lines of text.
    pub fn text(&self) -> String {
        let head = format!(
            "seed {}: {} nodes, {:.0} simulated seconds, {} events, trace {}",
            self.seed,
            self.nodes,
            self.simulated_time.as_secs_f64(),
            self.events,
            &self.trace_hash[..16]
        );
        let lines = [
            head,
            format!("  faults: {}", format_counts(&self.faults)),
            format!("  operations: {}", format_counts(&self.operations)),
            format!("  {}", verdict(self.violations.len() as u64)),
        ];
        lines.join("\n")
    }
}

fn collections(history: &History) -> BTreeMap<&'static str, u64> {
    let CollectionStats { rounds, dropped, pruned } = history.collections;
    BTreeMap::from([
        ("rounds", rounds),
        ("tombstones_dropped", dropped),
        ("vectors_pruned", pruned),
    ])
}

fn ring_changes(stats: &RunStats) -> BTreeMap<&'static str, u64> {
    BTreeMap::from([
        ("committed", stats.committed),
        ("replicas_raised", stats.replicas_raised),
        ("replicas_lowered", stats.replicas_lowered),
        ("rebalanced", stats.rebalanced),
        ("regions_joined", stats.regions_joined),
        ("regions_removed", stats.regions_removed),
        ("distant_frames", stats.cross_zone_frames),
        ("told_to_wait", stats.commits_blocked),
        ("overtaken", stats.commits_overtaken),
        ("cancelled", stats.cancelled),
        ("declared_dead", stats.declared_dead),
        ("left", stats.nodes_left),
        ("users_changed", stats.users_changed),
        ("backups", stats.backups),
        ("changes_consumed", stats.changes_consumed),
        ("consumers_killed", stats.consumers_killed),
        ("positions_expired", stats.positions_expired),
        ("typed_calls", stats.typed_calls),
        ("increments_repeated", stats.increments_repeated),
        ("counters_folded", stats.counters_folded),
        ("commands", stats.commands),
        ("commands_replied", stats.commands_replied),
        ("pipelines_abandoned", stats.pipelines_abandoned),
        ("pipelined_keys_checked", stats.pipelined_keys_checked),
        ("listings", stats.listings),
        ("buckets_dropped", stats.buckets_dropped),
        ("databases_converted", stats.databases_converted),
        ("leaders_killed", stats.leaders_killed),
        ("sessions_checked", stats.sessions_checked),
        ("episodes_checked", stats.episodes_checked),
        ("tools_killed", stats.tools_killed),
        ("tools_failed", stats.tools_failed),
        ("tool_runs_checked", stats.tool_runs_checked),
        ("claims_checked", stats.claims_checked),
        ("upgraded", stats.nodes_upgraded),
        ("frames_to_old_nodes", stats.frames_to_old_nodes),
    ])
}

fn reads_by_versions(history: &History) -> BTreeMap<usize, u64> {
    let mut reads = BTreeMap::new();
    let results = history.keys.iter().flat_map(|key| &key.reads);
    for read in results.filter(|read| !read.is_final) {
        *reads.entry(read.versions.len()).or_default() += 1;
    }
    reads
}

fn violations_json(violations: &[Violation]) -> Value {
    violations
        .iter()
        .map(|violation| json!({ "checker": violation.checker, "sentence": violation.message }))
        .collect()
}

fn format_counts<K: AsRef<str>>(map: &BTreeMap<K, u64>) -> String {
    let pairs: Vec<String> = map.iter().map(|(name, n)| format!("{}={n}", name.as_ref())).collect();
    if pairs.is_empty() { "none".to_owned() } else { pairs.join(" ") }
}

fn add_counts<K: Clone + Ord>(sums: &mut BTreeMap<K, u64>, counts: &BTreeMap<K, u64>) {
    for (name, n) in counts {
        *sums.entry(name.clone()).or_default() += n;
    }
}

fn verdict(violations: u64) -> String {
    if violations == 0 { "no violation".to_owned() } else { format!("{violations} VIOLATIONS") }
}

/// The totals of many runs.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// The life shared by all runs.
    life: Life,
    pub runs: u64,
    /// Seeds with a violation.
    pub failed_seeds: Vec<u64>,
    pub violations: u64,
    faults: BTreeMap<String, u64>,
    operations: BTreeMap<String, u64>,
    reads_by_versions: BTreeMap<usize, u64>,
    collections: BTreeMap<&'static str, u64>,
    ring_changes: BTreeMap<&'static str, u64>,
    simulated_time: Duration,
    events: u64,
}

/// A sweep of fewer runs than this may miss a kind of fault by chance.
const MIN_RUNS_FOR_FAULT_COVERAGE: u64 = 50;

impl Totals {
    /// Creates empty totals.
    pub fn new(life: Life) -> Self {
        Self { life, ..Self::default() }
    }

    pub fn add(&mut self, report: &Report) {
        self.runs += 1;
        self.simulated_time += report.simulated_time;
        self.events += report.events;
        self.violations += report.violations.len() as u64;
        if !report.violations.is_empty() {
            self.failed_seeds.push(report.seed);
        }
        add_counts(&mut self.faults, &report.faults);
        add_counts(&mut self.operations, &report.operations);
        add_counts(&mut self.reads_by_versions, &report.reads_by_versions);
        add_counts(&mut self.collections, &report.collections);
        add_counts(&mut self.ring_changes, &report.ring_changes);
    }

    /// Returns the faults that this life supports but that no run injected.
    pub fn never_injected(&self) -> Vec<String> {
        let enabled =
            FaultKind::all().filter(|kind| self.life.has_fault(*kind)).map(|kind| name_of(&kind));
        enabled.filter(|name| self.faults.get(name).is_none_or(|&n| n == 0)).collect()
    }

    /// Whether there was a violation, or a large sweep never injected one of its life's faults.
    pub fn is_failure(&self) -> bool {
        let has_gaps =
            self.runs >= MIN_RUNS_FOR_FAULT_COVERAGE && !self.never_injected().is_empty();
        self.violations > 0 || has_gaps
    }

    /// The totals as a JSON document.
    pub fn json(&self, elapsed: Duration) -> Value {
        json!({
            "totals": {
                "runs": self.runs,
                "violations": self.violations,
                "failed_seeds": self.failed_seeds,
                "faults": self.faults,
                "faults_never_injected": self.never_injected(),
                "operations": self.operations,
                "reads_by_versions": self.reads_by_versions,
                "collections": self.collections,
                "ring_changes": self.ring_changes,
                "simulated_seconds": self.simulated_time.as_secs_f64(),
                "wall_seconds": elapsed.as_secs_f64(),
                "simulated_per_wall": self.simulated_time.as_secs_f64() / elapsed.as_secs_f64(),
                "events_per_second": self.events as f64 / elapsed.as_secs_f64(),
            }
        })
    }

    /// The totals in a few lines of text.
    pub fn text(&self, elapsed: Duration) -> String {
        let head = format!(
            "{} runs, {:.0} simulated seconds in {:.1} s: {:.0} times real time, {:.0} events/s",
            self.runs,
            self.simulated_time.as_secs_f64(),
            elapsed.as_secs_f64(),
            self.simulated_time.as_secs_f64() / elapsed.as_secs_f64(),
            self.events as f64 / elapsed.as_secs_f64(),
        );
        let mut lines = vec![head, format!("  faults: {}", format_counts(&self.faults))];
        lines.push(format!("  never injected: {:?}", self.never_injected()));
        lines.push(format!("  operations: {}", format_counts(&self.operations)));
        let reads = self.reads_by_versions.iter().map(|(versions, n)| (versions.to_string(), *n));
        lines.push(format!("  reads by number of versions: {}", format_counts(&reads.collect())));
        lines.push(format!("  collections: {}", format_counts(&self.collections)));
        lines.push(format!("  ring changes: {}", format_counts(&self.ring_changes)));
        let verdict = verdict(self.violations);
        lines.push(format!("  {verdict}; failed seeds: {:?}", self.failed_seeds));
        lines.join("\n")
    }
}
