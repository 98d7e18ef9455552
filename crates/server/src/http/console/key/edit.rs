//! Shows the result of a quorum read, with forms for changing the object. Each form carries the read's
//! context, so it replaces only the versions shown.

use std::collections::HashSet;

use maud::{Markup, PreEscaped, html};
use stator_core::object::{Hex, ObjectKey, Sibling, Value};
use stator_core::time::WallTime;
use stator_core::types::Document;
use stator_db::json;

use super::super::{budget, form, format};
use super::read::{self, ObjectView};
use crate::clock;
use crate::http::api_state::ApiState;
use crate::http::kv::headers;
use crate::http::problem::Problem;
use crate::http::query::DbOptions;
use crate::http::timestamp;
use stator_db::context;

/// The text field is only prefilled if the siblings' total size is within this limit.
const MAX_MERGED_BYTES: usize = 2 * format::MAX_EDITABLE_BYTES;

pub(super) async fn forms(api: &ApiState, key: &ObjectKey) -> Result<Markup, Problem> {
    let ObjectView { reply, sample } =
        read::object(&api.db(DbOptions::default()), key).await.map_err(Problem::from_read)?;
    let now = clock::now();
    let visible = reply.state.visible(now);
    let mut live = visible.siblings().to_vec();
    live.retain(|sibling| sibling.live(now).is_some());
    let fields = HiddenFields {
        bucket: form::encode_name(key.bucket().as_bytes()),
        key: form::encode_name(key.key().as_bytes()),
        context: reply.context.as_ref().map(context::encode),
    };
    let replicas = reply.replicas;
    let has_siblings = live.len() > 1;
    let (versions, row_count) = budget::rows(
        live.iter().map(|sibling| version(&fields, sibling, sample.as_ref(), now, has_siblings)),
    );
    let values: Vec<&Value> = live.iter().filter_map(|sibling| sibling.live(now)).collect();
    let bytes: usize = values.iter().map(|value| value.bytes.len()).sum();
    let is_editable = sample.is_none() && bytes <= MAX_MERGED_BYTES;
    let texts: Vec<Option<&str>> = values
        .iter()
        .map(|value| is_editable.then(|| format::editable(&value.bytes)).flatten())
        .collect();
    Ok(html! {
        section id="edit" class="panel" {
            h2 { "Value" }
            @if reply.state.is_unwritten() { p { "The object was never written." } }
            @else if live.is_empty() { p { "The object was deleted or has expired." } }
            @else if live.len() > 1 {
                p class="warn" { (live.len()) " siblings: keep one of them, or put a merged value." }
            }
            (versions)
            @if row_count < live.len() {
                p class="warn" { "… and " (live.len() - row_count) " more, which an edit also replaces." }
            }
            (put_form(&fields, &values, &texts))
            @if !reply.state.is_unwritten() && !live.is_empty() {
                form class="line" action="/console/key" method="post" {
                    (fields.render()) button name="action" value="delete" class="danger" { "Delete" }
                    span class="quiet" { "leaves a tombstone that replaces the versions shown" }
                }
            }
            p class="quiet" {
                "Read from " (replicas.primaries) " primaries and " (replicas.fallbacks) " fallbacks. A change made \
                 here replaces only the versions shown here, except that a new counter or register replaces all versions."
            }
        }
    })
}

struct HiddenFields {
    bucket: (form::KeyEncoding, String),
    key: (form::KeyEncoding, String),
    context: Option<String>,
}

impl HiddenFields {
    fn render(&self) -> Markup {
        html! {
            input type="hidden" name="bucket" value=(self.bucket.1);
            input type="hidden" name="bucket_form" value=(self.bucket.0.name());
            input type="hidden" name="key" value=(self.key.1);
            input type="hidden" name="form" value=(self.key.0.name());
            @if let Some(context) = &self.context { input type="hidden" name="context" value=(context); }
        }
    }
}

fn version(
    fields: &HiddenFields,
    sibling: &Sibling,
    sample: Option<&Document>,
    now: WallTime,
    has_siblings: bool,
) -> Markup {
    let Some(value) = sibling.live(now) else { return html! {} };
    let sample = sample.filter(|_| json::kind_of(value).is_some());
    let content_type = String::from_utf8_lossy(&value.metadata.content_type);
    html! {
        div class="version" {
            @match (sample, json::kind_of(value).and_then(|_| json::read(&value.bytes).ok())) {
                (Some(members), _) => (format::sample(members)),
                (None, Some(typed)) => (format::typed(&typed)),
                (None, None) => (format::value(&value.bytes, value.bytes.len())),
            }
            p class="quiet" {
                @if sample.is_none() { (format::bytes(value.bytes.len() as u64)) " " }
                (content_type) ", written " (timestamp::rfc3339(sibling.stamp.wall()))
            }
            @if has_siblings {
                form class="line" action="/console/key" method="post" {
                    (fields.render())
                    input type="hidden" name="etag" value=(headers::sibling_etag(sibling));
                    button name="action" value="keep" { "Keep this one" }
                }
            }
        }
    }
}

/// Renders the form that replaces `values`. `texts` holds the text of each editable value.
fn put_form(fields: &HiddenFields, values: &[&Value], texts: &[Option<&str>]) -> Markup {
    let merged = merge_lists(texts);
    // Prefill nothing if any sibling isn't text: submitting the form would silently drop it.
    let joined =
        || texts.iter().copied().collect::<Option<Vec<&str>>>().map(|lines| lines.join("\n"));
    let text = merged.clone().or_else(joined).unwrap_or_default();
    let content_type =
        values.first().map(|value| String::from_utf8_lossy(&value.metadata.content_type));
    let content_type = content_type
        .filter(|content_type| !content_type.is_empty())
        .unwrap_or("text/plain; charset=utf-8".into());
    html! {
        form class="put" action="/console/key" method="post" {
            (fields.render())
            label for="value" {
                @if values.len() > 1 { "Replace all siblings" }
                @else if values.is_empty() { "Put a value" }
                @else { "Replace the value" }
            }
            @if merged.is_some() { p class="quiet" { "Prefilled with the union of the siblings’ lists." } }
            @else if texts.iter().any(Option::is_none) {
                p class="quiet" { "The current value can’t be edited as text; what you enter replaces it." }
            }
            @else if texts.len() > 1 {
                p class="quiet" { "Prefilled with all siblings, one below the other." }
            }
            // Browsers strip a leading newline from a `textarea`, so add one to keep the value intact.
            textarea id="value" name="value" rows="5" spellcheck="false" { (PreEscaped("\n")) (text) }
            @if let [value] = values { (metadata_fields(value)) }
            @else if values.iter().copied().any(has_metadata) {
                p class="quiet" { "Metadata and expiry of the siblings are not kept." }
            }
            div class="line" {
                span class="field" {
                    label for="content_type" { "Content-Type" }
                    input id="content_type" name="content_type" value=(content_type);
                }
                span class="field" {
                    label for="w" { "W" }
                    select id="w" name="w" {
                        option value="" { "bucket default" }
                        option value="1" { "1" } option value="quorum" { "quorum" } option value="all" { "all" }
                    }
                }
                button class="strong" name="action" value="put" { "Put" }
            }
        }
    }
}

/// Renders hidden fields that carry the user metadata and expiry over to the new value.
fn metadata_fields(value: &Value) -> Markup {
    let value_headers = headers::describe(value);
    let meta = value_headers.iter().filter(|(name, _)| name.as_str().starts_with(headers::META));
    html! {
        @for (name, text) in meta {
            p class="quiet" { "Keeps " (name.as_str()) ": " (String::from_utf8_lossy(text.as_bytes())) }
            input type="hidden" name=(name.as_str()) value=(Hex(text.as_bytes()));
        }
        @if let Some(expiry) = value.metadata.expires_at {
            p class="quiet" { "Keeps its expiry time: " (timestamp::rfc3339(expiry)) }
            input type="hidden" name="expires_at" value=(expiry.as_millis());
        }
    }
}

fn has_metadata(value: &Value) -> bool {
    !value.metadata.user.is_empty() || value.metadata.expires_at.is_some()
}

/// Returns the deduplicated union of several JSON arrays, or `None` unless all values are arrays.
fn merge_lists(texts: &[Option<&str>]) -> Option<String> {
    if texts.len() < 2 {
        return None;
    }
    let mut elements: Vec<serde_json::Value> = Vec::new();
    for text in texts {
        elements.extend(serde_json::from_str::<Vec<serde_json::Value>>((*text)?).ok()?);
    }
    let mut seen = HashSet::new();
    let distinct: Vec<_> = elements.iter().filter(|element| seen.insert(*element)).collect();
    serde_json::to_string(&distinct).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_only_json_lists() {
        let lists = [Some("[\"milk\",\"eggs\"]"), Some("[\"milk\", \"tea\"]")];
        assert_eq!(merge_lists(&lists).as_deref(), Some("[\"milk\",\"eggs\",\"tea\"]"));
        assert_eq!(merge_lists(&lists[..1]), None, "there is nothing to merge");
        assert_eq!(merge_lists(&[lists[0], Some("tea")]), None);
        assert_eq!(merge_lists(&[lists[0], None]), None);
    }
}
