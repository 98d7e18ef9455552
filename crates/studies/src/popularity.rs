//! The distribution of requests over the ring. Each key has its own token, and the k-th most popular key gets
//! requests in proportion to 1 / k^s (Zipf's law; s = 0 is uniform).
//!
//! The paper (6.2) measures load balance under skew and assumes "enough keys in the popular end of the
//! distribution". Only the tokens are random. The shares are exact, so the results reflect the placement
//! rather than sampling noise. Tokens are generated instead of hashed from names, since MD5 is just as
//! uniform.

use stator_core::token::{Partition, PartitionCount};

use stator_sim::rng::Rng;

/// The request share of each key, by token.
#[derive(Clone, Debug)]
pub struct Popularity {
    /// Sorted in ascending order.
    tokens: Vec<u128>,
    /// The cumulative request share before each token, followed by 1.
    cumulative: Vec<f64>,
    hottest: f64,
}

impl Popularity {
    /// Generates `keys` keys at random tokens, with Zipf-distributed shares.
    pub fn zipf(keys: usize, exponent: f64, rng: &mut Rng) -> Self {
        let weight = |rank: usize| (rank as f64).powf(-exponent);
        let total: f64 = (1..=keys).map(weight).sum();
        let mut shares: Vec<(u128, f64)> =
            (1..=keys).map(|rank| (random_token(rng), weight(rank) / total)).collect();
        shares.sort_unstable_by_key(|(token, _)| *token);
        let mut cumulative = Vec::with_capacity(keys + 1);
        let mut sum = 0.0;
        for (_, share) in &shares {
            cumulative.push(sum);
            sum += share;
        }
        cumulative.push(1.0);
        let tokens = shares.into_iter().map(|(token, _)| token).collect();
        Self { tokens, cumulative, hottest: weight(1) / total }
    }

    /// The share of requests for tokens below `token`.
    pub fn share_below(&self, token: u128) -> f64 {
        self.cumulative[self.tokens.partition_point(|other| *other < token)]
    }

    /// The share of each partition, in token order.
    pub fn partition_shares(&self, partitions: PartitionCount) -> Vec<f64> {
        let share_before =
            |partition: Partition| self.share_below(partitions.range_of(partition).0.get());
        let mut bounds: Vec<f64> = partitions.all().map(share_before).collect();
        bounds.push(1.0);
        bounds.windows(2).map(|pair| pair[1] - pair[0]).collect()
    }

    /// The share of the most popular key.
    pub const fn hottest(&self) -> f64 {
        self.hottest
    }
}

/// Generates a random token.
pub(crate) fn random_token(rng: &mut Rng) -> u128 {
    u128::from(rng.bits()) << 64 | u128::from(rng.bits())
}

/// The load-balance efficiency: mean load divided by maximum load (section 6.2 of the paper). It is 1 for a
/// perfectly even load or no load.
pub fn efficiency(loads: &[f64]) -> f64 {
    let max = loads.iter().copied().fold(0.0, f64::max);
    if max > 0.0 { loads.iter().sum::<f64>() / loads.len() as f64 / max } else { 1.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_close(a: f64, b: f64) -> bool {
        (a - b).abs() < 1e-9
    }

    #[test]
    fn shares_follow_zipf_and_sum_to_one() {
        let popularity = Popularity::zipf(3, 1.0, &mut Rng::from_seed(1));
        // The weights are 1, 1/2 and 1/3, which sum to 11/6.
        assert!(is_close(popularity.hottest(), 6.0 / 11.0));
        let shares: Vec<f64> = popularity
            .tokens
            .iter()
            .map(|token| popularity.share_below(token + 1) - popularity.share_below(*token))
            .collect();
        for share in [6.0 / 11.0, 3.0 / 11.0, 2.0 / 11.0] {
            assert!(shares.iter().any(|actual| is_close(*actual, share)), "{share} in {shares:?}");
        }
        let parts = popularity.partition_shares(PartitionCount::new(8).expect("a power of two"));
        assert_eq!(parts.len(), 8);
        assert!(is_close(parts.iter().sum(), 1.0));
    }

    #[test]
    fn uniform_keys_have_equal_shares() {
        let popularity = Popularity::zipf(4, 0.0, &mut Rng::from_seed(1));
        assert!(is_close(popularity.hottest(), 0.25));
        assert!(is_close(popularity.share_below(popularity.tokens[2]), 0.5));
    }

    #[test]
    fn efficiency_is_mean_over_max() {
        assert!(is_close(efficiency(&[2.0, 2.0]), 1.0));
        assert!(is_close(efficiency(&[3.0, 1.0]), 2.0 / 3.0));
        assert!(is_close(efficiency(&[0.0, 0.0]), 1.0));
    }
}
