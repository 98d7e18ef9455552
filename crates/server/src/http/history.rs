//! A fixed-size history of the node's last ten minutes, sampled every second, for the console's plots and for
//! clients.
//!
//! Samples hold cumulative counters, so the difference between two samples is the activity between them. For
//! longer periods, scrape the metrics.

mod events;

use std::collections::VecDeque;

use parking_lot::{Mutex, MutexGuard};
use stator_client::StepDocument;
use stator_core::identity::NodeId;
use stator_core::protocol::status::BackgroundCounts;
use stator_node::{NodeStats, OperationKind, RequestOutcome};

use self::events::EventDetector;
use crate::clock;

pub(super) use events::{Event, NodeState};

/// The number of samples retained, at one per second.
pub(super) const MAX_SAMPLES: usize = 600;
/// The number of samples in a step.
pub(super) const SAMPLES_PER_STEP: usize = 5;
/// The maximum number of peers whose phi is recorded.
const MAX_PEERS: usize = 256;
/// The number of recent events that are kept.
const MAX_EVENTS: usize = 100;

/// Samples of the node's last ten minutes, and recent events.
#[derive(Debug, Default)]
pub(super) struct History(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    samples: VecDeque<Sample>,
    /// The number of samples evicted so far.
    dropped: u64,
    events: VecDeque<Event>,
    detector: EventDetector,
}

/// A snapshot of the node. Counters are cumulative since startup.
#[derive(Clone, Debug, Default)]
struct Sample {
    stats: NodeStats,
    background: BackgroundCounts,
    hints_held: u64,
    phi: Vec<(NodeId, f32)>,
}

/// Keeps only the statistics that steps need, to save memory.
///
/// Failures are those that this node's clients got. A coordinator never sees the requests that are refused before
/// they start, which are nearly all once too few replicas are up.
fn trim_stats(stats: NodeStats) -> NodeStats {
    use OperationKind::{Delete, Get, Put};
    use RequestOutcome::{Indeterminate, Refused};
    let count = |kinds: &[OperationKind], outcomes: &[RequestOutcome]| -> u64 {
        let requests = stats.apis.iter().flat_map(|api| &api.requests);
        let requests = requests.filter(|requests| kinds.contains(&requests.kind));
        let counts = requests.flat_map(|requests| &requests.outcomes);
        counts.filter(|(outcome, _)| outcomes.contains(outcome)).map(|(_, count)| count).sum()
    };
    NodeStats {
        gets_failed: count(&[Get], &[Refused, Indeterminate]),
        puts_refused: count(&[Put, Delete], &[Refused]),
        puts_indeterminate: count(&[Put, Delete], &[Indeterminate]),
        gets: stats.gets,
        get_micros: stats.get_micros,
        puts: stats.puts,
        put_micros: stats.put_micros,
        hedged: stats.hedged,
        ..NodeStats::default()
    }
}

impl History {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }

    /// Records a sample, and an event for each change since the previous sample.
    pub(super) fn record(&self, id: NodeId, name: &str, stats: NodeStats, state: NodeState<'_>) {
        let NodeState { activity, cluster, .. } = state;
        let sample = Sample {
            stats: trim_stats(stats),
            background: activity.background,
            hints_held: activity.hints.values().sum(),
            phi: cluster.members.iter().take(MAX_PEERS).map(|m| (m.id, m.phi as f32)).collect(),
        };
        let mut inner = self.lock();
        inner.add(sample);
        let events = inner.detector.compare(id, name, state);
        let at = clock::now();
        inner.push_events(events.into_iter().map(|text| Event { at, text }));
    }

    /// Returns the most recent events, newest first.
    pub(super) fn events(&self, limit: usize) -> Vec<Event> {
        self.lock().events.iter().rev().take(limit).cloned().collect()
    }

    /// A peer's phi for each second, oldest first.
    pub(super) fn phi(&self, peer: NodeId) -> Vec<f64> {
        let inner = self.lock();
        let peer_phi = |sample: &Sample| {
            let entry = sample.phi.iter().find(|(node, _)| *node == peer);
            entry.map(|(_, phi)| f64::from(*phi))
        };
        inner.samples.iter().filter_map(peer_phi).collect()
    }

    /// Returns all complete steps. Boundaries are aligned to the total sample count, so a step never changes
    /// until it is evicted.
    pub(super) fn steps(&self) -> Vec<StepDocument> {
        let inner = self.lock();
        let past_last_end = inner.dropped as usize % SAMPLES_PER_STEP;
        let first = (SAMPLES_PER_STEP - past_last_end) % SAMPLES_PER_STEP;
        let ends: Vec<&Sample> =
            inner.samples.iter().skip(first).step_by(SAMPLES_PER_STEP).collect();
        ends.windows(2).map(|ends| step(ends[0], ends[1])).collect()
    }
}

impl Inner {
    fn add(&mut self, sample: Sample) {
        if self.samples.len() == MAX_SAMPLES {
            self.samples.pop_front();
            self.dropped += 1;
        }
        self.samples.push_back(sample);
    }

    fn push_events(&mut self, events: impl IntoIterator<Item = Event>) {
        self.events.extend(events);
        while self.events.len() > MAX_EVENTS {
            self.events.pop_front();
        }
    }
}

/// Computes the activity between two samples.
fn step(from: &Sample, to: &Sample) -> StepDocument {
    let (stats, before) = (&to.stats, &from.stats);
    let (background, background_before) = (&to.background, &from.background);
    StepDocument {
        gets: stats.gets.saturating_sub(before.gets),
        gets_failed: stats.gets_failed.saturating_sub(before.gets_failed),
        puts: stats.puts.saturating_sub(before.puts),
        puts_refused: stats.puts_refused.saturating_sub(before.puts_refused),
        puts_indeterminate: stats.puts_indeterminate.saturating_sub(before.puts_indeterminate),
        get_micros: stats.get_micros.since(&before.get_micros).nonempty_buckets(),
        put_micros: stats.put_micros.since(&before.put_micros).nonempty_buckets(),
        read_repairs: background.read_repairs.saturating_sub(background_before.read_repairs),
        hedged: stats.hedged.saturating_sub(before.hedged),
        hints_stored: background.hints_stored.saturating_sub(background_before.hints_stored),
        hints_delivered: background
            .hints_delivered
            .saturating_sub(background_before.hints_delivered),
        hints_held: to.hints_held,
        exchanged_objects: background
            .exchanged_objects
            .saturating_sub(background_before.exchanged_objects),
    }
}

#[cfg(test)]
mod tests;
