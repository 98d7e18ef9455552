//! The arguments and output of `stator-studies staleness`.

use clap::{Args, ValueEnum};
use stator_core::staleness::QuorumSetting;
use stator_sim::faults::name_of;

use super::path::Path;
use super::study::{Row, Study};

/// The study's settings. The defaults reproduce the documented results.
#[derive(Args, Clone, Debug)]
pub struct Staleness {
    /// The number of nodes. Three of them store all data.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..=100))]
    nodes: u16,
    /// The number of write-read pairs per quorum setting and read delay.
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    writes: u32,
    /// The delay distributions to test. Defaults to all.
    #[arg(long, value_delimiter = ',', value_enum)]
    path: Vec<Path>,
    /// The random seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// One line of JSON per row.
    #[arg(long)]
    json: bool,
}

impl Staleness {
    /// Runs the study and prints one line per setting and read delay. Returns whether all estimates match the
    /// observations.
    pub fn run(&self, print: impl Fn(&str)) -> bool {
        let paths =
            if self.path.is_empty() { Path::value_variants().to_vec() } else { self.path.clone() };
        let mut settings = QuorumSetting::common(3);
        settings.extend(QuorumSetting::new(3, 1, 1, Some(0)));
        if !self.json {
            print(&format!(
                "{:<12} {:>2} {:>2} {:>2} {:>3} {:>9} {:>8} {:>10} {:>10}",
                "delays", "n", "r", "w", "dw", "after ms", "reads", "observed", "estimated"
            ));
        }
        let mut all_agree = true;
        for path in paths {
            let study = Study {
                seed: self.seed,
                nodes: usize::from(self.nodes),
                path,
                settings: settings.clone(),
                writes: self.writes,
            };
            for row in study.run() {
                all_agree &= row.agrees();
                print(&if self.json { json(&row) } else { text(&row) });
            }
        }
        all_agree
    }
}

fn text(row: &Row) -> String {
    let setting = row.setting;
    format!(
        "{:<12} {:>2} {:>2} {:>2} {:>3} {:>9} {:>8} {:>8.2} % {:>8.2} %{}",
        name_of(&row.path),
        setting.n(),
        setting.r(),
        setting.w(),
        setting.dw(),
        row.read_delay.as_millis(),
        row.reads,
        row.observed() * 100.0,
        row.estimated * 100.0,
        if row.agrees() { "" } else { "  they differ" }
    )
}

fn json(row: &Row) -> String {
    let setting = row.setting;
    serde_json::json!({
        "delays": name_of(&row.path), "n": setting.n(), "r": setting.r(), "w": setting.w(),
        "dw": setting.dw(), "after_ms": row.read_delay.as_millis() as u64, "reads": row.reads,
        "observed": row.observed(), "estimated": row.estimated, "agrees": row.agrees(),
    })
    .to_string()
}
