//! The effects of a change of `replicas` on buckets (rule 8, quorums).
//!
//! A bucket that was created with all replicas follows the cluster's number. Any other keeps its `n`, unless the cluster
//! has fewer replicas than that. So `n` is a function of the bucket and the ring, and changes with the ring's move levels.

use std::collections::BTreeMap;

use super::{PlanError, Ring};
use crate::bucket::{BucketFact, BucketProperties, LastChanges, Moment};
use crate::object::BucketName;
use crate::quorum::{Level, QuorumOptions};

/// The most replicas of a partition.
pub const MAX_REPLICAS: u8 = 16;
/// How many buckets a message names.
const MAX_NAMED: usize = 20;

/// The earlier values of a ring's `replicas` that still matter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaHistory {
    /// Buckets that record no number were created with this one.
    pub founding: u8,
    pub lowest: u8,
}

impl BucketFact {
    /// A bucket that is created in this ring.
    pub fn new(
        properties: BucketProperties,
        ring: &Ring,
        made: Moment,
        changed: LastChanges,
    ) -> Self {
        let BucketProperties { fixed, mutable } = properties;
        let cluster_replicas = ring.replica_history.map(|_| ring.replicas);
        Self { fixed, cluster_replicas, made, mutable, changed }
    }

    /// The bucket's properties in a ring.
    #[inline]
    pub fn properties(&self, ring: &Ring) -> BucketProperties {
        let mut fixed = self.fixed;
        if let Some(history) = ring.replica_history {
            let has_all = fixed.n >= self.cluster_replicas.unwrap_or(history.founding);
            fixed.n = if has_all { ring.replicas } else { fixed.n.min(ring.replicas) };
        }
        BucketProperties { fixed, mutable: self.mutable }
    }
}

/// The warnings for a plan that leads from `before` to `after`: the buckets whose `n` changes, and those whose default
/// quorums no longer overlap. Fails if a default quorum would exceed its bucket's new `n`.
pub fn review_buckets(
    buckets: &BTreeMap<BucketName, BucketFact>,
    before: &Ring,
    after: &Ring,
) -> Result<Vec<String>, PlanError> {
    let mut changed: BTreeMap<(u8, u8), Vec<String>> = BTreeMap::new();
    let (mut too_high, mut stale) = (Vec::new(), Vec::new());
    for (name, fact) in buckets {
        let (old, new) = (fact.properties(before), fact.properties(after));
        if old.fixed.n == new.fixed.n {
            continue;
        }
        changed.entry((old.fixed.n, new.fixed.n)).or_default().push(name.to_string());
        let above = counts(&new.mutable.quorum).filter(|(_, count)| *count > new.fixed.n);
        too_high.extend(above.map(|(option, count)| format!("{option}={count} of {name}")));
        if !name.is_strong() && overlaps(&old) && !overlaps(&new) {
            stale.push(name.to_string());
        }
    }
    if !too_high.is_empty() {
        return Err(PlanError::QuorumTooHigh {
            replicas: after.replicas,
            quorums: abridged(too_high),
        });
    }
    let change = |((old, new), names)| {
        format!("n changes from {old} to {new} in: {}", abridged(names).join(", "))
    };
    let mut warnings: Vec<String> = changed.into_iter().map(change).collect();
    if !stale.is_empty() {
        warnings.push(format!(
            "r + w no longer exceeds n, so a read may miss the latest write, in: {}. To prevent that, run `stator \
             bucket set BUCKET r=quorum w=quorum` before the commit",
            abridged(stale).join(", ")
        ));
    }
    Ok(warnings)
}

/// The options that are set to a number.
fn counts(quorum: &QuorumOptions) -> impl Iterator<Item = (&'static str, u8)> {
    let QuorumOptions { r, pr, w, pw, dw, node_confirms, .. } = *quorum;
    let options =
        [("r", r), ("pr", pr), ("w", w), ("pw", pw), ("dw", dw), ("node_confirms", node_confirms)];
    options.into_iter().filter_map(|(name, level)| match level? {
        Level::Count(count) => Some((name, count)),
        Level::One | Level::Quorum | Level::All => None,
    })
}

/// Whether each read with the bucket's defaults asks a replica that has acknowledged each write.
fn overlaps(properties: &BucketProperties) -> bool {
    let (n, defaults) = (properties.fixed.n, QuorumOptions::default());
    match (properties.read_quorum(n, &defaults), properties.write_quorum(n, &defaults)) {
        (Ok(read), Ok(write)) => u16::from(read.r()) + u16::from(write.w()) > u16::from(n),
        _ => false,
    }
}

fn abridged(mut names: Vec<String>) -> Vec<String> {
    if names.len() > MAX_NAMED {
        let more = names.len() - MAX_NAMED;
        names.truncate(MAX_NAMED);
        names.push(format!("and {more} more"));
    }
    names
}

#[cfg(test)]
mod tests;
