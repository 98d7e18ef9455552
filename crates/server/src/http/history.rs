//! The node's last ten minutes, second by second, in a fixed amount of memory: for the console's
//! plots, and for clients.
//!
//! A sample has counts since the node's start, so the difference of any two samples says what
//! happened between them. Longer periods are the business of a monitoring system, which reads the
//! metrics.

mod events;

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use stator_client::StepDocument;
use stator_core::identity::NodeId;
use stator_core::membership::admin::ClusterStatus;
use stator_core::protocol::status::{BackgroundCounts, NodeStatus};
use stator_node::NodeStats;

use self::events::Seen;
use crate::clock;

pub(super) use events::Event;

/// The number of samples that are kept: one each second.
pub(super) const KEPT: usize = 600;
/// The number of samples in a step.
pub(super) const STEP: usize = 5;
/// Suspicion is recorded for at most this many peers.
const PEERS: usize = 256;
/// The number of recent events that are kept.
const EVENTS: usize = 100;

/// The node's last ten minutes.
#[derive(Debug, Default)]
pub(super) struct History(Mutex<Kept>);

#[derive(Debug, Default)]
struct Kept {
    samples: VecDeque<Sample>,
    /// The number of samples that were dropped before those that are kept.
    dropped: u64,
    events: VecDeque<Event>,
    seen: Seen,
}

/// The state of the node at one moment. Counts are since its start.
#[derive(Clone, Debug, Default)]
struct Sample {
    stats: NodeStats,
    upkeep: BackgroundCounts,
    hints_held: u64,
    phi: Vec<(NodeId, f32)>,
}

/// The statistics that steps need. All others are dropped, since many samples are kept.
fn kept_of(stats: NodeStats) -> NodeStats {
    let NodeStats { gets, gets_failed, get_micros, hedged, .. } = stats;
    let NodeStats { puts, puts_refused, puts_indeterminate, put_micros, .. } = stats;
    NodeStats {
        gets,
        gets_failed,
        get_micros,
        puts,
        puts_refused,
        puts_indeterminate,
        put_micros,
        hedged,
        ..NodeStats::default()
    }
}

impl History {
    fn lock(&self) -> MutexGuard<'_, Kept> {
        // A panic elsewhere leaves nothing half done here, since only copies are kept.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a sample, and an event for everything that has changed since the last one.
    pub(super) fn record(
        &self,
        me: (NodeId, &str),
        stats: NodeStats,
        condition: &NodeStatus,
        cluster: &ClusterStatus,
    ) {
        let whole = &condition.total;
        let sample = Sample {
            stats: kept_of(stats),
            upkeep: whole.background,
            hints_held: whole.hints.values().map(|held| held.objects).sum(),
            phi: cluster.members.iter().take(PEERS).map(|m| (m.id, m.phi as f32)).collect(),
        };
        // What a silent shard has would seem to be gone.
        if condition.silent_shards > 0 {
            return;
        }
        let mut kept = self.lock();
        kept.add(sample);
        let events = kept.seen.compare(me, cluster, whole);
        let at = clock::now();
        kept.tell(events.into_iter().map(|text| Event { at, text }));
    }

    /// The last events, newest first.
    pub(super) fn events(&self, most: usize) -> Vec<Event> {
        self.lock().events.iter().rev().take(most).cloned().collect()
    }

    /// The suspicion of a peer, second by second, oldest first.
    pub(super) fn phi(&self, peer: NodeId) -> Vec<f64> {
        let kept = self.lock();
        let of_peer = |sample: &Sample| {
            let found = sample.phi.iter().find(|(node, _)| *node == peer);
            found.map(|(_, phi)| f64::from(*phi))
        };
        kept.samples.iter().filter_map(of_peer).collect()
    }

    /// All complete steps. They begin where the number of samples is a multiple of a step's, so that
    /// a step never changes until it is forgotten.
    pub(super) fn steps(&self) -> Vec<StepDocument> {
        let kept = self.lock();
        let past_last_end = kept.dropped as usize % STEP;
        let first = (STEP - past_last_end) % STEP;
        let ends: Vec<&Sample> = kept.samples.iter().skip(first).step_by(STEP).collect();
        ends.windows(2).map(|ends| step(ends[0], ends[1])).collect()
    }
}

impl Kept {
    fn add(&mut self, sample: Sample) {
        if self.samples.len() == KEPT {
            self.samples.pop_front();
            self.dropped += 1;
        }
        self.samples.push_back(sample);
    }

    fn tell(&mut self, events: impl IntoIterator<Item = Event>) {
        self.events.extend(events);
        while self.events.len() > EVENTS {
            self.events.pop_front();
        }
    }
}

/// What happened between two samples.
fn step(from: &Sample, to: &Sample) -> StepDocument {
    let (stats, before) = (&to.stats, &from.stats);
    let (upkeep, upkeep_before) = (&to.upkeep, &from.upkeep);
    StepDocument {
        gets: stats.gets.saturating_sub(before.gets),
        gets_failed: stats.gets_failed.saturating_sub(before.gets_failed),
        puts: stats.puts.saturating_sub(before.puts),
        puts_refused: stats.puts_refused.saturating_sub(before.puts_refused),
        puts_indeterminate: stats.puts_indeterminate.saturating_sub(before.puts_indeterminate),
        get_micros: stats.get_micros.since(&before.get_micros).nonempty_buckets(),
        put_micros: stats.put_micros.since(&before.put_micros).nonempty_buckets(),
        read_repairs: upkeep.read_repairs.saturating_sub(upkeep_before.read_repairs),
        hedged: stats.hedged.saturating_sub(before.hedged),
        hints_stored: upkeep.hints_stored.saturating_sub(upkeep_before.hints_stored),
        hints_delivered: upkeep.hints_delivered.saturating_sub(upkeep_before.hints_delivered),
        hints_held: to.hints_held,
        exchanged_objects: upkeep.exchanged_objects.saturating_sub(upkeep_before.exchanged_objects),
    }
}

#[cfg(test)]
mod tests;
