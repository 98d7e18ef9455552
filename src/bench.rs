//! `stator bench`: builds a plan for [`stator_bench`] from the flags, and reports the results.

mod progress;
mod report;
mod setup;

use std::path::Path;

use stator_bench::{Measurement, all_failed_error, measure, plot};

use self::progress::Progress;
use crate::cli::BenchArgs;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

pub(crate) use report::{format_micros, latencies_json};

pub(crate) async fn run(args: BenchArgs) -> CommandResult {
    let (plan, servers) = setup::plan(&args)?;
    let parameters = setup::parameters_json(&args, &plan);
    if let Some(path) = &args.plot {
        // Fail before running the load if the file isn't writable.
        write_figure(path, "")?;
    }
    let progress = Progress::new();
    let measurement = measure(plan, &servers, move |update| progress.update(update)).await?;
    if measurement.tally.operations() == 0 {
        return Err(all_failed_error(&measurement.tally));
    }
    if let Some(path) = &args.plot {
        write_plot(path, &args, &measurement)?;
    }
    if args.json {
        output::json(&report::to_json(&measurement, parameters, &args))?;
    } else {
        report::print(&measurement)?;
    }
    Ok(Exit::Success)
}

fn write_plot(path: &Path, args: &BenchArgs, measurement: &Measurement) -> Result<(), Failure> {
    let figure = plot::Figure {
        title: &setup::title(args),
        tally: &measurement.tally,
        slot_seconds: args.slot.as_secs_f64(),
        seconds: measurement.elapsed.as_secs_f64(),
    };
    write_figure(path, &plot::svg(&figure))
}

fn write_figure(path: &Path, text: &str) -> Result<(), Failure> {
    std::fs::write(path, text).map_err(|error| {
        Failure::new(format!("can't write the figure {}: {error}", path.display()))
            .with_advice("choose a file in an existing folder with --plot")
    })
}
