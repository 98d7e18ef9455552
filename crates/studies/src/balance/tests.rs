//! Checks properties of the study that don't depend on its exact numbers.

use stator_core::token::PartitionCount;

use super::plot::svg;
use super::strategy::{ClusterSize, Placement, Strategy};
use super::study::{Point, Study};
use crate::popularity::{Popularity, efficiency};
use stator_sim::rng::Rng;

const SIZE: ClusterSize = ClusterSize { nodes: 30, replicas: 3 };

fn q(count: u32) -> PartitionCount {
    PartitionCount::new(count).expect("a power of two")
}

fn study() -> Study {
    Study {
        seeds: 0..3,
        size: SIZE,
        keys: 20_000,
        exponents: vec![0.0, 0.7],
        tokens: vec![1, 16],
        partitions: vec![q(64), q(256)],
    }
}

#[test]
fn total_load_equals_replica_count() {
    let popularity = Popularity::zipf(5_000, 0.9, &mut Rng::from_seed(7));
    for strategy in [Strategy::Tokens(3), Strategy::TokensAndPartitions(3), Strategy::Plan(q(64))] {
        for (nodes, expected) in [(30, 3.0), (2, 2.0)] {
            let size = ClusterSize { nodes, ..SIZE };
            let loads = Placement::new(strategy, size, &mut Rng::from_seed(1)).loads(&popularity);
            assert_eq!(loads.len(), nodes);
            let sum: f64 = loads.iter().sum();
            assert!((sum - expected).abs() < 1e-9, "{strategy:?} of {nodes} nodes: {sum}");
            assert!(loads.iter().all(|load| *load <= 1.0 + 1e-9), "no node serves a request twice");
        }
    }
}

#[test]
fn planner_balances_uniform_load_optimally() {
    // 256 · 3 replicas on 30 nodes is 25.6 per node on average and 26 at most. The random keys add some
    // noise.
    let uniform = Popularity::zipf(1_000_000, 0.0, &mut Rng::from_seed(7));
    let placement = Placement::new(Strategy::Plan(q(256)), SIZE, &mut Rng::from_seed(1));
    let actual = efficiency(&placement.loads(&uniform));
    assert!((actual - 25.6 / 26.0).abs() < 0.01, "{actual}");
}

#[test]
fn planner_beats_tokens_in_size_and_balance() {
    let points = study().run();
    let uniform = |number: u8| -> Vec<&Point> {
        let is_match = |point: &&Point| point.strategy.number() == number && point.exponent < 0.1;
        points.iter().filter(is_match).collect()
    };
    let (tokens, plans) = (uniform(1), uniform(3));
    assert_eq!((tokens[1].bytes, tokens[1].strategy), (30 * 16 * 17, Strategy::Tokens(16)));
    // One byte each for three replicas and a terminator per partition, plus the list header.
    assert!((1024..=1028).contains(&plans[1].bytes), "{}", plans[1].bytes);
    assert!(plans[1].range().0 > tokens[1].range().1, "the worst is better than the best");
    let hybrid = uniform(2);
    assert!(
        tokens[0].mean() < tokens[1].mean() && hybrid[0].mean() < hybrid[1].mean(),
        "more tokens"
    );
}

#[test]
fn study_is_complete_and_deterministic() {
    let points = study().run();
    assert_eq!(points.len(), 2 * (2 + 2 + 2));
    for point in &points {
        assert_eq!(point.efficiencies.len(), 3);
        assert!(point.efficiencies.iter().all(|share| (0.0..=1.0).contains(share)));
        assert_eq!(point.text().len(), Point::header().len(), "the table's columns fit");
    }
    assert_eq!(points, study().run());
    let other = Study { seeds: 3..6, ..study() };
    assert_ne!(points, other.run());
}

#[test]
fn figure_has_curve_per_strategy_and_skew() {
    let study = study();
    let figure = svg(&study, &study.run());
    assert_eq!(figure.matches("<polyline").count(), 2 * 3);
    assert!(figure.contains("uniform") && figure.contains("zipf 0.7"));
    assert!(figure.trim_end().ends_with("</svg>") && !figure.contains("NaN"));
}
