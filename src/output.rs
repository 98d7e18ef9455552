//! Output for people (tables, sizes, percentages) and for scripts (JSON).

use std::io::{self, ErrorKind, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;

use crate::failure::Failure;

pub(crate) use stator_tool::text::{ranges, size};

static IGNORE_BROKEN_PIPE: AtomicBool = AtomicBool::new(false);

/// Keeps the command running if stdout is closed. For commands whose result is their exit status.
pub(crate) fn ignore_broken_pipe() {
    IGNORE_BROKEN_PIPE.store(true, Ordering::Relaxed);
}

/// Creates a borderless table with the given column headers.
pub(crate) fn table(headers: impl IntoIterator<Item = impl AsRef<str>>) -> Table {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(headers.into_iter().map(|header| header.as_ref().to_uppercase()));
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table
}

/// Prints a table on stdout, without trailing whitespace.
pub(crate) fn print_table(table: &Table) -> Result<(), Failure> {
    line(&table.trim_fmt())
}

/// Prints a line on stdout. Unlike `println!`, this doesn't panic on a closed pipe, e.g. with `| head`.
pub(crate) fn line(text: &str) -> Result<(), Failure> {
    bytes(format!("{text}\n").as_bytes())
}

/// Prints bytes on stdout unchanged.
pub(crate) fn bytes(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {
            if IGNORE_BROKEN_PIPE.load(Ordering::Relaxed) {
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
