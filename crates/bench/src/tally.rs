//! The measurements: latencies by kind of operation and errors by kind, in total and over time.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;

use crate::mix::OperationKind;

/// Two minutes: an upper bound on latency, even for requests that were long overdue.
const MAX_LATENCY_MICROS: u64 = 120_000_000;
/// Enough for an hour at the shortest slot length, and more than a plot can show.
const MAX_SLOTS: usize = 1 << 20;

/// Why an operation failed.
pub type ErrorKind = Cow<'static, str>;

/// Latencies in microseconds, and errors.
#[derive(Clone, Debug)]
pub struct Tally {
    pub puts: Histogram<u64>,
    pub gets: Histogram<u64>,
    /// Read-modify-writes, from the read to the acknowledgement.
    pub modifies: Histogram<u64>,
    pub errors: BTreeMap<ErrorKind, u64>,
    /// All operations, grouped by completion time.
    pub slots: Vec<Slot>,
}

/// The operations that completed in one interval.
#[derive(Clone, Debug)]
pub struct Slot {
    /// Latencies of all operations, less precise than the totals.
    pub latencies: Histogram<u32>,
    pub errors: u64,
}

impl Default for Slot {
    fn default() -> Self {
        let latencies = Histogram::new(2).expect("valid precision");
        Self { latencies, errors: 0 }
    }
}

impl Default for Tally {
    fn default() -> Self {
        let histogram = || {
            Histogram::new_with_bounds(1, MAX_LATENCY_MICROS, 3)
                .expect("valid bounds and precision")
        };
        Self {
            puts: histogram(),
            gets: histogram(),
            modifies: histogram(),
            errors: BTreeMap::new(),
            slots: Vec::new(),
        }
    }
}

impl Tally {
    pub fn operations(&self) -> u64 {
        self.by_kind().iter().map(|(_, histogram)| histogram.len()).sum()
    }

    pub fn failures(&self) -> u64 {
        self.errors.values().sum()
    }

    /// The latencies by kind of operation.
    pub const fn by_kind(&self) -> [(&'static str, &Histogram<u64>); 3] {
        [("put", &self.puts), ("get", &self.gets), ("rmw", &self.modifies)]
    }

    /// Records an operation's latency, or its error.
    pub(crate) fn record(
        &mut self,
        operation: OperationKind,
        latency: Duration,
        outcome: Result<(), ErrorKind>,
    ) {
        if let Err(kind) = outcome {
            *self.errors.entry(kind).or_default() += 1;
            return;
        }
        let histogram = match operation {
            OperationKind::Put => &mut self.puts,
            OperationKind::Get => &mut self.gets,
            OperationKind::Modify => &mut self.modifies,
        };
        histogram.saturating_record(micros(latency));
    }

    /// Counts an operation in its time slot.
    pub(crate) fn record_in_slot(&mut self, slot: usize, latency: Duration, succeeded: bool) {
        if slot >= MAX_SLOTS {
            return;
        }
        if self.slots.len() <= slot {
            self.slots.resize_with(slot + 1, Slot::default);
        }
        let slot = &mut self.slots[slot];
        if succeeded {
            let message = "the histogram resizes automatically";
            slot.latencies.record(micros(latency)).expect(message);
        } else {
            slot.errors += 1;
        }
    }

    /// Adds the measurements of another worker or period.
    pub fn merge(&mut self, other: &Self) {
        let message = "the histograms have equal bounds or resize automatically";
        self.puts.add(&other.puts).expect(message);
        self.gets.add(&other.gets).expect(message);
        self.modifies.add(&other.modifies).expect(message);
        for (kind, count) in &other.errors {
            *self.errors.entry(kind.clone()).or_default() += count;
        }
        if self.slots.len() < other.slots.len() {
            self.slots.resize_with(other.slots.len(), Slot::default);
        }
        for (slot, other) in self.slots.iter_mut().zip(&other.slots) {
            slot.latencies.add(&other.latencies).expect(message);
            slot.errors += other.errors;
        }
    }
}

fn micros(latency: Duration) -> u64 {
    u64::try_from(latency.as_micros()).unwrap_or(MAX_LATENCY_MICROS).clamp(1, MAX_LATENCY_MICROS)
}
