//! Shows the progress of a load.

use indicatif::{ProgressBar, ProgressStyle};
use stator_bench::LoadProgress;

use crate::output;

/// A progress bar on stderr.
pub(super) struct Progress(ProgressBar);

impl Progress {
    /// Creates a bar that is visible only if stderr is a terminal.
    pub(super) fn new() -> Self {
        if !output::shows_progress() {
            return Self(ProgressBar::hidden());
        }
        let bar = ProgressBar::new(1);
        let style = ProgressStyle::with_template("{msg:>14} {bar:30} {percent:>3} %, {elapsed}");
        bar.set_style(style.expect("the template is well formed"));
        Self(bar)
    }

    pub(super) fn update(&self, LoadProgress { done, total, stage }: LoadProgress) {
        self.0.set_message(stage);
        self.0.set_length(total.max(1));
        self.0.set_position(done.min(total));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
