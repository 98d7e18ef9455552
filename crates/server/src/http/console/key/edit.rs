//! The result of a quorum read, and forms to change the object. Each form has the context of that
//! read, so that it replaces only what was shown.

use std::collections::HashSet;

use maud::{Markup, PreEscaped, html};
use stator_core::object::{ObjectKey, Sibling, Value};
use stator_core::time::WallTime;
use stator_core::types::Document;
use stator_db::json;

use super::super::{budget, form, show};
use super::read::{self, Found};
use crate::clock;
use crate::http::front::Front;
use crate::http::kv::headers;
use crate::http::problem::Problem;
use crate::http::query::DbOptions;
use crate::http::when;
use stator_db::context;

/// The size of the siblings with which the text field is filled in.
const MAX_MERGED_BYTES: usize = 2 * show::MAX_EDITABLE_BYTES;

pub(super) async fn forms(front: &Front, key: &ObjectKey) -> Result<Markup, Problem> {
    let Found { reply: found, sample } =
        read::object(&front.db(DbOptions::default()), key).await.map_err(Problem::of_read)?;
    let at = clock::now();
    let shown = found.state.visible(at);
    let mut live = shown.siblings().to_vec();
    live.retain(|sibling| sibling.live(at).is_some());
    let names = Names {
        bucket: form::written(key.bucket().as_bytes()),
        key: form::written(key.key().as_bytes()),
        context: found.context.as_ref().map(context::encode),
    };
    let answered = found.replicas;
    let has_siblings = live.len() > 1;
    let (versions, listed) = budget::rows(
        live.iter().map(|sibling| version(&names, (sibling, sample.as_ref()), at, has_siblings)),
    );
    let values: Vec<&Value> = live.iter().filter_map(|sibling| sibling.live(at)).collect();
    let bytes: usize = values.iter().map(|value| value.bytes.len()).sum();
    let is_editable = sample.is_none() && bytes <= MAX_MERGED_BYTES;
    let texts: Vec<Option<&str>> = values
        .iter()
        .map(|value| is_editable.then(|| show::editable(&value.bytes)).flatten())
        .collect();
    Ok(html! {
        section id="edit" class="panel" {
            h2 { "Value" }
            @if found.state.is_unwritten() { p { "The object was never written." } }
            @else if live.is_empty() { p { "The object was deleted or has expired." } }
            @else if live.len() > 1 {
                p class="warn" { (live.len()) " siblings: keep one of them, or put a merged value." }
            }
            (versions)
            @if listed < live.len() {
                p class="warn" { "… and " (live.len() - listed) " more, which a change replaces too." }
            }
            (put(&names, &values, &texts))
            @if !found.state.is_unwritten() && !live.is_empty() {
                form class="line" action="/console/key" method="post" {
                    (names.hidden()) button name="action" value="delete" class="danger" { "Delete" }
                    span class="quiet" { "leaves a tombstone that replaces the versions shown" }
                }
            }
            p class="quiet" {
                "Read from " (answered.primaries) " primaries and " (answered.fallbacks) " fallbacks. A change made \
                 here replaces only the versions shown here, except that a new counter or register replaces all."
            }
        }
    })
}

struct Names {
    bucket: (form::KeyForm, String),
    key: (form::KeyForm, String),
    context: Option<String>,
}

impl Names {
    fn hidden(&self) -> Markup {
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
    names: &Names,
    (sibling, sample): (&Sibling, Option<&Document>),
    at: WallTime,
    one_of_several: bool,
) -> Markup {
    let Some(value) = sibling.live(at) else { return html! {} };
    let sample = sample.filter(|_| json::kind_of(value).is_some());
    let kind = String::from_utf8_lossy(&value.metadata.content_type);
    html! {
        div class="version" {
            @match (sample, json::kind_of(value).and_then(|_| json::read(&value.bytes).ok())) {
                (Some(members), _) => (show::sample(members)),
                (None, Some(typed)) => (show::typed(&typed)),
                (None, None) => (show::value(&value.bytes, value.bytes.len())),
            }
            p class="quiet" {
                @if sample.is_none() { (show::bytes(value.bytes.len() as u64)) " " }
                (kind) ", written " (when::rfc3339(sibling.stamp.wall()))
            }
            @if one_of_several {
                form class="line" action="/console/key" method="post" {
                    (names.hidden())
                    input type="hidden" name="etag" value=(headers::sibling_etag(sibling));
                    button name="action" value="keep" { "Keep this one" }
                }
            }
        }
    }
}

/// The form that replaces some values. `texts` has those that can be edited.
fn put(names: &Names, values: &[&Value], texts: &[Option<&str>]) -> Markup {
    let united = united(texts);
    // If one sibling can't be shown as text, none is filled in: a click would lose that one.
    let joined = || texts.iter().copied().collect::<Option<Vec<&str>>>().map(|all| all.join("\n"));
    let text = united.clone().or_else(joined).unwrap_or_default();
    let kind = values.first().map(|value| String::from_utf8_lossy(&value.metadata.content_type));
    let kind = kind.filter(|kind| !kind.is_empty()).unwrap_or("text/plain; charset=utf-8".into());
    html! {
        form class="put" action="/console/key" method="post" {
            (names.hidden())
            label for="value" {
                @if values.len() > 1 { "Replace all siblings" }
                @else if values.is_empty() { "Put a value" }
                @else { "Replace the value" }
            }
            @if united.is_some() { p class="quiet" { "Filled in with the union of the siblings’ lists." } }
            @else if texts.iter().any(Option::is_none) {
                p class="quiet" { "The current value can’t be edited as text; what you enter replaces it." }
            }
            @else if texts.len() > 1 {
                p class="quiet" { "Filled in with all siblings, one below the other." }
            }
            // Browsers remove the first line break of a text field.
            textarea id="value" name="value" rows="5" spellcheck="false" { (PreEscaped("\n")) (text) }
            @if let [only] = values { (kept(only)) }
            @else if values.iter().copied().any(has_more_than_text) {
                p class="quiet" { "Metadata and expiry of the siblings are not kept." }
            }
            div class="line" {
                span class="field" {
                    label for="content_type" { "Content-Type" }
                    input id="content_type" name="content_type" value=(kind);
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

/// What a new value keeps of the one that it replaces: user metadata and expiry, which the form sends
/// back.
fn kept(value: &Value) -> Markup {
    let described = headers::describe(value);
    let meta = described.iter().filter(|(name, _)| name.as_str().starts_with(headers::META));
    html! {
        @for (name, text) in meta {
            p class="quiet" { "Keeps " (name.as_str()) ": " (String::from_utf8_lossy(text.as_bytes())) }
            input type="hidden" name=(name.as_str()) value=(show::hex(text.as_bytes()));
        }
        @if let Some(expiry) = value.metadata.expires_at {
            p class="quiet" { "Still expires " (when::rfc3339(expiry)) }
            input type="hidden" name="expires_at" value=(expiry.as_millis());
        }
    }
}

fn has_more_than_text(value: &Value) -> bool {
    !value.metadata.user.is_empty() || value.metadata.expires_at.is_some()
}

/// The union of several JSON lists, each element once; none if not all values are lists.
fn united(texts: &[Option<&str>]) -> Option<String> {
    if texts.len() < 2 {
        return None;
    }
    let mut all: Vec<serde_json::Value> = Vec::new();
    for text in texts {
        all.extend(serde_json::from_str::<Vec<serde_json::Value>>((*text)?).ok()?);
    }
    let mut seen = HashSet::new();
    let distinct: Vec<_> = all.iter().filter(|element| seen.insert(*element)).collect();
    serde_json::to_string(&distinct).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_united_and_nothing_else_is() {
        let lists = [Some("[\"milk\",\"eggs\"]"), Some("[\"milk\", \"tea\"]")];
        assert_eq!(united(&lists).as_deref(), Some("[\"milk\",\"eggs\",\"tea\"]"));
        assert_eq!(united(&lists[..1]), None, "there is nothing to unite");
        assert_eq!(united(&[lists[0], Some("tea")]), None);
        assert_eq!(united(&[lists[0], None]), None);
    }
}
