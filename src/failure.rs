//! Reports why a command failed.

use std::process::ExitCode;

use anstyle::{AnsiColor, Style};

pub(crate) use stator_tool::failure::{CommandResult, Exit, Failure};

/// Prints the failure on stderr and returns the exit status.
pub(crate) fn report(failure: &Failure) -> ExitCode {
    if failure.exit() == Exit::Success {
        return failure.exit().into();
    }
    let red = Style::new().bold().fg_color(Some(AnsiColor::Red.into()));
    let green = Style::new().bold().fg_color(Some(AnsiColor::Green.into()));
    anstream::eprintln!("{red}error{red:#}: {}", failure.cause());
    if let Some(advice) = failure.advice() {
        anstream::eprintln!("{green}try{green:#}: {advice}");
    }
    failure.exit().into()
}
