//! Splits a batch into operations without parsing them. This lets errors be reported by index, and bounds the
//! number of operations in memory.

use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::MAX_OPERATIONS;
use crate::http::problem::{Problem, kind};

/// The operations of a document, as text.
#[derive(Debug, Default)]
pub(super) struct Lines<'a> {
    pub(super) lines: Vec<&'a str>,
    /// Whether the batch exceeds the maximum number of operations.
    pub(super) has_more: bool,
}

/// Splits a JSON list, or an object with such a list in `operations`.
pub(super) fn split_json(text: &str) -> Result<Lines<'_>, Problem> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Document<'a> {
        #[serde(borrow)]
        operations: Lines<'a>,
    }
    let result = if text.trim_start().starts_with('[') {
        serde_json::from_str(text)
    } else {
        serde_json::from_str(text).map(|Document { operations }| operations)
    };
    result.map_err(|error| {
        let detail = format!(
            "the batch is neither a JSON list of operations nor {{\"operations\": [...]}}: \
             {error}; one operation per line requires Content-Type: application/x-ndjson"
        );
        Problem::new(kind::BATCH_MALFORMED, detail)
    })
}

/// Splits NDJSON, ignoring empty lines.
pub(super) fn split_ndjson(text: &str) -> Lines<'_> {
    let mut lines = text.lines().filter(|line| !line.trim().is_empty());
    let operations = lines.by_ref().take(MAX_OPERATIONS).collect();
    Lines { lines: operations, has_more: lines.next().is_some() }
}

impl<'de: 'a, 'a> Deserialize<'de> for Lines<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(LinesVisitor)
    }
}

struct LinesVisitor;

impl<'de> Visitor<'de> for LinesVisitor {
    type Value = Lines<'de>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a list of operations")
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut seq: S) -> Result<Self::Value, S::Error> {
        let mut result = Lines::default();
        while result.lines.len() < MAX_OPERATIONS {
            let Some(raw) = seq.next_element::<&RawValue>()? else { return Ok(result) };
            result.lines.push(raw.get());
        }
        while seq.next_element::<IgnoredAny>()?.is_some() {
            result.has_more = true;
        }
        Ok(result)
    }
}
