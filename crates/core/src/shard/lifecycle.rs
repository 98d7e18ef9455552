//! The shard side of dropping a bucket (rule 27) and of making a Redis database strong (rule 28).

use std::collections::BTreeMap;

use super::{Phase, Shard, partition_of};
use crate::lifecycle::{Conversion, Lifecycles};
use crate::object::{BucketName, ObjectKey};
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::store::KeyRange;
use crate::replica::StoreKey;
use crate::step::Env;
use crate::token::Partition;

pub(super) type Inspections = BTreeMap<Conversion, Inspection>;

/// After this many steps, the inspection skips partitions in which the scrub found no row of the database.
/// Otherwise it couldn't read a large store within a request's timeout.
const EXHAUSTIVE_STEPS: usize = 16;

/// An emptiness check of a database that is closed for conversion.
#[derive(Clone, Debug)]
pub(super) struct Inspection {
    bucket: BucketName,
    /// The ranges still to be read, in reverse order.
    remaining: Vec<(Partition, KeyRange)>,
    has_key: bool,
    /// The work done so far, in units of one key read.
    cost: usize,
}

impl Shard {
    /// For checkers: whether listings would skip this row, because its bucket's count is zero.
    pub fn is_skipped_by_listings(&self, key: &ObjectKey) -> bool {
        self.replica.is_bucket_empty(partition_of(&self.view, key), key.bucket())
            && !self.view.lifecycles.is_dropped(key)
    }

    /// For checkers: the version that writes to a strong key must exceed on this owner. `None` if the owner
    /// doesn't serve the key.
    pub fn version_floor(&self, key: &ObjectKey) -> Option<u64> {
        let partition = partition_of(&self.view, key);
        let is_serving = self.phase == Phase::Running
            && self.witness.is_open()
            && self.view.is_replica(partition)
            && self.view.lifecycles.check(key).is_ok()
            && self.readable.contains(partition)
            && self.replica.rounds.is_known(partition);
        is_serving.then(|| self.replica.rounds.get(partition).0)
    }

    pub(super) fn on_lifecycles_changed(&mut self, previous: &Lifecycles, env: &mut Env<'_>) {
        self.replica.set_lifecycles(&self.view.lifecycles);
        // If the shard hasn't started yet, startup does both.
        if self.phase == Phase::Running && self.replica.trees.has_partitions() {
            self.raise_rounds_after_drop(previous, env.out);
            self.inspect(env);
        }
    }

    /// After a strong bucket is dropped, treats all earlier ballots as collected. The new bucket's versions,
    /// which are fencing tokens, then continue above the old ones.
    pub(super) fn raise_rounds_after_drop(&mut self, previous: &Lifecycles, out: &mut Effects) {
        if self.view.lifecycles.dropped_since(previous).any(BucketName::is_strong)
            && let Some(strong) = &self.strong
        {
            let partitions: Vec<Partition> = self.shard_partitions().collect();
            self.replica.rounds.raise(
                partitions,
                CollectRound(strong.ceiling()),
                &mut self.replica.commits,
                out,
            );
        }
    }

    /// Runs one step of each inspection, and reports the finished ones. Returns whether any can continue
    /// immediately.
    pub(super) fn inspect(&mut self, env: &mut Env<'_>) -> bool {
        let (mut previous, mut has_more) = (std::mem::take(&mut self.inspections), false);
        for conversion in self.view.lifecycles.conversions.clone() {
            let mut inspection =
                previous.remove(&conversion).unwrap_or_else(|| self.start_inspection(conversion));
            has_more |= self.continue_inspection(&mut inspection, env);
            if inspection.has_key || inspection.remaining.is_empty() {
                env.out.push(Effect::Inspected {
                    conversion: conversion.id,
                    is_empty: !inspection.has_key,
                });
            }
            self.inspections.insert(conversion, inspection);
        }
        has_more
    }

    fn start_inspection(&self, conversion: Conversion) -> Inspection {
        let bucket = BucketName::for_redis_database(conversion.database);
        let rows = |partition| {
            Some((
                partition,
                StoreKey::range_after(self.view.ring.as_ref()?.partitions, partition, None),
            ))
        };
        Inspection {
            bucket,
            remaining: self.shard_partitions().filter_map(rows).collect(),
            has_key: false,
            cost: 0,
        }
    }

    fn continue_inspection(&mut self, inspection: &mut Inspection, env: &mut Env<'_>) -> bool {
        let Some(ring) = self.view.ring.clone() else { return false };
        let (initial_cost, step_cost) = (inspection.cost, self.replica.limits().inspected_rows);
        while let Some((partition, range)) =
            inspection.remaining.last().filter(|_| !inspection.has_key).cloned()
        {
            // Hints for other buckets are delivered soon. A hint for this database is refused, so the
            // conversion times out.
            let can_inspect = !self.hints.may_hold(ring.partitions, partition)
                && !self.view.is_moving(partition)
                && (self.readable.contains(partition) || !self.view.has_data(&ring, partition))
                && self.replica.quarantine.count(partition) == 0;
            if !can_inspect || inspection.cost - initial_cost >= step_cost {
                return true;
            }
            // Trust only a count that this process computed from the rows, not a saved one.
            let may_skip = inspection.cost >= EXHAUSTIVE_STEPS * step_cost
                && self.replica.scrub.finished_at(partition).is_some()
                && self.replica.is_bucket_empty(partition, &inspection.bucket);
            if may_skip || !self.view.has_data(&ring, partition) {
                inspection.remaining.pop();
                continue;
            }
            let Ok(step) =
                self.replica.inspect(&inspection.bucket, &range, env.now.wall, env.store, env.out)
            else {
                return false;
            };
            inspection.cost += step.cost;
            inspection.has_key = step.has_data;
            inspection.remaining.pop();
            inspection.remaining.extend(step.remaining.map(|range| (partition, range)));
        }
        false
    }
}
