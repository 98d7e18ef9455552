//! The statistics of a run: operations, faults, violations, and the longest outages.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use stator_sim::history::{Call, CallKind, CallOutcome, History, WriteKind};

use super::adversary::Fault;

/// Statistics accumulated over all rounds.
#[derive(Debug, Default)]
pub(super) struct Tally {
    operations: BTreeMap<(&'static str, &'static str), u64>,
    faults: BTreeMap<Fault, u64>,
    /// The number of stores deleted between healing and the final read.
    pub(super) stores_lost: u64,
    /// The number of keys checked.
    keys: usize,
    pub(super) violations: usize,
    /// The longest period without a successful write on any node.
    max_write_gap: Duration,
    /// The longest period without a successful read on any node.
    max_read_gap: Duration,
}

impl Tally {
    /// Adds the history of a round whose faults lasted for `duration`.
    pub(super) fn add(&mut self, history: &History, duration: Duration) {
        self.keys += history.keys.len();
        for call in &history.calls {
            *self.operations.entry((kind(history, call), call.outcome.name())).or_default() += 1;
        }
        let is_read = |call: &Call| matches!(call.kind, CallKind::Get { .. });
        self.max_write_gap =
            self.max_write_gap.max(longest_gap(history, duration, |call| !is_read(call)));
        self.max_read_gap = self.max_read_gap.max(longest_gap(history, duration, is_read));
    }

    /// Adds the faults of a round.
    pub(super) fn add_faults(&mut self, faults: BTreeMap<Fault, u64>) {
        for (fault, count) in faults {
            *self.faults.entry(fault).or_default() += count;
        }
    }

    /// The fault kinds that were never injected.
    pub(super) fn never_injected(&self) -> Vec<&'static str> {
        let missing = Fault::ALL.into_iter().filter(|fault| !self.faults.contains_key(fault));
        missing.map(Fault::name).collect()
    }

    /// The number of acknowledged writes.
    pub(super) fn acknowledged(&self) -> u64 {
        self.success_count("put") + self.success_count("delete")
    }

    fn success_count(&self, kind: &'static str) -> u64 {
        self.operations.get(&(kind, CallOutcome::Done.name())).copied().unwrap_or(0)
    }
}

fn kind(history: &History, call: &Call) -> &'static str {
    match call.kind {
        CallKind::Get { .. } => "get",
        CallKind::Write(index) => match history.keys[call.key].writes[index].kind {
            WriteKind::Value(_) => "put",
            WriteKind::Tombstone | WriteKind::BlindDelete => "delete",
        },
    }
}

/// The longest period during the chaos in which no call matching `filter` succeeded.
fn longest_gap(history: &History, duration: Duration, filter: impl Fn(&Call) -> bool) -> Duration {
    let successes =
        history.calls.iter().filter(|call| call.outcome == CallOutcome::Done && filter(call));
    let start = stator_core::time::Instant::default();
    let end = start.after(duration);
    let mut times: Vec<_> =
        successes.filter_map(|call| call.ended_at).filter(|&at| at < end).collect();
    times.extend([start, end]);
    times.sort();
    times.windows(2).map(|pair| pair[1].since(pair[0])).max().unwrap_or(duration)
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "  operations:")?;
        for ((kind, fate), count) in &self.operations {
            write!(f, " {kind} {fate}={count}")?;
        }
        write!(f, "\n  faults:")?;
        for (fault, count) in &self.faults {
            write!(f, " {}={count}", fault.name())?;
        }
        write!(f, " stores lost={}", self.stores_lost)?;
        writeln!(f, "\n  keys checked: {}; violations: {}", self.keys, self.violations)?;
        write!(
            f,
            "  longest time without an acknowledged write: {:.1} s, without an answered read: {:.1} s",
            self.max_write_gap.as_secs_f64(),
            self.max_read_gap.as_secs_f64()
        )
    }
}
