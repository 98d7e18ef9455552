//! A shard's part in dropping a bucket (rule 27), and in making a Redis database strong (rule 28).

use std::collections::BTreeMap;

use super::{Phase, Shard, partition_of};
use crate::lifecycle::{Conversion, Lifecycles};
use crate::object::{BucketName, ObjectKey};
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::store::KeyRange;
use crate::replica::StoreKey;
use crate::token::Partition;
use crate::turn::Env;

pub(super) type Inspections = BTreeMap<Conversion, Inspection>;

/// After the work of this many steps, the search skips the partitions in which the scrub has found no row of the database.
/// It could not read a large store within a request's timeout.
const EXHAUSTIVE_STEPS: usize = 16;

/// The search for a key of a closed database.
#[derive(Clone, Debug)]
pub(super) struct Inspection {
    bucket: BucketName,
    /// The rows that are still to be read, the next ones last.
    unread: Vec<(Partition, KeyRange)>,
    has_key: bool,
    /// The work so far, in names of rows.
    cost: usize,
}

impl Shard {
    /// For checkers: whether listings would skip this row, because its bucket's count is zero.
    pub fn skips(&self, key: &ObjectKey) -> bool {
        self.replica.lacks_bucket(partition_of(&self.view, key), key.bucket())
            && !self.view.lifecycles.is_dropped(key)
    }

    /// For checkers: this owner accepts only versions of a strong key above this one. None if it doesn't answer for the key.
    pub fn version_floor(&self, key: &ObjectKey) -> Option<u64> {
        let partition = partition_of(&self.view, key);
        let answers = self.phase == Phase::Running
            && self.witness.is_open()
            && self.view.is_replica(partition)
            && self.view.lifecycles.check(key).is_ok()
            && self.readable.contains(partition)
            && self.replica.rounds.is_known(partition);
        answers.then(|| self.replica.rounds.of(partition).0)
    }

    pub(super) fn lifecycles_changed(&mut self, earlier: &Lifecycles, env: &mut Env<'_>) {
        self.replica.follow(&self.view.lifecycles);
        // Otherwise the start does both.
        if self.phase == Phase::Running && self.replica.has_partitions() {
            self.keep_versions_rising(earlier, env.out);
            self.inspect(env);
        }
    }

    /// After the drop of a strong bucket, treats every ballot so far as collected. So the new bucket's versions, which
    /// are fencing tokens, continue above the old ones.
    pub(super) fn keep_versions_rising(&mut self, earlier: &Lifecycles, out: &mut Effects) {
        if self.view.lifecycles.dropped_since(earlier).any(BucketName::is_strong)
            && let Some(strong) = &self.strong
        {
            let partitions: Vec<Partition> = self.partitions_here().collect();
            self.replica.raise_rounds(partitions, CollectRound(strong.ceiling()), out);
        }
    }

    /// Takes a step of each inspection, and reports those that have ended. Returns whether one can go on at once.
    pub(super) fn inspect(&mut self, env: &mut Env<'_>) -> bool {
        let (mut known, mut has_more) = (std::mem::take(&mut self.inspections), false);
        for conversion in self.view.lifecycles.conversions.clone() {
            let mut inspection =
                known.remove(&conversion).unwrap_or_else(|| self.begin_inspection(conversion));
            has_more |= self.continue_inspection(&mut inspection, env);
            if inspection.has_key || inspection.unread.is_empty() {
                env.out.push(Effect::Inspected {
                    conversion: conversion.id,
                    is_empty: !inspection.has_key,
                });
            }
            self.inspections.insert(conversion, inspection);
        }
        has_more
    }

    fn begin_inspection(&self, conversion: Conversion) -> Inspection {
        let bucket = BucketName::of_redis_database(conversion.database);
        let rows = |partition| {
            Some((
                partition,
                StoreKey::range_after(self.view.ring.as_ref()?.partitions, partition, None),
            ))
        };
        Inspection {
            bucket,
            unread: self.partitions_here().filter_map(rows).collect(),
            has_key: false,
            cost: 0,
        }
    }

    fn continue_inspection(&mut self, inspection: &mut Inspection, env: &mut Env<'_>) -> bool {
        let Some(ring) = self.view.ring.clone() else { return false };
        let (earlier_cost, step_cost) = (inspection.cost, self.replica.limits().inspected_rows);
        while let Some((partition, range)) =
            inspection.unread.last().filter(|_| !inspection.has_key).cloned()
        {
            // Hints of other buckets are delivered soon. One of this database is refused, so the conversion times out.
            let can_tell = !self.hints.may_hold(ring.partitions, partition)
                && !self.view.is_moving(partition)
                && (self.readable.contains(partition) || !self.view.keeps(&ring, partition))
                && self.replica.quarantined_count(partition) == 0;
            if !can_tell || inspection.cost - earlier_cost >= step_cost {
                return true;
            }
            // Only a count that this process has made from the rows will do, not a saved one.
            let may_skip = inspection.cost >= EXHAUSTIVE_STEPS * step_cost
                && self.replica.scrubbed_at(partition).is_some()
                && self.replica.lacks_bucket(partition, &inspection.bucket);
            if may_skip || !self.view.keeps(&ring, partition) {
                inspection.unread.pop();
                continue;
            }
            let Ok(step) =
                self.replica.inspect(&inspection.bucket, &range, env.now.wall, env.store, env.out)
            else {
                return false;
            };
            inspection.cost += step.cost;
            inspection.has_key = step.has_data;
            inspection.unread.pop();
            inspection.unread.extend(step.unread.map(|range| (partition, range)));
        }
        false
    }
}
