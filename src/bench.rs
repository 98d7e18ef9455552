//! `stator bench`: sends loads, measures latencies, and reports how much processor time, disk traffic
//! and memory the servers used.
//!
//! ```text
//! plan     what to send, validated
//! load     fill, warm up, measure           client   a thread with its connections
//! pace     when requests are due            worker   one connection's loop
//! keys     which keys, and how popular      ledger   contexts of earlier puts
//! protocol HTTP, Redis and native clients   servers  /proc, and the nodes' metrics
//! tally    latencies, in all and over time  report, plot, progress
//! ```
//!
//! Invariant: the client must not become what is measured. Each thread has its own connections, random
//! choices and histograms, and recording a latency allocates nothing.

mod asked;
mod client;
mod clock;
mod keys;
mod ledger;
mod load;
mod pace;
mod plan;
mod plot;
mod progress;
mod protocol;
mod report;
mod servers;
mod tally;
mod worker;

use std::path::Path;

use crate::bench::load::Measured;
use crate::cli::BenchArgs;
use crate::failure::{Ended, Exit, Failure};
use crate::output;

pub(crate) use load::measure;
pub(crate) use plan::{LoadPlan, Targets};
pub(crate) use progress::Progress;
pub(crate) use report::{latencies, time};
pub(crate) use servers::Servers;

pub(crate) async fn run(args: BenchArgs) -> Ended {
    let (plan, servers) = asked::plan(&args)?;
    let told = asked::document(&args, &plan);
    if let Some(path) = &args.plot {
        // Find out that the file can't be written before the load, not after it.
        write_figure(path, "")?;
    }
    let measured = measure(plan, &servers, Progress::shown()).await?;
    if measured.tally.operations() == 0 {
        return Err(nothing_succeeded(&measured.tally));
    }
    if let Some(path) = &args.plot {
        draw(path, &args, &measured)?;
    }
    if args.json {
        output::json(&report::document(&measured, told, &args))?;
    } else {
        report::print(&measured)?;
    }
    Ok(Exit::Done)
}

fn draw(path: &Path, args: &BenchArgs, measured: &Measured) -> Result<(), Failure> {
    let figure = plot::Figure {
        title: &asked::title(args),
        tally: &measured.tally,
        slot_seconds: args.slot.as_secs_f64(),
        seconds: measured.elapsed.as_secs_f64(),
    };
    write_figure(path, &plot::svg(&figure))
}

fn write_figure(path: &Path, text: &str) -> Result<(), Failure> {
    std::fs::write(path, text).map_err(|error| {
        Failure::new(format!("can't write the figure {}: {error}", path.display()))
            .try_next("choose a file in an existing folder with --plot")
    })
}

fn nothing_succeeded(tally: &tally::Tally) -> Failure {
    let mut kinds: Vec<&str> = tally.errors.keys().map(AsRef::as_ref).collect();
    if kinds.is_empty() {
        kinds.push("no request was answered in the measured time");
    }
    let why = kinds.join(", ");
    Failure::new(format!("no operation succeeded: {why}")).try_next(way_out(&why))
}

/// What to try after this error of a load.
fn way_out(why: &str) -> &'static str {
    if why.contains(protocol::NOT_RESP) {
        "name the port for the Redis protocol with --resp"
    } else if why.contains("too large") {
        "choose a smaller --value-size, or start every node with a larger --max-object-bytes"
    } else {
        "check that the servers are up: `stator cluster status` or `redis-cli ping`"
    }
}
