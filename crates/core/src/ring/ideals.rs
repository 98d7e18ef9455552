//! Computes each member's ideal replica count, which is proportional to its weight as far as zones allow.
//!
//! Two constraints take precedence over the weights: no member has two replicas of one partition, and each
//! partition is spread over as many zones as possible (safety rule 14, planning). If there are at least as
//! many zones as replicas, no zone may have two replicas of a partition. If there are fewer, each zone must
//! have at least one replica of every partition. When a constraint lowers or raises a member's share, the
//! other members split the difference by weight (water-filling). All numbers are exact fractions, so that
//! every node computes the same plan.

use crate::identity::NodeId;

/// A member as the planner sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Site {
    pub(super) node: NodeId,
    pub(super) weight: u64,
    pub(super) zone: usize,
}

/// The dimensions of the placement problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Demand {
    pub(super) partitions: u64,
    /// The number of replicas of each partition, at most the number of members.
    pub(super) replicas: u64,
    pub(super) zones: usize,
}

impl Demand {
    /// The number of zones that each partition spans.
    pub(super) fn zones_spanned(&self) -> u64 {
        self.replicas.min(self.zones as u64)
    }

    /// How many of a partition's replicas must go to a zone that already holds the partition.
    pub(super) fn replicas_sharing_zone(&self) -> u64 {
        self.replicas - self.zones_spanned()
    }

    /// The total number of replicas across all partitions.
    pub(super) const fn total(&self) -> u64 {
        self.partitions * self.replicas
    }
}

/// A number of replicas, as an exact fraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Share {
    numerator: u64,
    denominator: u64,
}

impl Share {
    const fn integer(value: u64) -> Self {
        Self { numerator: value, denominator: 1 }
    }

    pub(super) const fn floor(self) -> u64 {
        self.numerator / self.denominator
    }

    pub(super) const fn ceil(self) -> u64 {
        self.numerator.div_ceil(self.denominator)
    }

    pub(super) fn as_f64(self) -> f64 {
        self.numerator as f64 / self.denominator as f64
    }

    /// Whether the share has a fractional part.
    pub(super) const fn is_fractional(self) -> bool {
        self.remainder() > 0
    }

    /// The numerator of the fractional part.
    const fn remainder(self) -> u64 {
        self.numerator % self.denominator
    }
}

/// The ideal number of replicas of each site.
pub(super) fn ideals(sites: &[Site], demand: Demand) -> Vec<Share> {
    let mut shares = vec![Share::integer(0); sites.len()];
    let mut open_zones: Vec<usize> = (0..demand.zones).collect();
    let mut remaining = demand.total();
    loop {
        fill(sites, &sites_in_zones(sites, &open_zones), remaining, demand.partitions, &mut shares);
        let (clamped, unclamped): (Vec<usize>, Vec<usize>) =
            open_zones.iter().partition(|zone| out_of_bounds(sites, **zone, demand, &shares));
        if clamped.is_empty() {
            return shares;
        }
        // Clamping these zones moves the others away from the same bound, so a zone that has reached its
        // bound stays there.
        for zone in clamped {
            let zone_sites = sites_in_zones(sites, &[zone]);
            fill(sites, &zone_sites, demand.partitions, demand.partitions, &mut shares);
            remaining -= demand.partitions;
        }
        open_zones = unclamped;
    }
}

/// The indices of the sites in these zones.
fn sites_in_zones(sites: &[Site], zones: &[usize]) -> Vec<usize> {
    (0..sites.len()).filter(|site| zones.contains(&sites[*site].zone)).collect()
}

/// Whether a zone has more or fewer replicas than the zone constraints allow.
fn out_of_bounds(sites: &[Site], zone: usize, demand: Demand, shares: &[Share]) -> bool {
    let total = zone_total(sites, zone, shares);
    if demand.zones as u64 >= demand.replicas {
        total.floor() > demand.partitions
            || (total.floor() == demand.partitions && total.is_fractional())
    } else {
        total.floor() < demand.partitions
    }
}

/// The sum of a zone's shares. All its fractional shares have the same denominator, since a zone is always
/// filled as a whole.
pub(super) fn zone_total(sites: &[Site], zone: usize, shares: &[Share]) -> Share {
    let mut sum = Share::integer(0);
    for share in (0..sites.len()).filter(|s| sites[*s].zone == zone).map(|site| shares[site]) {
        if share.is_fractional() && sum.denominator == 1 {
            sum = Share {
                numerator: sum.numerator * share.denominator,
                denominator: share.denominator,
            };
        }
        sum.numerator += share.floor() * sum.denominator + share.remainder();
    }
    sum
}

/// Distributes `total` over the selected sites by weight. A site gets at most `cap`, and the others share the
/// excess.
fn fill(sites: &[Site], selected: &[usize], total: u64, cap: u64, shares: &mut [Share]) {
    let mut open_sites = selected.to_vec();
    let mut remaining = total;
    loop {
        let weight: u64 = open_sites.iter().map(|site| sites[*site].weight).sum();
        let (capped, uncapped): (Vec<usize>, Vec<usize>) =
            open_sites.iter().partition(|site| sites[**site].weight * remaining > cap * weight);
        if capped.is_empty() {
            for site in uncapped {
                shares[site] =
                    Share { numerator: sites[site].weight * remaining, denominator: weight };
            }
            return;
        }
        remaining -= cap * capped.len() as u64;
        for site in capped {
            shares[site] = Share::integer(cap);
        }
        open_sites = uncapped;
    }
}

#[cfg(test)]
mod tests;
