//! Paces the scrub, which verifies every object and builds the Merkle trees (rule 12), within the background
//! budget.

use std::time::Duration;

use super::ShardConfig;
use super::read_ahead::ReadAhead;
use crate::protocol::effect::{Effect, Scan};
use crate::protocol::observe::Observation;
use crate::replica::ScrubProgress;
use crate::step::StepContext;

/// Maximum number of partitions scrubbed per step.
const MAX_SCRUBBED_PARTITIONS: usize = 16;
/// A step moves on to another partition only if it has read fewer bytes than this.
const SMALL_PARTITION_BYTES: u64 = 64 << 10;
/// Maximum bytes read per scrub step in production.
pub const MAX_SCRUB_BYTES: u64 = 4 << 20;

#[derive(Clone, Debug)]
pub(super) struct Scrubber {
    interval: Duration,
    max_step_bytes: u64,
    read_ahead: ReadAhead,
}

impl Scrubber {
    pub(super) const fn new(config: &ShardConfig) -> Self {
        Self {
            interval: config.scrub_interval,
            max_step_bytes: config.max_scrub_bytes,
            read_ahead: ReadAhead::new(Scan::Scrub, config.read_ahead),
        }
    }

    pub(super) fn on_read_ahead(&mut self) {
        self.read_ahead.complete();
    }

    /// Continues or begins a scrub, if one is due. Returns whether there is more to read.
    pub(super) fn step(&mut self, cx: &mut StepContext<'_>) -> bool {
        cx.replica.recompute_dirty_leaves(cx.store);
        let (spent, mut has_more) = (cx.budget.spent(), self.scrub_page(cx));
        // Scrub small partitions back to back. At one per step, a thousand of them would take seconds.
        for _ in 1..MAX_SCRUBBED_PARTITIONS {
            let is_small =
                !cx.replica.scrub.is_active() && cx.budget.spent() - spent < SMALL_PARTITION_BYTES;
            if !has_more || !is_small || self.read_ahead.is_pending() {
                break;
            }
            // If the budget is exhausted, this is a no-op and the scrub resumes in the next slice.
            has_more = self.scrub_page(cx) || cx.replica.trees.needs_recount();
        }
        has_more
    }

    fn scrub_page(&mut self, cx: &mut StepContext<'_>) -> bool {
        if !cx.budget.allows(cx.now.instant) {
            return false;
        }
        let max_bytes = cx.budget.available(cx.now.instant).min(self.max_step_bytes);
        let Some((partition, page)) =
            cx.replica.scrub.next_page(&cx.replica.trees, cx.now.instant, self.interval, max_bytes)
        else {
            return false;
        };
        let Some(page) = self.read_ahead.take(page, cx.out) else {
            return cx.replica.scrub.is_active() || cx.replica.trees.needs_recount();
        };
        let result = cx.replica.scrub_page(cx.now, partition, &page, cx.store, cx.out);
        match result.map(|(progress, bytes)| {
            cx.budget.spend(cx.now.instant, bytes);
            progress
        }) {
            Err(_) => false,
            Ok(ScrubProgress::InProgress) => true,
            Ok(ScrubProgress::Finished(_)) => cx.replica.trees.needs_recount(),
            Ok(ScrubProgress::Drifted(partition)) => {
                cx.counts.tree_drifts += 1;
                cx.out.push(Effect::Observe(Observation::TreeDrifted(partition)));
                cx.replica.trees.needs_recount()
            }
        }
    }
}
