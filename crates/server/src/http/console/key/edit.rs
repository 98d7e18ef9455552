//! Shows the result of a quorum read, with forms for changing the object. Each form says what it showed, and
//! [`super::submit`] refuses it if that has changed.

use maud::{Markup, PreEscaped, html};
use stator_core::object::{Metadata, ObjectKey};
use stator_db::json;

use super::super::{budget, form, format};
use super::draft::{self, Draft};
use super::read::{self, ObjectView, Version};
use crate::http::api_state::ApiState;
use crate::http::problem::Problem;
use crate::http::query::DbOptions;
use crate::http::timestamp;

pub(super) async fn forms(api: &ApiState, key: &ObjectKey) -> Result<Markup, Problem> {
    let view =
        read::object(&api.db(DbOptions::default()), key).await.map_err(Problem::from_read)?;
    let fields = hidden_fields(key, &view);
    let count = view.versions.len();
    let keep_form = |version: &Version| {
        html! {
            @if count > 1 {
                form class="line" action="/console/key" method="post" {
                    (fields)
                    input type="hidden" name="etag" value=(version.etag);
                    button name="action" value="keep" { "Keep this one…" }
                }
            }
        }
    };
    let replicas = view.reply.replicas;
    Ok(html! {
        section id="edit" class="panel" {
            h2 { "Value of " (name(key)) }
            @if view.reply.state.is_unwritten() { p { "The object was never written." } }
            @else if count == 0 { p { "The object was deleted or has expired." } }
            @else if count > 1 {
                p class="warn" { (count) " siblings: keep one of them, or put a merged value." }
            }
            (versions(&view, &view.versions, keep_form))
            (put_form(key, &view, &fields))
            @if count > 0 {
                form class="line" action="/console/key" method="post" {
                    (fields) button name="action" value="delete" class="danger" { "Delete…" }
                }
            }
            p class="quiet" {
                "Read from " (replicas.primaries) " primaries and " (replicas.fallbacks) " fallbacks. A change is \
                 refused if somebody else has changed the same value or member meanwhile."
            }
        }
    })
}

/// Renders an object's key and bucket.
pub(super) fn name(key: &ObjectKey) -> Markup {
    html! { (format::name(key.key().as_bytes())) " in " (format::name(key.bucket().as_bytes())) }
}

fn hidden_fields(key: &ObjectKey, view: &ObjectView) -> Markup {
    let (bucket_form, bucket) = form::encode_name(key.bucket().as_bytes());
    let (key_form, key) = form::encode_name(key.key().as_bytes());
    html! {
        input type="hidden" name="bucket" value=(bucket);
        input type="hidden" name="bucket_form" value=(bucket_form.name());
        input type="hidden" name="key" value=(key);
        input type="hidden" name="form" value=(key_form.name());
        input type="hidden" name="seen" value=(view.fingerprint());
    }
}

/// Renders some of an object's versions, each followed by its `footer`.
pub(super) fn versions<'a>(
    view: &ObjectView,
    versions: impl IntoIterator<Item = &'a Version>,
    footer: impl Fn(&Version) -> Markup,
) -> Markup {
    let versions: Vec<&Version> = versions.into_iter().collect();
    let render = |version: &&Version| html! { div class="version" { (describe(view, version)) (footer(version)) } };
    let (rows, row_count) = budget::rows(versions.iter().map(render));
    html! {
        (rows)
        @if row_count < versions.len() {
            p class="warn" { "… and " (versions.len() - row_count) " more, which a change also replaces." }
        }
    }
}

fn describe(view: &ObjectView, version: &Version) -> Markup {
    let value = &version.value;
    let is_typed = json::kind_of(value).is_some();
    let sample = if is_typed { view.sample.as_ref() } else { None };
    html! {
        @if let Some(members) = sample { (format::sample(members)) }
        @else if let Some(Ok(typed)) = is_typed.then(|| json::read(&value.bytes)) { (format::typed(&typed)) }
        @else { (format::value(&value.bytes, value.bytes.len())) }
        p class="quiet" {
            @if sample.is_none() { (format::bytes(value.bytes.len() as u64)) }
            @if !value.metadata.content_type.is_empty() { " " (draft::content_type_text(&value.metadata)) }
            ", written " (timestamp::rfc3339(version.stamp.wall()))
            @if let Some(expiry) = value.metadata.expires_at { ", expires " (timestamp::rfc3339(expiry)) }
        }
    }
}

fn put_form(key: &ObjectKey, view: &ObjectView, fields: &Markup) -> Markup {
    let draft = Draft::new(view);
    let metadata = draft::merged_metadata(&view.versions);
    let has_siblings = view.versions.len() > 1;
    let (label, hint) = match draft {
        Draft::New => ("Put a value at", None),
        Draft::Value(_) => ("Edit the value of", None),
        Draft::Members { is_complete: true, .. } => (
            "Edit the members of",
            Some("Only the members that you add, change or remove are written."),
        ),
        Draft::Members { is_complete: false, .. } => (
            "Edit some members of",
            Some(
                "Not all members are listed. Only those that you add, change or remove are written.",
            ),
        ),
        Draft::Union(_) => {
            ("Replace all siblings of", Some("Prefilled with the union of the siblings’ lists."))
        }
        Draft::Siblings(_) => (
            "Replace all siblings of",
            Some("Prefilled with all siblings, one below the other. Combine them into one value."),
        ),
        Draft::NotText if has_siblings => (
            "Replace all siblings of",
            Some("They can’t be edited as text; what you enter replaces them."),
        ),
        Draft::NotText => (
            "Replace the value of",
            Some("It can’t be edited as text. Leave this empty to keep its bytes."),
        ),
    };
    html! {
        // Otherwise a reload may restore the old text beside the new hidden fields.
        form class="put" action="/console/key" method="post" autocomplete="off" {
            (fields)
            label for="value" { (label) " " (name(key)) }
            @if let Some(hint) = hint { p class="quiet" { (hint) } }
            (text_area("value", draft.text()))
            @if let Some(metadata) = &metadata { (kept_metadata(metadata)) }
            div class="line" {
                @if let Draft::Members { json, .. } = &draft {
                    input type="hidden" name="shown" value=(json);
                } @else {
                    @let content_type = metadata.as_ref().map_or("text/plain; charset=utf-8".to_owned(), draft::content_type_text);
                    span class="field" {
                        label for="content_type" { "Content-Type" }
                        input id="content_type" name="content_type" value=(content_type);
                    }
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

pub(super) fn text_area(name: &str, text: &str) -> Markup {
    // Browsers strip a leading newline from a `textarea`, so add one to keep the value intact.
    html! { textarea id=(name) name=(name) rows="5" spellcheck="false" { (PreEscaped("\n")) (text) } }
}

fn kept_metadata(metadata: &Metadata) -> Markup {
    let (entries, _) = budget::rows(metadata.user.iter().map(|(name, text)| {
        html! { p class="quiet" { "Keeps stator-meta-" (String::from_utf8_lossy(name)) ": " (String::from_utf8_lossy(text)) } }
    }));
    html! {
        (entries)
        @if let Some(expiry) = metadata.expires_at {
            p class="quiet" { "Keeps its expiry time: " (timestamp::rfc3339(expiry)) }
        }
    }
}
