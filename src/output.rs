//! Output for people (tables, sizes, percentages) and for scripts (JSON).

use std::io::{self, ErrorKind, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;

use crate::failure::Failure;

pub(crate) use stator_tool::text::{ranges, size};

static IS_ONLY_A_REPORT: AtomicBool = AtomicBool::new(false);

/// Lets this command go on if nobody reads its output any more: its result is its exit status.
pub(crate) fn is_only_a_report() {
    IS_ONLY_A_REPORT.store(true, Ordering::Relaxed);
}

/// A table without lines, with these column headers.
pub(crate) fn table(head: impl IntoIterator<Item = impl AsRef<str>>) -> Table {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(head.into_iter().map(|word| word.as_ref().to_uppercase()));
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table
}

/// Prints a table on stdout, without blanks at the ends of lines.
pub(crate) fn print_table(table: &Table) -> Result<(), Failure> {
    line(&table.trim_fmt())
}

/// Prints a line on stdout. (`println!` panics if the output is no longer read, for instance by `head`.)
pub(crate) fn line(text: &str) -> Result<(), Failure> {
    bytes(format!("{text}\n").as_bytes())
}

/// Prints bytes on stdout unchanged.
pub(crate) fn bytes(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {
            if IS_ONLY_A_REPORT.load(Ordering::Relaxed) {
                Ok(())
            } else {
                Err(Failure::broken_pipe())
            }
        }
        Err(error) => Err(Failure::new(format!("can't write to stdout: {error}"))),
        Ok(()) => Ok(()),
    }
}

/// Prints a document or an item as one line of JSON.
pub(crate) fn json(document: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string(document)
        .map_err(|error| Failure::new(format!("the answer is not JSON: {error}")))?;
    line(&text)
}

/// Whether stderr is a terminal, where progress is shown.
pub(crate) fn shows_progress() -> bool {
    io::stderr().is_terminal()
}

/// Formats a fraction as percent with one decimal.
pub(crate) fn percent(fraction: f64) -> String {
    format!("{:.1} %", fraction * 100.0)
}
