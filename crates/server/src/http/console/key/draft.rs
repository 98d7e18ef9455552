//! What the editor proposes for an object's values, and what it keeps of their metadata.

use std::collections::{BTreeMap, HashMap};

use serde_json::value::RawValue;
use stator_core::object::{Metadata, Value};
use stator_core::types::{Document, Kind};
use stator_db::{has_members, json};

use super::super::format;
use super::read::{ObjectView, Version};

/// Siblings are only proposed as text if their total size is within this limit.
const MAX_MERGED_BYTES: usize = 2 * format::MAX_EDITABLE_BYTES;

/// The initial content of the text field.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Draft {
    /// The object has no value.
    New,
    Value(String),
    /// The JSON of a set or map, or of some of its members. An edit writes the difference.
    Members {
        json: String,
        is_complete: bool,
    },
    /// The union of siblings that are JSON lists.
    Union(String),
    /// Other siblings, one below the other.
    Siblings(String),
    /// A value is binary or too large, or wouldn't come back from a browser unchanged.
    NotText,
}

impl Draft {
    pub(super) fn new(view: &ObjectView) -> Self {
        match &view.versions[..] {
            [] => Self::New,
            [Version { value, .. }] if has_members(value) => {
                Self::from_collection(value, view.sample.as_ref())
            }
            _ if view.sample.is_some() => Self::NotText,
            versions => Self::from_values(versions.iter().map(|version| &version.value.bytes[..])),
        }
    }

    fn from_collection(value: &Value, sample: Option<&Document>) -> Self {
        let sampled = sample.map(json::write);
        let members = sampled.as_ref().map_or(&value.bytes[..], String::as_bytes);
        if let Some(json) = format::editable(members) {
            return Self::Members { json: json.to_owned(), is_complete: sample.is_none() };
        }
        // Members can still be added.
        let container = json::kind_of(value).and_then(Kind::container);
        container.map_or(Self::NotText, |container| Self::Members {
            json: json::write(&Document::empty(container)),
            is_complete: false,
        })
    }

    fn from_values<'a>(values: impl Iterator<Item = &'a [u8]>) -> Self {
        let Some(texts) = values.map(format::editable).collect::<Option<Vec<&str>>>() else {
            return Self::NotText;
        };
        match texts[..] {
            [text] => Self::Value(text.to_owned()),
            _ if texts.iter().map(|text| text.len()).sum::<usize>() > MAX_MERGED_BYTES => {
                Self::NotText
            }
            _ => union(&texts).map_or_else(|| Self::Siblings(texts.join("\n")), Self::Union),
        }
    }

    pub(super) fn text(&self) -> &str {
        match self {
            Self::New | Self::NotText => "",
            Self::Value(text)
            | Self::Union(text)
            | Self::Siblings(text)
            | Self::Members { json: text, .. } => text,
        }
    }
}

/// Returns the union of JSON lists, or `None` unless all texts are lists. Elements stay as they were written, since
/// parsing would round numbers. An element occurs as often as in the list that has it most often.
fn union(texts: &[&str]) -> Option<String> {
    let mut elements = Vec::new();
    let mut counts: HashMap<String, usize> = HashMap::new();
    for text in texts {
        let mut unmatched = counts.clone();
        for element in serde_json::from_str::<Vec<&RawValue>>(text).ok()? {
            let compact = without_whitespace(element.get());
            if let Some(count @ 1..) = unmatched.get_mut(&compact) {
                *count -= 1;
            } else {
                *counts.entry(compact).or_default() += 1;
                elements.push(element.get());
            }
        }
    }
    Some(format!("[{}]", elements.join(",")))
}

/// Removes the whitespace between the tokens of valid JSON.
fn without_whitespace(json: &str) -> String {
    let mut is_in_string = false;
    let mut is_escaped = false;
    let is_kept = |&c: &char| {
        is_in_string ^= c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_in_string || !c.is_ascii_whitespace()
    };
    json.chars().filter(is_kept).collect()
}

pub(super) fn check_json(bytes: &[u8]) -> Result<(), serde_json::Error> {
    serde_json::from_slice::<&RawValue>(bytes).map(drop)
}

/// The metadata of a value that replaces `versions`, or `None` if there are none. It has the entries of all, and the
/// newest version decides where they differ. It expires with the last of them, so a merge shortens no value's life.
pub(super) fn merged_metadata(versions: &[Version]) -> Option<Metadata> {
    let mut oldest_first: Vec<&Version> = versions.iter().collect();
    oldest_first.sort_by_key(|version| version.stamp);
    let content_type = oldest_first.last()?.value.metadata.content_type.clone();
    let values = || oldest_first.iter().map(|version| &version.value);
    // A typed value's only entry is its type, which the put derives from the JSON again.
    let plain = values().filter(|value| json::kind_of(value).is_none());
    let user: BTreeMap<_, _> = plain.flat_map(|value| value.metadata.user.clone()).collect();
    let expiries: Option<Vec<_>> = values().map(|value| value.metadata.expires_at).collect();
    let expires_at = expiries.and_then(|expiries| expiries.into_iter().max());
    Some(Metadata { content_type, user: user.into_iter().collect(), expires_at })
}

/// A content type as its input field has it. Browsers drop line breaks there.
pub(super) fn content_type_text(metadata: &Metadata) -> String {
    String::from_utf8_lossy(&metadata.content_type).replace(['\r', '\n', '\0'], "")
}

#[cfg(test)]
mod tests;
