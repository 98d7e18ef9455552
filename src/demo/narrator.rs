//! The tour's output: a running commentary, or one JSON line per step.

use anstyle::{AnsiColor, Style};
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::output;

pub(super) struct Narrator {
    /// Whether to print JSON instead of text.
    pub(super) json: bool,
}

impl Narrator {
    /// Runs a step and prints its result or error. Returns whether it succeeded.
    pub(super) async fn step(
        &self,
        step: u8,
        title: &str,
        work: impl Future<Output = Result<Value, Failure>>,
    ) -> Result<bool, Failure> {
        let bold = Style::new().bold();
        self.print(&format!("\n{bold}{step}. {title}{bold:#}"))?;
        let result = work.await;
        let ok = result.is_ok();
        let (text, metrics) = match result {
            Ok(metrics) => (highlight(AnsiColor::Green, "passed"), metrics),
            Err(failure) => {
                let text = highlight(AnsiColor::Red, "failed");
                (format!("{text}: {failure}"), json!({ "error": failure.to_string() }))
            }
        };
        if self.json {
            output::json(&json!({ "step": step, "title": title, "ok": ok, "figures": metrics }))?;
        }
        self.print(&format!("  {text}"))?;
        Ok(ok)
    }

    /// Prints a line of commentary, with colours only if stdout supports them.
    pub(super) fn print(&self, text: &str) -> Result<(), Failure> {
        if self.json {
            return Ok(());
        }
        let choice = anstream::AutoStream::choice(&std::io::stdout());
        if choice == anstream::ColorChoice::Never {
            return output::line(&anstream::adapter::strip_str(text).to_string());
        }
        output::line(text)
    }
}

fn highlight(color: AnsiColor, text: &str) -> String {
    let style = Style::new().bold().fg_color(Some(color.into()));
    format!("{style}{text}{style:#}")
}
