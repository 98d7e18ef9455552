//! Output shared by backup, restore, import and export: progress, totals and failures.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use stator_client::Client;
use stator_client::human::counted;
use stator_tool::progress::Progress;

use crate::failure::Failure;
use crate::key_format::format_key;
use crate::output;

/// The maximum number of failures to list at the end. The rest are only counted.
const MAX_LISTED_FAILURES: usize = 20;

const WITH_TOTAL: &str = "{bar:30} {pos}/{len} {per_sec} {eta} left {msg}";
const WITHOUT_TOTAL: &str = "{spinner} {pos} {per_sec} {elapsed} {msg}";

/// Shows progress on stderr, until it is dropped.
pub(super) struct Bar {
    objects: ProgressBar,
    /// Counts the bytes of the source's file, from which the number of objects is estimated.
    file: Option<ProgressBar>,
}

impl Bar {
    pub(super) fn new(total: Option<u64>) -> Self {
        Self { objects: progress_bar(total), file: None }
    }

    pub(super) fn for_file(file: ProgressBar) -> Self {
        Self { objects: progress_bar(file.length().map(|_| 1)), file: Some(file) }
    }

    /// Expects the objects of these buckets, if the bar is visible and the user may count them.
    pub(super) async fn expect_buckets(&self, client: &Client, buckets: &[&Bytes]) {
        if self.objects.is_hidden() {
            return;
        }
        let Ok(usage) = client.stored().await else { return };
        let is_wanted = |name: &str| buckets.iter().any(|bucket| format_key(bucket) == name);
        let wanted = usage.buckets.iter().filter(|usage| is_wanted(&usage.bucket));
        self.expect(wanted.map(|usage| usage.stored.objects).sum());
    }
}

impl Progress for Bar {
    fn advance(&self, objects: u64) {
        self.objects.inc(objects);
        if !self.objects.is_hidden()
            && let Some(file) = &self.file
            && let Some(size) = file.length()
        {
            let share = file.position().max(1) as f64 / size.max(1) as f64;
            self.objects.set_length((self.objects.position() as f64 / share) as u64);
        }
    }

    fn expect(&self, objects: u64) {
        self.objects.set_style(style(WITH_TOTAL));
        self.objects.set_length(self.objects.position() + objects);
    }

    fn failed(&self, name: &str, reason: &str) {
        self.objects.suspend(|| anstream::eprintln!("failed: {name}: {reason}"));
    }

    fn note(&self, text: &str) {
        self.objects.suspend(|| anstream::eprintln!("note: {text}"));
    }

    fn warn(&self, text: &str) {
        self.objects.suspend(|| anstream::eprintln!("warning: {text}"));
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.objects.finish_and_clear();
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the templates are well formed")
}

/// Creates a progress bar on stderr. The bar is hidden unless stderr is a terminal.
pub(super) fn progress_bar(total: Option<u64>) -> ProgressBar {
    if !output::shows_progress() {
        return ProgressBar::hidden();
    }
    let bar = total.map_or_else(ProgressBar::new_spinner, ProgressBar::new);
    bar.set_style(style(if total.is_some() { WITH_TOTAL } else { WITHOUT_TOTAL }));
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

/// The folder for state that outlives a command, by the XDG Base Directory Specification.
pub(super) fn state_dir() -> Option<PathBuf> {
    let configured =
        std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|dir| dir.is_absolute());
    Some(configured.or_else(|| Some(std::env::home_dir()?.join(".local/state")))?.join("stator"))
}
