//! Measures real `stator` processes on loopback while nodes fail, join and leave. The load comes from
//! [`stator_bench`], and `docs/internals/measurements.md` describes the scenarios.
//!
//! ```text
//! cargo bench --bench always_on -- SCENARIO [--seconds N] [--json] ...
//! ```
//!
//! Each scenario also checks its requirements, and exits with status 1 if one is violated.

// Shared by all scenarios.
mod cluster;
mod dataset;
mod options;
mod phases;
mod report;

// The scenarios.
mod client_driven;
mod damaged;
mod failures;
mod listing;
mod ring_changes;
mod staleness;

#[path = "../../tests/stator"]
#[allow(dead_code, unused_imports, reason = "the tests use all of it")]
mod stator {
    pub(crate) mod harness;
}

use std::process::ExitCode;

use clap::{CommandFactory, Parser};

use harness::Cluster;
use options::{Options, Scenario};
use report::Report;
use stator::harness;

type Result<T = (), E = Box<dyn std::error::Error>> = std::result::Result<T, E>;

// Scenarios run on the main thread, because a node exits with the thread that started it.
#[tokio::main]
async fn main() -> ExitCode {
    let options = &Options::parse();
    let Some(scenario) = options.scenario else {
        // A plain `cargo bench` or `cargo test --all-targets` must not start a scenario.
        eprintln!("{}", Options::command().render_long_help());
        return ExitCode::SUCCESS;
    };
    let (nodes, founder_flags): (usize, &[&str]) = match scenario {
        Scenario::TwoOfFive | Scenario::LostStore | Scenario::Replace => (5, &["--init"]),
        Scenario::MillionKeys => (2, &["--init", "--replicas", "2"]),
        Scenario::ClientDriven => (options.nodes.into(), &["--init"]),
        _ => (3, &["--init"]),
    };
    let report = &mut Report::default();
    let cluster = &mut Cluster::unstarted(0, &[]);
    cluster::add_nodes(cluster, nodes, &[]);
    cluster.form(founder_flags);
    let result = match scenario {
        Scenario::TwoOfFive => failures::two_of_five(cluster, options, report).await,
        Scenario::LostStore => failures::lost_store(cluster, options, report).await,
        Scenario::MillionKeys => failures::million_keys(cluster, options, report).await,
        Scenario::Replace => ring_changes::replace(cluster, options, report).await,
        Scenario::Elastic => ring_changes::elastic(cluster, options, report).await,
        Scenario::Damaged => damaged::run(cluster, options, report).await,
        Scenario::Listing => listing::run(cluster, options, report).await,
        Scenario::ClientDriven => client_driven::run(cluster, options, report).await,
        Scenario::Staleness => staleness::run(cluster, options, report).await,
    };
    if let Err(error) = result {
        report.require(false, &format!("the scenario completes: {error}"));
    }
    if options.json {
        println!("{:#}", serde_json::json!(report));
    }
    if report.has_violations() {
        cluster.keep_data();
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
