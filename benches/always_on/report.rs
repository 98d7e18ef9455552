//! Collects a scenario's figures and requirements, and prints each to stderr as soon as it is known.

use std::collections::BTreeMap;
use std::time::Instant;

use serde::Serialize;
use serde_json::Value;

#[derive(Default, Serialize)]
pub(crate) struct Report {
    figures: BTreeMap<String, Value>,
    requirements: BTreeMap<String, bool>,
}

impl Report {
    pub(crate) fn record(&mut self, name: &str, value: impl Into<Value>) {
        let value = value.into();
        eprintln!("{name:40} {value}");
        self.figures.insert(name.to_owned(), value);
    }

    pub(crate) fn record_elapsed(&mut self, name: &str, since: Instant) {
        self.record(&format!("{name}_seconds"), round(since.elapsed().as_secs_f64()));
    }

    pub(crate) fn require(&mut self, holds: bool, requirement: &str) {
        eprintln!("{}: {requirement}", if holds { "ok" } else { "VIOLATED" });
        *self.requirements.entry(requirement.to_owned()).or_insert(true) &= holds;
    }

    pub(crate) fn require_at_most(&mut self, name: &str, value: f64, max: f64) {
        self.record(name, round(value));
        self.require(value <= max, &format!("{name} is at most {max}"));
    }

    pub(crate) fn has_violations(&self) -> bool {
        self.requirements.values().any(|holds| !holds)
    }
}

/// Rounds to three decimal places.
pub(crate) fn round(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}
