//! Measures every strategy and setting over many seeds, in parallel.

use std::ops::Range;

use serde_json::{Value, json};
use stator_core::token::PartitionCount;

use super::strategy::{ClusterSize, Placement, Strategy};
use crate::popularity::{Popularity, efficiency};
use stator_sim::rng::Rng;
use stator_sim::seeds::for_each_ordered;

/// The parameters of the study.
#[derive(Clone, Debug)]
pub struct Study {
    /// The seeds to run for each setting.
    pub seeds: Range<u64>,
    /// S and N.
    pub size: ClusterSize,
    pub keys: usize,
    /// Exponents of Zipf's law.
    pub exponents: Vec<f64>,
    /// The numbers of tokens per node (T) to try for strategies 1 and 2.
    pub tokens: Vec<usize>,
    /// The partition counts (Q) to try for strategy 3.
    pub partitions: Vec<PartitionCount>,
}

/// One point of the figure.
#[derive(Clone, Debug, PartialEq)]
pub struct Point {
    /// The Zipf exponent of the key popularity.
    pub exponent: f64,
    pub strategy: Strategy,
    /// The size of the metadata on each node.
    pub bytes: usize,
    /// The efficiency of each seed.
    pub efficiencies: Vec<f64>,
}

impl Study {
    /// Measures all points, ordered by exponent and then by strategy.
    pub fn run(&self) -> Vec<Point> {
        let strategies = self.strategies();
        let point = |exponent: f64, strategy: Strategy| Point {
            exponent,
            strategy,
            bytes: 0,
            efficiencies: Vec::new(),
        };
        let mut points: Vec<Point> = (self.exponents.iter())
            .flat_map(|exponent| strategies.iter().map(|strategy| point(*exponent, *strategy)))
            .collect();
        for_each_ordered(
            self.seeds.clone(),
            |seed| self.measure(seed, &strategies),
            |results| {
                for (point, (bytes, efficiency)) in points.iter_mut().zip(results) {
                    point.bytes = bytes;
                    point.efficiencies.push(efficiency);
                }
            },
        );
        points
    }

    fn strategies(&self) -> Vec<Strategy> {
        let by_tokens = self.tokens.iter().copied().map(Strategy::Tokens);
        let by_partitions = self.tokens.iter().copied().map(Strategy::TokensAndPartitions);
        by_tokens
            .chain(by_partitions)
            .chain(self.partitions.iter().copied().map(Strategy::Plan))
            .collect()
    }

    /// Measures the metadata size and efficiency of every point for one seed.
    fn measure(&self, seed: u64, strategies: &[Strategy]) -> Vec<(usize, f64)> {
        let rng = Rng::from_seed(seed);
        let build = |strategy: &Strategy| {
            let mut rng = rng.child(&format!("strategy {} {strategy}", strategy.number()));
            Placement::new(*strategy, self.size, &mut rng)
        };
        let placements: Vec<Placement> = strategies.iter().map(build).collect();
        let mut results = Vec::new();
        for exponent in &self.exponents {
            let mut key_rng = rng.child("keys");
            let popularity = Popularity::zipf(self.keys, *exponent, &mut key_rng);
            let evaluate = |placement: &Placement| {
                (placement.metadata_bytes, efficiency(&placement.loads(&popularity)))
            };
            results.extend(placements.iter().map(evaluate));
        }
        results
    }
}

impl Point {
    /// Returns the mean efficiency over all seeds.
    pub fn mean(&self) -> f64 {
        self.efficiencies.iter().sum::<f64>() / self.efficiencies.len() as f64
    }

    /// Returns the lowest and highest efficiency over all seeds.
    pub fn range(&self) -> (f64, f64) {
        let worst = self.efficiencies.iter().copied().fold(f64::INFINITY, f64::min);
        (worst, self.efficiencies.iter().copied().fold(0.0, f64::max))
    }

    pub fn header() -> String {
        format!(
            "{:>5} {:>8} {:<8} {:>9} {:>10} {:>7} {:>7}",
            "zipf", "strategy", "setting", "bytes", "efficiency", "worst", "best"
        )
    }

    /// Formats the point as one line of text.
    pub fn text(&self) -> String {
        let (worst, best) = self.range();
        format!(
            "{:>5} {:>8} {:<8} {:>9} {:>10.3} {worst:>7.3} {best:>7.3}",
            self.exponent,
            self.strategy.number(),
            self.strategy.to_string(),
            self.bytes,
            self.mean(),
        )
    }

    /// The point as a JSON document.
    pub fn json(&self) -> Value {
        let (worst, best) = self.range();
        json!({
            "zipf_exponent": self.exponent,
            "strategy": self.strategy.number(),
            "setting": self.strategy.to_string(),
            "bytes": self.bytes,
            "efficiency": self.mean(),
            "efficiency_worst_seed": worst,
            "efficiency_best_seed": best,
        })
    }
}
