//! Measurements of a cluster that goes on while it loses nodes and stores, grows and shrinks, on real
//! processes of the `stator` binary on loopback. `docs/internals/measurements.md` says what each measures.
//!
//! ```text
//! cargo bench --bench always_on -- SCENARIO [--seconds N] [--json] ...
//!
//! cluster   the test suite's cluster, as it is measured     load      clients at work through all phases
//! filling   objects that are there before, and read back    way       how clients reach the cluster
//! change    a change of the ring, and what it moves         weighing  what replicas weigh
//! ```
//!
//! What a scenario must show is judged as well: the exit status is 1 if it does not hold.

mod change;
mod client_driven;
mod cluster;
mod damaged;
mod elastic;
mod filling;
mod listing;
mod load;
mod lost_store;
mod million_keys;
mod options;
mod replace;
mod report;
mod staleness;
mod tally;
mod two_of_five;
mod values;
mod way;
mod weighing;

#[path = "../../tests/stator"]
#[allow(dead_code, unused_imports, reason = "the tests use all of it")]
mod stator {
    pub(crate) mod harness;
}

use std::process::ExitCode;

use clap::{CommandFactory, Parser};
use tokio::runtime::Runtime;

use options::{Options, Scenario};
use report::Report;
use stator::harness;

/// Why a measurement could not be made.
type BoxError = Box<dyn std::error::Error + Send + Sync>;

fn main() -> ExitCode {
    let options = Options::parse();
    let Some(scenario) = options.scenario else {
        // Whoever runs all benches, or builds and runs all targets as tests, did not mean these.
        eprintln!("{}", Options::command().render_long_help());
        return ExitCode::SUCCESS;
    };
    let runtime = Runtime::new().expect("threads");
    let mut report = Report::new(scenario.name());
    // Nodes end with the thread that has started them, so that it must be this one.
    if let Err(failed) = runtime.block_on(measure(scenario, &options, &mut report)) {
        report.must(false, &format!("the measurement was made to its end: {failed}"));
    }
    report.print(options.json);
    if report.holds() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Forms a cluster and measures it. Its data and logs are kept if something does not hold that must.
async fn measure(
    scenario: Scenario,
    options: &Options,
    report: &mut Report,
) -> Result<(), BoxError> {
    let (count, founding) = scenario.cluster(options);
    let mut cluster = cluster::to_be(count, &[]);
    cluster.form(founding);
    let cluster = &mut cluster;
    let measured = match scenario {
        Scenario::TwoOfFive => two_of_five::measure(cluster, options, report).await,
        Scenario::LostStore => lost_store::measure(cluster, options, report).await,
        Scenario::Replace => replace::measure(cluster, options, report).await,
        Scenario::Elastic => elastic::measure(cluster, options, report).await,
        Scenario::MillionKeys => million_keys::measure(cluster, options, report).await,
        Scenario::Damaged => damaged::measure(cluster, options, report).await,
        Scenario::Listing => listing::measure(cluster, options, report).await,
        Scenario::ClientDriven => client_driven::measure(cluster, options, report).await,
        Scenario::Staleness => staleness::measure(cluster, options, report).await,
    };
    if measured.is_err() || !report.holds() {
        cluster.keep_data();
    }
    measured
}
