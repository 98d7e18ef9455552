//! Explains a violation by replaying its seed and keeping the trace of the affected key.

use crate::checkers::Violation;
use crate::faults::name_of;
use crate::tracer::TraceMode;
use crate::world::{RunConfig, run};

/// The maximum number of trace lines in an explanation.
const MAX_LINES: usize = 160;

/// Describes a violation: the checker's message, the seed, and the key's trace, with the middle omitted if it
/// is long.
pub fn explain(config: RunConfig, violation: &Violation) -> String {
    let replay_command = format!(
        "stator-sim run --life {} --seed {} --minutes {}{}",
        name_of(&config.life),
        config.seed,
        config.minutes,
        config.nodes.map(|nodes| format!(" --nodes {nodes}")).unwrap_or_default()
    );
    let head = format!("VIOLATION {violation}\n  seed {}: {replay_command}\n", config.seed);
    let Some(key) = violation.key else { return head };
    let output = run(RunConfig { trace_mode: TraceMode::Key(key), ..config });
    let call_ids = call_ids_in(&violation.message);
    let lines = excerpt(&output.trace, &call_ids);
    let lines: Vec<String> = lines.iter().map(|line| format!("  {line:.220}\n")).collect();
    head + &lines.concat()
}

/// Extracts call ids such as `#12` from a message.
fn call_ids_in(message: &str) -> Vec<String> {
    let words = message.split(|c: char| !(c == '#' || c.is_ascii_digit()));
    words.filter(|word| word.len() > 1 && word.starts_with('#')).map(str::to_owned).collect()
}

/// Returns the trace from just before the first mention of one of `names`, shortened to a readable length.
fn excerpt<'a>(trace: &'a [String], names: &[String]) -> Vec<&'a str> {
    let mentions_call = |line: &String| {
        let mut words = line.split(|c: char| !(c == '#' || c.is_ascii_digit()));
        words.any(|word| names.iter().any(|name| name == word))
    };
    let first = trace.iter().position(mentions_call).unwrap_or(0).saturating_sub(10);
    let lines: Vec<&str> = trace[first..].iter().map(String::as_str).collect();
    if lines.len() <= MAX_LINES {
        return lines;
    }
    let half = MAX_LINES / 2;
    let mut shortened = lines[..half].to_vec();
    shortened.push("              … (the rest with `run --trace`) …");
    shortened.extend(&lines[lines.len() - half..]);
    shortened
}
