//! Output shared by backup, restore, import and export: progress, totals and failures.

use std::path::Path;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use stator_client::human::counted;
use stator_tool::progress::Progress;

use crate::failure::Failure;
use crate::output;

/// The maximum number of failures to list at the end. The rest are only counted.
const MAX_LISTED_FAILURES: usize = 20;

/// Shows progress on stderr, until it is dropped.
pub(super) struct Bar(ProgressBar);

impl Bar {
    pub(super) fn new(total: Option<u64>) -> Self {
        Self(progress_bar(total))
    }
}

impl Progress for Bar {
    fn advance(&self, objects: u64) {
        self.0.inc(objects);
    }

    fn failed(&self, name: &str, reason: &str) {
        self.0.suspend(|| anstream::eprintln!("failed: {name}: {reason}"));
    }

    fn note(&self, text: &str) {
        self.0.suspend(|| anstream::eprintln!("note: {text}"));
    }

    fn warn(&self, text: &str) {
        self.0.suspend(|| anstream::eprintln!("warning: {text}"));
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

/// Creates a progress bar on stderr. The bar is hidden unless stderr is a terminal.
pub(super) fn progress_bar(total: Option<u64>) -> ProgressBar {
    if !output::shows_progress() {
        return ProgressBar::hidden();
    }
    let bar = total.map_or_else(ProgressBar::new_spinner, ProgressBar::new);
    let template = match total {
        Some(_) => "{bar:30} {pos}/{len} {per_sec} {eta} left {msg}",
        None => "{spinner} {pos} {per_sec} {elapsed} {msg}",
    };
    bar.set_style(
        ProgressStyle::with_template(template).expect("the templates above are well formed"),
    );
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

/// Whether the path has a JSON Lines extension.
pub(super) fn is_jsonl(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    ["jsonl", "ndjson"].iter().any(|known| extension.eq_ignore_ascii_case(known))
}

/// Reports how many objects were reduced to their newest sibling, if any.
pub(super) fn report_newest_only(objects: u64) -> Result<(), Failure> {
    if objects == 0 {
        return Ok(());
    }
    let count = counted(objects, "object");
    output::line(&format!(
        "{count} with several values: the bucket keeps one, so the newest was stored"
    ))
}

/// Summarises how much was copied and skipped.
pub(super) fn copy_summary(objects: u64, bytes: u64, seconds: f64, skipped: u64) -> String {
    let (objects, bytes) = (counted(objects, "object"), output::size(bytes));
    format!("{objects}, {bytes} in {seconds:.1} s; {skipped} skipped as unchanged")
}

/// Lists failures on stderr, one per line.
pub(super) fn report_failures(failures: &[(String, String)]) {
    for (key, reason) in failures.iter().take(MAX_LISTED_FAILURES) {
        anstream::eprintln!("failed: {key}: {reason}");
    }
    if failures.len() > MAX_LISTED_FAILURES {
        anstream::eprintln!("failed: {} more", failures.len() - MAX_LISTED_FAILURES);
    }
}
