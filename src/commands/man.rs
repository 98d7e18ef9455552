//! `stator man` and `stator completions`.

use clap::CommandFactory;
use clap_complete::Shell;

use crate::cli::Cli;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output::bytes;

/// Prints the manual page of stator, or of one of its commands.
pub(super) fn page(command: Option<&str>) -> CommandResult {
    let mut stator = Cli::command();
    stator.build();
    let subject = match command {
        None => stator,
        Some(name) => stator.find_subcommand(name).cloned().ok_or_else(|| {
            Failure::usage(format!("there is no command {name:?}"))
                .with_advice("`stator --help` lists all commands")
        })?,
    };
    let mut page = Vec::new();
    clap_mangen::Man::new(subject)
        .render(&mut page)
        .map_err(|error| Failure::new(format!("can't write the page: {error}")))?;
    bytes(&page)?;
    Ok(Exit::Success)
}

pub(super) fn completions(shell: Shell) -> CommandResult {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "stator", &mut script);
    bytes(&script)?;
    Ok(Exit::Success)
}
