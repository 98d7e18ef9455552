//! Runs a range of seeds and reports the results in seed order.

use std::ops::Range;

use crate::report::{Report, Totals};
use crate::seeds::for_each_ordered;
use crate::tracer::TraceMode;
use crate::world::{Life, RunConfig, run};

#[derive(Clone, Debug)]
pub struct Sweep {
    pub seeds: Range<u64>,
    /// Simulated minutes for each run.
    pub minutes: u64,
    /// The number of nodes, or `None` to let each seed choose.
    pub nodes: Option<usize>,
    /// The life shared by all runs.
    pub life: Life,
}

impl Sweep {
    pub const fn run_config(&self, seed: u64) -> RunConfig {
        RunConfig {
            seed,
            minutes: self.minutes,
            nodes: self.nodes,
            tuning: None,
            life: self.life,
            trace_mode: TraceMode::Hash,
        }
    }

    /// Runs every seed and reports the results in seed order.
    pub fn run(&self, mut on_report: impl FnMut(&Report)) -> Totals {
        let mut totals = Totals::new(self.life);
        let report = |seed| Report::new(seed, &run(self.run_config(seed)));
        for_each_ordered(self.seeds.clone(), report, |report| {
            totals.add(&report);
            on_report(&report);
        });
        totals
    }
}
