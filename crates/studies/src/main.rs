//! `stator-studies`: measures the production core in simulated clusters.

use std::io::Write;
use std::ops::Range;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use stator_core::membership::MembershipConfig;
use stator_core::token::PartitionCount;
use stator_sim::seeds::parse_range as seeds;
use stator_studies::balance::command::Balance;
use stator_studies::detect::delays::Delays;
use stator_studies::detect::links::Order;
use stator_studies::detect::study::{Row, Study};
use stator_studies::planning::{self, PlanReport};
use stator_studies::scale::command::Scale;
use stator_studies::staleness::command::Staleness;

/// Studies of the production core under simulated delays.
#[derive(Parser)]
#[command(name = "stator-studies", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Measures failure detection times and false alarms under heavy-tailed delays. Exits with 1 if a failure
    /// goes undetected.
    Detect(DetectArgs),
    /// Compares three placement strategies by load balance and metadata size (figure 8 of the paper).
    Balance(Balance),
    /// How long it takes to plan a large ring, and how many replicas each change moves.
    Plan(PlanArgs),
    /// Measures how gossip traffic and capacity grow with the number of nodes.
    Scale(Scale),
    /// Compares observed staleness with the nodes' estimates. Exits with 1 if they differ by more than 20%
    /// plus sampling error.
    Staleness(Staleness),
}

#[derive(Args)]
struct PlanArgs {
    /// The number of nodes.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u16).range(2..=1000))]
    nodes: u16,
    /// The number of zones.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=100))]
    zones: u16,
    /// The number of partitions; a power of two.
    #[arg(long, default_value_t = 4096)]
    partitions: u32,
}

#[derive(Args)]
struct DetectArgs {
    /// The number of nodes.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(2..))]
    nodes: u16,
    /// Simulated minutes in which false alarms are counted, per seed and setting.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    minutes: u64,
    /// The seeds, as A..B; B is excluded.
    #[arg(long, value_parser = seeds, default_value = "0..10")]
    seeds: Range<u64>,
    /// How many nodes die, and how many links are cut one way, for each seed and setting.
    #[arg(long, default_value_t = 10)]
    deaths: u32,
    /// The phi thresholds to test.
    #[arg(long, value_delimiter = ',', default_values_t = [4.0, MembershipConfig::PHI_THRESHOLD, 12.0])]
    phi: Vec<f64>,
    /// The delay distributions to test. Defaults to all.
    #[arg(long, value_delimiter = ',', value_enum)]
    delays: Vec<Delays>,
    /// The frame loss rates to test, in percent.
    #[arg(long, value_delimiter = ',', default_values_t = [0, 1, 10],
          value_parser = clap::value_parser!(u32).range(..=100))]
    lost: Vec<u32>,
    /// Allows frames to be reordered, like datagrams.
    #[arg(long)]
    overtaking: bool,
    /// One line of JSON per setting.
    #[arg(long)]
    json: bool,
}

fn main() -> ExitCode {
    match Cli::parse().command {
        Command::Detect(args) => detect(args),
        Command::Balance(args) => exit_code(args.run(print)),
        Command::Plan(args) => time_plans(&args),
        Command::Scale(args) => {
            args.run(print);
            ExitCode::SUCCESS
        }
        Command::Staleness(args) if args.run(print) => ExitCode::SUCCESS,
        Command::Staleness(_) => ExitCode::FAILURE,
    }
}

fn detect(args: DetectArgs) -> ExitCode {
    let default_delays = args.delays.is_empty().then(|| Delays::value_variants().to_vec());
    let study = Study {
        seeds: args.seeds,
        nodes: usize::from(args.nodes),
        quiet_time: Duration::from_mins(args.minutes),
        deaths: args.deaths,
        thresholds: args.phi,
        delays: default_delays.unwrap_or(args.delays),
        lost_percents: args.lost,
        order: if args.overtaking { Order::Unordered } else { Order::Fifo },
    };
    if !args.json {
        print(&Row::header());
    }
    let undetected =
        study.run(|row| print(&if args.json { row.json().to_string() } else { row.text() }));
    if undetected > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Reports a file write error, if any, and returns the exit code.
fn exit_code(result: std::io::Result<()>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    // Ignore errors from a closed stderr.
    let _ = writeln!(std::io::stderr(), "the file can't be written: {error}");
    ExitCode::FAILURE
}

fn time_plans(args: &PlanArgs) -> ExitCode {
    let partitions = match PartitionCount::new(args.partitions) {
        Ok(partitions) => partitions,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "{error}");
            return ExitCode::FAILURE;
        }
    };
    print(&format!("{:<31} {:>9} {:>7} {:>13}", "", "ms", "moves", "off by weight"));
    let config = planning::Config { nodes: args.nodes, zones: args.zones, partitions };
    config.run(|step| {
        let start = std::time::Instant::now();
        let plan = step.plan();
        let elapsed = start.elapsed().as_secs_f64() * 1000.0;
        let PlanReport { plan, max_deviation } = PlanReport::new(plan);
        print(&format!(
            "{:<31} {elapsed:>9.1} {:>7} {max_deviation:>13.2}",
            step.name,
            plan.moves.len()
        ));
        plan
    });
    ExitCode::SUCCESS
}

/// Prints a line, or exits quietly if stdout is closed.
fn print(text: &str) {
    if writeln!(std::io::stdout(), "{}", text.trim_end()).is_err() {
        std::process::exit(1);
    }
}
