//! `stator-sim`: runs simulated clusters for one seed or many, and reports violations.

use std::io::Write;
use std::ops::Range;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use stator_sim::explain::explain;
use stator_sim::explore::findings::Exploration;
use stator_sim::explore::scenario::Scope as SmallWorlds;
use stator_sim::explore::search;
use stator_sim::report::{Report, Totals};
use stator_sim::seeds::parse_range as seeds;
use stator_sim::sweep::Sweep;
use stator_sim::tracer::TraceMode;
use stator_sim::world::{Life, RunConfig, run};

/// Simulates clusters of the production core with virtual time and seeded faults.
#[derive(Parser)]
#[command(name = "stator-sim", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs one seed.
    Run {
        /// The seed that determines the whole run.
        #[arg(long)]
        seed: u64,
        #[command(flatten)]
        common: CommonArgs,
        /// Prints every event.
        #[arg(long)]
        trace: bool,
    },
    /// Runs many seeds on all cores. Exits with 1 on a violation.
    Sweep {
        /// The seeds, as A..B; B is excluded.
        #[arg(long, value_parser = seeds)]
        seeds: Range<u64>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Explores every interleaving of small worlds. Exits with 1 on a violation.
    Explore(ExploreArgs),
}

#[derive(Args)]
struct ExploreArgs {
    /// How large the worlds are.
    #[arg(long, value_enum, default_value_t = SmallWorlds::Small)]
    scope: SmallWorlds,
    /// The maximum number of states in total. Each world gets an equal share, and any unused part goes to the
    /// later ones.
    #[arg(long)]
    max_states: Option<u64>,
    /// Prints one line of JSON per world, then the totals.
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
struct CommonArgs {
    /// The duration of the workload and faults, in simulated minutes.
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// The number of nodes. By default, the seed determines it.
    #[arg(long)]
    nodes: Option<usize>,
    /// The scenario to simulate.
    #[arg(long, value_enum, default_value_t = Life::Swarm)]
    life: Life,
    /// Prints one line of JSON per run, then the totals.
    #[arg(long)]
    json: bool,
}

fn main() -> ExitCode {
    // Real time is used only to report how long the sweep took. The simulation never sees it.
    let start = std::time::Instant::now();
    let (totals, json) = match Cli::parse().command {
        Command::Run { seed, common, trace } => (run_one(seed, &common, trace), common.json),
        Command::Sweep { seeds, common } => (run_many(seeds, &common), common.json),
        Command::Explore(args) => return explore(&args),
    };
    let elapsed = start.elapsed().max(Duration::from_micros(1));
    let summary = if json { totals.json(elapsed).to_string() } else { totals.text(elapsed) };
    print(&summary);
    if totals.is_failure() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn explore(args: &ExploreArgs) -> ExitCode {
    let start = std::time::Instant::now();
    let mut totals = Exploration::new(args.scope);
    let scenarios = args.scope.scenarios();
    for (index, scenario) in scenarios.iter().enumerate() {
        let scenario_start = std::time::Instant::now();
        let remaining = (scenarios.len() - index) as u64;
        let max_states = args
            .max_states
            .map(|max_states| max_states.saturating_sub(totals.states()) / remaining);
        let findings = search::explore(scenario, max_states.unwrap_or(u64::MAX));
        totals.add(&findings);
        let elapsed = scenario_start.elapsed();
        print(&if args.json { findings.json(elapsed).to_string() } else { findings.text(elapsed) });
        if let Some(counterexample) = &findings.counterexample {
            // Ignore errors from a closed stderr.
            let _ = write!(std::io::stderr(), "{}", counterexample.text(&findings.scenario));
        }
    }
    let elapsed = start.elapsed();
    print(&if args.json { totals.json(elapsed).to_string() } else { totals.text(elapsed) });
    if totals.is_failure() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn run_one(seed: u64, common: &CommonArgs, trace: bool) -> Totals {
    let trace_mode = if trace { TraceMode::All } else { TraceMode::Hash };
    let config = RunConfig {
        seed,
        minutes: common.minutes,
        nodes: common.nodes,
        tuning: None,
        life: common.life,
        trace_mode,
    };
    let mut output = run(config);
    for line in std::mem::take(&mut output.trace) {
        print(&line);
    }
    let report = Report::new(seed, &output);
    let mut totals = Totals::new(config.life);
    totals.add(&report);
    print_report(&report, config, common.json);
    totals
}

fn run_many(seeds: Range<u64>, common: &CommonArgs) -> Totals {
    let sweep = Sweep { seeds, minutes: common.minutes, nodes: common.nodes, life: common.life };
    sweep.run(|report| print_report(report, sweep.run_config(report.seed), common.json))
}

/// Prints a run's report, and explains its first violation on stderr.
fn print_report(report: &Report, config: RunConfig, json: bool) {
    print(&if json { report.json().to_string() } else { report.text() });
    if let Some(first) = report.violations.first() {
        let explanation = explain(RunConfig { trace_mode: TraceMode::Hash, ..config }, first);
        let rest = report.violations.iter().skip(1).take(10);
        let others: Vec<String> = rest.map(|other| format!("also {other}\n")).collect();
        // Ignore errors from a closed stderr.
        let _ = write!(std::io::stderr(), "{explanation}{}", others.concat());
    }
}

/// Prints a line, or exits quietly if stdout is closed.
fn print(text: &str) {
    if writeln!(std::io::stdout(), "{}", text.trim_end()).is_err() {
        std::process::exit(1);
    }
}
