//! Tracks which peers each node considers down, and since when, according to the views that it publishes for
//! routing.

use std::time::Duration;

use stator_core::identity::NodeId;
use stator_core::ring::view::{Suspicion, View};
use stator_core::time::Instant;

/// Each node's verdict on each of its peers.
#[derive(Debug)]
pub struct Verdicts {
    nodes: usize,
    down_since: Vec<Option<Instant>>,
    mistakes: Mistakes,
    counting_since: Option<Instant>,
}

/// Suspicions of peers that were alive and reachable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mistakes {
    /// The number of times a live peer became suspected.
    pub count: u64,
    /// The total duration, over all pairs.
    pub total: Duration,
    pub max: Duration,
}

impl Verdicts {
    /// Creates verdicts with no suspicions.
    pub fn new(nodes: usize) -> Self {
        Self {
            nodes,
            down_since: vec![None; nodes * nodes],
            mistakes: Mistakes::default(),
            counting_since: None,
        }
    }

    /// Records a view that `observer` has published. `id` maps a node's index to its id.
    pub fn record_view(
        &mut self,
        now: Instant,
        observer: usize,
        view: &View,
        id: fn(usize) -> NodeId,
    ) {
        for peer in 0..self.nodes {
            let down = view.suspected.get(&id(peer)) == Some(&Suspicion::Down);
            let index = observer * self.nodes + peer;
            match (self.down_since[index], down) {
                (None, true) => {
                    self.down_since[index] = Some(now);
                    self.mistakes.count += u64::from(self.counting_since.is_some());
                }
                (Some(since), false) => {
                    self.down_since[index] = None;
                    self.end_mistake(since, now);
                }
                (None, false) | (Some(_), true) => {}
            }
        }
    }

    /// Returns the time at which `observer` marked `peer` as down, or `None` if it is not marked down.
    pub fn down_since(&self, observer: usize, peer: usize) -> Option<Instant> {
        self.down_since[observer * self.nodes + peer]
    }

    /// Clears a node's suspicions, as a restart does.
    pub fn forget(&mut self, observer: usize) {
        self.down_since[observer * self.nodes..][..self.nodes].fill(None);
    }

    /// Starts counting every suspicion as a mistake, until [`Self::stop_counting`] is called.
    pub fn start_counting(&mut self, now: Instant) {
        self.mistakes = Mistakes::default();
        self.counting_since = Some(now);
    }

    /// Returns the mistakes since counting started. Ongoing ones end at `now`.
    pub fn stop_counting(&mut self, now: Instant) -> Mistakes {
        let ongoing: Vec<Instant> = self.down_since.iter().copied().flatten().collect();
        for since in ongoing {
            self.end_mistake(since, now);
        }
        self.counting_since = None;
        std::mem::take(&mut self.mistakes)
    }

    fn end_mistake(&mut self, since: Instant, now: Instant) {
        let Some(counting_since) = self.counting_since else { return };
        let duration = now.since(since.max(counting_since));
        self.mistakes.total += duration;
        self.mistakes.max = self.mistakes.max.max(duration);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;

    fn id(index: usize) -> NodeId {
        NodeId::new(index as u64)
    }

    fn at(seconds: u64) -> Instant {
        Instant::from_micros(seconds * 1_000_000)
    }

    fn view(suspected: &[(u64, Suspicion)]) -> View {
        let suspected: BTreeMap<NodeId, Suspicion> =
            suspected.iter().map(|&(node, suspicion)| (NodeId::new(node), suspicion)).collect();
        View { suspected: Arc::new(suspected), ..View::alone(id(0)) }
    }

    #[test]
    fn mistakes_are_clipped_to_counting_window() {
        let mut verdicts = Verdicts::new(3);
        verdicts.record_view(at(1), 0, &view(&[(1, Suspicion::Down)]), id);
        verdicts.start_counting(at(5));
        verdicts.record_view(at(7), 0, &view(&[]), id);
        verdicts.record_view(at(10), 0, &view(&[(2, Suspicion::Down)]), id);
        verdicts.record_view(at(11), 0, &view(&[(2, Suspicion::Down)]), id);
        let seconds = Duration::from_secs;
        let expected = Mistakes { count: 1, total: seconds(2 + 5), max: seconds(5) };
        assert_eq!(verdicts.stop_counting(at(15)), expected);
        assert_eq!(verdicts.stop_counting(at(16)), Mistakes::default());
    }

    #[test]
    fn doubt_is_ignored_and_restart_clears_verdicts() {
        let mut verdicts = Verdicts::new(2);
        verdicts.record_view(at(1), 0, &view(&[(1, Suspicion::Doubted)]), id);
        assert_eq!(verdicts.down_since(0, 1), None);
        verdicts.record_view(at(2), 0, &view(&[(1, Suspicion::Down)]), id);
        assert_eq!(verdicts.down_since(0, 1), Some(at(2)));
        verdicts.forget(0);
        assert_eq!(verdicts.down_since(0, 1), None);
    }
}
