//! How many replicas each member should have: a share by weight, as far as zones allow.
//!
//! Two rules come before the weights. No member has two replicas of one partition, and each partition is
//! spread over as many zones as possible (rule 14, planning). If there are at least as many zones as
//! replicas, no zone may have two replicas of a partition. If there are fewer, each zone must have at least
//! one replica of every partition. Where such a bound takes replicas from a member or gives it more, the
//! others share the difference by weight (water-filling). All numbers are exact fractions, so that every
//! node computes the same plan.

use crate::identity::NodeId;

/// A member as the planner sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Site {
    pub(super) node: NodeId,
    pub(super) weight: u64,
    pub(super) zone: usize,
}

/// What the planner has to place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Demand {
    pub(super) partitions: u64,
    /// The number of replicas of each partition, at most the number of members.
    pub(super) copies: u64,
    pub(super) zones: usize,
}

impl Demand {
    /// Over how many zones each partition is spread.
    pub(super) fn spread(&self) -> u64 {
        self.copies.min(self.zones as u64)
    }

    /// How many replicas of a partition must share a zone with another one of the same partition.
    pub(super) fn sharing(&self) -> u64 {
        self.copies - self.spread()
    }

    /// The number of replicas of all partitions.
    pub(super) const fn total(&self) -> u64 {
        self.partitions * self.copies
    }
}

/// A number of replicas, as an exact fraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Share {
    numerator: u64,
    denominator: u64,
}

impl Share {
    const fn whole(number: u64) -> Self {
        Self { numerator: number, denominator: 1 }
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

    /// Whether the number is not whole.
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
    let mut shares = vec![Share::whole(0); sites.len()];
    let mut open: Vec<usize> = (0..demand.zones).collect();
    let mut rest = demand.total();
    loop {
        fill(sites, &inside(sites, &open), (rest, demand.partitions), &mut shares);
        let (bound, free): (Vec<usize>, Vec<usize>) =
            open.iter().partition(|zone| out_of_bounds(sites, **zone, demand, &shares));
        if bound.is_empty() {
            return shares;
        }
        // Fixing these zones moves the others away from the same bound. So a zone that has once reached its
        // bound stays there.
        for zone in bound {
            let amount = (demand.partitions, demand.partitions);
            fill(sites, &inside(sites, &[zone]), amount, &mut shares);
            rest -= demand.partitions;
        }
        open = free;
    }
}

/// The indices of the sites in these zones.
fn inside(sites: &[Site], zones: &[usize]) -> Vec<usize> {
    (0..sites.len()).filter(|site| zones.contains(&sites[*site].zone)).collect()
}

/// Whether a zone has more or fewer replicas than the spread over zones allows.
fn out_of_bounds(sites: &[Site], zone: usize, demand: Demand, shares: &[Share]) -> bool {
    let total = zone_total(sites, zone, shares);
    if demand.zones as u64 >= demand.copies {
        total.floor() > demand.partitions
            || (total.floor() == demand.partitions && total.is_fractional())
    } else {
        total.floor() < demand.partitions
    }
}

/// The sum of a zone's shares. All its fractional shares have the same denominator, since a zone is always
/// filled as a whole.
pub(super) fn zone_total(sites: &[Site], zone: usize, shares: &[Share]) -> Share {
    let mut sum = Share::whole(0);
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

/// Distributes `total` over the chosen sites by weight. A site gets at most `cap`, and the others share
/// what it can't take.
fn fill(sites: &[Site], chosen: &[usize], (total, cap): (u64, u64), shares: &mut [Share]) {
    let mut open = chosen.to_vec();
    let mut rest = total;
    loop {
        let weight: u64 = open.iter().map(|site| sites[*site].weight).sum();
        let (full, free): (Vec<usize>, Vec<usize>) =
            open.iter().partition(|site| sites[**site].weight * rest > cap * weight);
        if full.is_empty() {
            for site in free {
                shares[site] = Share { numerator: sites[site].weight * rest, denominator: weight };
            }
            return;
        }
        rest -= cap * full.len() as u64;
        for site in full {
            shares[site] = Share::whole(cap);
        }
        open = free;
    }
}

#[cfg(test)]
mod tests;
