//! Paces the scrub, which builds and checks the Merkle trees (rule 12), within the background
//! budget.

use std::time::Duration;

use super::ShardConfig;
use crate::protocol::effect::{Effect, Scan};
use crate::protocol::observe::Observation;
use crate::protocol::store::ReadPriority;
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
    /// The size of the page that is being read ahead.
    page_bytes: u64,
}

impl Scrubber {
    pub(super) const fn new(config: &ShardConfig) -> Self {
        Self {
            interval: config.scrub_interval,
            max_step_bytes: config.max_scrub_bytes,
            page_bytes: 0,
        }
    }

    /// Continues or begins a scrub, if one is due. Returns whether there is more to read.
    pub(super) fn step(&mut self, cx: &mut StepContext<'_>) -> bool {
        cx.replica.recompute_dirty_leaves(cx.store);
        let (spent, mut has_more) = (cx.budget.spent(), self.scrub_page(cx));
        // Scrub small partitions back to back. At one per step, a thousand of them would take seconds.
        for _ in 1..MAX_SCRUBBED_PARTITIONS {
            let is_small =
                !cx.replica.scrub.is_active() && cx.budget.spent() - spent < SMALL_PARTITION_BYTES;
            // With read-ahead, the call only requests the next page.
            let may_continue = is_small || cx.read_ahead.is_enabled();
            if !has_more || !may_continue || cx.read_ahead.is_pending(Scan::Scrub) {
                break;
            }
            // If the budget is exhausted, this is a no-op and the scrub resumes in the next slice.
            has_more = self.scrub_page(cx) || cx.replica.trees.needs_recount();
        }
        has_more
    }

    fn scrub_page(&mut self, cx: &mut StepContext<'_>) -> bool {
        // Nothing can be repaired, moved or backed up without a tree, so building one has the rate of a refill.
        let (now, is_building) = (cx.now.instant, cx.replica.trees.is_any_missing());
        let is_allowed =
            if is_building { cx.budget.allows_refill(now) } else { cx.budget.allows(now) };
        if !is_allowed {
            return false;
        }
        if !cx.read_ahead.is_pending(Scan::Scrub) && !cx.read_ahead.is_complete(Scan::Scrub) {
            let available = if is_building {
                cx.budget.refill_available(now)
            } else {
                cx.budget.available(now)
            };
            self.page_bytes = available.min(self.max_step_bytes);
        }
        let Some(page) = cx.replica.next_scrub_page(cx.now, self.interval, self.page_bytes) else {
            return false;
        };
        let priority = if is_building { ReadPriority::Repair } else { ReadPriority::Scrub };
        if !cx.read_ahead.is_warm(Scan::Scrub, || page.warmup(priority), cx.out) {
            return cx.replica.scrub.is_active() || cx.replica.trees.needs_recount();
        }
        let result = cx.replica.scrub_page(cx.now, &page, cx.store, cx.out);
        match result.map(|(progress, bytes)| {
            if is_building {
                cx.budget.spend_on_refill(now, bytes);
            } else {
                cx.budget.spend(now, bytes);
            }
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
