//! Measures every threshold, distribution and loss rate over many seeds, in parallel.

use std::ops::Range;
use std::time::Duration;

use serde_json::{Value, json};

use super::cluster::Setup;
use super::delays::Delays;
use super::links::{Network, Order};
use super::run::{RunConfig, measure};
use super::stats::{DetectorStats, HEADER};
use stator_sim::faults::name_of;
use stator_sim::seeds::for_each_ordered;

#[derive(Clone, Debug)]
pub struct Study {
    /// The seeds to run for each setting.
    pub seeds: Range<u64>,
    /// The number of nodes; at least two.
    pub nodes: usize,
    /// How long mistakes are counted for each seed.
    pub quiet_time: Duration,
    /// The number of node deaths per seed, and also the number of one-way cuts.
    pub deaths: u32,
    pub thresholds: Vec<f64>,
    pub delays: Vec<Delays>,
    /// The frame loss rates, in percent.
    pub lost_percents: Vec<u32>,
    /// Whether frames can be reordered.
    pub order: Order,
}

/// A setting and its results.
#[derive(Clone, Debug)]
pub struct Row {
    pub setup: Setup,
    /// The results of all seeds.
    pub stats: DetectorStats,
}

impl Study {
    /// Measures every setting, passing each row to `on_row` as soon as it is complete. Returns the number of
    /// undetected deaths and cuts.
    pub fn run(&self, mut on_row: impl FnMut(&Row)) -> u64 {
        let mut undetected = 0;
        for setup in self.setups() {
            let row = Row { setup, stats: self.measure_seeds(setup) };
            undetected += row.stats.undetected();
            on_row(&row);
        }
        undetected
    }

    fn setups(&self) -> Vec<Setup> {
        let mut setups = Vec::new();
        for &delays in &self.delays {
            for &lost_percent in &self.lost_percents {
                let network = Network { delays, lost_percent, order: self.order };
                let setup = |&threshold| Setup { nodes: self.nodes, threshold, network };
                setups.extend(self.thresholds.iter().map(setup));
            }
        }
        setups
    }

    fn measure_seeds(&self, setup: Setup) -> DetectorStats {
        let (quiet_time, deaths) = (self.quiet_time, self.deaths);
        let mut sum = DetectorStats::default();
        let run_seed = |seed| measure(RunConfig { seed, quiet_time, deaths, setup });
        for_each_ordered(self.seeds.clone(), run_seed, |stats| sum.merge(stats));
        sum
    }
}

impl Row {
    pub fn header() -> String {
        format!("{:>5} {:<12} {:>5}{HEADER}", "phi", "delays", "lost")
    }

    /// The row as a JSON document.
    pub fn json(&self) -> Value {
        let network = self.setup.network;
        json!({
            "nodes": self.setup.nodes,
            "phi_threshold": self.setup.threshold,
            "delays": name_of(&network.delays),
            "lost_percent": network.lost_percent,
            "overtaking": network.order == Order::Unordered,
            "figures": self.stats.json(),
        })
    }

    /// Formats the row as one line of text.
    pub fn text(&self) -> String {
        let network = self.setup.network;
        let (name, lost) = (name_of(&network.delays), network.lost_percent);
        format!("{:>5} {name:<12} {lost:>3} %{}", self.setup.threshold, self.stats.text())
    }
}
