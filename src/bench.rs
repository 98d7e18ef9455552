//! `stator bench`: turns the flags into a plan for [`stator_bench`], and reports what it has measured.

mod asked;
mod progress;
mod report;

use std::path::Path;

use stator_bench::{Measurement, all_failed_error, measure, plot};

use self::progress::Progress;
use crate::cli::BenchArgs;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

pub(crate) use report::{latencies, time};

pub(crate) async fn run(args: BenchArgs) -> CommandResult {
    let (plan, servers) = asked::plan(&args)?;
    let told = asked::document(&args, &plan);
    if let Some(path) = &args.plot {
        // Find out that the file can't be written before the load, not after it.
        write_figure(path, "")?;
    }
    let progress = Progress::shown();
    let measured = measure(plan, &servers, move |reached| progress.show(reached)).await?;
    if measured.tally.operations() == 0 {
        return Err(all_failed_error(&measured.tally));
    }
    if let Some(path) = &args.plot {
        draw(path, &args, &measured)?;
    }
    if args.json {
        output::json(&report::document(&measured, told, &args))?;
    } else {
        report::print(&measured)?;
    }
    Ok(Exit::Success)
}

fn draw(path: &Path, args: &BenchArgs, measured: &Measurement) -> Result<(), Failure> {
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
            .with_advice("choose a file in an existing folder with --plot")
    })
}
