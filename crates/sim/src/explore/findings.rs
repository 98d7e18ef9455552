//! The results of an exploration, as one line of JSON or as text.

use std::time::Duration;

use serde_json::{Value, json};

use super::scenario::Scope;
use crate::checkers::Violation;
use crate::faults::name_of;

/// The shortest path to a violation.
#[derive(Clone, Debug)]
pub struct Counterexample {
    pub violation: Violation,
    /// The number of choices on the path.
    pub choices: usize,
    /// The events on the path, one per line.
    pub trace: Vec<String>,
}

impl Counterexample {
    /// Formats the violation and its trace.
    pub fn text(&self, scenario: &str) -> String {
        let lines: Vec<String> = self.trace.iter().map(|line| format!("  {line:.200}\n")).collect();
        let Self { violation, choices, .. } = self;
        format!(
            "VIOLATION {violation}\n  in \"{scenario}\", after {choices} choices\n{}",
            lines.concat()
        )
    }
}

/// The results for one world.
#[derive(Clone, Debug)]
pub struct Findings {
    pub scenario: String,
    /// The number of distinct states.
    pub states: u64,
    /// The number of transitions, including those to states already visited.
    pub steps: u64,
    /// The number of distinct quiescent states, each of which was fully checked.
    pub terminal_states: u64,
    /// Whether every state was visited.
    pub exhausted: bool,
    /// The violation, if there is one.
    pub counterexample: Option<Counterexample>,
}

impl Findings {
    pub(super) fn new(scenario: &str) -> Self {
        let (states, steps, terminal_states, exhausted, counterexample) = (0, 0, 0, false, None);
        Self {
            scenario: scenario.to_owned(),
            states,
            steps,
            terminal_states,
            exhausted,
            counterexample,
        }
    }

    /// The results as a JSON document.
    pub fn json(&self, elapsed: Duration) -> Value {
        let violations = self.counterexample.iter().map(|counterexample| {
            json!({
                "checker": counterexample.violation.checker,
                "sentence": counterexample.violation.message,
                "choices": counterexample.choices,
                "story": counterexample.trace,
            })
        });
        json!({
            "scenario": self.scenario,
            "states": self.states,
            "steps": self.steps,
            "ends": self.terminal_states,
            "seconds": elapsed.as_secs_f64(),
            "exhausted": self.exhausted,
            "violations": violations.collect::<Value>(),
        })
    }

    /// The results in one line of text.
    pub fn text(&self, elapsed: Duration) -> String {
        format!(
            "{}: {}",
            self.scenario,
            format_totals(self.states, self.steps, self.terminal_states, elapsed, self.verdict())
        )
    }

    fn verdict(&self) -> &'static str {
        match (&self.counterexample, self.exhausted) {
            (Some(_), _) => "VIOLATION",
            (None, true) => "exhausted, no violation",
            (None, false) => "stopped at the bound, no violation so far",
        }
    }
}

fn format_totals(
    states: u64,
    steps: u64,
    terminal_states: u64,
    elapsed: Duration,
    verdict: &str,
) -> String {
    let seconds = elapsed.as_secs_f64();
    format!(
        "{states} states, {steps} steps, {terminal_states} ends checked in {seconds:.1} s: {verdict}"
    )
}

/// Totals across all worlds in a scope.
#[derive(Clone, Debug)]
pub struct Exploration {
    scope: Scope,
    scenarios: u64,
    states: u64,
    steps: u64,
    terminal_states: u64,
    violations: u64,
    exhausted: bool,
}

impl Exploration {
    pub const fn new(scope: Scope) -> Self {
        let (scenarios, states, steps, terminal_states, violations) = (0, 0, 0, 0, 0);
        Self { scope, scenarios, states, steps, terminal_states, violations, exhausted: true }
    }

    /// Adds the results of a world.
    pub fn add(&mut self, findings: &Findings) {
        self.scenarios += 1;
        self.states += findings.states;
        self.steps += findings.steps;
        self.terminal_states += findings.terminal_states;
        self.violations += u64::from(findings.counterexample.is_some());
        self.exhausted &= findings.exhausted;
    }

    /// The total number of states across all worlds.
    pub const fn states(&self) -> u64 {
        self.states
    }

    /// Whether there was a violation.
    pub const fn is_failure(&self) -> bool {
        self.violations > 0
    }

    /// The totals as a JSON document.
    pub fn json(&self, elapsed: Duration) -> Value {
        json!({
            "explored": {
                "scope": name_of(&self.scope),
                "scenarios": self.scenarios,
                "states": self.states,
                "steps": self.steps,
                "ends": self.terminal_states,
                "seconds": elapsed.as_secs_f64(),
                "violations": self.violations,
                "exhausted": self.exhausted,
            }
        })
    }

    /// The totals in one line of text.
    pub fn text(&self, elapsed: Duration) -> String {
        let verdict = match (self.violations, self.exhausted) {
            (0, true) => "exhausted, no violation".to_owned(),
            (0, false) => "stopped at the bound, no violation so far".to_owned(),
            (count, _) => format!("{count} VIOLATIONS"),
        };
        let totals =
            format_totals(self.states, self.steps, self.terminal_states, elapsed, &verdict);
        format!("{} scope, {} scenarios: {totals}", name_of(&self.scope), self.scenarios)
    }
}
