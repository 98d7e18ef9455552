//! The trace of a run. It is always hashed, and stored only on request.

use std::fmt::{self, Write};

use stator_core::time::Instant;

use crate::event::DisplayTime;

/// How much of the trace is kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TraceMode {
    /// Only the hash.
    #[default]
    Hash,
    /// Every line.
    All,
    /// Lines about one key, given by index, and lines about whole nodes.
    Key(usize),
}

/// The subject of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A key, by index.
    Key(usize),
    /// A whole node, or the network.
    Node,
    /// Anything else.
    Other,
}

/// Records every event.
#[derive(Debug)]
pub struct Tracer {
    hasher: blake3::Hasher,
    line: String,
    mode: TraceMode,
    lines: Vec<String>,
    events: u64,
}

impl Tracer {
    pub fn new(mode: TraceMode) -> Self {
        let (line, lines) = (String::new(), Vec::new());
        Self { hasher: blake3::Hasher::new(), line, mode, lines, events: 0 }
    }

    /// Records an event, which becomes part of the hash.
    pub fn event(&mut self, at: Instant, subject: Subject, text: impl fmt::Display) {
        self.events += 1;
        self.line.clear();
        write!(self.line, "{:>14} {text}", DisplayTime(at))
            .expect("writing to a string can't fail");
        self.hasher.update(self.line.as_bytes()).update(b"\n");
        if self.is_enabled(subject) {
            self.lines.push(self.line.clone());
        }
    }

    /// Adds an annotation, which is not part of the hash.
    pub fn annotate(&mut self, at: Instant, subject: Subject, text: impl FnOnce() -> String) {
        if self.is_enabled(subject) {
            self.lines.push(format!("{:>14}     {}", DisplayTime(at), text()));
        }
    }

    /// Whether lines with this subject are kept.
    pub fn is_enabled(&self, subject: Subject) -> bool {
        match self.mode {
            TraceMode::Hash => false,
            TraceMode::All => true,
            TraceMode::Key(key) => subject == Subject::Key(key) || subject == Subject::Node,
        }
    }

    pub const fn events(&self) -> u64 {
        self.events
    }

    /// The hash of all events so far, in hex.
    pub fn hash(&self) -> String {
        self.hasher.finalize().to_hex().to_string()
    }

    pub fn into_lines(self) -> Vec<String> {
        self.lines
    }
}
