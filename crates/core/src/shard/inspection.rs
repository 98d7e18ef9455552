//! Checks that a Redis database is empty before it is made strong (rule 28).

use std::collections::BTreeMap;

use crate::lifecycle::Conversion;
use crate::object::BucketName;
use crate::protocol::effect::{Effect, Scan};
use crate::protocol::store::KeyRange;
use crate::replica::StoreKey;
use crate::replica::duty::Duty;
use crate::step::StepContext;
use crate::token::Partition;

/// Number of steps after which the inspection starts skipping partitions where the scrub found none of the
/// database's rows. Otherwise a large store couldn't be inspected within the request timeout.
const EXHAUSTIVE_STEPS: usize = 16;

/// An emptiness check of a database that is closed for conversion.
#[derive(Clone, Debug)]
struct Inspection {
    bucket: BucketName,
    /// The ranges still to be read, in reverse order.
    remaining: Vec<(Partition, KeyRange)>,
    has_key: bool,
    /// The work done so far, in units of one key read.
    cost: usize,
}

/// One inspection for each conversion in the view.
#[derive(Clone, Debug, Default)]
pub(super) struct Inspections {
    by_conversion: BTreeMap<Conversion, Inspection>,
}

impl Inspections {
    /// Runs one step of each inspection, and reports the finished ones. Returns whether any can continue
    /// immediately.
    pub(super) fn step(&mut self, cx: &mut StepContext<'_>) -> bool {
        let (mut previous, mut has_more) = (std::mem::take(&mut self.by_conversion), false);
        for conversion in cx.view.lifecycles.conversions.clone() {
            let mut inspection =
                previous.remove(&conversion).unwrap_or_else(|| Inspection::new(conversion, cx));
            has_more |= inspection.step(cx);
            if inspection.has_key || inspection.remaining.is_empty() {
                cx.out.push(Effect::Inspected {
                    conversion: conversion.id,
                    is_empty: !inspection.has_key,
                });
            }
            self.by_conversion.insert(conversion, inspection);
        }
        has_more
    }
}

impl Inspection {
    fn new(conversion: Conversion, cx: &StepContext<'_>) -> Self {
        let bucket = BucketName::for_redis_database(conversion.database);
        let rows = |partition| {
            Some((
                partition,
                StoreKey::range_after(cx.view.ring.as_ref()?.partitions, partition, None),
            ))
        };
        Self {
            bucket,
            remaining: cx.slot.partitions(cx.view).filter_map(rows).collect(),
            has_key: false,
            cost: 0,
        }
    }

    /// Reads the next rows. Returns whether the inspection can continue immediately.
    fn step(&mut self, cx: &mut StepContext<'_>) -> bool {
        let Some(ring) = &cx.view.ring else { return false };
        let (initial_cost, step_cost) = (self.cost, cx.replica.limits().inspected_rows);
        while let Some((partition, range)) =
            self.remaining.last().filter(|_| !self.has_key).cloned()
        {
            let has_nothing =
                !cx.view.has_data(ring, partition) && cx.replica.quarantine.count(partition) == 0;
            // Wait until the partition has no hints. Hints for other buckets are delivered soon, but a hint
            // for this database is refused and makes the conversion time out.
            let can_inspect = !cx.hints.may_hold(ring.partitions, partition)
                && !cx.view.is_moving(partition)
                && (cx.may_serve(Duty::Inspection, partition) || has_nothing);
            if !can_inspect || self.cost - initial_cost >= step_cost {
                return true;
            }
            // Trust only a count that this process computed from the rows, not a saved one.
            let is_large = self.cost >= EXHAUSTIVE_STEPS * step_cost;
            if is_large {
                cx.replica.scrub.verify_snapshots();
            }
            let may_skip = is_large
                && cx.replica.scrub.finished_at(partition).is_some()
                && cx.replica.is_bucket_empty(partition, &self.bucket);
            if may_skip || !cx.view.has_data(ring, partition) {
                self.remaining.pop();
                continue;
            }
            let warmup = cx.replica.warm_inspection(&self.bucket, &range);
            if !cx.is_cached(Scan::Inspection, || warmup) {
                return true;
            }
            let Ok(step) = cx.replica.inspect(&self.bucket, &range, cx.now.wall, cx.store, cx.out)
            else {
                return false;
            };
            self.cost += step.cost;
            self.has_key = step.has_data;
            self.remaining.pop();
            self.remaining.extend(step.remaining.map(|range| (partition, range)));
        }
        false
    }
}
