//! What backup, restore, import and export print alike: progress, totals and failures.

use std::path::Path;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use stator_backup::Progress;
use stator_client::human::counted;

use crate::failure::Failure;
use crate::output;

/// How many failures are listed at the end; further ones are only counted.
const NAMED: usize = 20;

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

    fn failed(&self, name: &str, why: &str) {
        self.0.suspend(|| anstream::eprintln!("failed: {name}: {why}"));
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

/// A progress bar on stderr, if that is a terminal.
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

/// Whether a file's name says that it has JSON Lines.
pub(super) fn is_lines(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    ["jsonl", "ndjson"].iter().any(|known| extension.eq_ignore_ascii_case(known))
}

/// Reports the objects that have lost siblings, if there are any.
pub(super) fn report_newest_only(objects: u64) -> Result<(), Failure> {
    if objects == 0 {
        return Ok(());
    }
    let several = counted(objects, "object");
    output::line(&format!(
        "{several} with several values: the bucket keeps one, so the newest was stored"
    ))
}

/// Describes the objects that were copied, and the files that were not.
pub(super) fn copied(objects: u64, bytes: u64, seconds: f64, skipped: u64) -> String {
    let (objects, bytes) = (counted(objects, "object"), output::size(bytes));
    format!("{objects}, {bytes} in {seconds:.1} s; {skipped} skipped as unchanged")
}

/// Lists failures on stderr, one a line.
pub(super) fn report_failures(failures: &[(String, String)]) {
    for (key, why) in failures.iter().take(NAMED) {
        anstream::eprintln!("failed: {key}: {why}");
    }
    if failures.len() > NAMED {
        anstream::eprintln!("failed: {} more", failures.len() - NAMED);
    }
}
