//! How changing `replicas` affects buckets (safety rule 8, quorums).
//!
//! A bucket created with `n` equal to the cluster's replica count follows that count. Other buckets keep
//! their `n`, capped at the cluster's count. So `n` is a function of the bucket and the ring, and a new `n`
//! is phased in through the same move levels as the new ring.

use std::collections::BTreeMap;

use super::{PlanError, Ring};
use crate::bucket::{BucketFact, BucketProperties, Choices, LastChanges, LostChoice, Moment};
use crate::object::BucketName;
use crate::quorum::{Level, QuorumSettings};

/// The maximum number of replicas of a partition, in all regions together.
pub const MAX_REPLICAS: u8 = 16;
/// The maximum number of buckets listed in a message.
const MAX_LISTED_BUCKETS: usize = 20;

/// The earlier values of a ring's `replicas` that still matter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaHistory {
    /// The initial replica count, assumed for buckets that don't record one.
    pub initial: u8,
    pub lowest: u8,
}

impl BucketFact {
    /// Creates the fact for a new bucket in `ring`.
    pub fn new(
        properties: BucketProperties,
        ring: &Ring,
        created_at: Moment,
        last_changes: LastChanges,
    ) -> Self {
        let BucketProperties { fixed, mutable } = properties;
        let cluster_replicas = ring.replica_history.map(|_| ring.replicas);
        let choices = Choices::default();
        Self { fixed, cluster_replicas, created_at, mutable, last_changes, choices }
    }

    /// The bucket's properties in a ring.
    #[inline]
    pub fn properties(&self, ring: &Ring) -> BucketProperties {
        let mut fixed = self.fixed;
        if let Some(history) = ring.replica_history {
            let follows_cluster = fixed.n >= self.cluster_replicas.unwrap_or(history.initial);
            fixed.n = if follows_cluster { ring.replicas } else { fixed.n.min(ring.replicas) };
        }
        BucketProperties { fixed, mutable: self.mutable }
    }

    /// The acknowledged choices that don't hold. An `n` that has changed with `replicas` still holds.
    pub fn lost_choices(&self, ring: &Ring) -> impl Iterator<Item = LostChoice> + use<> {
        let actual = self.properties(ring).fixed;
        let n = self.choices.n.filter(|n| n.value != self.fixed.n && n.value != actual.n);
        let n = n.map(|n| LostChoice {
            property: "n",
            chosen: n.value.to_string(),
            actual: actual.n.to_string(),
        });
        let conflicts = self.choices.conflicts.filter(|rule| rule.value != actual.conflicts);
        let conflicts = conflicts.map(|rule| LostChoice {
            property: "conflicts",
            chosen: rule.value.name().to_owned(),
            actual: actual.conflicts.name().to_owned(),
        });
        n.into_iter().chain(conflicts)
    }
}

/// Checks how the ring change from `before` to `after` affects buckets. Returns warnings for buckets whose
/// `n` changes or whose default quorums no longer overlap. Fails if a default quorum would exceed its
/// bucket's new `n`, or the number of regions.
pub fn check_buckets(
    buckets: &BTreeMap<BucketName, BucketFact>,
    before: &Ring,
    after: &Ring,
) -> Result<Vec<String>, PlanError> {
    check_region_confirms(buckets, before, after)?;
    let mut changed: BTreeMap<(u8, u8), Vec<String>> = BTreeMap::new();
    let (mut too_high, mut stale) = (Vec::new(), Vec::new());
    for (name, fact) in buckets {
        let (old, new) = (fact.properties(before), fact.properties(after));
        if old.fixed.n == new.fixed.n {
            continue;
        }
        changed.entry((old.fixed.n, new.fixed.n)).or_default().push(name.to_string());
        let excessive =
            numeric_options(&new.mutable.quorum).filter(|(_, count)| *count > new.fixed.n);
        too_high.extend(excessive.map(|(option, count)| format!("{option}={count} of {name}")));
        if !name.is_strong() && quorums_overlap(&old) && !quorums_overlap(&new) {
            stale.push(name.to_string());
        }
    }
    if !too_high.is_empty() {
        return Err(PlanError::QuorumTooHigh {
            replicas: after.replicas,
            quorums: truncate_list(too_high),
        });
    }
    let format_change = |((old, new), names)| {
        format!("n changes from {old} to {new} in: {}", truncate_list(names).join(", "))
    };
    let mut warnings: Vec<String> = changed.into_iter().map(format_change).collect();
    if !stale.is_empty() {
        warnings.push(format!(
            "r + w no longer exceeds n, so a read may miss the latest write, in: {}. To prevent that, run `stator \
             bucket set BUCKET r=quorum w=quorum` before the commit",
            truncate_list(stale).join(", ")
        ));
    }
    let strong: Vec<String> =
        buckets.keys().filter(|name| name.is_strong()).map(ToString::to_string).collect();
    if after.has_several_regions() && !before.has_several_regions() && !strong.is_empty() {
        warnings.push(format!(
            "every request for a strong key will wait for another region, in: {}",
            truncate_list(strong).join(", ")
        ));
    }
    Ok(warnings)
}

/// Fails if a region leaves that a bucket's `region_confirms` needs.
fn check_region_confirms(
    buckets: &BTreeMap<BucketName, BucketFact>,
    before: &Ring,
    after: &Ring,
) -> Result<(), PlanError> {
    // Regions that join or leave confirm nothing during the change.
    let staying = after.regions.iter().filter(|region| before.region(region.id).is_some()).count();
    let excessive =
        |(name, fact): (&BucketName, &BucketFact)| match fact.mutable.quorum.region_confirms {
            Some(Level::Count(count)) if staying < before.regions.len().min(count.into()) => {
                Some(format!("region_confirms={count} of {name}"))
            }
            _ => None,
        };
    let quorums: Vec<String> = buckets.iter().filter_map(excessive).collect();
    if quorums.is_empty() {
        Ok(())
    } else {
        Err(PlanError::TooFewRegions { quorums: truncate_list(quorums) })
    }
}

/// The options that are set to a number.
fn numeric_options(quorum: &QuorumSettings) -> impl Iterator<Item = (&'static str, u8)> {
    let QuorumSettings { r, pr, w, pw, dw, node_confirms, .. } = *quorum;
    let options =
        [("r", r), ("pr", pr), ("w", w), ("pw", pw), ("dw", dw), ("node_confirms", node_confirms)];
    options.into_iter().filter_map(|(name, level)| match level? {
        Level::Count(count) => Some((name, count)),
        Level::One | Level::Quorum | Level::All => None,
    })
}

/// Whether the bucket's default read and write quorums overlap (r + w > n).
fn quorums_overlap(properties: &BucketProperties) -> bool {
    let (n, defaults) = (properties.fixed.n, QuorumSettings::default());
    match (properties.read_quorum(n, &defaults), properties.write_quorum(n, &defaults)) {
        (Ok(read), Ok(write)) => u16::from(read.r()) + u16::from(write.w()) > u16::from(n),
        _ => false,
    }
}

fn truncate_list(mut names: Vec<String>) -> Vec<String> {
    if names.len() > MAX_LISTED_BUCKETS {
        let omitted = names.len() - MAX_LISTED_BUCKETS;
        names.truncate(MAX_LISTED_BUCKETS);
        names.push(format!("and {omitted} more"));
    }
    names
}

#[cfg(test)]
mod tests;
